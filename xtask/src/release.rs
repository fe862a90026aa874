//! `cargo xtask release`: static programs, and for each one an archive, a Debian package, an OCI image and an SBOM.
//!
//! ```text
//! program (built, or given) -> contents (one folder) -> archive
//!                                                    -> debian
//!                                                    -> image
//! ```
//!
//! The same program and commit give the same bytes: files are sorted, belong to root and have the time of the commit.

mod commit;
mod contents;
mod debian;
mod dockerfile;
mod image;
mod linked;
mod program;
mod tools;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use cargo_metadata::Metadata;

use commit::Commit;
use program::{ARCHITECTURES, Architecture, Program};

pub(crate) const HELP: &str = "\
Release files:
  cargo xtask release [--arch x86_64|aarch64]... [--program FILE] [--out FOLDER]
      --arch      builds only this architecture [default: both]
      --program   packages this program, and the bifrust-connect beside it, instead of building them
      --out       an empty or new folder for the files [default: target/packages, which is emptied]
";

#[derive(Default)]
struct Options {
    architectures: Vec<&'static Architecture>,
    program: Option<PathBuf>,
    out: Option<PathBuf>,
}

/// What all files of a release have in common.
struct Release<'a> {
    root: &'a Path,
    metadata: &'a Metadata,
    commit: Commit,
    out: PathBuf,
}

pub(crate) fn run(root: &Path, metadata: &Metadata, arguments: &[String]) -> anyhow::Result<()> {
    let options = Options::parse(arguments)?;
    let given = options.program.as_deref().map(Program::read).transpose()?;
    // Before the builds, which take minutes.
    tools::need_for_packages()?;
    for architecture in &options.architectures {
        architecture.need_for_build()?;
    }
    let target = metadata.target_directory.as_std_path();
    let release = Release {
        root,
        metadata,
        commit: Commit::read(root)?,
        out: empty_folder(options.out, target)?,
    };
    if let Some(program) = &given {
        release.package(program)?;
    }
    for architecture in options.architectures {
        release.package(&architecture.build(root, target)?)?;
    }
    let names = tools::list(&release.out)?;
    let mut sums = tools::command("sha256sum");
    let sums = tools::output(sums.args(&names).current_dir(&release.out))?;
    tools::write(&release.out.join("SHA256SUMS"), sums)?;
    for name in tools::list(&release.out)? {
        println!("{}", release.out.join(name).display());
    }
    Ok(())
}

impl Options {
    fn parse(arguments: &[String]) -> anyhow::Result<Self> {
        let mut options = Self::default();
        let mut arguments = arguments.iter();
        while let Some(flag) = arguments.next() {
            let mut value = || {
                let value = arguments.next();
                value.with_context(|| format!("{flag} needs a value\n{HELP}"))
            };
            match flag.as_str() {
                "--arch" => options.architectures.push(Architecture::named(value()?)?),
                "--program" => options.program = Some(std::path::absolute(value()?)?),
                "--out" => options.out = Some(std::path::absolute(value()?)?),
                _ => bail!("{flag:?} is not a known option\n{HELP}"),
            }
        }
        if options.program.is_some() {
            ensure!(
                options.architectures.is_empty(),
                "a program has its own architecture; leave out --arch or --program"
            );
        } else if options.architectures.is_empty() {
            options.architectures.extend(&ARCHITECTURES);
        }
        Ok(options)
    }
}

/// Only the default folder is emptied: another one may hold files of its owner.
fn empty_folder(given: Option<PathBuf>, target: &Path) -> anyhow::Result<PathBuf> {
    let is_default = given.is_none();
    let out = given.unwrap_or_else(|| target.join("packages"));
    if is_default {
        tools::remove_folder(&out)?;
    }
    fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
    ensure!(
        tools::list(&out)?.is_empty(),
        "{} is not empty; name an empty or new folder with --out",
        out.display()
    );
    Ok(out)
}

impl Release<'_> {
    fn package(&self, program: &Program) -> anyhow::Result<()> {
        if !program.is_static {
            eprintln!(
                "warning: {} is linked dynamically, so its image lacks the libraries to run it",
                program.path.display()
            );
        }
        let version = self.commit.package_version();
        let name = format!("bifrust-{version}-{}", program.architecture.name);
        let work = tempfile::tempdir().context("cannot create a temporary folder")?;
        let contents = work.path().join(&name);
        contents::gather(self, program, &contents)?;
        let out = |ending| self.out.join(format!("{name}.{ending}"));
        tools::copy(&contents.join("sbom.cdx.json"), &out("cdx.json"))?;
        let mut tar = tools::tar(&self.commit, "0:0", work.path());
        tar.args(["--use-compress-program=gzip -n", "-cf"]);
        tools::output(tar.arg(out("tar.gz")).arg(&name))?;
        debian::write(self, program, &contents, &work.path().join("debian"))?;
        let image = work.path().join("image");
        image::write(self, program, &contents, &image, &out("oci.tar"))
    }
}
