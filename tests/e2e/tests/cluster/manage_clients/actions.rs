//! Disconnecting clients and ending sessions.

use bifrust_e2e::{Broker, Client, Connect, Packet, Property, Publish, Will};
use serde_json::json;

use super::{Api, Site, kept, wait_for};

/// Expects DISCONNECT with this reason code and server reference.
#[track_caller]
pub(super) fn expect_redirect(client: &mut Client, reason: u8, server: &str) {
    let Packet::Disconnect { code, properties } = client.next_packet() else {
        panic!("no DISCONNECT");
    };
    assert_eq!(code, reason);
    assert!(properties.has(&Property::ServerReference(server.to_owned())));
    client.expect_closed();
}

pub(super) fn a_kicked_client_is_told_why_and_its_will_is_sent(site: &Site<'_>) {
    const KICKED: &str = "bifrust_events_total{type=\"KICKED\"}";
    let mut watcher = site.connect(&Connect::v5("watcher"));
    watcher.subscribe("wills", 1);
    let before = site.broker.metric(KICKED);
    let kick = |id: &str, how| site.api.post(&site.path_of(id, "/disconnect"), &how);
    for connect in [Connect::v3("old"), Connect::v5("new"), kept("kept")] {
        let id = connect.client_id.clone();
        let mut client = site.connect(&connect.will(Will::new("wills", &id).qos(1)));
        assert_eq!(kick(&id, json!({})).status, 204);
        client.expect_disconnect(0x98);
        assert_eq!(watcher.receive().text(), id);
    }
    assert_eq!(site.broker.metric(KICKED), before + 3.0);
    assert_eq!(site.ids("clients?connected=false"), ["kept"]);
    assert!(
        kick("kept", json!({}))
            .problem(409)
            .contains("not connected")
    );
    kick("new", json!({})).problem(404);
    for (permanent, reason) in [(false, 0x9C), (true, 0x9D)] {
        let mut client = site.connect(&kept("kept"));
        assert!(client.is_present);
        kick(
            "kept",
            json!({"server_reference": "other:1883", "permanent": permanent}),
        )
        .ok();
        expect_redirect(&mut client, reason, "other:1883");
    }
}

pub(super) fn an_ended_session_is_gone(site: &Site<'_>) {
    let mut watcher = site.connect(&Connect::v5("watcher"));
    watcher.subscribe("wills", 1);
    for is_connected in [true, false] {
        let mut client = site.connect(&kept("c").will(Will::new("wills", "c").delay(3000)));
        assert!(!client.is_present);
        client.subscribe("t", 1);
        if is_connected {
            assert_eq!(site.api.delete(&site.path_of("c", "")).status, 204);
            client.expect_disconnect(0x98);
        } else {
            client.cut();
            site.wait_away("c");
            watcher.publish(&Publish::new("t", "queued").qos(1));
            assert_eq!(site.api.delete(&site.path_of("c", "")).status, 204);
        }
        site.api.get(&site.path_of("c", "")).problem(404);
        assert_eq!(watcher.receive().text(), "c", "despite its delay");
        assert_eq!(site.ids("subscriptions"), ["watcher"]);
    }
    site.api.delete(&site.path_of("c", "")).problem(404);
    // The client id is free for another user.
    let mut client = site.connect_as("bob", &kept("c"));
    assert!(!client.is_present);
    client.expect_silence();
}

pub(super) fn only_idle_sessions_end(site: &Site<'_>) {
    let end = |seconds: u64| {
        let path = site.path(&format!("clients?idle_seconds={seconds}"));
        site.api.delete(&path).ok()["ended"].clone()
    };
    let neighbour = Site {
        api: site.api.clone(),
        tenant: format!("{}-neighbour", site.tenant),
        ..*site
    };
    let mut connected = site.connect(&kept("connected"));
    site.store("a", &["t"]);
    neighbour.store("a", &["t"]);
    assert_eq!(end(600), 0);
    assert_eq!(end(u64::MAX), 0);
    wait_for("a second without a connection", || end(1) == 1);
    site.store("b", &[]);
    site.store("c", &[]);
    assert_eq!(end(0), 2);
    assert_eq!(site.ids("clients"), ["connected"]);
    assert_eq!(neighbour.ids("clients"), ["a"]);
    connected.ping();
}

pub(super) fn commands_use_the_api(site: &Site<'_>) {
    let run = |args: &str| {
        let args: Vec<_> = args.split(' ').chain(["--tenant", &site.tenant]).collect();
        site.api.cli(&args, "")
    };
    let says = |args: &str, expected: &str| {
        let output = run(args);
        let words: Vec<_> = output.stdout.split_whitespace().collect();
        assert!(
            output.code == 0 && words.join(" ").contains(expected),
            "{args}: {output:?}"
        );
    };
    assert!(
        run("client list")
            .stderr
            .contains("no clients in the tenant")
    );
    let mut client = site.connect(&kept("c"));
    says("client list --connected", "IN FLIGHT c ada yes yes 127.");
    says(
        "subscription add c a/# --qos 2 --subscription-id 7",
        "subscribed client c to a/#",
    );
    says("subscription list", "c a/# 2 no no 7 no");
    says("subscription list c", "c a/# 2 no no 7 no");
    says("client show c", "subscriptions: a/# (QoS 2)");
    says(
        "subscription remove c a/#",
        "unsubscribed client c from a/#",
    );
    says(
        "client kick c --server-reference other --permanent",
        "disconnected client c",
    );
    expect_redirect(&mut client, 0x9D, "other");
    says("explain client c", "the audit log");
    says("client list --disconnected", "c ada no yes - - 0 0");
    says(
        "client kick c --end-session",
        "ended the session of client c",
    );
    for (args, said) in [
        ("client show c", "no connected client"),
        (
            "client list --all-tenants",
            "either --tenant or --all-tenants",
        ),
    ] {
        let output = run(args);
        assert!(
            output.code == 1 && output.stderr.contains(said),
            "{output:?}"
        );
    }
}

#[test]
fn changes_of_stored_sessions_survive_a_crash() {
    let mut broker = Broker::start();
    fn site(broker: &Broker) -> Site<'_> {
        let (api, tenant) = (Api::of(broker), "acme".to_owned());
        Site {
            broker,
            api,
            tenant,
        }
    }
    let before = site(&broker);
    before.store("ended", &[]);
    before.store("changed", &["old"]);
    let path = before.path_of("changed", "/subscriptions");
    before
        .api
        .post(&path, &json!({"filter": "new", "qos": 1}))
        .ok();
    before.api.delete(&format!("{path}?filter=old")).ok();
    before.api.delete(&before.path_of("ended", "")).ok();
    broker.kill();
    broker.restart();
    let after = site(&broker);
    assert_eq!(after.ids("clients"), ["changed"]);
    let mut writer = after.connect(&Connect::v5("writer"));
    for topic in ["old", "new"] {
        writer.publish(&Publish::new(topic, topic).qos(1));
    }
    assert_eq!(after.connect(&kept("changed")).receive().text(), "new");
}
