//! `bifrust demo cluster`.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bifrust_e2e::broker::{bifrust, run_command};
use bifrust_pauses::unless_paused;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Unused loopback addresses: all but the last number.
fn network() -> String {
    let part = || fastrand::u8(2..=250);
    format!("127.{}.{}", part(), part())
}

fn start(network: &str, temporary: &TempDir, flags: &[&str]) -> Child {
    let mut demo = Command::new(bifrust());
    demo.args(["demo", "cluster", "--first", &format!("{network}.1")])
        .args(flags)
        .env("TMPDIR", temporary.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    demo.spawn().expect("a process")
}

fn interrupt(process: u32) {
    let pid = i32::try_from(process).ok().and_then(Pid::from_raw);
    kill_process(pid.expect("a process"), Signal::INT).expect("our own process");
}

fn run(arguments: &[&str]) -> String {
    let output = run_command(Command::new(bifrust()).args(arguments), "");
    assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
    output.stdout
}

#[test]
fn one_command_starts_nodes_that_are_one_broker_until_it_is_interrupted() {
    // A paused machine would end connections between the nodes.
    unless_paused(Duration::from_secs(1), || try_out(&[], 3, [1, 3]));
}

#[test]
fn groups_give_the_nodes_roles() {
    let flags = [
        "--group=routes,sessions=1",
        "--group=mqtt=2",
        "--group=retained=1",
    ];
    unless_paused(Duration::from_secs(1), || try_out(&flags, 4, [2, 3]));
}

#[test]
fn groups_that_cannot_work_are_refused() {
    for (flags, code, expected) in [
        ("--group=store", 2, "as in sessions,retained=3"),
        ("--group=mqtt,edge=3", 2, "\"edge\" is not a role"),
        ("--group=mqtt=0", 2, "from 1 to 32"),
        ("--group=mqtt,store=1 --nodes=3", 2, "cannot be used with"),
        ("--group=store=3", 1, "no node has the role mqtt"),
        ("--group=mqtt,sessions,routes=3", 1, "role retained"),
        ("--group=mqtt=30 --group=store=3", 1, "more than 32 nodes"),
    ] {
        let mut demo = Command::new(bifrust());
        demo.args(["demo", "cluster", "--first", &format!("{}.1", network())]);
        let output = run_command(demo.args(flags.split(' ')), "");
        assert!(
            output.code == code && output.stderr.contains(expected),
            "{flags}: {output:?}"
        );
    }
}

/// Starts `count` nodes, and sends a message between the first and the last one that serve clients.
fn try_out(flags: &[&str], count: usize, for_clients: [u8; 2]) {
    let (network, temporary) = (network(), TempDir::new().expect("a folder"));
    let mut demo = start(&network, &temporary, flags);
    let output = BufReader::new(demo.stdout.take().expect("its output"));
    let (mut nodes, mut greeting) = (Vec::new(), String::new());
    for line in output.lines() {
        let line = line.expect("text");
        let process = line.rsplit_once(", process ").map(|(_, number)| number);
        nodes.extend(process.map(|number| number.parse::<u32>().expect("a number")));
        greeting.push_str(&line);
        if line.contains("Ctrl-C stops the nodes") {
            break;
        }
    }
    assert_eq!(nodes.len(), count);
    let [first, last] = for_clients.map(|number| format!("{network}.{number}"));
    for command in [format!("pub -h {first} "), format!("sub -h {last} ")] {
        assert!(greeting.contains(&command), "{greeting}");
    }
    for number in 1..=count {
        let address = format!("{network}.{number}:1883");
        let is_open = TcpStream::connect(&address).is_ok();
        assert_eq!(is_open, greeting.contains(&address), "{greeting}");
    }
    run(&[
        "pub", "-h", &first, "-t", "greeting", "-m", "hello", "-q", "1", "-r",
    ]);
    let got = run(&["sub", "-h", &last, "-t", "greeting", "-C", "1", "-W", "20"]);
    assert_eq!(got, "hello\n");
    interrupt(demo.id());
    assert!(demo.wait().expect("it ends").success());
    for node in nodes {
        assert!(!fs::exists(format!("/proc/{node}")).expect("a path"));
    }
    let left = fs::read_dir(temporary.path())
        .expect("our own folder")
        .count();
    assert_eq!(left, 0, "its folder is deleted");
}

#[test]
fn a_taken_port_is_reported() {
    let (network, temporary) = (network(), TempDir::new().expect("a folder"));
    let taken = format!("{network}.2:1883");
    let _listener = TcpListener::bind(&taken).expect("a free address");
    let output = start(&network, &temporary, &[])
        .wait_with_output()
        .expect("it ends");
    assert_eq!(output.status.code(), Some(1));
    let said = String::from_utf8_lossy(&output.stderr);
    let is_clear = said.contains("node 2 could not start") && said.contains(&taken);
    assert!(is_clear, "{said}");
}
