//! Runs the end-to-end suite over every transport, then every client with every other.

use std::path::Path;
use std::process::Command;

use crate::cargo::{self, run};

const TRANSPORTS: [&str; 4] = ["tcp", "tls", "ws", "wss"];

/// Runs both parts; returns what failed.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for transport in TRANSPORTS {
        let mut suites = test(root);
        suites.args(["-p", "bifrust-conformance", "--no-fail-fast"]);
        suites.env("BIFRUST_E2E_TRANSPORT", transport);
        if !run(&mut suites)? {
            problems.push(format!("the suites fail over {transport}"));
        }
    }
    let mut clients = test(root);
    clients.args(["--test", "mqtt", "clients::", "--", "--nocapture"]);
    if !run(clients.env("BIFRUST_CLIENTS", "all"))? {
        problems.push("a cell of docs/reference/clients.md fails".to_owned());
    }
    Ok(problems)
}

/// The tests with client programs, all of which must be installed.
fn test(root: &Path) -> Command {
    let mut command = cargo::command(root);
    command.env("BIFRUST_ALLOW_SKIP", "0");
    command.args(["test", "--locked", "-p", "bifrust-e2e"]);
    command
}
