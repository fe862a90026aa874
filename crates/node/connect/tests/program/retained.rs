//! What a bridge to Mosquitto does about an outage: retained messages, and messages that are not worth keeping.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bifrust_e2e::{Client, Connect, Packet, Publish, Received};

use crate::connector::Connector;
use crate::gate::Gate;
use crate::servers::Mosquitto;
use crate::{source, until};

fn route(topics: &str, to: SocketAddr, more: &str) -> String {
    format!(
        "[routes.far]\n{topics}\n[routes.far.mqtt]\nurl = \"mqtt://{to}\"\nclient_id = \"edge\"\nkeep_alive_seconds = 5\n{more}\n"
    )
}

/// Publishes a message for each `TOPIC=PAYLOAD`, and returns when the broker has handled all.
fn publish(broker: SocketAddr, messages: &str, qos: u8, retain: bool) {
    let mut client = Client::connect(broker, &Connect::v5("writer"));
    for (topic, payload) in messages.split(' ').filter_map(|it| it.split_once('=')) {
        let publish = Publish::new(topic, payload).qos(qos);
        client.publish(&if retain { publish.retain() } else { publish });
    }
    client.publish(&Publish::new("done", "").qos(1));
}

/// Waits until the broker has exactly these retained messages, given as `TOPIC=PAYLOAD` in the order of their topics.
#[track_caller]
fn expect_retained(broker: SocketAddr, expected: &str) {
    let mut last = String::new();
    until(expected, || {
        let mut client = Client::connect(broker, &Connect::v5("reader"));
        client.subscribe("+/+", 0);
        let mut found = BTreeMap::new();
        while let Received::Packet(Packet::Publish(publish)) =
            client.poll(Instant::now() + Duration::from_millis(300))
        {
            found.extend(
                publish
                    .retain
                    .then(|| (publish.topic.clone(), publish.text())),
            );
        }
        let found = Vec::from_iter(
            found
                .iter()
                .map(|(topic, payload)| format!("{topic}={payload}")),
        )
        .join(" ");
        if std::mem::replace(&mut last, found) != last {
            eprintln!("{broker} has {last}");
        }
        last == expected
    });
}

fn both_brokers_agree_after_outages(more: &str, winner: &str) {
    const TOPICS: &str = r#"topics = ["up/#", { filter = "down/#", direction = "in" }, { filter = "both/#", direction = "both" }]"#;
    let (edge, mosquitto) = (source(), Mosquitto::start());
    let (near, far, gate) = (edge.tcp(), mosquitto.address, Gate::to(mosquitto.address));
    publish(near, "up/a=1 both/near=1 both/twice=near", 1, true);
    publish(far, "down/a=1 both/far=1 both/twice=far", 1, true);
    let mut connector = Connector::ready(near, &route(TOPICS, gate.address, more));
    let agree = |far, expected: &str| [near, far].map(|broker| expect_retained(broker, expected));
    agree(
        far,
        &format!("both/far=1 both/near=1 both/twice={winner} down/a=1 up/a=1"),
    );

    // The connector holds the edge's change in memory, and its session at the edge is still the first one.
    connector.wait_ready();
    gate.cut();
    connector.wait_trouble("route far, target");
    publish(near, "both/twice=near1", 1, true);
    publish(far, "both/twice=far1", 1, true);
    gate.mend();
    agree(
        far,
        &format!("both/far=1 both/near=1 both/twice={winner}1 down/a=1 up/a=1"),
    );

    // The sessions keep the messages of QoS 1, and none of QoS 0.
    connector.wait_ready();
    assert!(connector.process.terminate().success());
    publish(near, "both/near=2 both/twice=near2", 1, true);
    publish(far, "both/far=2 both/twice=far2", 1, true);
    publish(near, "up/a=2", 0, true);
    publish(far, "down/a=2", 0, true);
    connector.process.revive();
    agree(
        far,
        &format!("both/far=2 both/near=2 both/twice={winner}2 down/a=2 up/a=2"),
    );

    let empty = Mosquitto::start();
    gate.move_to(empty.address);
    gate.mend();
    let twice = if winner == "near" {
        " both/twice=near2"
    } else {
        ""
    };
    expect_retained(empty.address, &format!("both/near=2{twice} up/a=2"));
}

#[test]
fn both_brokers_agree_on_retained_messages_over_mqtt_3() {
    both_brokers_agree_after_outages("version = \"3.1.1\"", "near");
}

#[test]
fn both_brokers_agree_on_retained_messages_over_mqtt_5() {
    both_brokers_agree_after_outages("", "near");
}

#[test]
fn both_brokers_agree_on_retained_messages_when_the_other_one_wins() {
    both_brokers_agree_after_outages("retained_winner = \"target\"", "far");
}

#[test]
fn a_route_with_a_clean_session_or_qos_0_replays_nothing_after_an_outage() {
    for key in ["clean_session = true", "qos = 0"] {
        let (edge, mosquitto) = (source(), Mosquitto::start());
        let (near, far, gate) = (edge.tcp(), mosquitto.address, Gate::to(mosquitto.address));
        let topics =
            format!("{key}\ntopics = [\"up/#\", {{ filter = \"down/#\", direction = \"in\" }}]");
        let connector =
            Connector::ready(near, &route(&topics, gate.address, "version = \"3.1.1\""));
        let mut readers = [(far, "up/#"), (near, "down/#")].map(|(broker, filter)| {
            let mut client = Client::connect(broker, &Connect::v5("reader").keep_alive(0));
            client.subscribe(filter, 1);
            client
        });
        gate.cut();
        connector.wait_trouble("route far, target");
        publish(near, "up/a=old", 1, false);
        publish(far, "down/a=old", 1, false);
        connector.wait_for("dropped", 1);
        gate.mend();
        connector.wait_ready();
        publish(near, "up/a=new", 1, false);
        publish(far, "down/a=new", 1, false);
        readers
            .iter_mut()
            .for_each(|reader| assert_eq!(reader.receive().text(), "new", "{key}"));
    }
}

#[test]
fn a_message_that_is_older_than_the_route_allows_expires() {
    let (edge, mosquitto) = (source(), Mosquitto::start());
    crate::manage(&edge, "client create connect-far --subscribe up/# --origin");
    publish(edge.tcp(), "up/a=old", 1, false);
    std::thread::sleep(Duration::from_millis(1100));
    let route = route(
        "topics = \"up/#\"\nmax_age_seconds = 1",
        mosquitto.address,
        "",
    );
    Connector::ready(edge.tcp(), &route).wait_for("expired", 1);
}

#[test]
fn a_route_says_at_its_start_at_which_broker_it_cannot_know_the_age_of_messages() {
    let (edge, mosquitto) = (source(), Mosquitto::start());
    let keys = "topics = [{ filter = \"a/#\", direction = \"both\" }]\nmax_age_seconds = 60";
    let connector = Connector::ready(
        edge.tcp(),
        &route(keys, mosquitto.address, "resend_retained = false"),
    );
    let warns_of = |part: &str| {
        let log = connector.process.log();
        log.lines()
            .any(|it| it.contains("max_age_seconds cannot drop") && it.contains(part))
    };
    until("the log names Mosquitto", || warns_of("part=target"));
    assert!(!warns_of("part=source"));
}
