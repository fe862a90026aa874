//! The tenant setting `TelemetryBeatMilliseconds`.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Api, Broker, Client, Connect, Properties, Publish, Version, Will, nodes};

use crate::registry::run;

const DEVICES: usize = 9;
const BEAT: Duration = Duration::from_millis(100);
/// The reason code "Disconnect with Will Message".
const WITH_WILL: u8 = 0x04;

/// Three nodes, on which the tenant `acme` has a beat.
fn cluster_with_beat() -> Broker {
    let cluster = Broker::builder().nodes(3).start();
    let all = [0, 1, 2].map(|node| cluster.node(node));
    nodes::wait_for_all(&all, START_WITHIN, "the current version", |it| {
        it["may_fail"] == 1 && it["version"] == bifrust_versions::CURRENT
    });
    let api = Api::at(cluster.api_of(0));
    let create = "tenant create acme --setting TelemetryBeatMilliseconds=100";
    run(&api, create, "");
    cluster
}

#[test]
fn telemetry_waits_for_the_beat_and_reaches_sessions_and_groups() {
    let cluster = cluster_with_beat();
    let api = Api::at(cluster.api_of(0));
    run(&api, "group declare $share/g/t/# --tenant acme", "");
    let client = |node: usize, id: &str| {
        let connect = Connect::persistent(Version::V5, id).user("acme/user");
        Client::connect(cluster.tcp_of(node % 3), &connect)
    };
    let mut consumers = [client(1, "session"), client(2, "member")];
    consumers[0].subscribe("t/#", 1);
    consumers[1].subscribe("$share/g/t/#", 1);
    let mut devices = Vec::from_iter((0..DEVICES).map(|at| client(at, &at.to_string())));
    // Only a publish after a silence is telemetry, so this wait is part of the input.
    thread::sleep(15 * BEAT);

    let (began, mut texts) = (Instant::now(), Vec::new());
    for (at, device) in devices.iter_mut().enumerate() {
        let text = at.to_string();
        assert_eq!(device.publish(&Publish::new("t/x", &text).qos(1)), 0);
        texts.push(text);
    }
    // Each message has a beat of its own, unless another command takes it along. A busy machine only takes longer.
    assert!(began.elapsed() >= 2 * BEAT, "{:?}", began.elapsed());
    for consumer in &mut consumers {
        let mut received = consumer.receive_texts(DEVICES);
        received.sort();
        assert_eq!(received, texts);
    }
}

#[test]
fn neither_a_will_nor_the_next_connection_overtakes_a_qos_0_message() {
    let cluster = cluster_with_beat();
    let connect = |node: usize, connect: Connect| {
        Client::connect(cluster.tcp_of(node % 3), &connect.user("acme/user"))
    };
    let mut consumer = connect(0, Connect::persistent(Version::V5, "consumer"));
    consumer.subscribe("t", 1);
    let device = |at: usize| Connect::v5(at.to_string());
    let moving = Vec::from_iter((0..DEVICES).map(|at| connect(at, device(at))));
    let will = |at: usize| device(DEVICES + at).will(Will::new("t", "will"));
    let dying = Vec::from_iter((0..DEVICES).map(|at| connect(at, will(at))));
    thread::sleep(15 * BEAT);

    for (at, mut client) in moving.into_iter().enumerate() {
        client.publish(&Publish::new("t", "old"));
        client.disconnect();
        let mut moved = connect(at + 1, device(at));
        moved.publish(&Publish::new("t", "new").qos(1));
        assert_eq!(consumer.receive_texts(2), ["old", "new"]);
    }
    for mut client in dying {
        client.publish(&Publish::new("t", "last"));
        client.disconnect_with(WITH_WILL, Properties::default());
        assert_eq!(consumer.receive_texts(2), ["last", "will"]);
    }
}
