//! Nodes that store many sessions are killed and restarted in turn, while the clients of the others stay connected.
//!
//! `BIFRUST_SESSIONS` sets the number of sessions, and `BIFRUST_NODE_KILLS` that of the kills, one every 25 s. Only with
//! the latter do the limits for waits apply, because other tests share the processor otherwise. Likewise,
//! `BIFRUST_MOVING_CLIENTS` sets the number of clients of a killed node, and limits the time until others serve them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::wire::{self, AckKind, Filter, Packet};
use bifrust_e2e::{Broker, Client, Connect, Publish, Received, Version};

/// Messages in each stored session.
const MESSAGES: usize = 20;

/// Stored sessions that subscribe to the same topic.
const PER_TOPIC: usize = 100;

/// Pairs of a publisher and a persistent subscriber. Each has four messages per second.
const PAIRS: usize = 50;
const PUBLISH_EVERY: Duration = Duration::from_millis(250);

const KILL_EVERY: Duration = Duration::from_secs(25);

/// Long enough to miss more log entries than every replica keeps.
const DOWN_FOR: Duration = Duration::from_secs(15);

fn number(name: &str) -> Option<usize> {
    Some(std::env::var(name).ok()?.parse().expect("a number"))
}

fn persistent(name: &str, number: usize) -> Connect {
    Connect::persistent(Version::V5, format!("{name} {number}"))
}

/// Stores the sessions of one topic, and their messages.
fn store(address: SocketAddr, number: usize) {
    let topic = format!("stored/{number}");
    let filters = [Filter::new(&topic, 1)];
    let subscribe = wire::subscribe(Version::V5, 1, &filters, &Default::default());
    let dial = |session| {
        let mut client = Client::dial(address, Version::V5);
        client.send(&[persistent("stored", session).encode(), subscribe.clone()].concat());
        client
    };
    let mut clients: Vec<_> = (number * PER_TOPIC..).take(PER_TOPIC).map(dial).collect();
    for client in &mut clients {
        let answers = [client.next_packet(), client.next_packet()];
        assert!(
            matches!(&answers, [Packet::Connack { code: 0, .. }, Packet::Suback { codes, .. }] if codes == &[1]),
            "{answers:?}"
        );
    }
    // Unlike a close, a reset leaves no port waiting.
    clients.into_iter().for_each(Client::cut);
    let mut publisher = Client::connect(address, &Connect::v5(&topic));
    let message = |text: usize| Publish::new(&topic, format!("{text:064}")).qos(1);
    let ids = Vec::from_iter((0..MESSAGES).map(|text| publisher.send_publish(&message(text))));
    for id in ids {
        assert_eq!(publisher.expect_ack(AckKind::Puback, id).code, 0);
    }
}

/// Repeats `request` until `is_over`. Returns the longest of the waits that it returns.
fn longest(is_over: &AtomicBool, mut request: impl FnMut(usize) -> Duration) -> Duration {
    let rounds = (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
    let waits = rounds.map(|round| {
        let wait = request(round);
        sleep(PUBLISH_EVERY.saturating_sub(wait));
        wait
    });
    waits.max().unwrap_or_default()
}

/// The longest time until a message was both acknowledged and delivered.
fn exchange(nodes: [SocketAddr; 2], pair: usize, is_over: &AtomicBool) -> Duration {
    let topic = format!("pair/{pair}");
    let mut subscriber = Client::connect(nodes[pair % 2], &persistent("subscriber", pair));
    let mut publisher = Client::connect(nodes[pair / 2 % 2], &persistent("publisher", pair));
    sleep(PUBLISH_EVERY.mul_f64(pair as f64 / PAIRS as f64));
    let wait = longest(is_over, |round| {
        let (began, text) = (Instant::now(), round.to_string());
        assert_eq!(publisher.publish(&Publish::new(&topic, &text).qos(1)), 0);
        assert_eq!(subscriber.receive().text(), text);
        began.elapsed()
    });
    subscriber.disconnect();
    wait
}

/// The longest wait for CONNACK of clients with a stored session.
fn visit(node: SocketAddr, first: usize, is_over: &AtomicBool) -> Duration {
    longest(is_over, |round| {
        let began = Instant::now();
        let client = Client::connect(node, &persistent("visitor", first + round % 10));
        let wait = began.elapsed();
        client.disconnect();
        wait
    })
}

/// The longest waits for a message and for CONNACK while a node is killed and returns.
fn kill(broker: &mut Broker, node: usize) -> [Duration; 2] {
    let (began, is_over) = (Instant::now(), &AtomicBool::new(false));
    let others = [1, 2].map(|next| broker.tcp_of((node + next) % 3));
    scope(|scope| {
        let pair = |pair| scope.spawn(move || exchange(others, pair, is_over));
        let visitor = |one: usize| scope.spawn(move || visit(others[one % 2], 10 * one, is_over));
        let clients = [
            Vec::from_iter((0..PAIRS).map(pair)),
            Vec::from_iter((0..8).map(visitor)),
        ];
        let fault = scope.spawn(move || {
            sleep(Duration::from_secs(2));
            broker.kill_nodes(&[node]);
            sleep(DOWN_FOR);
            broker.restart_nodes(&[node]).expect("it starts");
            sleep(KILL_EVERY.saturating_sub(began.elapsed()));
        });
        let fault = fault.join();
        is_over.store(true, Ordering::Relaxed);
        fault.expect("the node returns");
        clients.map(|clients| {
            let waits = clients.into_iter().map(|one| one.join().expect("a client"));
            waits.max().expect("a client")
        })
    })
}

/// Connects these clients at once, to the nodes in turn, and repeats that for those that are refused.
fn connect_all(nodes: &[SocketAddr], mut numbers: Vec<usize>) -> Vec<(usize, Client, bool)> {
    let (deadline, mut connected) = (Instant::now() + Duration::from_secs(120), Vec::new());
    while !numbers.is_empty() {
        assert!(Instant::now() < deadline, "{} are refused", numbers.len());
        let dial = |number: usize| {
            let mut client = Client::dial(nodes[number % nodes.len()], Version::V5);
            let will = wire::Will::new(format!("gone/{number}"), "offline");
            let connect = persistent("moving", number).keep_alive(0).will(will);
            let _ = client.try_send(&connect.encode()); // A refusal shows below.
            (number, client)
        };
        for (number, mut client) in Vec::from_iter(numbers.drain(..).map(dial)) {
            match client.poll(deadline) {
                Received::Packet(Packet::Connack {
                    code: 0,
                    is_present,
                    ..
                }) => connected.push((number, client, is_present)),
                _ => numbers.push(number),
            }
        }
        sleep(Duration::from_millis(100) * u32::from(!numbers.is_empty()));
    }
    connected
}

#[test]
fn the_clients_of_a_killed_node_are_served_by_the_others() {
    let wanted = number("BIFRUST_MOVING_CLIENTS");
    let topics = wanted.map_or(2, |all| all.div_ceil(PER_TOPIC));
    let mut broker = Broker::builder().nodes(3).prepare();
    (0..3).for_each(|node| broker.set_env(node, "BIFRUST_TEST_SPLIT_BYTES", ""));
    broker.restart();
    wait_for_voters(&broker);
    let clients_of = |topic: usize| topic * PER_TOPIC..(topic + 1) * PER_TOPIC;
    let (killed, others) = (broker.tcp_of(0), [1, 2].map(|node| broker.tcp_of(node)));
    let mut before = Vec::new();
    for topic in 0..topics {
        let filters = [Filter::new(format!("moving/{topic}"), 1)];
        let subscribe = wire::subscribe(Version::V5, 1, &filters, &Default::default());
        let mut clients = connect_all(&[killed], clients_of(topic).collect());
        clients.iter_mut().for_each(|it| it.1.send(&subscribe));
        for (_, mut client, _) in clients {
            assert!(matches!(client.next_packet(), Packet::Suback { .. }));
            before.push(client);
        }
    }

    let began = Instant::now();
    broker.kill_nodes(&[0]);
    before.into_iter().for_each(Client::cut);
    let all = Vec::from_iter(0..topics * PER_TOPIC);
    let mut clients: Vec<_> = scope(|scope| {
        let parts = all.chunks(all.len().div_ceil(4));
        let parts = parts.map(|part| scope.spawn(|| connect_all(&others, part.to_vec())));
        let parts = Vec::from_iter(parts).into_iter();
        parts.flat_map(|it| it.join().expect("clients")).collect()
    });
    let connected = began.elapsed();
    let mut publisher = Client::connect(others[0], &Connect::v5("publisher"));
    for topic in 0..topics {
        publisher.send_publish(&Publish::new(format!("moving/{topic}"), "after").qos(1));
    }
    for (number, client, is_present) in &mut clients {
        assert!(*is_present, "client {number} has lost its session");
        assert_eq!(client.receive().text(), "after");
    }
    let served = began.elapsed();
    println!("all are connected after {connected:.1?}, and have a new message after {served:.1?}");
    assert!(wanted.is_none() || served <= Duration::from_secs(15));
    clients.into_iter().for_each(|(_, client, _)| client.cut());
}

mod full {
    use super::*;

    #[test]
    fn clients_of_other_nodes_wait_briefly_and_nothing_stored_is_lost() {
        let topics = number("BIFRUST_SESSIONS").map_or(4, |all| all.div_ceil(PER_TOPIC));
        let kills = number("BIFRUST_NODE_KILLS");
        let mut broker = Broker::builder().nodes(3).prepare();
        // Ranges of the real size.
        (0..3).for_each(|node| broker.set_env(node, "BIFRUST_TEST_SPLIT_BYTES", ""));
        broker.restart();
        wait_for_voters(&broker);
        let began = Instant::now();
        scope(|scope| {
            for first in 0..6 {
                let address = broker.tcp_of(first % 3);
                scope.spawn(move || (first..topics).step_by(6).for_each(|it| store(address, it)));
            }
        });
        println!("stored in {:.0?}", began.elapsed());
        for pair in 0..PAIRS {
            let mut subscriber = broker.connect(&persistent("subscriber", pair));
            subscriber.subscribe(&format!("pair/{pair}"), 1);
            subscriber.disconnect();
        }

        let waits = Vec::from_iter((0..kills.unwrap_or(1)).map(|round| {
            let waits = kill(&mut broker, round % 3);
            println!("kill {round}: message and CONNACK after {waits:.2?}");
            waits
        }));
        wait_for_voters(&broker);

        for session in (0..topics * PER_TOPIC).step_by(topics) {
            let texts = (broker.connect(&persistent("stored", session))).receive_texts(MESSAGES);
            let stored = (0..MESSAGES).map(|text| format!("{text:064}"));
            assert_eq!(texts, Vec::from_iter(stored));
        }
        for (kind, name) in ["a message", "CONNACK"].iter().enumerate() {
            let mut waits = Vec::from_iter(waits.iter().map(|waits| waits[kind]));
            waits.sort_unstable();
            let (median, longest) = (waits[waits.len() / 2], waits[waits.len() - 1]);
            println!("{name}: median {median:.2?}, longest {longest:.2?}");
            let is_brief = median <= Duration::from_secs(2) && longest <= Duration::from_secs(5);
            assert!(is_brief || kills.is_none());
        }
    }
}
