//! Exit codes, and the error message at the end of the program.

use std::io;
use std::process::ExitCode;

use bifrust_node::config::Problems;
use bifrust_text::brief::brief;

use crate::escape;

/// The config is invalid.
pub(crate) const CONFIG: u8 = 2;
/// Another process uses the data folder.
pub(crate) const DATA_LOCKED: u8 = 3;
/// Another process uses the address.
pub(crate) const PORT_TAKEN: u8 = 4;
/// An operator evicted the node from its cluster; an automatic restart would let it join again.
pub(crate) const EVICTED: u8 = 5;
/// With `--check`: the cluster is degraded.
pub(crate) const DEGRADED: u8 = 6;
/// With `--check`: the cluster is down.
pub(crate) const DOWN: u8 = 7;
/// The time limit was reached, as in `mosquitto_sub`.
pub(crate) const TIMED_OUT: u8 = 27;

/// The time limit given by the user was reached.
#[derive(Debug)]
pub(crate) struct TimeIsUp;

impl std::fmt::Display for TimeIsUp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("time limit reached")
    }
}

/// Prints an error on stderr and returns the exit code.
pub(crate) fn tell(error: &anyhow::Error) -> ExitCode {
    if let Some(problems) = error.downcast_ref::<Problems>() {
        for problem in &problems.0 {
            eprintln!("error: {}", escape::lines(&problem.to_string()));
        }
        return ExitCode::from(CONFIG);
    }
    // The program that read the output has closed it, which is no failure.
    if is_broken_pipe(error) {
        return ExitCode::SUCCESS;
    }
    let code = code(error);
    eprintln!("error: {}", escape::lines(&brief(&in_words(error))));
    if code == PORT_TAKEN {
        eprintln!(
            "another program listens there, perhaps another node: stop it, or choose another port \
             with --tcp, --tls, --ws, --wss, --api or in the config"
        );
    }
    ExitCode::from(code)
}

/// The error and its causes, without repeating a cause that was already included.
pub(crate) fn in_words(error: &anyhow::Error) -> String {
    let mut told = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if told.is_empty() {
            told = cause;
        } else if !told.ends_with(&cause) {
            told = format!("{told}: {cause}");
        }
    }
    told
}

fn code(error: &anyhow::Error) -> u8 {
    use bifrust_node::StartError;
    if error.is::<TimeIsUp>() {
        return TIMED_OUT;
    }
    match error.downcast_ref::<StartError>() {
        Some(error) if error.is_locked() => DATA_LOCKED,
        Some(error) if error.is_address_in_use() => PORT_TAKEN,
        Some(error) if error.is_config() => CONFIG,
        _ => 1,
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<io::Error>();
    io.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// The exit code of a node that did not stop within its time limit.
pub(crate) const fn code_of_late_stop() -> i32 {
    1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_closed_output_counts_as_a_broken_pipe() {
        let broken = || Err(io::ErrorKind::BrokenPipe.into());
        let of_broker = crate::client::sent(broken()).unwrap_err();
        assert!(!is_broken_pipe(&of_broker.context("cannot send")));
        let of_reader: io::Result<()> = broken();
        assert!(is_broken_pipe(&of_reader.unwrap_err().into()));
    }

    #[test]
    fn a_cause_is_told_once() {
        let refused = io::Error::other("refused");
        let error = anyhow::Error::new(refused).context("cannot connect: refused");
        assert_eq!(in_words(&error), "cannot connect: refused");
        assert_eq!(
            in_words(&error.context("b:1")),
            "b:1: cannot connect: refused"
        );
    }
}
