//! Real client libraries lose nothing with the default settings. docs/integrating/client-libraries.md has the cases.

use std::net::SocketAddr;
use std::time::Duration;

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::counterpart::Counterpart;
use bifrust_e2e::tools::{self, mosquitto_sub};
use bifrust_e2e::wire::PINGREQ;
use bifrust_e2e::{
    Api, Broker, Carrier, Client, Connect, Packet, Property, Publish, Version, Will,
};
use tempfile::TempDir;

use super::start;
use crate::registry::until;

on_one_node_and_three!(
    a_control_character_does_not_stop_mosquitto_sub,
    mqtt_js_returns_after_a_refusal_that_passes,
    two_inputs_of_node_red_get_each_message_that_matches_both,
    pingresp_does_not_wait_behind_megabytes_of_qos_0,
);

/// Nodes without `--dev`, whose anonymous clients and user `client` may use all topics.
struct Site {
    broker: Broker,
    api: Api,
    /// The first node. Publishers connect to the last one.
    for_subscribers: SocketAddr,
    for_publishers: SocketAddr,
    _folder: TempDir,
}

impl Site {
    fn start(nodes: usize) -> Self {
        Carrier::none_is_asked_for();
        let folder = TempDir::new().expect("a folder");
        let file = folder.path().join("users.toml").display().to_string();
        for user in ["anonymous", "client"] {
            let add = ["user", "add", "--file", &file, "--tenant", "default"];
            let added = run_cli(
                &[&add[..], &["--user", user, "--all-topics"]].concat(),
                "secret",
            );
            assert_eq!(added.code, 0, "{added:?}");
        }
        let config =
            format!("[auth]\nfile = {file:?}\n[listen]\nauth = ['password', 'anonymous']\n");
        let (broker, api) = start(Broker::builder().strict().config(config), nodes);
        Self {
            for_subscribers: broker.tcp_of(0),
            for_publishers: broker.tcp_of(nodes - 1),
            broker,
            api,
            _folder: folder,
        }
    }

    fn publisher(&self, id: &str) -> Client {
        Client::connect(self.for_publishers, &Connect::v5(id))
    }

    /// Starts a script with MQTT.js, whose first arguments are the host and the port.
    fn mqtt_js(&self, script: &str, arguments: &[&str]) -> Counterpart {
        let (mut command, address) = (tools::with_mqtt_js(script), self.for_subscribers);
        command.args([address.ip().to_string(), address.port().to_string()]);
        Counterpart::start(command.args(arguments))
    }

    #[track_caller]
    fn run(&self, line: &str) {
        let output = self.api.cli(&Vec::from_iter(line.split(' ')), "");
        assert_eq!(output.code, 0, "{output:?}");
    }
}

fn a_control_character_does_not_stop_mosquitto_sub(nodes: usize) {
    let site = Site::start(nodes);
    let text = || "OK\r".to_owned();
    for case in [
        "topic", "retained", "will", "property", "content", "response",
    ] {
        let session = format!("-V 5 -c -x 600 -q 1 -i {case} -t {case}/#");
        let subscribed = mosquitto_sub(site.for_subscribers, &format!("{session} -E"));
        assert_eq!(subscribed.code, 0, "{subscribed:?}");

        let good = Publish::new(format!("{case}/a"), "good").qos(1);
        let bad = Publish::new(format!("{case}/OK\r"), "bad").qos(1);
        let with = |property| good.clone().property(property);
        let mut modem = Client::dial(site.for_publishers, Version::V5);
        if case == "will" {
            let will = Will::new(&bad.topic, "bad").qos(1);
            modem.greet(&Connect::v5("modem").will(will));
        } else {
            modem.greet(&Connect::v5("modem"));
            modem.publish(&match case {
                "topic" => bad,
                "retained" => bad.retain(),
                "property" => with(Property::User("status".to_owned(), text())),
                "content" => with(Property::ContentType(text())),
                _ => with(Property::ResponseTopic(text())),
            });
        }
        // This takeover publishes the will, if the broker has accepted it.
        let mut modem = site.publisher("modem");
        assert_eq!(modem.publish(&good), 0);
        modem.publish(&good);

        let output = mosquitto_sub(site.for_subscribers, &format!("{session} -C 2"));
        assert_eq!(output.stdout, "good\ngood\n", "{case}: {output:?}");
    }
}

/// A single node cannot be drained, so it refuses the clients for their tenant's rate.
fn mqtt_js_returns_after_a_refusal_that_passes(nodes: usize) {
    let site = Site::start(nodes);
    let start_clients =
        || ["3.1.1", "5.0"].map(|it| site.mqtt_js("reconnecting/mqttjs.cjs", &[it]));
    let expect_connected = |clients: &[Counterpart]| {
        for client in clients {
            client.line_with("connected");
        }
    };
    let (clients, remedy) = if nodes == 1 {
        site.publisher("creates the tenant").disconnect();
        site.run("tenant set default --quota TotalConnectPerSecond=0");
        until("the quota applies", || {
            let mut probe = Client::dial(site.for_subscribers, Version::V5);
            probe.greet(&Connect::v5("probe")) != 0
        });
        (
            start_clients(),
            "tenant set default --quota TotalConnectPerSecond=1000",
        )
    } else {
        let clients = start_clients();
        expect_connected(&clients);
        site.run("cluster drain");
        (clients, "cluster resume")
    };
    until("the node has refused both clients", || {
        let log = site.broker.log();
        let refused = log.lines().filter(|it| it.contains("refused CONNECT"));
        let mut ids = refused.filter_map(|it| it.split_once("mqttjs_")?.1.get(..8));
        ids.next().is_some_and(|first| ids.any(|it| it != first))
    });
    site.run(remedy);
    expect_connected(&clients);
}

fn two_inputs_of_node_red_get_each_message_that_matches_both(nodes: usize) {
    let site = Site::start(nodes);
    let address = site.for_subscribers;
    let mut command = tools::node("node-red");
    command
        .arg(site.broker.home())
        .arg(address.ip().to_string());
    command.args([&address.port().to_string(), "home/lamp", "home/#"]);
    // Node-RED subscribes for its inputs in this order, so both are ready when the second gets a message.
    let node_red = Counterpart::start(&mut command);
    let probe = Publish::new("home/probe", "probe");
    (site.publisher("probe")).beside(&probe, Duration::from_millis(100), || {
        node_red.line_with("home/# got probe")
    });

    let mut publisher = site.publisher("switch");
    for (topic, text) in [("lamp", "on"), ("lamp", "off"), ("end", "end")] {
        publisher.publish(&Publish::new(format!("home/{topic}"), text).qos(1));
    }
    let lines = std::iter::repeat_with(|| node_red.line_with(" got "));
    let lines = lines.take_while(|it| it != "home/# got end");
    let mut got = Vec::from_iter(lines.filter(|it| it != "home/# got probe"));
    got.sort();
    let expected = [
        "home/# got off",
        "home/# got on",
        "home/lamp got off",
        "home/lamp got on",
    ];
    assert_eq!(got, expected);
}

fn pingresp_does_not_wait_behind_megabytes_of_qos_0(nodes: usize) {
    const TILES: usize = 400;
    let site = Site::start(nodes);
    let mut slow = Client::connect(site.for_subscribers, &Connect::v5("slow"));
    slow.subscribe("tile", 0);
    let mut publisher = site.publisher("publisher");
    publisher.subscribe("pinged", 0);
    for _ in 0..TILES {
        publisher.publish(&Publish::new("tile", vec![0; 10_000]).qos(1));
    }
    slow.send(PINGREQ);
    slow.publish(&Publish::new("pinged", ""));
    publisher.receive();

    let packets = Vec::from_iter((0..=TILES).map(|_| slow.next_packet()));
    let before = packets.iter().position(|it| matches!(it, Packet::Pingresp));
    // The receive buffer of the client counts too.
    assert!(
        before.is_some_and(|it| it < 70),
        "{before:?} tiles of 10 KB"
    );
}

mod full {
    mod timed {
        use std::time::Instant;

        use bifrust_e2e::{AckKind, Received, wire};

        use super::super::*;

        on_one_node_and_three!(
            mqtt_js_with_a_handler_of_100_ms_gets_300_messages,
            a_consumer_like_telegraf_reaches_1000_messages_a_second,
        );

        fn publish(site: &Site, topic: &str, hundreds: usize) {
            let (mut publisher, message) =
                (site.publisher("publisher"), Publish::new(topic, "x").qos(1));
            for _ in 0..hundreds {
                let ids = [(); 100].map(|()| publisher.send_publish(&message));
                for id in ids {
                    publisher.expect_ack(AckKind::Puback, id);
                }
            }
        }

        fn mqtt_js_with_a_handler_of_100_ms_gets_300_messages(nodes: usize) {
            let site = Site::start(nodes);
            let clients =
                ["4", "5"].map(|it| site.mqtt_js("mqttjs/slow_handler.cjs", &[it, "300"]));
            for client in &clients {
                client.line_with("subscribed");
            }
            publish(&site, "jobs", 3);
            assert_eq!(
                clients.map(|it| it.line_with("handled")),
                ["handled 300"; 2]
            );
        }

        /// Telegraf acknowledges after 1,000 messages, or every 10 s.
        fn a_consumer_like_telegraf_reaches_1000_messages_a_second(nodes: usize) {
            const ALL: usize = 9_000;
            let site = Site::start(nodes);
            let connect = Connect::persistent(Version::V3, "telegraf").keep_alive(0);
            let mut telegraf = Client::connect(site.for_subscribers, &connect);
            telegraf.subscribe("meters", 1);
            telegraf.disconnect();
            publish(&site, "meters", ALL / 100);

            let mut telegraf = Client::connect(site.for_subscribers, &connect);
            let (began, mut written, mut flushes) = (Instant::now(), 0, Vec::new());
            while written + 1_000 <= ALL && began.elapsed() < Duration::from_mins(2) {
                let (due, mut batch) = (Instant::now() + Duration::from_secs(10), Vec::new());
                while batch.len() < 1_000
                    && let Received::Packet(Packet::Publish(message)) = telegraf.poll(due)
                {
                    batch.push(wire::ack(AckKind::Puback, message.id));
                }
                telegraf.send(&batch.concat());
                written += batch.len();
                flushes.push((began.elapsed().as_secs_f64(), written as f64));
            }
            let (from, to) = (flushes[flushes.len() - 6], flushes[flushes.len() - 1]);
            let rate = (to.1 - from.1) / (to.0 - from.0);
            println!(
                "the first batch after {:.1} s, the last five at {rate:.0} a second",
                flushes[0].0
            );
            assert!(rate >= 1_000.0, "{rate:.0} a second");
        }
    }
}
