//! The webhooks and `$events` topics of tenants.

use bifrust_e2e::rules::open_user;
use bifrust_e2e::web::{Reply, WebServer};
use serde_json::{Value, json};

use super::{Admin, Hook, SECRET, Service, hmac};
use crate::registry::{login, until};

fn with_user(service: &Service, name: &str) -> Admin {
    let admin = service.tenant(name);
    admin.put("users/bob", open_user("secret"));
    admin
}

#[test]
fn a_corrected_webhook_gets_the_waiting_events_of_its_tenant_in_order_and_signed() {
    let (service, hook, down) = (
        Service::start(1),
        Hook::start(),
        WebServer::start(|_| Reply::empty(503)),
    );
    let [acme, _] = ["acme", "other"].map(|it| with_user(&service, it));
    acme.put(
        "sinks/backend",
        json!({"kind": "webhook", "url": down.url("/"), "secret": SECRET}),
    );
    service
        .broker
        .connect(&login("foreign", "other/bob", "secret"));
    service
        .broker
        .refuse(&login("stranger", "acme/bob", "wrong"));
    let mut client = service.broker.connect(&login("own", "acme/bob", "secret"));
    client.subscribe("a", 0);
    client.disconnect();
    until("the tenant sees the error", || {
        acme.get("sinks/backend")["last_error"]
            .to_string()
            .contains("503")
    });
    acme.put("sinks/backend", json!({"url": hook.server.url("/")}));
    for (seq, kind) in (1..).zip(["CLIENT_CONNECTED", "SUBSCRIBED", "CLIENT_DISCONNECTED"]) {
        let (event, request) = hook.next();
        assert_eq!(
            json!([event["seq"], event["type"], event["client"]]),
            json!([seq, kind, "own"])
        );
        let (time, signature) = request.header("bifrust-signature").unwrap()[2..]
            .split_once(",v1=")
            .unwrap();
        let expected = hmac(SECRET, &[time.as_bytes(), b".", &request.body].concat());
        assert_eq!(
            signature,
            expected
                .iter()
                .map(|it| format!("{it:02x}"))
                .collect::<String>()
        );
    }
    until("the events are counted", || {
        acme.get("sinks/backend")["succeeded"] == 3
    });
}

#[test]
fn events_are_published_once_and_only_in_a_tenant_that_wants_them() {
    let service = Service::start(1);
    let [acme, _] = ["acme", "other"].map(|it| with_user(&service, it));
    acme.is_refused(
        "sinks/one",
        json!({"kind": "topic", "types": ["PING_REQ"]}),
        400,
        "use some of default",
    );
    for name in ["sinks/one", "sinks/two"] {
        acme.put(
            name,
            json!({"kind": "topic", "types": ["CLIENT_DISCONNECTED"]}),
        );
    }
    let [mut foreign, mut own] = ["other/bob", "acme/bob"].map(|user| {
        let mut watcher = service.broker.connect(&login("watcher", user, "secret"));
        watcher.subscribe("$events/#", 1);
        service
            .broker
            .connect(&login("guest", user, "secret"))
            .disconnect();
        watcher
    });
    let event: Value = serde_json::from_str(&own.receive_texts(1)[0]).unwrap();
    assert_eq!([&event["tenant"], &event["client"]], ["acme", "guest"]);
    own.expect_silence();
    foreign.expect_silence();
}
