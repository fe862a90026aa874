//! The packages that a change touches, for `./verify quick`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use cargo_metadata::Metadata;

/// Prints the name of each changed package.
///
/// A package has changed if a file below its folder differs from `base`. Without `base` that is the
/// upstream branch, or the last commit if there is none.
pub(crate) fn print(root: &Path, metadata: &Metadata, base: Option<&str>) -> anyhow::Result<()> {
    let base = match base {
        Some(base) => base.to_owned(),
        None => git(root, &["merge-base", "HEAD", "@{upstream}"]).unwrap_or_else(|_| "HEAD".into()),
    };
    let mut files = git(root, &["diff", "--name-only", base.trim(), "--"])?;
    files += &git(root, &["ls-files", "--others", "--exclude-standard"])?;
    for package in packages(metadata, files.lines()) {
        println!("{package}");
    }
    Ok(())
}

fn git(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let mut git = Command::new("git");
    let output = git.args(arguments).current_dir(root).output();
    let output = output.context("could not run git")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "git {}: {error}",
        arguments.join(" ")
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// The packages that the files belong to.
fn packages<'a>(metadata: &Metadata, files: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    let members = metadata.workspace_packages();
    let folder_of = |manifest: &Path| {
        let folder = manifest.parent()?;
        let below = folder.strip_prefix(&metadata.workspace_root).ok()?;
        Some(below.to_owned())
    };
    let mut changed = BTreeSet::new();
    for file in files {
        let owner = members.iter().find(|package| {
            folder_of(package.manifest_path.as_std_path())
                .is_some_and(|folder| Path::new(file).starts_with(folder))
        });
        changed.extend(owner.map(|package| package.name.to_string()));
    }
    changed
}

#[cfg(test)]
mod tests {
    use cargo_metadata::MetadataCommand;

    use super::*;

    #[test]
    fn a_file_changes_the_package_that_it_belongs_to() {
        let metadata = MetadataCommand::new().no_deps().exec().unwrap();
        let files = [
            "README.md",
            "crates/node/bifrust/src/main.rs",
            "crates/platform/kv/src/deleted.rs",
            "xtask/src/changed.rs",
        ];
        let packages = packages(&metadata, files.into_iter());
        assert!(packages.iter().eq(["bifrust", "bifrust-kv", "xtask"]));
    }
}
