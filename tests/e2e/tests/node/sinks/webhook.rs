//! The sink `webhook`.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;

use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Connect, nodes};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tempfile::TempDir;

use crate::sinks::{Accepted, dropped, numbers, start, subscribe, wait_above_zero, wait_for};

fn config(url: &str) -> String {
    format!("[[sinks]]\nkind = 'webhook'\nurl = '{url}'\ntypes = ['SUBSCRIBED']\n")
}

#[test]
fn requests_are_signed_and_carry_the_headers_of_files() {
    let files = TempDir::new().unwrap();
    let utf16: Vec<u8> = "\u{feff}the token\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let accepted = Accepted::default();
    let own = accepted.clone();
    let server = WebServer::start(move |request| own.accept(request));
    let mut config = config(&server.url("/hook?a=b")) + "batch_events = 10\nbatch_ms = 60000\n";
    for (key, content) in [
        ("token_file", utf16.as_slice()),
        ("secret_file", b"the key\n"),
        (
            "headers_file",
            b"\xEF\xBB\xBF# a comment\r\nX-Team: a: b\r\n\r\n",
        ),
    ] {
        fs::write(files.path().join(key), content).unwrap();
        config += &format!("{key} = {:?}\n", files.path().join(key));
    }
    let mut broker = start(config);
    subscribe(&mut broker.connect(&Connect::v5("c")), 0..25);
    // Full batches leave at once, and the rest at the stop.
    broker.wait_metric("bifrust_sink_sent_total{sink=\"webhook\"}", 20.0);
    broker.terminate();
    assert_eq!(numbers(&accepted.events()), (0..25).collect::<Vec<_>>());
    assert_eq!((accepted.requests().len(), server.connections()), (3, 1));
    for request in accepted.requests() {
        assert_eq!((&*request.method, &*request.path), ("POST", "/hook?a=b"));
        assert_eq!(request.header("content-type"), Some("application/json"));
        assert_eq!(request.header("authorization"), Some("Bearer the token"));
        assert_eq!(request.header("x-team"), Some("a: b"));
        let signature = request.header("bifrust-signature").unwrap();
        let (time, hex) = signature
            .strip_prefix("t=")
            .unwrap()
            .split_once(",v1=")
            .unwrap();
        assert!(
            UNIX_EPOCH
                .elapsed()
                .unwrap()
                .as_secs()
                .abs_diff(time.parse().unwrap())
                < 600
        );
        let mut mac = Hmac::<Sha256>::new_from_slice(b"the key").unwrap();
        mac.update(&[time.as_bytes(), b".", &request.body].concat());
        assert_eq!(hex, crate::sinks::hex(&mac.finalize().into_bytes()));
    }
}

#[test]
fn each_client_keeps_its_order_while_requests_fail_in_every_way() {
    let address = nodes::free_address();
    let config = config(&format!("http://{address}/")) + "batch_events = 25\ntimeout_seconds = 1\n";
    let broker = start(config);
    let ids = ["a", "b", "c"];
    let mut clients = ["acme", "acme", "other"]
        .into_iter()
        .zip(ids)
        .map(|(tenant, id)| broker.connect(&Connect::v5(id).user(format!("{tenant}/u"))))
        .collect::<Vec<_>>();
    for first in (0..100).step_by(10) {
        clients
            .iter_mut()
            .for_each(|client| subscribe(client, first..first + 10));
    }
    wait_above_zero(&broker, "bifrust_sink_retries_total{sink=\"webhook\"}");

    let (accepted, count) = (Accepted::default(), AtomicUsize::new(0));
    let own = accepted.clone();
    let _server = WebServer::start_at(address, move |request| {
        match count.fetch_add(1, Ordering::SeqCst) {
            1 => Reply::empty(500),
            3 => Reply::empty(429),
            4 => Reply::empty(408),
            6 => Reply::Raw(b"no HTTP\r\n\r\n".to_vec()),
            8 => Reply::Raw(Vec::new()),
            // The receiver has the events, but the node never learns that.
            10 => {
                own.accept(request);
                Reply::Hang
            }
            _ => own.accept(request),
        }
    });
    broker.wait_metric("bifrust_sink_sent_total{sink=\"webhook\"}", 300.0);
    let mut events = accepted.events();
    assert!(events.len() > 300, "no batch was repeated");
    let mut seen = BTreeSet::new();
    events.retain(|event| seen.insert((event["stream"].to_string(), event["seq"].as_u64())));
    for id in ids {
        let own = events.iter().filter(|event| event["client"] == id);
        assert_eq!(numbers(own), (0..100).collect::<Vec<_>>(), "{id}");
    }
}

#[test]
fn a_refused_or_ever_failing_batch_is_counted_and_leaves_a_gap() {
    let accepted = Accepted::default();
    let own = accepted.clone();
    let server = WebServer::start(
        move |request| match String::from_utf8_lossy(&request.body) {
            body if body.contains("t/1") => Reply::empty(401),
            body if body.contains("t/2") => Reply::empty(302),
            body if body.contains("t/3") => Reply::empty(503),
            _ => own.accept(request),
        },
    );
    let broker = start(config(&server.url("/")) + "batch_events = 1\nretry_seconds = 1\n");
    subscribe(&mut broker.connect(&Connect::v5("c")), 0..5);
    broker.wait_metric("bifrust_sink_sent_total{sink=\"webhook\"}", 2.0);
    let seqs: Vec<_> = accepted
        .events()
        .iter()
        .map(|event| event["seq"].clone())
        .collect();
    assert_eq!(seqs, [1, 5]);
    assert_eq!(broker.metric(&dropped("webhook", "refused")), 2.0);
    assert_eq!(broker.metric(&dropped("webhook", "failed")), 1.0);
    wait_for("a log line", || {
        broker.log().find("the receiver answered with HTTP status")
    });
}
