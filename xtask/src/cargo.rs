//! Prepares commands that start cargo from within `cargo xtask`.

use std::env;
use std::process::Command;

/// Removes the variables that describe xtask's own package. The build script of `ring` watches these, so they would make
/// cargo build it and everything above it again, here and in the next normal build.
pub(crate) fn without_own_package(mut command: Command) -> Command {
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}
