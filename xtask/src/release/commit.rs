//! The commit that is released, and the version of its packages.

use std::path::Path;

use anyhow::Context as _;

use super::tools;

/// The version of the workspace, which the program prints.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The hash of a source without Git.
const UNKNOWN: &str = "unknown";

pub(super) fn is_clone(root: &Path) -> bool {
    root.join(".git").exists()
}

pub(super) struct Commit {
    pub(super) hash: String,
    /// The latest time in its history, in seconds since 1970. Unlike its own time, this never precedes that of a parent.
    pub(super) seconds: u64,
    /// The same time in RFC 3339.
    pub(super) time: String,
    /// Number of commits in its history.
    count: usize,
    /// Whether tracked files have uncommitted changes.
    is_dirty: bool,
}

impl Commit {
    pub(super) fn read(root: &Path) -> anyhow::Result<Self> {
        if !is_clone(root) {
            return Self::of_download(root);
        }
        tools::need("git", "git")?;
        let git = |arguments: &[&str]| {
            let mut git = tools::command("git");
            tools::output(git.args(arguments).env("TZ", "UTC").current_dir(root))
                .context("cannot read the commit from git")
        };
        let date = "--date=format-local:%Y-%m-%dT%H:%M:%SZ";
        let log = git(&["log", "--no-show-signature", "--format=%H %ct %cd", date])?;
        let changes = git(&["status", "--porcelain", "--untracked-files=no"])?;
        Self::of_log(&log, !changes.is_empty()).context("cannot read the output of git log")
    }

    /// A download of the source has no commit. Git gives its files the time of the commit.
    fn of_download(root: &Path) -> anyhow::Result<Self> {
        let mut date = tools::command("date");
        date.args(["--utc", "+%s %Y-%m-%dT%H:%M:%SZ", "--reference"])
            .arg(root.join("Cargo.toml"));
        let log = format!("{UNKNOWN} {}", tools::output(&mut date)?);
        Self::of_log(&log, false).context("cannot read the output of date")
    }

    fn of_log(log: &str, is_dirty: bool) -> Option<Self> {
        let times = log.lines().filter_map(|line| {
            let (seconds, time) = line.split_once(' ')?.1.split_once(' ')?;
            Some((seconds.parse::<u64>().ok()?, time))
        });
        let (seconds, time) = times.max()?;
        Some(Self {
            hash: log.split_once(' ')?.0.to_owned(),
            seconds,
            time: time.to_owned(),
            count: log.lines().count(),
            is_dirty,
        })
    }

    /// Such as `0.2.0+20260131.1234.g0123abcd`. dpkg sorts it after that of each ancestor. The day keeps that order
    /// between shallow clones, whose count is too low.
    pub(super) fn package_version(&self) -> String {
        let day: String = (self.time.chars().filter(char::is_ascii_digit).take(8)).collect();
        if self.hash == UNKNOWN {
            return format!("{}+{day}", VERSION.replace('-', "~"));
        }
        let dirty = if self.is_dirty { ".dirty" } else { "" };
        // For dpkg, a pre-release precedes its release only with a tilde.
        let version = VERSION.replace('-', "~");
        format!("{version}+{day}.{}.g{:.8}{dirty}", self.count, self.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_has_the_day_of_its_files() {
        let root = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(root.path().join("Cargo.toml")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_769_860_800))
            .unwrap();
        assert!(
            Commit::read(root.path())
                .unwrap()
                .package_version()
                .ends_with("+20260131")
        );
    }

    #[test]
    fn a_commit_with_a_slow_clock_still_follows_its_parent() {
        let parent = "ffffffffff 1769860800 2026-01-31T12:00:00Z\n";
        let child = format!("0123abcdef 1769774400 2026-01-30T12:00:00Z\n{parent}");
        let version = |log, is_dirty| {
            let version = Commit::of_log(log, is_dirty).unwrap().package_version();
            version.split_once('+').unwrap().1.to_owned()
        };
        assert_eq!(version(parent, false), "20260131.1.gffffffff");
        assert_eq!(version(&child, true), "20260131.2.g0123abcd.dirty");
    }
}
