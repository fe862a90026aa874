//! A process that is stopped for a while, and continues with messages in its sockets.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use bifrust_channel::{Lane, Outcome};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::harness::{HASTY, LONG, Member, node, parcel, send, send_until_handled};

/// The process ends with its test.
struct Process(Child);

impl Process {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// The signal alone is not enough: threads run on until each of them has noticed it.
    fn stop(&self) {
        self.signal(Signal::STOP);
        let process = Some(Pid::from_child(&self.0));
        let (_, status) = waitpid(process, WaitOptions::UNTRACED).unwrap().unwrap();
        assert!(status.stopped(), "{status:?}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended
        let _ = self.0.wait();
    }
}

const OWN_NAME: &str = "stopped::stopped_process_handles_nothing_that_was_dropped";

/// Set in the other process, which runs the same test.
const IS_OTHER_NODE: &str = "BIFRUST_IS_OTHER_NODE";

/// What the other process does.
fn be_other_node() {
    let member = Member::start(2, HASTY);
    println!("\nlistens {}", member.address);
    // The pipe is closed when the test ends.
    let _ = std::io::stdin().read(&mut [0]);
}

#[test]
fn stopped_process_handles_nothing_that_was_dropped() {
    if std::env::var_os(IS_OTHER_NODE).is_some() {
        return be_other_node();
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([OWN_NAME, "--exact", "--nocapture"]);
    command.env(IS_OTHER_NODE, "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut other = Process(command.spawn().unwrap());
    let output = BufReader::new(other.0.stdout.take().unwrap());
    let (line, lines) = mpsc::channel();
    std::thread::spawn(move || {
        let mut texts = output.lines().map_while(Result::ok);
        texts.try_for_each(|text| line.send(text))
    });
    let next = |word: &str| loop {
        let line: String = lines.recv_timeout(LONG).unwrap();
        if let Some(text) = line.strip_prefix(word) {
            return text.trim().to_owned();
        }
    };
    let address = next("listens").parse().unwrap();
    let a = Member::start(1, HASTY);
    let to_b = a.channels.to(node(2), address);
    let handled_before = |last: u64| -> Vec<u64> {
        let numbers = std::iter::repeat_with(|| next("handled").parse().unwrap());
        numbers.take_while(|number| *number != last).collect()
    };
    let first = send_until_handled(&to_b, 0);
    handled_before(first);
    other.stop();
    // These messages reach the sockets of the stopped process.
    let dropped = first + 1..first + 11;
    let send = |number| send(&to_b, Lane::Publishes, parcel(1, number));
    let ends: Vec<_> = dropped.clone().map(send).collect();
    for end in ends {
        let outcome = end.recv_timeout(LONG).unwrap();
        let is_dropped = [Outcome::Late, Outcome::Down].contains(&outcome);
        assert!(is_dropped, "{outcome:?}");
    }
    other.signal(Signal::CONT);
    // A later message may be handled in time and still count as dropped, if its answer is slow.
    let handled = handled_before(send_until_handled(&to_b, dropped.end));
    assert!(
        handled.iter().all(|number| *number >= dropped.end),
        "{handled:?}"
    );
}
