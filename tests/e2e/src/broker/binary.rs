//! Finds the program under test.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The `bifrust` program: `BIFRUST_BIN`, or the one that cargo has built for the tests of the package `bifrust`.
pub fn bifrust() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        let path = env::var_os("BIFRUST_BIN").or_else(|| env::var_os("CARGO_BIN_EXE_bifrust"));
        let path = PathBuf::from(path.expect(
            "this test needs the program `bifrust`: run the test with `./verify test NAME`, \
             or set BIFRUST_BIN to the absolute path of the program",
        ));
        assert!(
            path.is_file(),
            "BIFRUST_BIN names no file: {}",
            path.display()
        );
        path
    })
}

/// The program of each broker's first start: `BIFRUST_FIRST_BIN`. Later starts run the program under test, as after an
/// upgrade.
pub(super) fn first() -> Option<PathBuf> {
    env::var_os("BIFRUST_FIRST_BIN").map(PathBuf::from)
}

/// The program of the previous release, for tests that cannot run without it.
pub fn previous_release() -> PathBuf {
    first().expect(
        "this test needs the previous release in BIFRUST_FIRST_BIN: run it with `./verify upgrade`",
    )
}
