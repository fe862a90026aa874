//! A file system of a given size in memory, for the data of one node.

use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::tools;

/// Unmounts when its input ends, so also after the test was killed.
const KEEPER: &str =
    r#"mount -t tmpfs -o "size=$1" tmpfs "$2" && echo && cat >/dev/null; umount --lazy "$2""#;

/// The mounted file system; dropping this removes it.
#[derive(Debug)]
pub(super) struct SmallDisk {
    keeper: Child,
    folder: TempDir,
}

impl SmallDisk {
    pub(super) fn new(bytes: u64) -> Self {
        tools::require_root("to mount a small disk");
        let folder = TempDir::with_prefix("bifrust-disk-").expect("a folder for the disk");
        let mut keeper = Command::new("sh")
            .args(["-c", KEEPER, "sh", &bytes.to_string()])
            .arg(folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .expect("a shell starts");
        let mut said = keeper.stdout.take().expect("piped");
        (said.read_exact(&mut [0])).expect("this test needs to mount a tmpfs");
        Self { keeper, folder }
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Waiting closes the input first. A failure leaves nothing that could be done here.
        let _ = self.keeper.wait();
    }
}
