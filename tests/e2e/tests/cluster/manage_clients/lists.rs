//! Lists and details of clients.

use bifrust_e2e::api::encoded;
use bifrust_e2e::{Broker, Connect, Publish, Will};
use serde_json::json;

use super::{Api, Site, assert_has, kept, members, wait_for};

pub(super) fn filters_select_clients(site: &Site<'_>) {
    assert!(site.ids("clients").is_empty());
    let _live = site.connect(&Connect::v3("b-live"));
    let _kept = site.connect_as("bob", &kept("a-kept"));
    site.store("a-stored", &[]);
    let _stranger = (site.broker).connect(&Connect::v5("a-other").user("other/ada"));
    for (query, expected) in [
        ("", &["a-kept", "a-stored", "b-live"][..]),
        ("connected=true", &["a-kept", "b-live"]),
        ("connected=false", &["a-stored"]),
        ("user=ada", &["a-stored", "b-live"]),
        ("prefix=a-", &["a-kept", "a-stored"]),
        ("prefix=a-&user=bob", &["a-kept"]),
        ("prefix=a-kept%00", &[]),
        ("user=nobody", &[]),
        ("search=E", &["a-kept", "a-stored", "b-live"]),
        ("search=TOR", &["a-stored"]),
        ("search=-L&connected=true", &["b-live"]),
        ("search=t&user=bob", &["a-kept"]),
        ("search=other", &[]),
        ("address=127.0.0.0/8", &["a-kept", "b-live"]),
        ("address=192.0.2.1", &[]),
    ] {
        for limit in [1, 2, 100] {
            let listed = site.ids(&format!("clients?limit={limit}&{query}"));
            assert_eq!(listed, expected, "{query} in pages of {limit}");
        }
    }
    site.api
        .get(&site.path("clients?address=10.1."))
        .problem(400);
    let all = site.api.list("/v1/clients?prefix=a-&limit=1");
    assert_eq!(
        members(&all, "client_id"),
        ["a-kept", "a-stored", "a-other"]
    );
    assert_eq!(
        members(&all, "tenant"),
        [&site.tenant, &site.tenant, "other"]
    );
}

pub(super) fn any_client_id_can_be_named(site: &Site<'_>) {
    let long = "é".repeat(512);
    let mut ids = [
        "a/b",
        "a%2Fb",
        "100%",
        "/",
        "..",
        "a b+c",
        "?x=1&y#z",
        "温度計",
        "\"\\",
        "subscriptions",
        &long,
    ];
    ids.sort_unstable();
    let connected = ids.iter().step_by(2);
    let _clients: Vec<_> = connected
        .map(|id| site.connect(&Connect::v5(*id)))
        .collect();
    ids.iter()
        .skip(1)
        .step_by(2)
        .for_each(|id| site.store(id, &[]));
    assert_eq!(site.ids("clients?limit=1"), ids);
    for id in ids {
        assert_eq!(site.show(id)["client_id"], id);
        assert_eq!(site.ids(&format!("clients?prefix={}", encoded(id)))[0], id);
        let shown = site
            .api
            .cli_json(&["client", "show", id, "--tenant", &site.tenant]);
        assert_eq!(shown["client_id"], id);
        site.api.delete(&site.path_of(id, "")).ok();
    }
    assert!(site.ids("clients").is_empty());
}

/// Between pages, clients come and go, and those that stay change between connected and stored.
pub(super) fn paging_under_change_neither_skips_nor_repeats(site: &Site<'_>) {
    let ids: Vec<_> = (0..30).map(|number| format!("c{number:02}")).collect();
    let mut clients: Vec<_> = ids.iter().map(|id| Some(site.connect(&kept(id)))).collect();
    let (mut listed, mut after, mut visitors) = (Vec::new(), String::new(), Vec::new());
    for round in 0.. {
        let page = site
            .api
            .get(&site.path(&format!("clients?limit=4{after}")))
            .ok();
        let items = page["items"].as_array().expect("a list");
        assert!(items.len() <= 4);
        listed.extend(members(items, "client_id"));
        let Some(next) = page["next"].as_str() else {
            break;
        };
        after = format!("&after={next}");
        for step in 0..5 {
            let at = (round * 7 + step * 11) % ids.len();
            match clients[at].take() {
                Some(client) => client.disconnect(),
                None => clients[at] = Some(site.connect(&kept(&ids[at]))),
            }
        }
        let visitor = format!("c{:02}-{round}", round * 13 % ids.len());
        visitors.push(site.connect(&Connect::v5(visitor)));
        if round % 2 == 1 {
            visitors.remove(0).disconnect();
        }
    }
    assert!(listed.is_sorted_by(|one, next| one < next), "{listed:?}");
    listed.retain(|id| !id.contains('-'));
    assert_eq!(listed, ids);
}

pub(super) fn a_client_is_shown_with_its_session(site: &Site<'_>) {
    let will = Will::new("last/word", "bye").qos(1).delay(600);
    let connect = kept("c").keep_alive(300).receive_maximum(2).will(will);
    let mut client = site.connect(&connect);
    client.subscribe("t/#", 1);
    let mut writer = site.connect(&Connect::v3("writer").will(Will::new("w", "")));
    for _ in 0..5 {
        writer.publish(&Publish::new("t/x", [0; 1000]).qos(1));
    }
    wait_for("a full window", || {
        let shown = site.show("c");
        shown["in_flight_messages"] == 2 && shown["queued_messages"] == 3
    });
    let will = json!({"topic": "last/word", "qos": 1, "retain": false, "delay_seconds": 600, "payload_bytes": 3});
    let shown = site.show("c");
    let expected = json!({
        "tenant": site.tenant, "user": "ada", "connected": true, "persistent": true, "protocol": "5.0",
        "address": client.socket().local_addr().expect("an address").to_string(), "keep_alive_seconds": 300,
        "session_expiry_seconds": 3600, "expires_at": null, "will": will, "more_subscriptions": false,
    });
    assert_has(&shown, &expected);
    assert_has(
        &shown["subscriptions"][0],
        &json!({"filter": "t/#", "qos": 1}),
    );
    assert!((5000..6000).contains(&shown["queued_bytes"].as_u64().expect("a number")));
    assert!(
        shown["listener"]
            .as_str()
            .expect("a text")
            .contains("://127.0.0.1:")
    );
    let expected =
        json!({"persistent": false, "protocol": "3.1.1", "subscriptions": [], "queued_bytes": 0});
    assert_has(&site.show("writer"), &expected);
    assert_eq!(site.show("writer")["will"]["topic"], "w");

    client.cut();
    site.wait_away("c");
    let stored = site.show("c");
    let expected = json!({
        "address": null, "node": null, "queued_messages": 5, "in_flight_messages": 0, "will": will,
        "connected_at": shown["connected_at"], "subscriptions": shown["subscriptions"],
    });
    assert!(stored["oldest_message_age_seconds"].is_u64(), "{stored}");
    assert_has(&stored, &expected);
    let times = ["connected_at", "disconnected_at", "expires_at"].map(|name| stored[name].as_str());
    assert!(
        times[0].is_some() && times[1].is_some() && times[1] < times[2],
        "{stored}"
    );
    let listed = site.api.list(&site.path("clients?connected=false"));
    assert_eq!(listed[0]["queued_messages"], 5);
}

pub(super) fn slow_subscribers_come_longest_queue_first(site: &Site<'_>) {
    let mut writer = site.connect(&Connect::v5("writer"));
    let readers = [
        ("a", false, 3),
        ("b", true, 400),
        ("c", false, 6),
        ("d", true, 1),
    ];
    let _readers = readers.map(|(id, is_kept, messages)| {
        let connect = if is_kept { kept(id) } else { Connect::v5(id) };
        let mut reader = site.connect(&connect.receive_maximum(1));
        reader.subscribe(id, 1);
        let message = Publish::new(id, "x").qos(1);
        for _ in 0..messages / 100 {
            (0..100).for_each(|_| _ = writer.send_publish(&message));
            (0..100).for_each(|_| _ = writer.next_ack());
        }
        (0..messages % 100).for_each(|_| _ = writer.publish(&message));
        reader
    });
    wait_for("three slow subscribers", || {
        let slow = site.api.list(&site.path("slow-subscribers"));
        let queued: Vec<_> = slow.iter().map(|it| &it["queued_messages"]).collect();
        members(&slow, "client_id") == ["b", "c", "a"] && queued == [399, 5, 2]
    });
    assert_eq!(site.ids("slow-subscribers?limit=2"), ["b", "c"]);
    let slowest =
        (site.api).cli_json(&["client", "list", "--slow", "--all-tenants", "--limit", "1"]);
    assert_has(
        &slowest[0],
        &json!({"tenant": site.tenant, "client_id": "b"}),
    );
}

pub(super) fn bad_requests_are_explained(site: &Site<'_>) {
    let api = &site.api;
    assert!(
        api.get(&site.path("clients/c"))
            .problem(404)
            .contains("\"c\"")
    );
    let _client = site.connect(&Connect::v5("c"));
    let too_long = format!("clients/{}", "x".repeat(20_000));
    for (path, status, said) in [
        ("clients/absent", 404, "no connected client"),
        (&too_long[..], 404, "no connected client"),
        ("clients/a%00b", 400, "U+0000"),
        ("clients/%FF", 400, "UTF-8"),
        ("clients?limit=0", 400, "1 to 1000"),
        ("clients?connected=maybe", 400, "connected"),
        ("clients?after=", 400, "previous page"),
        ("clients?node=xyz", 404, "bifrust status"),
        ("clients?node=", 400, "digits"),
        ("subscriptions?after=%21", 400, "previous page"),
        ("slow-subscribers?limit=1001", 400, "1 to 1000"),
    ] {
        let detail = api.get(&site.path(path)).problem(status);
        assert!(detail.contains(said), "{path}: {detail}");
    }
    for (path, body, said) in [
        ("/subscriptions", json!({"filter": "a/#/b"}), "#"),
        ("/subscriptions", json!({"filter": "a", "qos": 3}), "qos"),
        ("/subscriptions", json!({"filter": "a", "QoS": 1}), "QoS"),
        (
            "/subscriptions",
            json!({"filter": "a", "subscription_id": 0}),
            "subscription_id",
        ),
        (
            "/subscriptions",
            json!({"filter": "$share/g/a", "no_local": true}),
            "no_local",
        ),
        (
            "/disconnect",
            json!({"permanent": true}),
            "server_reference",
        ),
        ("/disconnect", json!({"server_reference": "a\0"}), "control"),
    ] {
        let detail = api.post(&site.path_of("c", path), &body).problem(400);
        assert!(detail.contains(said), "{body}: {detail}");
    }
    assert!(
        api.delete(&site.path("clients"))
            .problem(400)
            .contains("idle_seconds")
    );
    assert_eq!(site.ids("clients"), ["c"]);
}

/// A shard is searched in pieces of 2,048 slots or fewer, and an answer of a node has limited text.
#[test]
fn long_lists_are_complete() {
    let broker = Broker::start();
    let (api, tenant) = (Api::of(&broker), "many".to_owned());
    let broker = &broker;
    let site = Site {
        broker,
        api,
        tenant,
    };
    let ids: Vec<_> = (0..700).map(|number| format!("{number:01000}")).collect();
    // With TLS on a busy machine, the connects together can take longer than a keep alive.
    let connect = |id: &String| site.connect(&Connect::v5(id).keep_alive(0));
    let mut clients: Vec<_> = ids.iter().rev().map(connect).collect();
    assert_eq!(site.ids("clients?limit=1000"), ids);
    let kill = site.api.with_header("tenant_id", "many");
    assert_eq!(kill.delete("/bifromq/kill").status, 200);
    clients
        .iter_mut()
        .for_each(|client| client.expect_disconnect(0x98));
}
