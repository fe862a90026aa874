//! System tools and file operations, with errors that name the tool or the file.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

use super::commit::Commit;

/// The authorities that Mozilla trusts. The machine's own bundle may also hold private ones.
pub(super) const AUTHORITIES: &str = "/usr/share/ca-certificates/mozilla";

pub(super) fn need_for_packages() -> anyhow::Result<()> {
    need("tar", "tar")?;
    need("gzip", "gzip")?;
    need("sha256sum", "coreutils")?;
    need("dpkg-deb", "dpkg")?;
    need("ar", "binutils")?;
    need(AUTHORITIES, "ca-certificates")
}

/// Fails unless this program is on the path, or this absolute path exists.
pub(super) fn need(name: &str, package: &str) -> anyhow::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    ensure!(
        std::env::split_paths(&path).any(|folder| folder.join(name).exists()),
        "{name} is missing; on Debian: apt-get install {package}"
    );
    Ok(())
}

/// A command whose output does not depend on the language, or on the user's default options for tar and gzip.
pub(super) fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("LC_ALL", "C").stdin(Stdio::null());
    command.env_remove("TAR_OPTIONS").env_remove("GZIP");
    command
}

pub(super) fn cargo(root: &Path) -> Command {
    let mut cargo = command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // These describe xtask. Build scripts watch them, and would run again for a build that xtask did not start.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo.current_dir(root);
    cargo
}

/// A folder of the Rust toolchain.
pub(super) fn rust_folder(below: &str) -> anyhow::Result<PathBuf> {
    let sysroot = output(command("rustc").args(["--print", "sysroot"]))?;
    Ok(Path::new(sysroot.trim_end()).join(below))
}

/// Runs a command and returns its standard output. Its errors go to the terminal.
pub(super) fn output(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let done = command.stderr(Stdio::inherit()).output();
    let done = done.with_context(|| format!("cannot run {name}"))?;
    ensure!(done.status.success(), "{name} failed with {}", done.status);
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// GNU tar in a folder. It sorts the files, and gives them this `USER:GROUP` and the time of the commit.
pub(super) fn tar(commit: &Commit, owner: &str, folder: &Path) -> Command {
    let (user, group) = owner.split_once(':').unwrap_or((owner, owner));
    let mut tar = command("tar");
    tar.args(["--format=gnu", "--sort=name", "--numeric-owner"]);
    tar.args([format!("--owner={user}"), format!("--group={group}")]);
    tar.arg(format!("--mtime=@{}", commit.seconds));
    tar.arg("--mode=u=rwX,go=rX,a-s").current_dir(folder);
    tar
}

pub(super) fn sha256(file: &Path) -> anyhow::Result<String> {
    let mut sum = command("sha256sum");
    let file = fs::File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(output(sum.stdin(file))?.chars().take(64).collect())
}

pub(super) fn read(file: &Path) -> anyhow::Result<String> {
    let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Writes a file, and creates its folder.
pub(super) fn write(file: &Path, bytes: impl AsRef<[u8]>) -> anyhow::Result<()> {
    (file.parent().map_or(Ok(()), fs::create_dir_all))
        .and_then(|()| fs::write(file, bytes))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// Copies a file, or a folder with its contents, and creates the folder of the copy.
pub(super) fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let failed = || format!("cannot copy {} to {}", from.display(), to.display());
    if from.is_dir() {
        fs::create_dir_all(to).with_context(failed)?;
        let mut names = list(from)?.into_iter();
        return names.try_for_each(|name| copy(&from.join(&name), &to.join(&name)));
    }
    (to.parent().map_or(Ok(()), fs::create_dir_all))
        .and_then(|()| fs::copy(from, to))
        .with_context(failed)?;
    Ok(())
}

pub(super) fn make_executable(file: &Path) -> anyhow::Result<()> {
    fs::set_permissions(file, fs::Permissions::from_mode(0o755))
        .with_context(|| format!("cannot change the mode of {}", file.display()))
}

/// The sorted names in a folder.
pub(super) fn list(folder: &Path) -> anyhow::Result<Vec<String>> {
    let names = fs::read_dir(folder).and_then(|entries| {
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect::<std::io::Result<Vec<_>>>()
    });
    let mut names = names.with_context(|| format!("cannot list {}", folder.display()))?;
    names.sort();
    Ok(names)
}

/// Removes a folder with its contents, if it exists.
pub(super) fn remove_folder(folder: &Path) -> anyhow::Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))
}
