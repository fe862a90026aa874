//! What `deploy/` ships for containers and monitoring, and the parts of the program that it relies on.

mod chart;
mod compose;
mod container;
mod first_user;
mod groups;
mod health;
mod monitoring;
mod pods;
mod upgrades;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::run_command;
use serde_json::Value;

/// A path below the root of the repository.
fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// The output of a command that must succeed.
#[track_caller]
fn output_of(command: &mut Command, input: &str) -> String {
    let output = run_command(command, input);
    assert_eq!(
        output.code, 0,
        "{command:?}: {}{}",
        output.stdout, output.stderr
    );
    output.stdout
}

/// The items of a list; none if it is missing.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

/// Waits until a condition holds.
#[track_caller]
fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !is_so() {
        assert!(Instant::now() < deadline, "it took too long until {what}");
        thread::sleep(Duration::from_millis(200));
    }
}
