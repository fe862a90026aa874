//! Routes to HTTP services.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bifrust_e2e::web::{Reply, Request, WebServer};
use bifrust_e2e::{Broker, Connect, Publish};
use parking_lot::Mutex;
use serde_json::Value;

use crate::connector::Connector;
use crate::servers::decoded;
use crate::{dead_letters, hostile_messages, manage, source, until, user_property};

pub(crate) fn route(server: &WebServer) -> String {
    format!(
        "[routes.web]\ntopics = [\"t/#\"]\n[routes.web.http]\nurl = \"{}\"\ntoken_file = \"s3cret\"\n",
        server.url("/in")
    )
}

fn messages_of(request: &Request) -> Vec<Value> {
    serde_json::from_slice(&request.body).expect("a JSON array")
}

/// A broker at which these messages wait for the route.
fn source_with(messages: &[Publish]) -> Broker {
    let broker = source();
    manage(
        &broker,
        "client create connect-web --subscribe t/# --origin",
    );
    let mut device = broker.connect(&Connect::v5("device").user("alice"));
    messages
        .iter()
        .for_each(|publish| assert_eq!(device.publish(publish), 0));
    broker
}

#[test]
fn messages_arrive_unchanged_in_batches_and_a_refused_one_does_not_take_its_batch_along() {
    let mut messages = hostile_messages();
    messages.insert(7, Publish::new("t/bad", "x").qos(1));
    let (broker, taken) = (source_with(&messages), Arc::new(Mutex::new(Vec::new())));
    let (mut undertaker, of_server) = (dead_letters(&broker), taken.clone());
    let server = WebServer::start(move |request| {
        let batch = messages_of(request);
        if request.header("authorization") != Some("Bearer s3cret")
            || request.header("x-evil").is_some()
            || request.header("x-site") != Some("hall 7")
            || request.header("x-api-key") != Some("s3cret")
            || request.header("content-type") != Some("application/json")
        {
            return Reply::empty(401);
        }
        if batch.iter().any(|it| it["topic"] == "t/bad") {
            return Reply::Status(409, b"no\r\nway".to_vec());
        }
        of_server.lock().push(batch);
        Reply::empty(204)
    });
    let headers = "headers = { X-Site = \"hall 7\", x-api-key = { file = \"s3cret\" } }";
    let connector = Connector::ready(broker.tcp(), &(route(&server) + headers));
    connector.wait_for("delivered", messages.len() - 1);
    let batches = taken.lock().clone();
    assert!(batches.len() < 12, "{}", batches.len());
    for (got, sent) in batches.concat().iter().zip(hostile_messages()) {
        let payload = got["payload"].as_str().map_or_else(
            || decoded(got["payload_base64"].as_str().unwrap()),
            Into::into,
        );
        assert_eq!(
            (got["topic"].as_str().unwrap(), payload),
            (&*sent.topic, sent.payload)
        );
        assert_eq!([&got["client_id"], &got["user"]], ["device", "alice"]);
    }
    let letter = undertaker.receive();
    assert_eq!(
        user_property(&letter, "bifrust-topic").as_deref(),
        Some("t/bad")
    );
    assert_eq!(
        user_property(&letter, "bifrust-reason").as_deref(),
        Some("the service answered 409 no\\r\\nway")
    );
    connector.wait_for("dead_letter", 1);
}

#[test]
fn a_full_session_for_all_topics_does_not_refuse_its_routes_dead_letter() {
    let broker = source();
    manage(
        &broker,
        "client create connect-web --subscribe # --max-messages 1 --refuse-publishers",
    );
    let mut undertaker = dead_letters(&broker);
    for reason in [0, 0x97] {
        assert_eq!(undertaker.publish(&Publish::new("a", "x").qos(1)), reason);
    }
    let server = WebServer::start(|_| Reply::empty(422));
    let connector = Connector::ready(broker.tcp(), &route(&server).replace("t/#", "#"));
    connector.wait_for("dead_letter", 1);
    assert_eq!(undertaker.receive().text(), "x");
}

#[test]
fn retry_after_is_honoured_and_a_wrong_key_loses_nothing() {
    let (broker, times) = (
        source_with(&[Publish::new("t/a", "x").qos(1)]),
        Arc::new(Mutex::new(Vec::new())),
    );
    let of_server = times.clone();
    let server = WebServer::start(move |_| {
        let mut times = of_server.lock();
        times.push(Instant::now());
        match times.len() {
            1 => Reply::empty(401),
            2 => Reply::Raw(b"HTTP/1.1 429 Slow\r\nRetry-After: 3\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".to_vec()),
            _ => Reply::empty(200),
        }
    });
    Connector::ready(broker.tcp(), &route(&server)).wait_for("delivered", 1);
    let times = times.lock();
    assert!(
        times.len() == 3 && times[2] - times[1] >= Duration::from_secs(3),
        "{times:?}"
    );
}

#[test]
fn a_message_that_was_under_way_at_a_kill_comes_again_with_its_id() {
    let (broker, ids) = (
        source_with(&[Publish::new("t/a", "x").qos(1)]),
        Arc::new(Mutex::new(Vec::new())),
    );
    let of_server = ids.clone();
    let server = WebServer::start(move |request| {
        let mut ids = of_server.lock();
        ids.push(messages_of(request)[0]["id"].clone());
        if ids.len() == 1 {
            Reply::Hang
        } else {
            Reply::empty(200)
        }
    });
    let config = format!(
        "[source]\nurl = \"mqtt://{}\"\n{}",
        broker.tcp(),
        route(&server)
    );
    let mut connector = Connector::start(&config, "1");
    until("the service has the message", || ids.lock().len() == 1);
    connector.process.kill();
    connector.process.revive();
    connector.wait_for("delivered", 1);
    let ids = ids.lock();
    assert!(ids[0].is_string() && ids[0] == ids[1], "{ids:?}");
}

#[test]
fn a_message_that_gets_404_or_502_or_no_response_is_set_aside_while_others_get_through() {
    let payloads = "404 502 close a b c d e".split(' ');
    let broker = source_with(&Vec::from_iter(
        payloads.map(|it| Publish::new("t/a", it).qos(1)),
    ));
    manage(
        &broker,
        "client create connect-web.letters --subscribe $connect/web/dead-letters",
    );
    let is_repaired = Arc::new(AtomicBool::new(false));
    let of_server = is_repaired.clone();
    let server = WebServer::start(move |request| {
        let failure = |message: &Value| match message["payload"].as_str()? {
            "404" => Some(Reply::empty(404)),
            "502" if !of_server.load(Ordering::Relaxed) => Some(Reply::empty(502)),
            "close" => Some(Reply::Raw(Vec::new())),
            _ => None,
        };
        messages_of(request)
            .iter()
            .find_map(failure)
            .unwrap_or_else(|| Reply::empty(204))
    });
    let connector = Connector::start(
        &format!(
            "[source]\nurl = \"mqtt://{}\"\n{}",
            broker.tcp(),
            route(&server)
        ),
        "1",
    );
    connector.wait_for("delivered", 5);
    connector.wait_for("dead_letter", 3);
    connector.wait_ready();

    is_repaired.store(true, Ordering::Relaxed);
    let output = connector.run("replay web --discard-refused");
    assert!(
        output.code == 0
            && output.stdout.starts_with("1 delivered")
            && output
                .stdout
                .contains("1 discarded: the service answered 404"),
        "{output:?}"
    );
}
