//! Measures commands per CPU second through one range on disk.
//!
//! `cargo run --release -p bifrust-benches --bin kv_throughput -- [commands] [value bytes]
//! [outstanding] [replicas]`
//!
//! Without a number of replicas, commands take the path of a node without a cluster. With a number,
//! that many replicas agree by Raft. Each has a thread and a disk of its own in this process, and
//! the CPU time of all counts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{channel, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bifrust_kv::testing::inserts::{Insert, Inserts, Place};
use bifrust_kv::{
    Ack, Clock, Config, Coprocessor as _, Core, Driver, ExecuteError, Handle, Links, Message, Node,
    OpenError, RangeId, keyspaces,
};
use bifrust_model::{NodeId, TenantNumber};
use bifrust_storage::Store;
use bytes::Bytes;

type Done = Box<dyn FnOnce(Result<Place, ExecuteError>) + Send>;

/// Replicas in one process, and the handle of the leader.
struct Replicas {
    drivers: BTreeMap<NodeId, Driver>,
    leader: Handle<Inserts>,
    _folders: Vec<tempfile::TempDir>,
}

/// Messages are function calls, after encoding and decoding.
#[derive(Clone)]
struct Calls(NodeId, Arc<OnceLock<BTreeMap<NodeId, Driver>>>);

impl Links for Calls {
    fn send(&mut self, to: NodeId, message: Message) {
        let drivers = self.1.get();
        if let Some(driver) = drivers.and_then(|drivers| drivers.get(&to))
            && let Ok(message) = Message::decode(message.encode())
        {
            driver.receive(self.0, message);
        }
    }
}

impl Replicas {
    fn open(count: usize) -> Result<Self, Box<dyn std::error::Error>> {
        const RANGE: RangeId = RangeId(1);
        let nodes: Vec<_> = (1..=count as u128).map(NodeId).collect();
        let network = Arc::new(OnceLock::new());
        let (mut drivers, mut handles, mut folders) = (BTreeMap::new(), Vec::new(), Vec::new());
        for node in &nodes {
            let folder = folder()?;
            let store = open_store(folder.path())?;
            store.write_unsynced(Core::first_rows(RANGE, Inserts::NAME, &nodes))?;
            let (tell, told) = channel();
            let read = store.clone();
            let open = |core: &mut Core, driver: &Driver| {
                let driver = driver.clone();
                let opened = move |range, handle: Handle<Inserts>| {
                    let driver = driver.clone();
                    let _ = tell.send(handle.with_notifier(move || driver.notify(range)));
                };
                core.serve(read.read(), || Inserts, |_, _| {}, opened)
            };
            let links = Calls(*node, network.clone());
            let core = Core::new(*node, Config::default(), node.0 as u64);
            drivers.insert(*node, Driver::start::<OpenError>(store, links, core, open)?);
            handles.push(told.recv()?);
            folders.push(folder);
        }
        let _ = network.set(drivers.clone());
        let mut tries = handles.iter().cycle();
        let leader = loop {
            let handle = tries.next().ok_or("there are no replicas")?;
            let (tell, told) = channel();
            handle.read(b"", Box::new(move |may| tell.send(may).unwrap_or_default()));
            if told.recv()?.is_ok() {
                break handle.clone();
            }
        };
        Ok(Self {
            drivers,
            leader,
            _folders: folders,
        })
    }
}

fn folder() -> std::io::Result<tempfile::TempDir> {
    let parent = std::env::var_os("THROUGHPUT_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    tempfile::tempdir_in(parent)
}

fn open_store(folder: &Path) -> Result<Store, bifrust_storage::OpenError> {
    let all = [keyspaces(), Inserts::KEYSPACES].concat();
    Store::open(bifrust_storage::Config::new(folder), &all)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let numbers: Vec<usize> = std::env::args().skip(1).flat_map(|a| a.parse()).collect();
    let number = |at: usize, default| numbers.get(at).copied().unwrap_or(default);
    let (commands, size, outstanding) = (number(0, 1_000_000), number(1, 64), number(2, 1_000));
    let replicas = number(3, 0);
    if replicas > 0 {
        let opened = Replicas::open(replicas)?;
        let execute =
            |tenant, command, done: Done| opened.leader.execute(tenant, b"", command, done);
        let told = drive(commands, size, outstanding, execute, || {})?;
        println!("{replicas} replicas: {told}");
        opened.drivers.values().for_each(Driver::stop);
        return Ok(());
    }
    let folder = folder()?;
    let node = Node::open(open_store(folder.path())?, Config::default(), Clock::new())?;
    let effects = Arc::new(AtomicU64::new(0));
    let counted = effects.clone();
    let client = node.host(
        || Inserts,
        move |_, some| {
            counted.fetch_add(some.len() as u64, Ordering::Relaxed);
        },
    )?;
    let execute =
        |tenant, command, done: Done| client.execute(tenant, b"", command, Ack::Durable, done);
    let told = drive(commands, size, outstanding, execute, || node.stop())?;
    let counts = node.counts();
    println!(
        "{told}, {:.1} per batch, {} effects, {} refused",
        counts.commands as f64 / counts.batches as f64,
        effects.load(Ordering::Relaxed),
        counts.refused,
    );
    Ok(())
}

/// Sends commands, `outstanding` at a time, until all are answered and `end` has run.
fn drive(
    commands: usize,
    size: usize,
    outstanding: usize,
    execute: impl Fn(TenantNumber, Insert, Done),
    end: impl FnOnce(),
) -> Result<String, Box<dyn std::error::Error>> {
    let (permit, permits) = sync_channel(outstanding);
    let body = Bytes::from(vec![b'x'; size]);
    let (wall, cpu) = (Instant::now(), cpu_seconds());
    for n in 0..commands {
        if n >= outstanding {
            permits.recv()?;
        }
        let permit = permit.clone();
        let command = Insert {
            session: n as u64 % 100,
            body: body.clone(),
        };
        let done = move |reply: Result<Place, _>| {
            reply.expect("the queue is longer than what is outstanding");
            let _ = permit.send(()); // Nothing waits for the last permits.
        };
        execute(TenantNumber(n as u64 % 4), command, Box::new(done));
    }
    for _ in 0..outstanding.min(commands) {
        permits.recv()?;
    }
    end();
    let (wall, cpu) = (wall.elapsed().as_secs_f64(), cpu_seconds() - cpu);
    Ok(format!(
        "{commands} commands of {size} bytes, {outstanding} outstanding: {:.0}/s, {:.0} per CPU second",
        commands as f64 / wall,
        commands as f64 / cpu,
    ))
}

/// CPU time of this process, all threads.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = |at| {
        let field = after_name.split_whitespace().nth(at);
        field.and_then(|f| f.parse::<f64>().ok()).unwrap_or(0.0)
    };
    (ticks(11) + ticks(12)) / 100.0
}
