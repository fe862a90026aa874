//! Clients connect again and again, each time to another node, while they get messages: the older connection ends, the
//! queue follows, and other clients notice nothing.
//!
//! `BIFRUST_TAKEOVERS=2000 ./verify test takeovers::` is the long run.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::nodes::{in_state, wait_for, wait_for_voters};
use bifrust_e2e::wire::{AckKind, ack};
use bifrust_e2e::{Broker, Client, Connect, Packet, Publish, Received, Version};

const NODES: usize = 3;

/// Clients that move: three are persistent and three transient, with QoS 1 and 2.
const CLIENTS: u64 = 6;

fn takeovers() -> u64 {
    let wanted = std::env::var("BIFRUST_TAKEOVERS").ok();
    wanted.map_or(120, |count| count.parse().expect("a number of takeovers"))
}

/// What a client remembers of the messages that it got.
#[derive(Default)]
struct Got {
    /// The number that comes next.
    next: Option<u64>,
    /// QoS 2 messages that were received and not released.
    received: HashSet<u16>,
}

impl Got {
    fn take(&mut self, client: &mut Client, name: &str, publish: &Publish) {
        let number: u64 = publish.text().parse().expect("a number");
        let is_known = publish.qos == 2 && !self.received.insert(publish.id);
        let next = *self.next.get_or_insert(number);
        // A QoS 1 message whose acknowledgement was lost comes again.
        let comes_again = publish.qos == 1 && publish.dup && number < next;
        if !is_known && !comes_again {
            assert_eq!(number, next, "{name} got {publish:?}");
            self.next = Some(next + 1);
        }
        let kind = [AckKind::Puback, AckKind::Pubrec][usize::from(publish.qos) - 1];
        client.send(&ack(kind, publish.id));
    }

    /// Reads until the deadline.
    fn read(&mut self, client: &mut Client, name: &str, until: Instant) {
        loop {
            match client.poll(until) {
                Received::Packet(Packet::Publish(publish)) => self.take(client, name, &publish),
                Received::Packet(Packet::Ack(release)) if release.kind == AckKind::Pubrel => {
                    self.received.remove(&release.id);
                    client.send(&ack(AckKind::Pubcomp, release.id));
                }
                Received::TimedOut => return,
                other => panic!("{name} got {other:?}"),
            }
        }
    }
}

/// The older connection ends, after what was sent to it.
fn expect_end(mut old: Client, name: &str) {
    let deadline = Instant::now() + Duration::from_secs(15);
    loop {
        match old.poll(deadline) {
            Received::Packet(Packet::Publish(_) | Packet::Ack(_)) => {}
            Received::Packet(Packet::Disconnect { .. }) | Received::Closed => return,
            other => panic!("the older connection of {name}: {other:?}"),
        }
    }
}

fn move_around(broker: &Broker, number: u64, count: u64, sent: &AtomicU64) {
    let is_persistent = number.is_multiple_of(2);
    let name = format!("moving {number}");
    let connect = if is_persistent {
        Connect::persistent(Version::V5, &name)
    } else {
        Connect::v5(&name)
    };
    let topic = format!("k/{number}");
    let qos = 1 + (number / 2 % 2) as u8;
    let mut random = fastrand::Rng::with_seed(number);
    let mut got = Got::default();
    let mut current: Option<Client> = None;
    for takeover in 0..count {
        let mut client = Client::connect(broker.tcp_of(random.usize(..NODES)), &connect);
        assert_eq!(client.is_present, is_persistent && takeover > 0, "{name}");
        if !client.is_present {
            client.subscribe(&topic, qos);
            got = Got::default();
        }
        if let Some(old) = current.take() {
            expect_end(old, &name);
        }
        let until = Instant::now() + Duration::from_millis(random.u64(..60));
        got.read(&mut client, &name, until);
        current = Some(client);
    }
    let mut client = current.expect("a connection");
    let last = sent.load(Ordering::SeqCst);
    let deadline = Instant::now() + Duration::from_secs(20);
    while got.next.is_none_or(|next| next < last) {
        assert!(
            Instant::now() < deadline,
            "{name} lacks {:?} to {last}",
            got.next
        );
        got.read(
            &mut client,
            &name,
            Instant::now() + Duration::from_millis(50),
        );
    }
}

#[test]
fn a_session_follows_its_client_from_node_to_node() {
    let broker = Broker::builder().nodes(NODES).start();
    // The other clients are silent until the end, which can take minutes on a busy machine.
    let connect = |node: usize, name: &str| {
        Client::connect(broker.tcp_of(node), &Connect::v5(name).keep_alive(0))
    };
    let mut others: Vec<_> = (0..NODES)
        .map(|node| connect(node, &format!("other {node}")))
        .collect();
    let sent: Vec<_> = (0..CLIENTS).map(|_| AtomicU64::new(0)).collect();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let (broker, sent, is_over, connect) = (&broker, &sent, &is_over, &connect);
        scope.spawn(move || {
            let mut writer = connect(1, "writer");
            for number in 0_u64.. {
                if is_over.load(Ordering::SeqCst) {
                    return;
                }
                for (client, sent) in (0..).zip(sent) {
                    let qos = 1 + (client / 2 % 2) as u8;
                    let message = Publish::new(format!("k/{client}"), number.to_string());
                    assert!(writer.publish(&message.qos(qos)) < 0x80);
                    sent.store(number + 1, Ordering::SeqCst);
                }
            }
        });
        let moving: Vec<_> = (0..CLIENTS)
            .map(|number| {
                let count = takeovers() / CLIENTS;
                let sent = &sent[number as usize];
                scope.spawn(move || move_around(broker, number, count, sent))
            })
            .collect();
        let ended: Vec<_> = moving.into_iter().map(|one| one.join()).collect();
        is_over.store(true, Ordering::SeqCst);
        for ended in ended {
            ended.expect("a client that moves");
        }
    });
    others.iter_mut().for_each(Client::ping);
}

/// The leader of the sessions forgets the connections of a node that is down. It has to learn of them again (C4).
#[test]
fn a_takeover_closes_the_older_connection_on_a_node_that_was_down() {
    let broker = Broker::builder().real_waits().nodes(NODES).start();
    // At most one of the two leads the sessions.
    for paused in [1, 2] {
        wait_for_voters(&broker);
        let connect = Connect::v5(format!("client of node {paused}"));
        let mut older = Client::connect(broker.tcp_of(paused), &connect);
        let wait_for_nodes = |state: &str, count: usize| {
            wait_for(&broker, START_WITHIN, state, |status| {
                in_state(status, state).len() == count
            });
        };
        broker.pause(paused, |_| wait_for_nodes("down", 1));
        wait_for_nodes("alive", NODES);
        wait_for_voters(&broker);
        let _newer = Client::connect(broker.tcp_of(0), &connect);
        // On a busy machine, the node may have stood still for so long that it has closed its clients by itself.
        let end = older.poll(Instant::now() + PATIENCE);
        let is_closed = matches!(
            end,
            Received::Packet(Packet::Disconnect {
                code: 0x8E | 0x89,
                ..
            })
        );
        assert!(is_closed, "node {paused}: {end:?}");
    }
}
