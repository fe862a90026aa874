//! Each dropped message counts once in `bifrust_messages_dropped_total`, on one node and in a cluster.

use std::collections::BTreeMap;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Broker, Client, Connect, Publish, Version, nodes};
use serde_json::Value;

const LINE: &str = "dropped a message for a session";

/// Waits until exactly these drops are counted, summed over the nodes.
#[track_caller]
fn expect_drops(broker: &Broker, expected: &[(&str, u32)]) {
    let series = |reason: &str| format!("bifrust_messages_dropped_total{{reason=\"{reason}\"}}");
    for (reason, count) in expected {
        broker.wait_metric(&series(reason), (*count).into());
    }
    let metrics = broker.ask_api("GET", "/metrics");
    let names = metrics.lines().filter_map(|line| line.split(' ').next());
    let names = names.filter(|name| name.starts_with("bifrust_messages_dropped_total"));
    let counted = names.map(|name| (name.to_owned(), broker.metric(name)));
    let counted: BTreeMap<_, _> = counted.filter(|(_, count)| *count > 0.0).collect();
    let expected = (expected.iter()).map(|(reason, count)| (series(reason), f64::from(*count)));
    assert_eq!(counted, expected.collect());
}

/// Leaves a persistent session with these subscriptions of QoS 1 behind.
fn leave_session(broker: &Broker, id: &str, filters: &[&str]) {
    let mut client = broker.connect(&Connect::persistent(Version::V5, id));
    for filter in filters {
        client.subscribe(filter, 1);
    }
    client.disconnect();
    broker.wait_metric("bifrust_inbox_sessions_online", 0.0);
}

fn drops_of_persistent_sessions(nodes: usize) {
    let broker = (Broker::builder().nodes(nodes))
        .setting("SessionInboxSize", 3)
        .setting("MaxPersistentFanout", 1)
        .setting("MaxGroupFanout", 1)
        .start();
    leave_session(&broker, "slow \"one\"", &["full", "offline"]);
    for id in ["a", "b", "c"] {
        leave_session(&broker, id, &["many"]);
    }
    leave_session(&broker, "m", &["$share/a/g", "$share/b/g", "$share/c/g"]);

    let mut publisher = broker.connect(&Connect::v5("publisher"));
    for _ in 0..10 {
        assert_eq!(publisher.publish(&Publish::new("full", "x").qos(1)), 0);
    }
    for _ in 0..4 {
        publisher.send_publish(&Publish::new("offline", "x"));
    }
    publisher.publish(&Publish::new("many", "x").qos(1));
    publisher.publish(&Publish::new("g", "x").qos(1));
    // The members for such a publisher are chosen on another path, and stored.
    let mut careful = broker.connect(&Connect::persistent(Version::V5, "careful"));
    careful.publish(&Publish::new("g", "x").qos(2));
    let mut expected = vec![
        ("persistent_full", 7),
        ("offline_qos0", 4),
        ("persistent_fanout", 2),
        ("group_fanout", 4),
    ];
    expect_drops(&broker, &expected);
    assert_eq!(
        broker.metric("bifrust_inbox_overflowed_total{qos=\"1\"}"),
        7.0
    );
    let log = broker.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(LINE)).collect();
    assert_eq!(lines.len(), 1, "{log}");
    assert!(
        lines[0].contains(r#"client="slow \"one\"" topic="full""#),
        "{log}"
    );

    // A clean start ends the session of the groups' only member.
    broker.connect(&Connect::v5("m")).disconnect();
    expected.push(("member_ended", 2));
    expect_drops(&broker, &expected);
}

#[test]
fn each_drop_of_a_persistent_session_counts_once() {
    drops_of_persistent_sessions(1);
}

#[test]
fn each_drop_of_a_persistent_session_counts_once_in_a_cluster() {
    drops_of_persistent_sessions(3);
}

/// Waits for this number of events in the node's file, and returns their topics.
fn topics_of_events(broker: &Broker, count: usize) -> Vec<String> {
    let deadline = Instant::now() + START_WITHIN;
    loop {
        let text = fs::read_to_string(broker.home().join("events")).unwrap_or_default();
        let events = (text.lines()).filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let topic = |event: Value| event["topic"].as_str().unwrap_or_default().to_owned();
        let single = events.filter(|event| event["type"] != "MESSAGES_DROPPED");
        let topics: Vec<String> = single.map(topic).collect();
        if topics.len() >= count {
            return topics;
        }
        assert!(Instant::now() < deadline, "{text}");
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn drops_without_an_event_of_their_own_are_summed_up() {
    let broker = (Broker::builder().nodes(1))
        .config("[[sinks]]\nkind = 'file'\npath = 'events'\ntypes = ['drops']\n")
        .start();
    leave_session(&broker, "absent", &["t"]);
    let mut publisher = broker.connect(&Connect::v5("publisher").keep_alive(0));
    for _ in 0..25 {
        publisher.send_publish(&Publish::new("t", "x"));
    }
    let summed = || -> u64 {
        let text = fs::read_to_string(broker.home().join("events")).unwrap_or_default();
        let events = (text.lines()).filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let sum = |event: Value| {
            let detail = event["detail"].as_str()?;
            let count = detail.strip_suffix(" with the reason offline_qos0")?;
            (event["type"] == "MESSAGES_DROPPED").then(|| count.parse::<u64>().expect(detail))
        };
        events.filter_map(sum).sum()
    };
    let deadline = Instant::now() + START_WITHIN;
    while summed() != 25 {
        assert!(
            Instant::now() < deadline,
            "the events have {} drops",
            summed()
        );
        thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn the_event_for_a_dropped_oldest_message_names_its_topic() {
    let broker = (Broker::builder().nodes(1))
        .config("[[sinks]]\nkind = 'file'\npath = 'events'\ntypes = ['drops']\n")
        .setting("SessionInboxSize", 2)
        .setting("QoS0OfflineQueue", true)
        .setting("RefuseControlCharacters", false)
        .start();
    leave_session(&broker, "absent", &["stored/#"]);
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    for number in 1..=4 {
        publisher.send_publish(&Publish::new(format!("stored/{number}"), "x"));
    }
    assert_eq!(topics_of_events(&broker, 2), ["stored/1", "stored/2"]);

    // The second message of QoS 1 waits for an acknowledgement of the first, and all others wait behind it.
    let mut slow = broker.connect(&Connect::v5("slow").receive_maximum(1));
    slow.subscribe("live/#", 1);
    for _ in 0..2 {
        publisher.publish(&Publish::new("live/acknowledged", "x").qos(1));
    }
    for topic in ["live/1\nforged", "live/2", "live/3"] {
        publisher.send_publish(&Publish::new(topic, "x"));
    }
    assert_eq!(
        topics_of_events(&broker, 4)[2..],
        ["live/1\nforged", "live/2"]
    );
    expect_drops(&broker, &[("persistent_oldest", 2), ("full", 2)]);
    let log = broker.log();
    assert_eq!(log.matches(LINE).count(), 2, "{log}");
    assert!(
        log.contains(r#"client="slow" topic="live/1\nforged""#),
        "{log}"
    );
}

#[test]
fn messages_that_do_not_reach_another_node_count_once() {
    let mut broker = Broker::builder().nodes(3).start();
    nodes::wait_for_voters(&broker);
    let mut transient = Client::connect(broker.tcp_of(2), &Connect::v5("transient"));
    transient.subscribe("live", 1);
    let mut persistent =
        Client::connect(broker.tcp_of(2), &Connect::persistent(Version::V5, "kept"));
    persistent.subscribe("stored", 1);
    let mut publisher = Client::connect(broker.tcp_of(0), &Connect::v5("publisher"));
    broker.kill_nodes(&[2]);

    for _ in 0..5 {
        publisher.send_publish(&Publish::new("live", "x"));
    }
    for _ in 0..3 {
        publisher.send_publish(&Publish::new("stored", "x"));
    }
    // This one stays in the session's queue, and is no drop.
    publisher.publish(&Publish::new("stored", "x").qos(1));
    let dropped = || -> f64 {
        let of_node = |node| {
            let metrics = bifrust_e2e::Api::at(broker.api_of(node))
                .get("/metrics")
                .text();
            let lines = metrics.lines().filter_map(|line| line.rsplit_once(' '));
            let lines =
                lines.filter(|(name, _)| name.starts_with("bifrust_messages_dropped_total"));
            lines
                .map(|(_, value)| value.parse::<f64>().expect("a number"))
                .sum::<f64>()
        };
        of_node(0) + of_node(1)
    };
    let deadline = Instant::now() + START_WITHIN;
    while dropped() < 8.0 {
        assert!(Instant::now() < deadline, "{} drops", dropped());
        thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(dropped(), 8.0);
}
