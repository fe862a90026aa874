//! Runs a command beside one cluster, on which each test that breaks nothing creates a tenant:
//! `shared-cluster cargo nextest run ...`. Starting three nodes costs more than most tests do.

use std::env;
use std::process::{Command, ExitCode};

use bifrust_e2e::tenant::{Addresses, SHARED};
use bifrust_e2e::{Broker, nodes};

fn main() -> ExitCode {
    let mut arguments = env::args_os().skip(1);
    let Some(program) = arguments.next() else {
        eprintln!("usage: shared-cluster COMMAND [ARGUMENT...]");
        return ExitCode::from(2);
    };
    // With short waits, a stall of a busy machine would close the clients of all tests at once.
    let broker = Broker::builder().nodes(3).real_waits().start();
    nodes::wait_for_voters(&broker);
    let addresses = serde_json::to_string(&Addresses::of(&broker)).expect("plain data");
    let mut command = Command::new(&program);
    let status = command.args(arguments).env(SHARED, addresses).status();
    let status = status.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    if status.success() {
        return ExitCode::SUCCESS;
    }
    eprintln!("--- warnings and errors of the shared cluster");
    let log = broker.log();
    let is_trouble = |line: &&str| line.contains("WARN") || line.contains("ERROR");
    let trouble: Vec<&str> = log.lines().filter(is_trouble).collect();
    eprintln!("{}", trouble[trouble.len().saturating_sub(40)..].join("\n"));
    ExitCode::FAILURE
}
