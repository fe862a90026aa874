//! After SUBACK on one node, every message published on any other node arrives (guarantee C2), and a retained message
//! arrives once (C3), while nodes stand still now and then. The clocks of the nodes differ by up to 800 ms.
//!
//! `BIFRUST_BARRIER_ROUNDS=2000 BIFRUST_DELAY_MS=200 BIFRUST_PAUSE_MS=10000 ./verify test barrier::`
//! is the long run.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::{Broker, Client, Connect, Filter, Packet, Publish, Received, Version, wire};

const NODES: usize = 3;

/// Rounds that are played at the same time.
const WORKERS: u64 = 20;

fn number(variable: &str, default: u64) -> u64 {
    let wanted = std::env::var(variable).ok();
    wanted.map_or(default, |wanted| wanted.parse().expect("a number"))
}

/// How long a client waits for an answer. The broker ends connections that wait for 10 s.
const PATIENCE: Duration = Duration::from_secs(30);

/// Publishes until the message is acknowledged, on a new connection if the broker ended the old one. Returns whether the
/// message was sent more than once.
fn publish(
    broker: &Broker,
    (node, writer): (usize, &mut Client),
    name: &str,
    message: &Publish,
) -> bool {
    let mut is_repeated = false;
    loop {
        let id = writer.send_publish(message);
        match writer.poll(Instant::now() + PATIENCE) {
            Received::Packet(Packet::Ack(ack)) if ack.id == id => {
                assert!(ack.code < 0x80, "{name}: {ack:?}");
                return is_repeated;
            }
            Received::Packet(Packet::Disconnect { .. }) | Received::Closed => {
                ENDED.fetch_add(1, Ordering::SeqCst);
                is_repeated = true;
                *writer = connected(broker, node, name);
            }
            other => panic!("{name}: {other:?}"),
        }
    }
}

/// CONNECTs and SUBSCRIBEs that were refused, because a node that has to know of them stood still for too long.
static REFUSED: AtomicU64 = AtomicU64::new(0);

/// Connections that the broker ended because it could not answer a request in time. Clients repeat the request.
static ENDED: AtomicU64 = AtomicU64::new(0);

/// How often each node was stopped or continued. The count is odd while the node stands still.
static SIGNALS: [AtomicU64; NODES] = [const { AtomicU64::new(0) }; NODES];

/// Connects until that is accepted.
fn connected(broker: &Broker, node: usize, name: &str) -> Client {
    loop {
        let signals = SIGNALS[node].load(Ordering::SeqCst);
        let has_stood_still =
            || signals % 2 == 1 || SIGNALS[node].load(Ordering::SeqCst) != signals;
        let mut client = Client::dial(broker.tcp_of(node), Version::V5);
        if client.try_send(&Connect::v5(name).encode()).is_err() {
            continue;
        }
        match client.poll(Instant::now() + PATIENCE) {
            Received::Packet(Packet::Connack { code: 0, .. }) => return client,
            // Guarantee C10 makes a node refuse all CONNECTs that it had begun before it stood still.
            Received::Packet(Packet::Connack { code: 0x89, .. }) if has_stood_still() => {}
            Received::Packet(Packet::Connack { code, .. }) => {
                assert!([0x88, 0x89].contains(&code), "{name}: {code:#x}");
                REFUSED.fetch_add(1, Ordering::SeqCst);
            }
            Received::Closed => {}
            other => panic!("{name}: {other:?}"),
        }
    }
}

/// Connects and subscribes until that is granted.
fn subscribed(broker: &Broker, node: usize, name: &str, filter: &str) -> Client {
    loop {
        let mut reader = connected(broker, node, name);
        let filters = [Filter::new(filter, 1)];
        let id = reader.take_id();
        let packet = wire::subscribe(Version::V5, id, &filters, &Default::default());
        if reader.try_send(&packet).is_err() {
            continue;
        }
        match reader.poll(Instant::now() + PATIENCE) {
            Received::Packet(Packet::Suback { codes, .. }) if codes == [0x83] => {
                REFUSED.fetch_add(1, Ordering::SeqCst);
            }
            Received::Packet(Packet::Suback { codes, .. }) => {
                assert_eq!(codes, [1], "{name}");
                return reader;
            }
            Received::Packet(Packet::Disconnect { .. }) | Received::Closed => {
                ENDED.fetch_add(1, Ordering::SeqCst);
            }
            other => panic!("{name}: {other:?}"),
        }
    }
}

/// One round: a new subscriber on one node, and a message on another one right after SUBACK. The message has to arrive
/// live, also if one of the nodes stands still meanwhile.
fn round(broker: &Broker, writers: &mut [Client], number: u64, random: &mut fastrand::Rng) {
    let (at, from) = (random.usize(..NODES), random.usize(..NODES));
    let topic = format!("t/{}/{number}", random.u8(..5));
    let filter = match random.u8(..3) {
        0 => topic.clone(),
        1 => format!("t/+/{number}"),
        _ => format!("{topic}/#"),
    };
    let what = format!("round {number}: {filter} on node {at}, published on node {from}");
    let is_retained = random.bool();
    let message = |text: &str| {
        let message = Publish::new(&topic, text).qos(1);
        if is_retained {
            message.retain()
        } else {
            message
        }
    };
    // The nodes know the topic without subscribers, or with the value before.
    let name = format!("writer {number}");
    let mut write = |node: usize, text: &str| {
        publish(broker, (node, &mut writers[node]), &name, &message(text))
    };
    write(random.usize(..NODES), "before");
    let mut reader = subscribed(broker, at, &format!("reader {number}"), &filter);
    let is_repeated = write(from, "after");
    loop {
        match reader.poll(Instant::now() + PATIENCE) {
            Received::Packet(Packet::Publish(got)) => {
                reader.acknowledge(&got);
                if got.text() == "after" && !got.retain {
                    break;
                }
                // An attempt without acknowledgement may only have left the retained copy.
                let may_come = is_repeated || got.text() == "before";
                assert!(
                    is_retained && may_come,
                    "{what}: the live message did not arrive: {got:?}"
                );
            }
            other => panic!("{what}: {other:?}"),
        }
    }
    reader.ping();
    reader.disconnect();
    if is_retained {
        let mut late = subscribed(broker, from, &format!("late {number}"), &topic);
        assert_eq!(late.receive().text(), "after", "{what}, retained");
        late.ping();
        late.disconnect();
    }
}

#[test]
fn every_message_after_suback_arrives() {
    let broker = Broker::builder()
        .real_waits()
        .nodes(NODES)
        .delays(Duration::from_millis(number("BIFRUST_DELAY_MS", 10)))
        .start();
    let is_over = AtomicBool::new(false);
    let next = AtomicU64::new(0);
    thread::scope(|scope| {
        let (broker, is_over, next) = (&broker, &is_over, &next);
        let pause_max = number("BIFRUST_PAUSE_MS", 5_000);
        scope.spawn(move || {
            let mut random = fastrand::Rng::with_seed(7);
            while !is_over.load(Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(random.u64(1_000..5_000)));
                let pause = Duration::from_millis(random.u64(1_000..pause_max));
                let node = random.usize(..NODES);
                SIGNALS[node].fetch_add(1, Ordering::SeqCst);
                broker.pause(node, |_| thread::sleep(pause));
                SIGNALS[node].fetch_add(1, Ordering::SeqCst);
            }
        });
        let rounds = number("BIFRUST_BARRIER_ROUNDS", 200);
        let play = move |worker: u64| {
            let mut random = fastrand::Rng::with_seed(worker);
            let writer = |node| {
                let name = format!("writer {worker} {node}");
                connected(broker, node, &name)
            };
            let mut writers: Vec<_> = (0..NODES).map(writer).collect();
            loop {
                let number = next.fetch_add(1, Ordering::SeqCst);
                if number >= rounds {
                    return;
                }
                round(broker, &mut writers, number, &mut random);
            }
        };
        let workers: Vec<_> = (0..WORKERS)
            .map(|worker| scope.spawn(move || play(worker)))
            .collect();
        let ended: Vec<_> = workers.into_iter().map(|one| one.join()).collect();
        is_over.store(true, Ordering::SeqCst);
        ended.into_iter().for_each(|one| one.expect("a worker"));
        let refused = REFUSED.load(Ordering::SeqCst);
        let ended = ENDED.load(Ordering::SeqCst);
        println!(
            "{rounds} messages arrived; {refused} requests refused, {ended} connections ended by the broker"
        );
        assert!(refused * 50 < rounds);
    });
}

/// A client that has got a QoS 0 message from another node does not get an older retained one when it subscribes again.
#[test]
fn no_older_retained_message_follows_a_live_one() {
    let broker = Broker::builder().nodes(NODES).start();
    let mut writer = connected(&broker, 0, "writer");
    let mut reader = subscribed(&broker, 1, "reader", "state");
    for round in 0..1_000 {
        let text = round.to_string();
        writer.send_publish(&Publish::new("state", &text).retain());
        let live = reader.receive();
        assert_eq!((live.text(), live.retain), (text.clone(), false));
        reader.subscribe("state", 0);
        let retained = reader.receive();
        assert_eq!((retained.text(), retained.retain), (text, true));
    }
}
