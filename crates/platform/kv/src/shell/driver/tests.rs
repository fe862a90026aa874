// Three nodes with threads and disks of their own in one process.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};

use bifrust_model::TenantNumber;
use bytes::Bytes;

use super::*;
use crate::testing::lines::{LINES, Line, Lines};
use crate::{Config, Coprocessor as _, ExecuteError, Handle, OpenError, keyspaces};

const RANGE: RangeId = RangeId(1);

/// How long a test waits for something that has to happen.
const PATIENCE: Duration = Duration::from_secs(60);

/// Where messages go: the drivers that run.
type Network = Arc<Mutex<BTreeMap<NodeId, Driver>>>;

#[derive(Clone)]
struct Wires(NodeId, Network);

impl Links for Wires {
    fn send(&mut self, to: NodeId, message: Message) {
        let to = self.1.lock().get(&to).cloned();
        if let Some(to) = to {
            to.receive(self.0, Message::decode(message.encode()).unwrap());
        }
    }
}

struct Node {
    id: NodeId,
    store: Store,
    driver: Driver,
    handle: Handle<Lines>,
    network: Network,
}

impl Node {
    fn start(id: NodeId, folder: &std::path::Path, network: &Network, nodes: &[NodeId]) -> Self {
        let all = [keyspaces(), Lines::KEYSPACES].concat();
        let store = Store::open(bifrust_storage::Config::new(folder), &all).unwrap();
        if store.manifest().incarnation == 1 {
            store
                .write_unsynced(Core::first_rows(RANGE, "lines", nodes))
                .unwrap();
        }
        let core = Core::new(id, Config::default(), store.manifest().incarnation);
        let (tell, told) = channel();
        let read = store.clone();
        let open = |core: &mut Core, driver: &Driver| {
            let driver = driver.clone();
            let opened = move |range, handle: Handle<Lines>| {
                let driver = driver.clone();
                let _ = tell.send(handle.with_notifier(move || driver.notify(range)));
            };
            core.serve(read.read(), || Lines, |_, _| {}, opened)
        };
        let wires = Wires(id, network.clone());
        let driver = Driver::start::<OpenError>(store.clone(), wires, core, open).unwrap();
        network.lock().insert(id, driver.clone());
        Self {
            id,
            store,
            driver,
            handle: told.recv().unwrap(),
            network: network.clone(),
        }
    }

    fn write(&self, line: &str) -> Receiver<Result<(), ExecuteError>> {
        let (tell, told) = channel();
        let command = Line(Bytes::copy_from_slice(line.as_bytes()));
        let done = Box::new(move |outcome| tell.send(outcome).unwrap_or_default());
        self.handle
            .execute(TenantNumber(1), line.as_bytes(), command, done);
        told
    }

    fn has(&self, line: &str) -> bool {
        let found = self.store.read().get(LINES, line.as_bytes());
        found.unwrap().is_some()
    }

    fn stop(self) {
        self.network.lock().remove(&self.id);
        self.driver.stop();
        self.store.shutdown();
    }
}

/// Asks one node after the other until the line is acknowledged.
fn write(nodes: &[Node], line: &str) {
    let end = Instant::now() + PATIENCE;
    while Instant::now() < end {
        for node in nodes {
            if node.write(line).recv().unwrap().is_ok() {
                return;
            }
        }
        std::thread::sleep(Duration::from_millis(5)); // No node leads yet.
    }
    panic!("{line} was not taken");
}

fn wait(what: &str, is_so: impl Fn() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < end, "{what}");
        std::thread::sleep(Duration::from_millis(5)); // Between two looks.
    }
}

#[test]
fn a_range_works_with_two_of_three_nodes_and_the_third_catches_up() {
    let folders = [1, 2, 3].map(|_| tempfile::tempdir().unwrap());
    let ids = [1, 2, 3].map(NodeId);
    let network = Network::default();
    let start = |at: usize| Node::start(ids[at], folders[at].path(), &network, &ids);
    let mut nodes = vec![start(0), start(1), start(2)];
    write(&nodes, "all are there");
    for _ in 0..3 {
        // In three rounds each node is away once, the leader included.
        let gone = nodes.remove(0);
        let id = gone.id.0;
        gone.stop();
        write(&nodes, &format!("{id} is away"));
        nodes.push(start(id as usize - 1));
    }
    write(&nodes, "all are back");
    for node in &nodes {
        for line in [
            "all are there",
            "1 is away",
            "2 is away",
            "3 is away",
            "all are back",
        ] {
            wait(&format!("{} has {line:?}", node.id), || node.has(line));
        }
    }
    nodes.into_iter().for_each(Node::stop);
}
