//! The events of deliveries, and the metrics of a tenant by QoS.

use std::fs;

use bifrust_e2e::{Api, Broker, Connect, Publish};
use serde_json::json;

use crate::sinks::{assert_has, parse_lines, start};

#[test]
fn only_sinks_that_ask_get_deliveries_and_events_about_events_are_not_published() {
    let mut broker = start(
        "[[sinks]]\nkind = 'file'\nname = 'all'\npath = 'all'\ntypes = ['all']\n\
         [[sinks]]\nkind = 'file'\npath = 'asked'\ntypes = ['deliveries']\ntenants = ['acme']\n\
         [[sinks]]\nkind = 'topic'\ntypes = ['QOS1_PUSHED', 'QOS1_CONFIRMED']\ntenants = ['acme']\n",
    );
    let mut watcher = broker.connect(&Connect::v5("watcher").user("acme/u"));
    watcher.subscribe("$events/#", 1);
    for user in ["other/u", "acme/u"] {
        let mut subscriber = broker.connect(&Connect::v5("s").user(user));
        subscriber.subscribe("t", 1);
        let mut publisher = broker.connect(&Connect::v5("p").user(user));
        publisher.publish(&Publish::new("t", "hello").qos(1));
        subscriber.receive();
        subscriber.ping();
    }
    assert_eq!(watcher.receive().topic, "$events/QOS1_PUSHED");
    assert_eq!(watcher.receive().topic, "$events/QOS1_CONFIRMED");
    watcher.ping();
    broker.terminate();
    let read = |name| fs::read_to_string(broker.home().join(name)).expect(name);
    assert!(read("all").contains("SUB_ACKED") && !read("all").contains("QOS1_"));
    // Two events are about the message, and four about the two messages to the watcher.
    let events = parse_lines(&read("asked"));
    assert_eq!(events.len(), 6, "{events:#?}");
    let of_subscriber = Vec::from_iter(events.iter().filter(|event| event["client"] == "s"));
    let both = json!({
        "tenant": "acme", "topic": "t", "qos": 1, "packet_id": 1, "publisher": "p", "payload_bytes": 5, "retain": false,
    });
    of_subscriber
        .iter()
        .for_each(|event| assert_has(event, &both));
    assert_has(
        of_subscriber[0],
        &json!({"type": "QOS1_PUSHED", "reason_code": null}),
    );
    assert_has(
        of_subscriber[1],
        &json!({"type": "QOS1_CONFIRMED", "reason_code": 0}),
    );
}

#[test]
fn a_tenant_sees_its_failed_logins_and_messages_and_a_claimed_tenant_gets_no_series() {
    let broker = Broker::builder().strict().nodes(1).start();
    let api = Api::of(&broker);
    api.post("/v1/tenants", &json!({"name": "acme"})).ok();
    for user in ["acme/u", "nobody/u", "acme/v"] {
        broker.refuse(&Connect::v5("c").user(user));
    }
    let message = json!({"topic": "t", "payload": "x", "qos": 2});
    api.post("/v1/tenants/acme/messages", &message).ok();
    let numbers = broker.await_numbers("the figures of the tenant", |it| {
        it.of("bifrust_tenant_failed_logins_total{tenant=\"acme\"}") == 2.0
            && it.of("bifrust_tenant_qos_messages_received_total{qos=\"2\",tenant=\"acme\"}") == 1.0
    });
    assert!(!numbers.0.keys().any(|series| series.contains("nobody")));
    assert_eq!(
        numbers.of("bifrust_tenant_failed_logins_total{tenant=\"other\"}"),
        0.0
    );
    let own = api.with_key(&api.create_key("viewer", Some("acme")));
    let own = own.get("/v1/tenants/acme/metrics").text();
    for (name, end) in [
        (
            "bifrust_tenant_failed_logins_total{node=",
            "tenant=\"acme\"} 2",
        ),
        (
            "bifrust_tenant_qos_messages_received_total{node=",
            "qos=\"2\",tenant=\"acme\"} 1",
        ),
        (
            "bifrust_tenant_delivery_ack_seconds_count{node=",
            "qos=\"1\",tenant=\"acme\"} 0",
        ),
    ] {
        assert!(
            own.lines()
                .any(|it| it.starts_with(name) && it.ends_with(end)),
            "{name}{end} in {own}"
        );
    }
}
