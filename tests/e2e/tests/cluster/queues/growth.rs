//! With default settings, a stored queue takes all messages, and a session lasts as long as its client asks.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{AckKind, Api, Broker, Client, Connect, Publish, Version};

use super::start;

/// More than the 10,000 that a queue in memory holds.
const MESSAGES: u32 = 11_000;
const BATCH: u16 = 100;
const DAY: u32 = 86_400;

fn reader(id: &str) -> Connect {
    Connect::persistent(Version::V5, id)
        .receive_maximum(200)
        .keep_alive(0)
}

fn subscribed(broker: &Broker, id: &str, filter: &str) -> Client {
    let mut client = broker.connect(&reader(id));
    client.subscribe(filter, 1);
    client
}

/// Publishes the numbers below `count` to the topic `t`, each of which must be acknowledged.
fn publish_numbers(broker: &Broker, count: u32) -> Client {
    let mut writer = broker.connect(&Connect::v5("writer").keep_alive(0));
    for first in (0..count).step_by(BATCH.into()) {
        let publish = |at: u16| {
            let publish = Publish::new("t", (first + u32::from(at)).to_string());
            publish.qos(1).id(at + 1).encode(Version::V5)
        };
        writer.send(&Vec::from_iter((0..BATCH).flat_map(publish)));
        for id in 1..=BATCH {
            writer.expect_ack(AckKind::Puback, id);
        }
    }
    writer
}

/// Takes the numbers in their order. A last message follows once the queue has room, so a gap needs no wait.
#[track_caller]
fn expect_numbers(reader: &mut Client, writer: &mut Client, count: u32, last: &str) {
    let mut taken = 0;
    loop {
        let text = reader.receive().text();
        if text == last {
            break;
        }
        // The queue may have the last message of another reader.
        if let Ok(number) = text.parse::<u32>() {
            assert_eq!(number, taken);
            taken += 1;
            if taken == 1_000 {
                assert_eq!(writer.publish(&Publish::new("t", last).qos(1)), 0);
            }
        }
    }
    assert_eq!(taken, count, "acknowledged messages are missing");
}

/// Waits for a warning of the health that contains the text.
#[track_caller]
pub(super) fn expect_warning(api: &Api, kind: &str, text: &str) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let health = api.get("/v1/health").ok();
        let mut causes = health["causes"].as_array().into_iter().flatten();
        if causes.any(|it| {
            it["kind"] == kind && it["message"].as_str().is_some_and(|it| it.contains(text))
        }) {
            return;
        }
        assert!(Instant::now() < deadline, "no {kind} with {text}: {health}");
        thread::sleep(Duration::from_millis(200));
    }
}

fn absent_reader_gets_all(nodes: usize, filter: &str) {
    let (broker, _) = start(Broker::builder(), nodes);
    subscribed(&broker, "reader", filter).disconnect();
    let mut writer = publish_numbers(&broker, MESSAGES);
    let mut reader = broker.connect(&reader("reader"));
    assert!(reader.is_present);
    expect_numbers(&mut reader, &mut writer, MESSAGES, "last");
}

fn an_absent_session_gets_all_messages(nodes: usize) {
    absent_reader_gets_all(nodes, "t");
}

fn the_absent_member_of_a_group_gets_all_messages(nodes: usize) {
    absent_reader_gets_all(nodes, "$share/g/t");
}

fn a_connected_slow_session_gets_all_messages(nodes: usize) {
    let (broker, _) = start(Broker::builder(), nodes);
    let mut reader = subscribed(&broker, "reader", "t");
    let mut writer = publish_numbers(&broker, MESSAGES);
    expect_numbers(&mut reader, &mut writer, MESSAGES, "last");
}

fn days_of(api: &Api, id: &str) -> u64 {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let shown = api.get(&format!("/v1/tenants/dev/clients/{id}")).ok();
        // The time of the end is known once the end of the connection is stored.
        if shown["expires_at"].is_string() {
            return shown["session_expiry_seconds"].as_u64().unwrap() / u64::from(DAY);
        }
        assert!(Instant::now() < deadline, "{shown}");
        thread::sleep(Duration::from_millis(20));
    }
}

fn a_session_lasts_as_long_as_it_asks_up_to_a_year(nodes: usize) {
    let (broker, api) = start(Broker::builder(), nodes);
    for (asked, days) in [(30 * DAY, 30), (u32::MAX, 365)] {
        broker
            .connect(&Connect::v5("five").expiry(asked))
            .disconnect();
        assert_eq!(days_of(&api, "five"), days);
    }
    for days in [30, 365] {
        (broker.connect(&Connect::persistent(Version::V3, "three"))).disconnect();
        assert_eq!(days_of(&api, "three"), days);
    }
}

on_one_node_and_three!(
    an_absent_session_gets_all_messages,
    the_absent_member_of_a_group_gets_all_messages,
    a_connected_slow_session_gets_all_messages,
    a_session_lasts_as_long_as_it_asks_up_to_a_year,
);

mod full {
    use bifrust_e2e::usage::Tenant;
    use serde_json::json;

    use super::*;

    fn queues_of_all_kinds_take_thirty_thousand_messages(nodes: usize) {
        const ALL: u32 = 30_000;
        let (broker, api) = start(Broker::builder(), nodes);
        let absent = [
            ("plain", "t"),
            ("shared", "$share/g/t"),
            ("ordered", "$oshare/g/t"),
        ];
        for (id, filter) in absent {
            subscribed(&broker, id, filter).disconnect();
        }
        let mut slow = subscribed(&broker, "slow", "t");
        let mut writer = publish_numbers(&broker, ALL);
        expect_numbers(&mut slow, &mut writer, ALL, "slow");
        expect_warning(&api, "never_resumed", "\"plain\"");
        for (id, _) in absent {
            expect_numbers(&mut broker.connect(&reader(id)), &mut writer, ALL, id);
        }
    }

    fn a_declared_group_takes_more_than_a_gibibyte(nodes: usize) {
        const JOBS: u64 = 1_100;
        let (broker, api) = start(Broker::builder(), nodes);
        let mut writer = broker.connect(&Connect::v5("writer").keep_alive(0));
        assert_eq!(api.cli(&["group", "declare", "$share/g/t"], "").code, 0);
        let job = Publish::new("t", vec![0; 1_000_000]).qos(1);
        for _ in 0..JOBS {
            assert_eq!(writer.publish(&job), 0);
        }
        assert_eq!(
            api.cli_json(&["group", "show", "$share/g/t"])["waiting"],
            JOBS
        );
    }

    fn a_forgotten_session_leaves_half_of_the_quota(nodes: usize) {
        let (broker, _) = start(Broker::builder(), nodes);
        let quotas = json!({"TotalPersistentSessionSpaceBytes": 2_000_000});
        let tenant = Tenant::with_quotas(&broker, "acme", &quotas);
        tenant.wait_usage(&broker, 0, |it| it["quotas"][0]["limit"] == 2_000_000);
        let mut forgotten = tenant.connect(&broker, 0, reader("forgotten"));
        forgotten.subscribe("t", 1);
        forgotten.disconnect();
        let mut writer = tenant.connect(&broker, 0, Connect::v5("writer").keep_alive(0));
        let message = Publish::new("t", [0; 30]).qos(1);
        // Twice the quota. The pauses leave the nodes time to learn what the tenant has stored.
        for _ in 0..60 {
            let ids = Vec::from_iter((0..1_000).map(|_| writer.send_publish(&message)));
            for id in ids {
                writer.expect_ack(AckKind::Puback, id);
            }
            thread::sleep(Duration::from_millis(200));
        }
        let queued = &tenant.wait_usage(&broker, 0, |_| true)["current"]["queued_messages"];
        assert!(queued.as_u64() > Some(11_000), "{queued}");
        assert!(!tenant.connect(&broker, 0, reader("forgotten")).is_present);
    }

    on_one_node_and_three!(
        queues_of_all_kinds_take_thirty_thousand_messages,
        a_declared_group_takes_more_than_a_gibibyte,
        a_forgotten_session_leaves_half_of_the_quota,
    );
}
