//! The consumer loses nothing while it, its endpoint and the nodes of a cluster are killed at random.
//! `BIFRUST_CHAOS_ROUNDS` sets the number of kills, `BIFRUST_CHAOS_SEED` repeats the choices.
#![allow(clippy::unwrap_used)] // helpers of tests

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::{Broker, Client, Connect, Packet, Publish, Received, Version, nodes};

const WITHIN: Duration = Duration::from_secs(120);

/// A program that can be killed and started again.
struct Process {
    command: Command,
    child: Child,
    log: PathBuf,
}

impl Process {
    fn start(mut command: Command, log: PathBuf) -> Self {
        let file = File::create(&log).unwrap();
        command.stdout(file.try_clone().unwrap()).stderr(file);
        let child = command.spawn().unwrap();
        Self {
            command,
            child,
            log,
        }
    }

    fn kill_and_restart(&mut self, pause: Duration) {
        assert!(self.child.try_wait().unwrap().is_none(), "{}", self.log());
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        thread::sleep(pause);
        self.child = self.command.spawn().unwrap();
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn consumer(folder: &Path, brokers: &[SocketAddr], id: &str, group: &str, to: &str) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_consumer"));
    let filter = format!("$share/{group}/sensors/#");
    command.args(["--id", id, "--filter", &filter, "--to", to]);
    command.current_dir(folder).env("NO_PROXY", "*");
    for broker in brokers {
        command.args(["--broker", &broker.to_string()]);
    }
    let process = Process::start(command, folder.join(format!("{id}.log")));
    wait("a subscription", || process.log().contains("subscribed"));
    process
}

fn wait(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + WITHIN;
    while !is_so() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        thread::sleep(Duration::from_millis(50));
    }
}

#[derive(Default)]
struct Load {
    sent: AtomicU64,
    acknowledged: Mutex<BTreeSet<u64>>,
    is_over: AtomicBool,
}

/// Publishes numbers, ten at a time, until the connection or the test ends.
fn publish(address: SocketAddr, load: &Load) -> Option<()> {
    let answer = |client: &mut Client| match client.poll(Instant::now() + WITHIN) {
        Received::Packet(packet) => Some(packet),
        Received::Closed | Received::TimedOut => None,
    };
    let mut client = Client::over(Box::new(TcpStream::connect(address).ok()?), Version::V5);
    client.try_send(&Connect::v5("publisher").encode()).ok()?;
    let Packet::Connack { code: 0, .. } = answer(&mut client)? else {
        return None;
    };
    while !load.is_over.load(Ordering::Relaxed) {
        let first = load.sent.fetch_add(10, Ordering::Relaxed);
        for id in 1..=10 {
            let number = (first + u64::from(id)).to_string();
            let message = Publish::new("sensors/a", number).qos(1).id(id);
            client.try_send(&message.encode(Version::V5)).ok()?;
        }
        for _ in 0..10 {
            if let Packet::Ack(ack) = answer(&mut client)?
                && ack.code < 0x80
            {
                let number = first + u64::from(ack.id);
                load.acknowledged.lock().unwrap().insert(number);
            }
        }
        thread::sleep(Duration::from_millis(10));
    }
    Some(())
}

/// The numbers in the complete lines of some files, with their repetitions.
fn numbers(folder: &Path, files: &[&str]) -> Vec<u64> {
    let read = |name: &&str| fs::read_to_string(folder.join(name)).unwrap_or_default();
    let number = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).ok()?;
        record["payload"].as_str()?.parse().ok()
    };
    let texts: Vec<String> = files.iter().map(read).collect();
    let lines = texts.iter().flat_map(|text| text.lines());
    lines.filter_map(number).collect()
}

fn cluster() -> Vec<Broker> {
    let binds = [(); 3].map(|()| nodes::free_address());
    let begin = |bind: &SocketAddr| {
        let config = nodes::config(*bind, &binds, Some(3), nodes::KEY);
        let node = Broker::builder().api(nodes::free_address());
        let node = node.config(config + "[settings]\nSessionInboxSize = 1000000\n");
        (node.arg("--tcp").arg(nodes::free_address().to_string())).begin()
    };
    let mut cluster: Vec<Broker> = binds.iter().map(begin).collect();
    cluster.iter_mut().for_each(Broker::wait_ready);
    nodes::wait_for_voters(&cluster[0]);
    cluster
}

#[test]
fn nothing_is_lost_while_consumers_the_endpoint_and_nodes_are_killed() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let seed = number("BIFRUST_CHAOS_SEED", 20_261_222);
    let rounds = number("BIFRUST_CHAOS_ROUNDS", 14).max(7);
    println!("BIFRUST_CHAOS_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let home = tempfile::tempdir().unwrap();
    let folder = home.path();
    let mut cluster = cluster();
    let mut brokers: Vec<SocketAddr> = cluster.iter().map(Broker::tcp).collect();

    let address = nodes::free_address();
    let mut endpoint = Command::new("python3");
    endpoint.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/endpoint.py"));
    endpoint.args([address.ip().to_string(), address.port().to_string()]);
    endpoint.arg(folder.join("posted"));
    let mut processes = vec![Process::start(endpoint, folder.join("endpoint.log"))];
    let url = format!("http://{address}/");
    for (id, group, to) in [("a", "files", "a"), ("b", "files", "b"), ("c", "web", &url)] {
        processes.push(consumer(folder, &brokers, id, group, to));
        brokers.rotate_left(1);
    }

    let load = Arc::new(Load::default());
    let publisher = thread::spawn({
        let load = load.clone();
        move || {
            for broker in brokers.iter().cycle() {
                if publish(*broker, &load).is_some() || load.is_over.load(Ordering::Relaxed) {
                    return;
                }
                thread::sleep(Duration::from_millis(50));
            }
        }
    });
    let acknowledged = || load.acknowledged.lock().unwrap().clone();
    let mut victims = Vec::new();
    for _ in 0..rounds {
        // Each process and each node gets its turn, in random order, and always under load.
        if victims.is_empty() {
            victims.extend(0..processes.len() + cluster.len());
            rng.shuffle(&mut victims);
        }
        let enough = acknowledged().len() + rng.usize(50..400);
        wait("more messages", || acknowledged().len() >= enough);
        let (victim, pause) = (
            victims.pop().unwrap(),
            Duration::from_millis(rng.u64(..500)),
        );
        match victim.checked_sub(processes.len()) {
            Some(node) => cluster[node].kill_and_restart(0, |_| thread::sleep(pause)),
            None => processes[victim].kill_and_restart(pause),
        }
    }
    load.is_over.store(true, Ordering::Relaxed);
    publisher.join().unwrap();

    let acknowledged = acknowledged();
    for files in [["a", "b"].as_slice(), &["posted"]] {
        let deadline = Instant::now() + WITHIN;
        loop {
            let written = numbers(folder, files);
            let distinct: BTreeSet<u64> = written.iter().copied().collect();
            let lost: Vec<_> = acknowledged.difference(&distinct).collect();
            if lost.is_empty() {
                let (all, repeated) = (acknowledged.len(), written.len() - distinct.len());
                println!(
                    "{files:?}: {rounds} kills, {all} acknowledged, 0 lost, {repeated} repeated"
                );
                break;
            }
            let logs = || processes.iter().map(Process::log).collect::<String>();
            assert!(
                Instant::now() < deadline,
                "{files:?} lack {lost:?}\n{}",
                logs()
            );
            thread::sleep(Duration::from_millis(200));
        }
    }
    for file in ["a", "b"] {
        assert!(!numbers(folder, &[file]).is_empty(), "{file} got no share");
    }
}

#[test]
fn a_cut_line_is_removed_and_any_payload_is_written() {
    let (home, broker) = (tempfile::tempdir().unwrap(), Broker::start());
    let file = home.path().join("out");
    fs::write(&file, "{\"whole\":1}\n{\"cu").unwrap();
    let _consumer = consumer(home.path(), &[broker.tcp()], "a", "files", "out");
    let mut client = broker.connect(&Connect::v5("publisher"));
    let large = "x".repeat(100_000);
    for payload in [b"\xff\n".as_slice(), large.as_bytes()] {
        assert_eq!(
            client.publish(&Publish::new("sensors/a", payload).qos(1)),
            0
        );
    }
    let read = || fs::read_to_string(&file).unwrap();
    wait("three lines", || read().matches('\n').count() == 3);
    let parse = |line| serde_json::from_str(line).unwrap();
    let text = read();
    let records: Vec<serde_json::Value> = text.lines().map(parse).collect();
    assert_eq!(records[0]["whole"], 1);
    assert_eq!(records[1]["payload_base64"], "/wo=");
    assert_eq!(records[2]["payload"], large);
}
