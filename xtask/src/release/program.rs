//! Builds the static program of an architecture, or reads what kind of program a file is.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, ensure};

use super::tools;

/// The functions of musl that `memory.c` replaces.
const REPLACED: [&str; 2] = ["memcmp", "bcmp"];
const REPLACED_ON_X86: [&str; 3] = ["memcpy", "memmove", "memset"];

pub(super) struct Architecture {
    /// Its name for Rust and `uname -m`.
    pub(super) name: &'static str,
    /// Its name for Debian and OCI.
    pub(super) debian: &'static str,
    /// Its number in the header of an ELF file.
    machine: u16,
}

pub(super) static ARCHITECTURES: [Architecture; 2] = [
    Architecture {
        name: "x86_64",
        debian: "amd64",
        machine: 62,
    },
    Architecture {
        name: "aarch64",
        debian: "arm64",
        machine: 183,
    },
];

/// The packages of the two programs, which are also the names of their files.
pub(super) const BROKER: &str = "bifrust";
pub(super) const CONNECTOR: &str = "bifrust-connect";

/// The broker's program. That of the connector is beside it.
pub(super) struct Program {
    pub(super) path: PathBuf,
    pub(super) architecture: &'static Architecture,
    pub(super) is_static: bool,
}

impl Architecture {
    pub(super) fn named(name: &str) -> anyhow::Result<&'static Self> {
        let mut all = ARCHITECTURES.iter();
        all.find(|one| one.name == name || one.debian == name)
            .with_context(|| format!("{name:?} is not an architecture; use x86_64 or aarch64"))
    }

    fn is_native(&self) -> bool {
        self.name == env::consts::ARCH
    }

    fn target(&self) -> String {
        format!("{}-unknown-linux-musl", self.name)
    }

    fn compiler(&self) -> String {
        format!("{}-linux-musl-gcc", self.name)
    }

    /// The cross compiler that links for another architecture.
    fn linker(&self) -> Option<String> {
        (!self.is_native()).then(|| format!("{}-linux-gnu-gcc", self.name))
    }

    /// The emulator that runs programs of another architecture.
    fn emulator(&self) -> anyhow::Result<Option<String>> {
        if self.is_native() {
            return Ok(None);
        }
        let emulator = format!("qemu-{}", self.name);
        tools::need(&emulator, "qemu-user")?;
        Ok(Some(emulator))
    }

    pub(super) fn need_for_build(&self) -> anyhow::Result<()> {
        let (target, debian) = (self.target(), self.debian);
        ensure!(
            tools::rust_folder(&format!("lib/rustlib/{target}"))?.exists(),
            "Rust's library for {target} is missing; run: rustup target add {target}"
        );
        let Some(linker) = self.linker() else {
            return tools::need(&self.compiler(), "musl-dev");
        };
        let name = self.name.replace('_', "-");
        tools::need(&linker, &format!("gcc-{name}-linux-gnu"))?;
        let musl =
            format!("musl-dev:{debian} (after dpkg --add-architecture {debian} && apt-get update)");
        tools::need(&self.compiler(), &musl)?;
        self.emulator().map(drop)
    }

    /// Builds the static programs below the target folder.
    pub(super) fn build(&self, root: &Path, folder: &Path) -> anyhow::Result<Program> {
        let target = self.target();
        let built = folder.join(&target).join("dist");
        for name in [BROKER, CONNECTOR] {
            self.build_one(name, root, &built)?;
        }
        let program = Program::read(&built.join(BROKER))?;
        ensure!(program.is_static, "the program for {target} is not static");
        Ok(program)
    }

    fn build_one(&self, name: &str, root: &Path, built: &Path) -> anyhow::Result<()> {
        let target = self.target();
        let mut cargo = tools::cargo(root);
        cargo.args(["rustc", "--locked", "--profile", "dist"]);
        cargo.args(["--package", name, "--bin", name]);
        cargo.args(["--target", &target, "--"]);
        let object = self.compile_memory_functions(root, built)?;
        cargo.arg(format!("-Clink-arg={}", object.display()));
        let on_x86 = REPLACED_ON_X86.iter().filter(|_| self.name == "x86_64");
        for function in REPLACED.iter().chain(on_x86) {
            cargo.arg(format!("-Clink-arg=-Wl,--wrap={function}"));
        }
        let variable = target.replace('-', "_");
        cargo.env(format!("CC_{variable}"), self.compiler());
        if let Some(linker) = self.linker() {
            let variable = format!("CARGO_TARGET_{}_LINKER", variable.to_uppercase());
            cargo.env(variable, linker);
        }
        // Panic messages name source files, and must not depend on the home folder of the building user.
        let home = env::var_os("CARGO_HOME").map(PathBuf::from);
        let home = home.or_else(|| Some(env::home_dir()?.join(".cargo")));
        let home = home.context("set CARGO_HOME or HOME")?;
        let remap = format!("--remap-path-prefix={}=/cargo", home.display());
        tools::output(cargo.env("CARGO_ENCODED_RUSTFLAGS", remap)).map(drop)
    }

    /// Returns the object file. Its name has the hash of the source, so that cargo links again after a change.
    fn compile_memory_functions(&self, root: &Path, built: &Path) -> anyhow::Result<PathBuf> {
        let source = "xtask/src/release/memory.c";
        let hash = tools::sha256(&root.join(source))?;
        let object = built.join(format!("memory-{hash:.16}.o"));
        fs::create_dir_all(built).with_context(|| format!("cannot create {}", built.display()))?;
        let mut compiler = tools::command(self.compiler());
        compiler.args(["-O2", "-fPIC", "-Wall", "-Wextra", "-c", source]);
        // Without these, the compiler would add calls, among them some of the very functions that it compiles.
        compiler.arg("-fno-stack-protector");
        compiler.args(["-fno-builtin", "-fno-tree-loop-distribute-patterns"]);
        tools::output(compiler.arg("-o").arg(&object).current_dir(root))?;
        Ok(object)
    }
}

impl Program {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        let (architecture, is_static) = kind_of(&bytes).with_context(|| {
            let path = path.display();
            format!("{path} is not a Linux program for x86_64 or aarch64")
        })?;
        architecture.emulator()?;
        let program = Self {
            path: path.to_owned(),
            architecture,
            is_static,
        };
        let connector = program.connector();
        let bytes = fs::read(&connector).with_context(|| {
            format!(
                "cannot read {}, which a release has too",
                connector.display()
            )
        })?;
        ensure!(
            kind_of(&bytes)
                .is_some_and(|(other, is)| other.name == architecture.name && is == is_static),
            "{} is not built like {}",
            connector.display(),
            path.display()
        );
        Ok(program)
    }

    pub(super) fn connector(&self) -> PathBuf {
        self.path.with_file_name(CONNECTOR)
    }

    /// The Rust target that it was built for.
    pub(super) fn target(&self) -> String {
        let library = if self.is_static { "musl" } else { "gnu" };
        format!("{}-unknown-linux-{library}", self.architecture.name)
    }

    /// The command that runs a copy of it on this machine.
    pub(super) fn command(&self, copy: &Path) -> anyhow::Result<Command> {
        let Some(emulator) = self.architecture.emulator()? else {
            return Ok(tools::command(copy));
        };
        let mut command = tools::command(emulator);
        command.arg(copy);
        Ok(command)
    }
}

/// The architecture of a 64-bit little-endian ELF file, and whether it runs without a dynamic loader.
fn kind_of(file: &[u8]) -> Option<(&'static Architecture, bool)> {
    const LOADER: u32 = 3; // PT_INTERP
    fn at<const N: usize>(file: &[u8], offset: usize) -> Option<[u8; N]> {
        file.get(offset..)?.first_chunk().copied()
    }
    file.strip_prefix(b"\x7fELF\x02\x01")?;
    let machine = u16::from_le_bytes(at(file, 18)?);
    let architecture = ARCHITECTURES.iter().find(|it| it.machine == machine)?;
    let table = file.get(usize::try_from(u64::from_le_bytes(at(file, 32)?)).ok()?..)?;
    let size = usize::from(u16::from_le_bytes(at(file, 54)?));
    let mut is_static = true;
    for segment in 0..usize::from(u16::from_le_bytes(at(file, 56)?)) {
        is_static &= u32::from_le_bytes(at(table, segment * size)?) != LOADER;
    }
    Some((architecture, is_static))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_test_is_a_dynamic_program_and_its_first_bytes_are_none() {
        let bytes = fs::read(env::current_exe().unwrap()).unwrap();
        let (architecture, is_static) = kind_of(&bytes).unwrap();
        assert!(architecture.is_native());
        assert_eq!(is_static, cfg!(target_feature = "crt-static"));
        for length in 0..100 {
            assert!(kind_of(&bytes[..length]).is_none(), "{length}");
        }
    }
}
