//! Three nodes that share their data go on as one broker while one of them is killed or stands still.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::{Broker, Client, Connect, Packet, Publish, Received, Version};
use bifrust_pauses::unless_paused;

const NODES: usize = 3;

/// Ranges that the nodes share: one for each service.
const RANGES: usize = 4;

#[test]
fn messages_arrive_once_and_in_order_while_a_node_is_killed() {
    let mut broker = Broker::builder().nodes(NODES).start();
    wait_for_voters(&broker);
    for killed in 0..NODES {
        let (at, from) = ((killed + 1) % NODES, (killed + 2) % NODES);
        let connect =
            |node: usize, connect: &Connect| Client::connect(broker.tcp_of(node), connect);
        let kept = Connect::persistent(Version::V5, "kept");
        let mut kept = connect(at, &kept);
        kept.subscribe("t/+", 2);
        let mut live = connect(at, &Connect::v5("live"));
        live.subscribe("t/+", 2);
        let mut writer = connect(from, &Connect::v5("writer"));
        let mut number = 0;
        let mut publish = |count: usize| {
            for _ in 0..count {
                let qos = 1 + u8::from(number % 2 == 0);
                writer.publish(&Publish::new("t/x", number.to_string()).qos(qos));
                number += 1;
            }
        };
        publish(20);
        broker.kill_and_restart(killed, |_| publish(200));
        publish(20);
        let expected: Vec<String> = (0..number).map(|number| number.to_string()).collect();
        assert_eq!(
            kept.receive_texts(expected.len()),
            expected,
            "after node {killed}"
        );
        assert_eq!(
            live.receive_texts(expected.len()),
            expected,
            "after node {killed}"
        );
        kept.expect_silence();
        kept.disconnect();
    }
}

/// A node that stood still has routes in memory that others have changed. It may not use them.
#[test]
fn a_node_that_stood_still_knows_new_subscriptions() {
    let broker = Broker::builder().real_waits().nodes(NODES).start();
    wait_for_voters(&broker);
    for paused in 0..NODES {
        let mut writer = Client::connect(broker.tcp_of(paused), &Connect::v5("writer"));
        for _ in 0..3 {
            writer.publish(&Publish::new("t/x", "before").qos(1));
        }
        let mut reader =
            Client::connect(broker.tcp_of((paused + 1) % NODES), &Connect::v5("reader"));
        broker.pause(paused, |_| {
            reader.subscribe("t/+", 1);
            writer.send_publish(&Publish::new("t/x", "after").qos(1));
        });
        assert_eq!(reader.receive_texts(1), ["after"], "from node {paused}");
    }
}

/// The other nodes give up the connections of a node after 15 s, here 7.5 s. If it comes back later, no client may wait in vain.
#[test]
fn a_node_that_was_away_for_long_serves_its_clients_again_or_closes_them() {
    let broker = Broker::builder().nodes(NODES).start();
    wait_for_voters(&broker);
    let names = ["kept", "live"];
    let connect = |name: &str| {
        if name == "kept" {
            Connect::persistent(Version::V5, name)
        } else {
            Connect::v5(name)
        }
    };
    let mut readers = names.map(|name| {
        let mut reader = Client::connect(broker.tcp_of(1), &connect(name));
        reader.subscribe("t/+", 1);
        reader
    });
    let mut writer = Client::connect(broker.tcp_of(2), &Connect::v5("writer"));
    broker.pause(1, |_| {
        thread::sleep(Duration::from_millis(12_500));
        writer.publish(&Publish::new("t/x", "meanwhile").qos(1));
    });
    thread::sleep(Duration::from_secs(3)); // The nodes find each other again.
    writer.publish(&Publish::new("t/x", "afterwards").qos(1));
    for (name, reader) in names.into_iter().zip(&mut readers) {
        let (mut texts, is_closed) = texts_until_closed(reader, Duration::from_secs(5));
        if name == "kept" && is_closed {
            let mut again = Client::connect(broker.tcp_of(2), &connect(name));
            assert!(again.is_present);
            while texts.last().is_none_or(|text| text != "afterwards") {
                texts.extend(again.receive_texts(1));
            }
            texts.dedup(); // What was not acknowledged in time comes again.
        }
        let has_all = texts == ["meanwhile", "afterwards"];
        assert!(
            has_all || (name == "live" && is_closed),
            "{name}: {texts:?}"
        );
    }
}

/// What a client gets within this time, and whether the connection ends meanwhile.
fn texts_until_closed(client: &mut Client, within: Duration) -> (Vec<String>, bool) {
    let deadline = Instant::now() + within;
    let mut texts = Vec::new();
    loop {
        match client.poll(deadline) {
            Received::Packet(Packet::Publish(publish)) => {
                client.acknowledge(&publish);
                texts.push(publish.text());
            }
            Received::Packet(_) => {}
            Received::TimedOut => return (texts, false),
            Received::Closed => return (texts, true),
        }
    }
}

/// The clocks of the nodes differ by up to 800 ms. Publishers on all of them take turns, each after the one before it
/// was acknowledged. A node may learn late what time the others have.
#[test]
fn the_last_retained_message_counts_whatever_the_clocks_say() {
    let broker = Broker::builder()
        .nodes(NODES)
        .delays(Duration::from_millis(50))
        .env("BIFRUST_TEST_LEADS_FOR_MS", "4000")
        .start();
    wait_for_voters(&broker);
    let mut writers: Vec<_> = (0..NODES)
        .map(|node| Client::connect(broker.tcp_of(node), &Connect::v5(format!("writer {node}"))))
        .collect();
    for round in 0..12 {
        let topic = format!("t/{round}");
        for number in 0..=round {
            let message = Publish::new(&topic, number.to_string()).retain();
            writers[number % NODES].publish(&message.qos(1));
        }
        let mut reader = broker.connect(&Connect::v5("reader"));
        reader.subscribe(&topic, 1);
        assert_eq!(reader.receive_texts(1), [round.to_string()]);
        reader.disconnect();
    }
}

/// Ranges are split while they store messages, subscriptions and retained messages.
#[test]
fn nothing_is_lost_or_doubled_while_ranges_are_split() {
    const READERS: usize = 20;
    const MESSAGES_MAX: usize = 3_000;
    let broker = Broker::builder().nodes(NODES).start();
    wait_for_voters(&broker);
    let mut readers = Vec::new();
    for number in 0..READERS {
        // It is silent until the others have read everything.
        let connect = Connect::persistent(Version::V5, format!("reader {number}")).keep_alive(600);
        let mut reader = broker.connect(&connect);
        // These are far apart in the order of filters, and the others lie between them.
        let filter = ["+/1/2/3/4/5/+", "t/1/2/3/4/5/#"][number % 2];
        reader.subscribe(filter, 2);
        for other in 0..15 {
            reader.subscribe(&format!("m/{number}/{other}/{}/#", "x".repeat(200)), 1);
        }
        readers.push(reader);
    }
    let mut writer = broker.connect(&Connect::persistent(Version::V5, "writer"));
    let text = |number: usize| format!("{number} {}", "x".repeat(100));
    let are_split = || {
        let log = broker.log();
        let mut ranges = 2..=RANGES;
        ranges.all(|range| log.contains(&format!("a range has been split range={range} ")))
    };
    let mut messages = 0;
    while messages < 100 || !are_split() {
        assert!(messages < MESSAGES_MAX, "{}", broker.log());
        for number in messages..messages + 20 {
            let message = Publish::new(format!("t/1/2/3/4/5/{number}"), text(number)).retain();
            writer.publish(&message.qos(1 + (number % 2) as u8));
        }
        messages += 20;
    }
    let expected: Vec<_> = (0..messages).map(text).collect();
    for (number, reader) in readers.iter_mut().enumerate() {
        assert_eq!(reader.receive_texts(messages), expected, "reader {number}");
    }
    let mut late = broker.connect(&Connect::v5("late"));
    late.subscribe("t/1/#", 1);
    let mut retained = late.receive_texts(messages);
    retained.sort_by_key(|text| {
        text.split(' ')
            .next()
            .and_then(|number| number.parse::<usize>().ok())
    });
    assert_eq!(retained, expected);
    late.expect_silence();
    // Each message was stored by at least one command.
    let commands = broker.metric("bifrust_kv_commands_total");
    assert!(commands >= messages as f64, "{commands}");
}

/// Messages for persistent sessions are stored while their client's node stands still, and reach the client afterwards
/// without a further message.
#[test]
fn a_node_that_stood_still_delivers_what_its_clients_missed() {
    let broker = Broker::builder().real_waits().nodes(NODES).start();
    wait_for_voters(&broker);
    for paused in 0..NODES {
        let name = format!("reader {paused}");
        let connect = Connect::persistent(Version::V5, name);
        let mut reader = Client::connect(broker.tcp_of(paused), &connect);
        reader.subscribe("m", 1);
        let at = broker.tcp_of((paused + 1) % NODES);
        let mut writer = Client::connect(at, &Connect::v5("writer"));
        broker.pause(paused, |_| {
            for number in 0..20 {
                writer.publish(&Publish::new("m", number.to_string()).qos(1));
            }
            thread::sleep(Duration::from_secs(5));
        });
        let expected: Vec<_> = (0..20).map(|number| number.to_string()).collect();
        assert_eq!(reader.receive_texts(20), expected, "node {paused}");
        reader.unsubscribe(&["m"]);
    }
}

mod timed {
    use super::*;

    /// A node hands its ranges over before it ends. Elections would take at least 0.7 s.
    #[test]
    fn publishers_do_not_wait_for_elections_when_a_node_is_stopped() {
        const LONGEST: Duration = Duration::from_millis(500);
        unless_paused(Duration::from_millis(100), || {
            let mut broker = Broker::builder().nodes(NODES).start();
            let session = Connect::persistent(Version::V5, "session");
            let mut session = broker.connect(&session);
            session.subscribe("t", 1);
            session.disconnect();
            for stopped in 0..NODES {
                let other = (stopped + 1) % NODES;
                wait_for_voters(&broker);
                let mut writer = Client::connect(broker.tcp_of(other), &Connect::v5("writer"));
                let mut longest = Duration::ZERO;
                broker.stop_and_restart(stopped, || {
                    let begun = Instant::now();
                    writer.publish(&Publish::new("t", "x").qos(1).retain());
                    longest = longest.max(begun.elapsed());
                });
                assert!(longest < LONGEST, "{longest:?} at node {stopped}");
            }
        });
    }
}
