//! What a tenant makes a node send by HTTP or store is metered and limited.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bifrust_e2e::rules::open_user;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Connect, Version};
use serde_json::json;

use super::{Admin, Service, result};
use crate::registry::{fails, login, run, until};

/// A figure of the tenant's records. The operator's request does not change it.
fn metered(service: &Service, admin: &Admin, name: &str) -> usize {
    let usage = service.operator.get(&admin.path("usage")).ok();
    let figure = usage["metered"][name].as_u64();
    figure.unwrap_or_else(|| panic!("{name} is not in {usage}")) as usize
}

#[test]
fn responses_of_the_api_are_limited_and_metered() {
    let service = Service::start(1);
    let path = "retained/message?topic=t";
    let limited = [
        ("a", "TotalRetainMatchBytesPerSecond"),
        ("b", "TotalTransientFanOutBytesPerSeconds"),
        ("c", "TotalApiBytesPerSecond"),
    ];
    let received = limited.map(|(name, quota)| {
        let admin = service.tenant(name);
        admin.put(
            "retained/message",
            json!({"topic": "t", "payload": "x".repeat(100_000)}),
        );
        run(
            &service.operator,
            &format!("tenant set {name} --quota {quota}=1000"),
            "",
        );
        let read = || admin.api.get(&admin.path(path));
        let mut answers = Vec::from(std::thread::scope(|scope| {
            [(); 4]
                .map(|()| scope.spawn(read))
                .map(|it| it.join().unwrap())
        }));
        answers.sort_by_key(|it| it.status);
        assert_eq!(answers[0].status, 200);
        assert!(
            answers[1..]
                .iter()
                .all(|it| it.problem(429).contains(quota))
        );
        assert_ne!(answers[1].header("retry-after"), Some("1"));
        answers.push(admin.api.get(&admin.path("settings")));
        assert_eq!(answers[4].status, if name == "c" { 429 } else { 200 });
        answers.push(admin.api.get(&admin.path("users")));
        assert_eq!(answers[5].status, 200);
        answers.push(admin.api.get(&admin.path("users?unknown=1")));
        admin.delete(path);
        (admin, answers.iter().map(|it| it.body.len()).sum::<usize>())
    });
    for (admin, bytes) in received {
        until("the responses are metered", || {
            metered(&service, &admin, "api_bytes_out") == bytes
        });
        let name = format!(
            "bifrust_tenant_api_bytes_sent_total{{tenant=\"{}\"}}",
            admin.name
        );
        assert_eq!(service.broker.metric(&name), bytes as f64);
    }
}

#[test]
fn requests_to_the_urls_of_a_tenant_are_limited_and_metered() {
    let service = Service::start(1);
    let bodies = Arc::<[AtomicUsize; 2]>::default();
    let counted = bodies.clone();
    let server = WebServer::start(move |request| {
        let is_auth = request.path == "/auth";
        counted[usize::from(is_auth)].fetch_add(request.body.len(), Ordering::SeqCst);
        if is_auth {
            result(&json!({"result": "allow"}))
        } else {
            Reply::empty(204)
        }
    });
    let acme = service.tenant("acme");
    run(
        &service.operator,
        "tenant set acme --quota TotalTransientFanOutBytesPerSeconds=1",
        "",
    );
    acme.put(
        "methods/m",
        json!({"kind": "http", "url": server.url("/auth")}),
    );
    acme.put(
        "sinks/s",
        json!({"kind": "webhook", "url": server.url("/events")}),
    );
    let mut client = service.broker.connect(&login("c", "acme/bob", "secret"));
    let sent = || acme.get("sinks/s")["succeeded"].clone();
    until("the first event is sent", || sent() == 1);
    client.subscribe("t", 0);
    until("the second event waits", || {
        (acme.get("sinks/s")["last_error"].to_string()).contains("TotalWebhookBytesPerSecond")
    });
    assert_eq!(sent(), 1);
    run(
        &service.operator,
        "tenant set acme --quota TotalWebhookBytesPerSecond=100000",
        "",
    );
    until("the second event is sent", || sent() == 2);
    let meters = [
        (
            "webhook_bytes_out",
            "bifrust_tenant_webhook_bytes_sent_total",
        ),
        ("auth_bytes_out", "bifrust_tenant_auth_bytes_sent_total"),
    ];
    for ((name, metric), bodies) in meters.iter().zip(&*bodies) {
        // Each server got two requests, and their headers count too.
        let bytes = bodies.load(Ordering::SeqCst);
        until(name, || {
            (bytes..bytes + 400).contains(&metered(&service, &acme, name))
        });
        let counted = service
            .broker
            .metric(&format!("{metric}{{tenant=\"acme\"}}"));
        assert!(
            (bytes..bytes + 400).contains(&(counted as usize)),
            "{metric}"
        );
    }
}

#[test]
fn events_in_topics_keep_to_the_rate_of_fan_out() {
    let service = Service::start(1);
    let (acme, broker) = (service.tenant("acme"), &service.broker);
    acme.put("users/bob", open_user("secret"));
    run(
        &service.operator,
        "tenant set acme --quota TotalPersistentFanOutBytesPerSeconds=1",
        "",
    );
    let stored = Connect::persistent(Version::V5, "watcher").user("acme/bob");
    let mut watcher = broker.connect(&stored.password("secret"));
    watcher.subscribe("$events/#", 1);
    acme.put(
        "sinks/s",
        json!({"kind": "topic", "types": ["CLIENT_CONNECTED"]}),
    );
    let _guests = ["a", "b", "c"].map(|id| broker.connect(&login(id, "acme/bob", "secret")));
    watcher.receive_texts(1);
    watcher.expect_silence();
}

#[test]
fn a_tenant_cannot_fill_the_registry_with_bans_or_keys() {
    let service = Service::start(1);
    let (acme, operator) = (service.tenant("acme"), &service.operator);
    let large = "x".repeat(30_000);
    let padded = "192.0.2.1".to_owned() + &" ".repeat(30_000);
    for ban in [
        json!({"user": large}),
        json!({"client_id": large}),
        json!({"network": padded}),
    ] {
        acme.is_refused("bans/b", ban, 400, "larger than");
    }
    acme.put("bans/b", json!({"user": large[..1024], "reason": large[..1024], "expires_at": "2999-01-01T00:00:00Z"}));
    // A ban as version 0.2.0 accepted it.
    let old = json!({"user": large});
    (operator.post(
        "/v1/state/apply",
        &json!({"tenants": {"acme": {"bans": {"old": old}}}}),
    ))
    .ok();
    acme.put("bans/old", old);
    acme.delete("bans/old");

    run(operator, "plan set default --quota TotalKeys=2", "");
    acme.api.create_key("viewer", None);
    fails(
        operator,
        "key create third --role viewer --tenant acme",
        "",
        "TotalKeys",
    );
    assert_eq!(acme.get("usage")["quotas"][0]["used"], 2);
}
