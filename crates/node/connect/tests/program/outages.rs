//! From the edge to the databases, while each part is killed or cut off in turn.
//!
//! ```text
//! devices -> edge broker -> connector -> cluster of three -> connector -> PostgreSQL, Kafka
//! ```
//!
//! `BIFRUST_OUTAGE_SECONDS` repeats the faults until that time has passed, and makes each last longer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::{Api, Broker, Client, Connect, Packet, Publish, Received, Version, nodes};
use parking_lot::Mutex;

use crate::connector::Connector;
use crate::gate::Gate;
use crate::kafka::Kafka;
use crate::servers::{Postgres, Process, decoded};
use crate::{PATIENCE, manage, source, until};

const DEVICES: usize = 4;
const PUBLISH_EVERY: Duration = Duration::from_millis(20);
const FAULTS: usize = 14;

/// The numbers of each topic.
type Numbers = BTreeMap<String, Vec<u64>>;

struct System {
    edge: Broker,
    cloud: Broker,
    postgres: Postgres,
    kafka: Kafka,
    bridge: Connector,
    archiver: Connector,
    /// Where the devices find the edge.
    edge_address: Arc<Mutex<SocketAddr>>,
    to_edge: Gate,
    bridge_to_cloud: [Gate; 3],
    archiver_to_cloud: [Gate; 3],
    to_postgres: Gate,
    to_kafka: Gate,
}

fn urls(gates: &[Gate]) -> String {
    let urls: Vec<_> = gates
        .iter()
        .map(|gate| format!("mqtt://{}", gate.address))
        .collect();
    format!("url = {urls:?}\nkeep_alive_seconds = 5\n")
}

impl System {
    fn start() -> Self {
        let mut to_kafka = None;
        let kafka = Kafka::start(|_, address, _| {
            format!(
                "advertised.listeners=PLAINTEXT://{}",
                to_kafka.insert(Gate::to(address)).address
            )
        });
        let to_kafka = to_kafka.expect("Kafka has asked for its config");
        let postgres = Postgres::start();
        let (edge, cloud) = (source(), Broker::builder().nodes(3).start());
        nodes::wait_for_voters(&cloud);
        manage(&cloud, "tenant create dev --setting MessageOrigin=true");
        for (broker, route) in [(&edge, "cloud"), (&cloud, "db"), (&cloud, "log")] {
            manage(
                broker,
                &format!(
                    "client create connect-{route} --subscribe t/# --origin --max-messages 1000000 --refuse-publishers"
                ),
            );
        }
        let (to_edge, to_postgres) = (Gate::to(edge.tcp()), Gate::to(postgres.address));
        let [bridge_to_cloud, archiver_to_cloud] =
            [(); 2].map(|()| [0, 1, 2].map(|node| Gate::to(cloud.tcp_of(node))));
        let bridge = format!(
            "[source]\n{}[routes.cloud]\ntopics = \"t/#\"\n[routes.cloud.mqtt]\n{}client_id = \"edge\"\n",
            urls(std::slice::from_ref(&to_edge)),
            urls(&bridge_to_cloud)
        );
        let archiver = format!(
            "[source]\nbridge_users = \"*\"\n{}[routes.db]\ntopics = \"t/#\"\n\
             postgres = {{ url = \"postgresql://postgres@{}\", table = \"messages\", create_table = true }}\n\
             [routes.log]\ntopics = \"t/#\"\nkafka = {{ servers = \"{}\", topic = \"messages\" }}\n",
            urls(&archiver_to_cloud),
            to_postgres.address,
            to_kafka.address
        );
        Self {
            edge_address: Arc::new(Mutex::new(edge.tcp())),
            bridge: Connector::start(&bridge, "1"),
            archiver: Connector::start(&archiver, "1"),
            edge,
            cloud,
            postgres,
            kafka,
            to_edge,
            bridge_to_cloud,
            archiver_to_cloud,
            to_postgres,
            to_kafka,
        }
    }

    /// Causes the fault with this number, and ends it after this time.
    fn suffer(&mut self, number: usize, time: Duration) {
        let cut = |gates: &[Gate]| {
            gates.iter().for_each(Gate::cut);
            thread::sleep(time);
            gates.iter().for_each(Gate::mend);
        };
        let kill = |process: &mut Process| {
            process.kill();
            thread::sleep(time);
            process.revive();
        };
        // The connector dies with messages that its targets have not got.
        let cut_and_kill = |gates: &[&Gate], process: &mut Process| {
            gates.iter().for_each(|gate| gate.cut());
            thread::sleep(time);
            process.kill();
            gates.iter().for_each(|gate| gate.mend());
            process.revive();
        };
        let node = number / FAULTS % 3;
        match number % FAULTS {
            0 => kill(&mut self.kafka.process),
            1 => kill(&mut self.bridge.process),
            2 => cut(&self.bridge_to_cloud),
            3 => {
                self.edge.kill_and_restart(0, |_| thread::sleep(time));
                self.to_edge.move_to(self.edge.tcp());
                *self.edge_address.lock() = self.edge.tcp();
            }
            4 => cut(std::slice::from_ref(&self.to_edge)),
            5 => self.kill_nodes(&[node], time),
            6 => kill(&mut self.archiver.process),
            7 => cut(&self.archiver_to_cloud),
            8 => {
                kill(&mut self.postgres.process);
                self.postgres.revive();
            }
            9 => cut(std::slice::from_ref(&self.to_postgres)),
            10 => cut(std::slice::from_ref(&self.to_kafka)),
            11 => {
                self.bridge.wait_ready();
                cut_and_kill(&self.bridge_to_cloud.each_ref(), &mut self.bridge.process);
            }
            12 => {
                self.archiver.wait_ready();
                cut_and_kill(
                    &[&self.to_postgres, &self.to_kafka],
                    &mut self.archiver.process,
                );
            }
            _ if (number / FAULTS).is_multiple_of(2) => {
                self.cloud.pause(node, |_| thread::sleep(time))
            }
            _ => self.kill_nodes(&[0, 1, 2], time),
        }
    }

    fn kill_nodes(&mut self, nodes: &[usize], time: Duration) {
        self.cloud.kill_nodes(nodes);
        thread::sleep(time);
        self.cloud.restart_nodes(nodes).expect("the nodes start");
        for gates in [&self.bridge_to_cloud, &self.archiver_to_cloud] {
            (0..3).for_each(|node| gates[node].move_to(self.cloud.tcp_of(node)));
        }
    }

    /// Waits until the target has acknowledged all that the route's session has.
    fn drain(broker: &Broker, route: &str) {
        until(&format!("the route {route} has caught up"), || {
            let answer = Api::of(broker).get(&format!("/v1/tenants/dev/clients/connect-{route}"));
            answer.status == 200 && answer.ok()["queued_bytes"] == 0
        });
    }
}

/// Publishes rising numbers, none of them twice. Returns those that were acknowledged.
fn publish(topic: &str, edge: &Mutex<SocketAddr>, is_over: &AtomicBool) -> Vec<u64> {
    let (mut acknowledged, mut number) = (Vec::new(), 0);
    while !is_over.load(Ordering::Relaxed) {
        thread::sleep(PUBLISH_EVERY);
        let address = *edge.lock();
        let Ok(stream) = TcpStream::connect(address) else {
            continue;
        };
        let mut client = Client::over(Box::new(stream), Version::V5);
        let mut exchange = |packet: &[u8]| {
            client.try_send(packet).ok()?;
            let Received::Packet(answer) = client.poll(Instant::now() + PATIENCE) else {
                return None;
            };
            Some(answer)
        };
        let mut is_open = matches!(
            exchange(&Connect::v5(topic).encode()),
            Some(Packet::Connack { code: 0, .. })
        );
        while is_open && !is_over.load(Ordering::Relaxed) {
            number += 1;
            let answer = exchange(
                &Publish::new(topic, number.to_string())
                    .qos(1)
                    .id(1)
                    .encode(Version::V5),
            );
            is_open = matches!(answer, Some(Packet::Ack(ack)) if ack.code == 0);
            acknowledged.extend(is_open.then_some(number));
            thread::sleep(PUBLISH_EVERY);
        }
    }
    acknowledged
}

/// Checks that nothing is missing, and that first deliveries are in order. Returns the number of repeated messages.
fn check(
    target: &str,
    acknowledged: &Numbers,
    arrived: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
) -> usize {
    let (mut firsts, mut seen, mut repeated) = (Numbers::new(), BTreeSet::new(), 0);
    for (topic, payload) in arrived {
        let topic = String::from_utf8(topic).expect("a topic");
        let number: u64 = String::from_utf8_lossy(&payload).parse().expect("a number");
        if seen.insert((topic.clone(), number)) {
            firsts.entry(topic).or_default().push(number);
        } else {
            repeated += 1;
        }
    }
    for (topic, numbers) in acknowledged {
        let missing: Vec<_> = numbers
            .iter()
            .filter(|it| !seen.contains(&(topic.clone(), **it)))
            .collect();
        assert!(
            numbers.len() > 50 && missing.is_empty(),
            "{target} lacks of {topic}: {missing:?}"
        );
        assert_eq!(
            firsts[topic].windows(2).find(|pair| pair[0] > pair[1]),
            None,
            "order of {topic} in {target}"
        );
    }
    repeated
}

#[test]
fn nothing_acknowledged_at_the_edge_is_missing_or_out_of_order_and_no_row_is_there_twice() {
    let seconds =
        std::env::var("BIFRUST_OUTAGE_SECONDS").map_or(0, |it| it.parse().expect("a number"));
    let mut system = System::start();
    system.bridge.wait_ready();
    system.archiver.wait_ready();
    let (began, is_over) = (Instant::now(), Arc::new(AtomicBool::new(false)));
    let start_device = |device| {
        let (topic, edge, is_over) = (
            format!("t/{device}"),
            system.edge_address.clone(),
            is_over.clone(),
        );
        thread::spawn(move || (topic.clone(), publish(&topic, &edge, &is_over)))
    };
    let devices: Vec<_> = (0..DEVICES).map(start_device).collect();
    let mut faults = 0;
    while faults < FAULTS || began.elapsed().as_secs() < seconds {
        // The next fault may begin before the last one is overcome.
        let (before, during) = if seconds == 0 {
            (1000, 700)
        } else {
            (fastrand::u64(500..6000), fastrand::u64(500..12_000))
        };
        thread::sleep(Duration::from_millis(before));
        system.suffer(faults, Duration::from_millis(during));
        faults += 1;
    }
    is_over.store(true, Ordering::Relaxed);
    let acknowledged: Numbers = devices
        .into_iter()
        .map(|device| device.join().unwrap())
        .collect();
    for (broker, route) in [
        (&system.edge, "cloud"),
        (&system.cloud, "db"),
        (&system.cloud, "log"),
    ] {
        System::drain(broker, route);
    }

    let rows = system.postgres.rows().into_iter();
    let rows = rows.map(|row| {
        (
            row["topic"].as_str().unwrap().into(),
            decoded(row["payload"].as_str().unwrap()),
        )
    });
    assert_eq!(
        check("PostgreSQL", &acknowledged, rows),
        0,
        "rows are there twice"
    );
    let repeated = check(
        "Kafka",
        &acknowledged,
        system
            .kafka
            .records("messages")
            .into_iter()
            .map(|it| (it.key, it.value)),
    );
    let messages: usize = acknowledged.values().map(Vec::len).sum();
    println!(
        "{faults} faults in {:.0?}: {messages} messages, of which Kafka got {repeated} again",
        began.elapsed()
    );
}
