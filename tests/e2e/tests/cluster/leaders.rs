//! The leaders of all ranges change again and again while clients on three nodes publish and subscribe.
//!
//! `BIFRUST_LEADER_SECONDS=600 ./verify test leaders::` runs it for longer than the suite does.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::{Broker, Client, Connect, Publish, Version};

const NODES: usize = 3;

/// Time after which a node hands over each range that it leads.
const LEADS_FOR_MS: u64 = 2_000;

fn seconds() -> u64 {
    let wanted = std::env::var("BIFRUST_LEADER_SECONDS").ok();
    wanted.map_or(15, |seconds| seconds.parse().expect("a number of seconds"))
}

/// Reads the messages of all writers, which have to come in order and once. The last one of each has their number.
fn read(client: &mut Client, name: &str) {
    let mut next = [0; NODES];
    let mut writing = NODES;
    while writing > 0 {
        let text = client.receive().text();
        let mut words = text.split(' ');
        let mut number = || -> usize { words.next().expect("a word").parse().expect("a number") };
        let (writer, number) = (number(), number());
        assert_eq!(number, next[writer], "{name} reads {text:?}");
        next[writer] += 1;
        writing -= usize::from(text.ends_with("end"));
    }
}

mod timed {
    use super::*;

    #[test]
    fn messages_arrive_once_and_in_order_while_leaders_change() {
        let broker = Broker::builder()
            .nodes(NODES)
            .env("BIFRUST_TEST_LEADS_FOR_MS", LEADS_FOR_MS.to_string())
            .start();
        let end = Instant::now() + Duration::from_secs(seconds());
        let connect =
            |node: usize, connect: &Connect| Client::connect(broker.tcp_of(node), connect);
        let mut readers: Vec<_> = (0..2 * NODES)
            .map(|number| {
                let name = format!("reader {number}");
                let reader = if number < NODES {
                    Connect::persistent(Version::V5, &name)
                } else {
                    Connect::v5(&name)
                };
                let mut client = connect(number % NODES, &reader);
                client.subscribe("t/#", 2);
                (name, client)
            })
            .collect();
        let write = |writer: usize| {
            let name = Connect::persistent(Version::V5, format!("writer {writer}"));
            let mut client = connect(writer, &name);
            let qos = 1 + (writer % 2) as u8;
            let mut publish = |text: String| {
                let message = Publish::new(format!("t/{writer}"), text);
                assert!(client.publish(&message.qos(qos)) < 0x80);
            };
            let mut number = 0;
            while Instant::now() < end {
                publish(format!("{writer} {number}"));
                number += 1;
            }
            publish(format!("{writer} {number} end"));
            number
        };
        // Its session moves to another node each time. No claim may be refused because the leader changes.
        let move_around = || {
            let mover = Connect::persistent(Version::V5, "mover");
            let mut client = connect(0, &mover);
            let mut moves = 0;
            while Instant::now() < end {
                moves += 1;
                client = connect(moves % NODES, &mover);
            }
            client.disconnect();
            moves
        };
        let sent: u64 = thread::scope(|scope| {
            let moves = scope.spawn(move_around);
            let writers: Vec<_> = (0..NODES)
                .map(|writer| {
                    let write = &write;
                    scope.spawn(move || write(writer))
                })
                .collect();
            for (name, client) in &mut readers {
                scope.spawn(|| read(client, name));
            }
            let moves = moves.join().expect("the client that moves");
            println!("{moves} takeovers");
            assert!(moves > seconds() as usize, "{moves} takeovers");
            let counts = writers.into_iter().map(|writer| writer.join());
            counts.map(|count| count.expect("a writer")).sum()
        });
        println!("{sent} messages to each of {} readers", readers.len());
        assert!(sent > 20 * seconds(), "{sent} messages in {} s", seconds());
    }
}
