//! The sink `topic`: `$events/TYPE` in the tenant of each event.

use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Property, Publish, Version};
use serde_json::{Value, json};

use crate::sinks::{assert_has, dropped, numbers, start, subscribe};

fn next_event(client: &mut Client) -> Value {
    let message = client.receive();
    let event: Value = serde_json::from_str(&message.text()).expect("JSON");
    assert_eq!(
        message.topic.strip_prefix("$events/"),
        event["type"].as_str()
    );
    event
}

#[test]
fn a_tenant_sees_its_own_events_of_all_nodes_and_no_others() {
    let config =
        "[[sinks]]\nkind = 'topic'\ntenants = ['acme', 'beta']\ntypes = ['UNSUBSCRIBED']\n";
    let broker = Broker::builder().nodes(3).config(config).start();
    let tenants = ["acme", "beta", "unlisted"].map(Tenant);
    let listen = |tenant: &Tenant, node, connect, filter| {
        let mut client = tenant.connect(&broker, node, connect);
        client.subscribe(filter, 1);
        client
    };
    let mut watchers = [0, 1, 2].map(|at| listen(&tenants[at], at, Connect::v5("w"), "$events/#"));
    let mut all = listen(&tenants[0], 1, Connect::v3("all"), "#");
    let stored = Connect::persistent(Version::V5, "stored");
    listen(&tenants[0], 2, stored.clone(), "$events/+").disconnect();
    for (tenant, node) in tenants
        .iter()
        .flat_map(|tenant| [0, 1, 2].map(|node| (tenant, node)))
    {
        let mut device = tenant.connect(&broker, node, Connect::v5(format!("device{node}")));
        subscribe(&mut device, 0..20);
        assert_eq!(
            device.publish(&Publish::new("$events/UNSUBSCRIBED", "{}").qos(1)),
            0x87
        );
    }
    let mut stored = tenants[0].connect(&broker, 0, stored);
    let [acme, beta, unlisted] = &mut watchers;
    for (watcher, tenant) in [(acme, "acme"), (beta, "beta"), (&mut stored, "acme")] {
        let events: Vec<_> = (0..60).map(|_| next_event(watcher)).collect();
        assert!(
            events.iter().all(|event| event["tenant"] == tenant),
            "{events:?}"
        );
        for device in ["device0", "device1", "device2"] {
            let own = events.iter().filter(|event| event["client"] == device);
            assert_eq!(numbers(own.clone()), (0..20).collect::<Vec<_>>());
            // The numbers tell nothing about other tenants.
            assert!(own.zip(1..).all(|(event, seq)| event["seq"] == seq));
        }
        watcher.expect_silence();
    }
    unlisted.expect_silence();
    all.expect_silence();
}

#[test]
fn topic_rules_decide_who_reads_events() {
    let config = "[[sinks]]\nkind = 'topic'\n";
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    for (user, rule) in [("device", "#"), ("monitor", "$events/#")] {
        let add = [
            "user",
            "add",
            "--tenant",
            "default",
            "--user",
            user,
            "--subscribe",
            rule,
        ];
        let added = Api::of(&broker).cli(&add, "s3cret\n");
        assert_eq!(added.code, 0, "{added:?}");
    }
    let connect = |user| broker.connect(&Connect::v5(user).user(user).password("s3cret"));
    let mut monitor = connect("monitor");
    monitor.subscribe("$events/SUB_ACTION_DISALLOW", 0);
    assert_eq!(
        connect("device").subscribe_all(&[Filter::new("$events/#", 0)]),
        [0x87]
    );
    assert_has(
        &next_event(&mut monitor),
        &json!({"client": "device", "detail": "$events/#"}),
    );
}

#[test]
fn a_dropped_event_causes_no_further_one() {
    let config = "[[sinks]]\nkind = 'topic'\ntypes = ['drops']\n\
                  [settings]\nSessionInboxSize = 1\nQoS0OfflineQueue = true\n";
    let broker = start(config);
    // The first queue refuses the newest message, the second removes its oldest, and the third client takes no event.
    for (id, qos) in [("newest", 1), ("oldest", 0)] {
        let mut away = broker.connect(&Connect::persistent(Version::V5, id));
        away.subscribe("$events/#", qos);
        away.disconnect();
    }
    let mut small = broker.connect(&Connect::v5("small").property(Property::MaximumPacketSize(64)));
    small.subscribe_all(&[Filter::new("$events/#", 0), Filter::new("t", 0)]);
    for round in 1..=3 {
        small.send_publish(&Publish::new("t", [0; 100]));
        broker.await_numbers("the drops", |numbers| {
            numbers.event("OVERSIZE_PACKET_DROPPED") >= f64::from(round * 2)
                && numbers.event("OVERFLOWED") >= f64::from((round - 1) * 2)
                && numbers.of("bifrust_sink_queued{sink=\"topic\"}") == 0.0
        });
    }
    small.expect_silence();
    assert_eq!(
        broker.metric("bifrust_sink_sent_total{sink=\"topic\"}"),
        3.0
    );
}

#[test]
fn the_events_of_a_stop_are_stored_for_persistent_subscribers() {
    let mut broker = start("[[sinks]]\nkind = 'topic'\n");
    let stored = Connect::persistent(Version::V5, "stored");
    let mut watcher = broker.connect(&stored);
    watcher.subscribe("$events/CLIENT_DISCONNECTED", 1);
    broker.terminate();
    broker.restart();
    let event = next_event(&mut broker.connect(&stored));
    assert_has(&event, &json!({"client": "stored", "cause": "BY_SERVER"}));
}

#[test]
fn a_tenant_sees_only_refusals_of_its_authenticated_clients() {
    let config =
        "[[sinks]]\nkind = 'topic'\ntypes = ['CLIENT_REFUSED', 'UNAUTHENTICATED_CLIENT']\n";
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    Tenant::with_quotas(&broker, "acme", &json!({"TotalConnections": 1}));
    let added = Api::of(&broker).cli(
        &["user", "add", "--user", "acme/bob", "--all-topics"],
        "his",
    );
    assert_eq!(added.code, 0, "{added:?}");
    let login = |id: &str, password: &str| Connect::v5(id).user("acme/bob").password(password);
    let mut watcher = broker.connect(&login("watcher", "his"));
    watcher.subscribe("$events/#", 0);
    assert_eq!(broker.refuse(&login("stranger", "wrong")), 0x86);
    assert_eq!(broker.refuse(&login("second", "his")), 0x97);
    assert_has(
        &next_event(&mut watcher),
        &json!({"client": "second", "seq": 1}),
    );
    watcher.expect_silence();
}

#[test]
fn events_are_not_stored_beyond_the_space_of_persistent_sessions() {
    let broker = start("[[sinks]]\nkind = 'topic'\ntypes = ['UNSUBSCRIBED']\n");
    let quotas = json!({"TotalPersistentSessionSpaceBytes": 1000});
    let tenant = Tenant::with_quotas(&broker, "acme", &quotas);
    let mut away = tenant.connect(&broker, 0, Connect::persistent(Version::V5, "away"));
    away.subscribe("$events/#", 1);
    away.disconnect();
    let mut device = tenant.connect(&broker, 0, Connect::v5("device"));
    crate::sinks::wait_for("a refused event", || {
        subscribe(&mut device, 0..1);
        // The audit record of the tenant's creation names the quota too.
        let is_refusal = |line: &str| {
            line.contains("TotalPersistentSessionSpaceBytes") && !line.contains("bifrust::audit")
        };
        broker.log().lines().position(is_refusal)
    });
    assert!(broker.metric(&dropped("topic", "refused")) > 0.0);
}
