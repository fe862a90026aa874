//! Publishers that keep sending while a cluster is upgraded, to persistent sessions that acknowledge nothing until the end.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Packet, Publish, Received, Version};

use super::contents::{resume, take_all};

/// The checks of the released data leave these tenants out.
pub(super) const TENANTS: [&str; 2] = ["busy", "crowded"];

/// With this many receivers and a payload of this size, the broker stores the payload only once.
const DEVICES: usize = 8;
const PAYLOAD_BYTES: usize = 4096;

/// Members of the shared group. The first stays connected and stuck, and the other never returns.
const WORKERS: usize = 2;

/// The queue of the session `full` is at this limit before the publishers start.
const LIMIT: usize = 5;

const FIRMWARE: &str = "upgrade/firmware";
const JOBS: &str = "upgrade/jobs";

/// Small retained messages. A cluster stores each in one row.
const STATE: &str = "upgrade/state";
const KINDS: [&str; 3] = [FIRMWARE, JOBS, STATE];
const PAUSE: Duration = Duration::from_millis(50);

/// A publisher of one tenant on each node.
pub(super) struct Load {
    tenant: &'static str,
    publishers: Vec<Arc<Publisher>>,
    /// Each thread returns the topics of its acknowledged messages.
    threads: Vec<JoinHandle<Vec<String>>>,
    stuck_worker: Mutex<Option<Client>>,
}

/// What the test shares with the thread of a publisher.
#[derive(Default)]
struct Publisher {
    /// Empty while the node is stopped, because another test may get its port.
    address: Mutex<Option<SocketAddr>>,
    acknowledged: AtomicUsize,
    is_stopped: AtomicBool,
}

/// The payload follows from the topic, so a receiver can tell if it gets the payload of another message.
fn message(topic: &str) -> Publish {
    if topic.starts_with(STATE) {
        return Publish::new(topic, topic).qos(1).retain();
    }
    let payload: Vec<u8> = topic.bytes().cycle().take(PAYLOAD_BYTES).collect();
    Publish::new(topic, payload).qos(1)
}

fn intact_topic(received: Publish) -> String {
    let is_intact = received.payload == message(&received.topic).payload;
    assert!(is_intact, "the payload of {} has changed", received.topic);
    received.topic
}

fn hello(tenant: &str, name: &str) -> Connect {
    Connect::v5(name).user(format!("{tenant}/a"))
}

/// Returns nothing if the connection ends first.
pub(super) fn ask(client: &mut Client, request: &[u8]) -> Option<Packet> {
    client.try_send(request).ok()?;
    match client.poll(Instant::now() + START_WITHIN) {
        Received::Packet(packet) => Some(packet),
        Received::Closed | Received::TimedOut => None,
    }
}

impl Publisher {
    fn connect(&self, connect: &Connect) -> Option<Client> {
        let address = (*self.address.lock().expect("no panic"))?;
        let mut client = Client::over(Carrier::under_test().try_dial(address).ok()?, Version::V5);
        let answer = ask(&mut client, &connect.encode())?;
        matches!(answer, Packet::Connack { code: 0, .. }).then_some(client)
    }

    fn run(&self, tenant: &str, name: &str) -> Vec<String> {
        let (mut acknowledged, mut connection) = (Vec::new(), None);
        for (number, kind) in KINDS.iter().cycle().enumerate() {
            if self.is_stopped.load(Ordering::Relaxed) {
                break;
            }
            if let Some(mut client) = connection
                .take()
                .or_else(|| self.connect(&hello(tenant, name)))
            {
                let topic = format!("{kind}/{name}/{number}");
                let request = message(&topic).id(1).encode(Version::V5);
                let answer = ask(&mut client, &request);
                if matches!(answer, Some(Packet::Ack(ack)) if ack.code < 0x80) {
                    acknowledged.push(topic);
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                    connection = Some(client);
                }
            }
            thread::sleep(PAUSE);
        }
        acknowledged
    }
}

impl Load {
    /// Creates the sessions, fills the queue of one, and starts the publishers.
    pub(super) fn start(nodes: &[Broker], tenant: &'static str) -> Self {
        let (firmware, jobs) = (format!("{FIRMWARE}/#"), format!("$share/g/{JOBS}/#"));
        let devices = (0..DEVICES).map(|number| (format!("device-{number}"), &firmware));
        let workers = (0..WORKERS).map(|number| (format!("worker-{number}"), &jobs));
        for (name, filter) in devices.chain(workers) {
            let connect = Connect::persistent(Version::V5, name).user(format!("{tenant}/a"));
            let mut client = nodes[0].connect(&connect);
            client.subscribe(filter, 1);
            client.disconnect();
        }
        let command = format!(
            "client create full --tenant {tenant} --user a --subscribe {firmware} --max-messages {LIMIT}"
        );
        let created = Api::of(&nodes[0]).cli(&command.split(' ').collect::<Vec<_>>(), "");
        assert_eq!(created.code, 0, "{created:?}");
        // The publishers must go on while this queue is full. The previous release has no `--drop-new`.
        let limits = serde_json::json!({"queued_messages": LIMIT, "refuse_publishers": false});
        let path = format!("/v1/tenants/{tenant}/clients/full/limits");
        Api::of(&nodes[0]).put(&path, &limits).ok();
        let mut filler = nodes[0].connect(&hello(tenant, "filler"));
        for topic in first_topics() {
            assert_eq!(filler.publish(&message(&topic)), 0);
        }
        let publishers: Vec<Arc<Publisher>> = nodes.iter().map(|_| Arc::default()).collect();
        let threads = publishers.iter().cloned().enumerate();
        let threads = threads
            .map(|(number, it)| {
                thread::spawn(move || it.run(tenant, &format!("{tenant}-{number}")))
            })
            .collect();
        let load = Self {
            tenant,
            publishers,
            threads,
            stuck_worker: Mutex::default(),
        };
        for (number, node) in nodes.iter().enumerate() {
            load.set_address(number, Some(node.tcp()));
        }
        load
    }

    /// Sets where the publisher of a node connects next. Its open connection stays.
    pub(super) fn set_address(&self, node: usize, address: Option<SocketAddr>) {
        *self.publishers[node].address.lock().expect("no panic") = address;
    }

    /// Waits until each node has acknowledged further messages of each kind.
    pub(super) fn wait_for_progress(&self) {
        let count = |it: &Arc<Publisher>| it.acknowledged.load(Ordering::Relaxed);
        let before: Vec<_> = self.publishers.iter().map(count).collect();
        let deadline = Instant::now() + START_WITHIN;
        for (node, publisher) in self.publishers.iter().enumerate() {
            while count(publisher) < before[node] + 2 * KINDS.len() {
                assert!(Instant::now() < deadline, "node {node} takes no messages");
                thread::sleep(PAUSE);
            }
        }
        let connect =
            Connect::persistent(Version::V5, "worker-0").user(format!("{}/a", self.tenant));
        *self.stuck_worker.lock().expect("no panic") = self.publishers[0].connect(&connect);
    }

    pub(super) fn stop(&self) {
        for publisher in &self.publishers {
            publisher.is_stopped.store(true, Ordering::Relaxed);
        }
    }

    /// Stops the publishers, and checks that each acknowledged message arrives intact.
    pub(super) fn check_arrivals(mut self, nodes: &[Broker]) {
        self.stop();
        let threads = self.threads.drain(..);
        let acknowledged = threads.flat_map(|it| it.join().expect("the publisher ends"));
        let (states, queued): (BTreeSet<_>, BTreeSet<_>) =
            acknowledged.partition(|topic| topic.starts_with(STATE));
        let mut reader = nodes[0].connect(&hello(self.tenant, "reader"));
        reader.subscribe(&format!("{STATE}/#"), 1);
        take_all(&mut [reader], states, intact_topic);
        let (jobs, firmware): (BTreeSet<_>, BTreeSet<_>) =
            (queued.into_iter().chain(first_topics())).partition(|topic| topic.starts_with(JOBS));
        println!("{} broadcasts, {} jobs", firmware.len(), jobs.len());
        let session = |name: &str, number: usize| {
            let node = &nodes[number % nodes.len()];
            resume(node, self.tenant, &format!("{name}-{number}"))
        };
        for number in 0..DEVICES {
            take_all(
                &mut [session("device", number)],
                firmware.clone(),
                intact_topic,
            );
        }
        let mut successor = nodes[0].connect(&hello(self.tenant, "successor"));
        successor.subscribe(&format!("$share/g/{JOBS}/#"), 1);
        take_all(&mut [session("worker", 0), successor], jobs, intact_topic);
        let mut full = resume(&nodes[0], self.tenant, "full");
        for topic in first_topics() {
            assert_eq!(intact_topic(full.receive()), topic);
        }
        full.expect_silence();
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop();
    }
}

fn first_topics() -> impl Iterator<Item = String> {
    (0..LIMIT).map(|number| format!("{FIRMWARE}/first/{number}"))
}
