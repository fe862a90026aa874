//! The commands `sessions` and `replay`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Api, Connect, Publish, Version};
use parking_lot::Mutex;
use serde_json::Value;

use crate::connector::Connector;
use crate::{api_keys, http, manage, source, until};

/// A service that refuses the payload `bad` while the flag is set, and the messages that it has accepted.
fn service() -> (WebServer, Arc<AtomicBool>, Arc<Mutex<Vec<Value>>>) {
    let (is_strict, accepted) = (
        Arc::new(AtomicBool::new(true)),
        Arc::new(Mutex::new(Vec::new())),
    );
    let (flag, all) = (is_strict.clone(), accepted.clone());
    let server = WebServer::start(move |request| {
        let batch: Vec<Value> = serde_json::from_slice(&request.body).expect("a JSON array");
        if flag.load(Ordering::Relaxed) && batch.iter().any(|it| it["payload"] == "bad") {
            return Reply::empty(422);
        }
        all.lock().extend(batch);
        Reply::empty(204)
    });
    (server, is_strict, accepted)
}

#[test]
fn a_dead_letter_waits_for_a_session_and_is_replayed_with_its_origin() {
    let (broker, (server, is_strict, accepted)) = (source(), service());
    let (api, _key) = api_keys(&broker, "dev");
    let connector = Connector::ready(broker.tcp(), &(api + &http::route(&server)));
    assert_eq!(connector.metric("sessions_missing_at_start"), 1.0);
    let output = connector.run("replay web");
    assert!(
        output.code == 1 && output.stderr.contains("has no session connect-web.letters"),
        "{output:?}"
    );

    let mut device = broker.connect(&Connect::v5("device"));
    for payload in ["good", "bad", "bad", "good"] {
        device.publish(&Publish::new("t/a", payload).qos(1));
    }
    connector.wait_trouble("no session keeps the dead letters");
    let output = connector.run("sessions");
    assert!(
        output.stdout.contains("connect-web.letters: created"),
        "{output:?}"
    );
    connector.wait_for("dead_letter", 2);
    connector.wait_ready();

    let output = connector.run("replay web");
    assert!(
        output.code == 1
            && output
                .stdout
                .contains("2 not delivered: the service answered 422"),
        "{output:?}"
    );
    is_strict.store(false, Ordering::Relaxed);
    for delivered in [2, 0] {
        let output = connector.run("replay web");
        assert_eq!(
            (output.code, output.stdout),
            (0, format!("{delivered} delivered\n"))
        );
    }
    let replayed = accepted.lock().pop().unwrap();
    assert_eq!(
        [
            &replayed["topic"],
            &replayed["payload"],
            &replayed["client_id"]
        ],
        ["t/a", "bad", "device"]
    );
}

#[test]
fn a_session_that_would_drop_at_a_limit_of_its_tenant_names_the_missing_step() {
    let (broker, (server, ..)) = (source(), service());
    manage(&broker, "tenant set dev --setting SessionInboxSize=2");
    let (api, _key) = api_keys(&broker, "dev");
    let (source, route) = (broker.tcp(), http::route(&server));
    let config = format!("[source]\nurl = \"mqtt://{source}\"\n{api}{route}");
    let mut connector = Connector::start(&config, "1");
    let mut readiness = String::new();
    until("the route is ready or says why not", || {
        readiness = connector.get("/readyz");
        readiness.starts_with("HTTP/1.1 200") || readiness.contains("bifrust-connect sessions")
    });
    assert!(readiness.starts_with("HTTP/1.1 503"), "{readiness}");

    assert_eq!(connector.run("sessions").code, 0);
    assert!(connector.process.terminate().success());
    let mut device = broker.connect(&Connect::v5("device"));
    let codes = [(); 3].map(|()| device.publish(&Publish::new("t/a", "x").qos(1)));
    assert_eq!(codes, [0, 0, 0x97]);
    connector.process.revive();
    connector.wait_ready();
    connector.wait_for("delivered", 2);
}

#[test]
fn more_bad_messages_in_a_row_than_the_source_sends_ahead_do_not_block_the_route() {
    let (broker, (server, ..)) = (source(), service());
    let keys = "batch_messages = 5\ndead_letters = \"discard\"\ntopics";
    let connector = Connector::ready(
        broker.tcp(),
        &http::route(&server).replacen("topics", keys, 1),
    );
    let mut device = broker.connect(&Connect::v5("device"));
    for number in 0..=70 {
        device.publish(&Publish::new("t/a", if number % 70 == 0 { "good" } else { "bad" }).qos(1));
    }
    connector.wait_for("dead_letter_unreceived", 69);
    connector.wait_for("delivered", 2);
}

#[test]
fn the_queue_of_a_route_that_becomes_shared_is_reported_and_can_be_delivered() {
    let (broker, (server, _, accepted)) = (source(), service());
    let (api, _key) = api_keys(&broker, "dev");
    manage(
        &broker,
        "client create connect-web --subscribe t/# --max-messages 1 --refuse-publishers",
    );
    let mut device = broker.connect(&Connect::v5("device"));
    assert_eq!(device.publish(&Publish::new("t/a", "old").qos(1)), 0);
    let route = http::route(&server).replacen("topics", "share = \"$oshare\"\ntopics", 1);
    let connector = Connector::ready(broker.tcp(), &(api + &route));

    let output = connector.run("sessions --instance 1");
    assert!(
        output
            .stdout
            .contains("connect-web: left over, with 1 messages"),
        "{output:?}"
    );
    until("the old session refuses no publisher", || {
        device.publish(&Publish::new("t/a", "new").qos(1)) == 0
    });
    connector.wait_for("delivered", 1);
    assert_eq!(
        connector.run("replay web --session connect-web").stdout,
        "1 delivered\n"
    );
    assert_eq!(accepted.lock()[1]["payload"], "old");
}

#[test]
fn the_queues_of_a_route_that_is_no_longer_shared_stop_growing() {
    let (broker, (server, ..)) = (source(), service());
    let (api, _key) = api_keys(&broker, "dev");
    manage(
        &broker,
        "client create connect-web-a --subscribe $oshare/web/t/# --max-messages 1 --refuse-publishers",
    );
    let mut device = broker.connect(&Connect::v5("device"));
    assert_eq!(device.publish(&Publish::new("t/a", "old").qos(1)), 0);
    let connector = Connector::ready(broker.tcp(), &(api + &http::route(&server)));

    let output = connector.run("sessions");
    assert!(
        output
            .stdout
            .contains("replay web --session connect-web-a --config /"),
        "{output:?}"
    );
    until("the old session refuses no publisher", || {
        device.publish(&Publish::new("t/a", "new").qos(1)) == 0
    });
    assert_eq!(
        connector.run("replay web --session connect-web-a").stdout,
        "1 delivered\n"
    );
}

#[test]
fn dead_letters_outlive_the_session_expiry_while_the_connector_runs() {
    let (broker, (server, is_strict, _)) = (source(), service());
    manage(
        &broker,
        "tenant set dev --setting MaxSessionExpirySeconds=12",
    );
    manage(
        &broker,
        "client create connect-web.letters --subscribe $connect/web/dead-letters",
    );
    let connector = Connector::ready(broker.tcp(), &http::route(&server));
    manage(&broker, "client create younger --subscribe other");
    let mut device = broker.connect(&Connect::v5("device"));
    for payload in ["bad", "bad", "good"] {
        device.publish(&Publish::new("t/a", payload).qos(1));
    }
    connector.wait_for("dead_letter", 2);
    let client = |id: &str| Api::of(&broker).get(&format!("/v1/tenants/dev/clients/{id}"));
    until("a younger session has expired", || {
        client("younger").status == 404
    });
    // The next renewal learns the long expiry, so none interrupts the replay.
    manage(
        &broker,
        "tenant set dev --setting MaxSessionExpirySeconds=86400",
    );
    until("the session is renewed", || {
        client("connect-web.letters").ok()["session_expiry_seconds"] == 86400
    });
    is_strict.store(false, Ordering::Relaxed);
    assert_eq!(connector.run("replay web").stdout, "2 delivered\n");
}

#[test]
fn the_start_names_sessions_that_are_missing_or_left_over() {
    let (broker, (server, ..)) = (source(), service());
    let (api, key) = api_keys(&broker, "dev");
    std::fs::write(&key, Api::of(&broker).create_key("viewer", Some("dev"))).unwrap();
    manage(&broker, "client create connect-old --subscribe t/#");
    let connector = Connector::ready(broker.tcp(), &(api + &http::route(&server)));
    for (what, id) in [
        ("is missing", "connect-web.letters"),
        ("is left over", "connect-old"),
    ] {
        until(what, || {
            let log = connector.process.log();
            log.lines().any(|it| it.contains(what) && it.contains(id))
        });
    }
}

#[test]
fn a_route_without_the_command_sessions_loses_nothing_while_its_target_is_down() {
    const MESSAGES: usize = 10_100;
    let is_down = Arc::new(AtomicBool::new(true));
    let (broker, flag) = (source(), is_down.clone());
    let server = WebServer::start(move |_| {
        Reply::empty(if flag.load(Ordering::Relaxed) {
            503
        } else {
            204
        })
    });
    let connector = Connector::ready(broker.tcp(), &http::route(&server));
    let mut device = broker.connect(&Connect::v5("device"));
    for _ in 0..MESSAGES / 100 {
        for _ in 0..100 {
            device.send_publish(&Publish::new("t/a", "x").qos(1));
        }
        (0..100).for_each(|_| assert_eq!(device.next_ack().code, 0));
    }
    let dropped = r#"bifrust_messages_dropped_total{reason="persistent_full"}"#;
    assert_eq!(broker.metric(dropped), 0.0);
    is_down.store(false, Ordering::Relaxed);
    connector.wait_for("delivered", MESSAGES);
}

#[test]
fn a_marked_session_is_an_error_that_names_the_step_and_keeps_its_messages() {
    let (broker, (server, ..)) = (source(), service());
    manage(
        &broker,
        "tenant set dev --quota TotalPersistentSessionSpaceBytes=100000",
    );
    for id in ["connect-web", "connect-web.letters"] {
        let mut client = broker.connect(&Connect::persistent(Version::V5, id));
        client.subscribe("t/#", 1);
        client.disconnect();
    }
    let (mut device, mut queued) = (broker.connect(&Connect::v5("device")), 0);
    until("the quota refuses messages", || {
        let is_refused = device.publish(&Publish::new("t/a", "x".repeat(70_000)).qos(1)) == 0x97;
        queued += usize::from(!is_refused);
        is_refused
    });
    // No quota refuses this message, so both sessions lose it.
    assert_eq!(device.publish(&Publish::new("t/a", "").qos(1).retain()), 0);
    let connector = Connector::ready(broker.tcp(), &http::route(&server));
    connector.wait_for("delivered", queued);
    assert_eq!(connector.metric("sessions_lost_total"), 2.0);
    until("the log names the step", || {
        let log = connector.process.log();
        log.lines()
            .any(|it| it.contains("has dropped") && it.contains("`bifrust-connect sessions`"))
    });
    let letters = Api::of(&broker).get("/v1/tenants/dev/clients/connect-web.letters");
    assert!(letters.ok()["queued_bytes"].as_u64() >= Some(70_000));
}
