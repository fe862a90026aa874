//! With `self_service.webhook_origin`, a server gets a tenant's requests only if it expects them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bifrust_e2e::rules::open_user;
use bifrust_e2e::web::{Reply, WebServer};
use serde_json::json;

use super::{KEY, LOOPBACK, Service, UNAVAILABLE};
use crate::registry::{login, until};

const ORIGIN: &str = "mqtt.example.com";

#[test]
fn only_servers_that_expect_a_tenants_requests_get_them() {
    let (requests, agrees) = (
        Arc::<Mutex<Vec<String>>>::default(),
        Arc::<AtomicBool>::default(),
    );
    let (seen, agreed) = (requests.clone(), agrees.clone());
    let server = WebServer::start(move |request| {
        let origin = request.header("webhook-request-origin").unwrap_or("-");
        (seen.lock().unwrap()).push(format!("{} {} {origin}", request.method, request.path));
        let head = match &*request.path {
            "/hook" if agreed.load(Ordering::SeqCst) => {
                format!("200 OK\r\nWebHook-Allowed-Origin: {origin}")
            }
            "/moved" => "307 Moved\r\nLocation: /hook".to_owned(),
            _ => return Reply::empty(200),
        };
        Reply::Raw(format!("HTTP/1.0 {head}\r\n\r\n").into())
    });
    let count = |text: &str| {
        (requests.lock().unwrap().iter())
            .filter(|it| it.starts_with(text))
            .count()
    };

    // The sink is older than the setting.
    let mut service = Service::with(1, KEY, LOOPBACK);
    let acme = service.tenant("acme");
    acme.put("users/bob", open_user("secret"));
    let sink = json!({"kind": "webhook", "url": server.url("/hook"), "types": ["SUBSCRIBED"]});
    assert_eq!(acme.put("sinks/s", sink)["facts"], json!({}));
    service.broker.kill();
    (service.broker).set_env(0, "BIFRUST__SELF_SERVICE__WEBHOOK_ORIGIN", ORIGIN);
    service.broker.restart();
    service.operator = bifrust_e2e::Api::of(&service.broker);
    let acme = service.tenant("acme");
    let state = || acme.get("sinks/s")["facts"]["confirmation"].clone();
    assert_eq!(state(), "pending");
    let mut client = service.broker.connect(&login("c", "acme/bob", "secret"));
    client.subscribe("t", 0);
    until("the receiver is asked", || state() == "refused");
    acme.expect_error("sinks/s", "WebHook-Allowed-Origin: mqtt.example.com");
    assert_eq!(count("POST"), 0);
    agrees.store(true, Ordering::SeqCst);
    until("the waiting event is sent", || {
        acme.get("sinks/s")["succeeded"] == 1
    });
    assert_eq!(state(), "confirmed");
    assert_eq!(count(&format!("POST /hook {ORIGIN}")), 1);

    let asked = count("OPTIONS /hook");
    let moved = acme.put("sinks/s", json!({"url": server.url("/moved")}));
    assert_eq!(moved["facts"]["confirmation"], "refused");
    client.subscribe("t", 0);
    until("the new URL is asked again", || count("OPTIONS /moved") > 1);
    assert_eq!([count("POST"), count("OPTIONS /hook")], [1, asked]);

    acme.put(
        "methods/m",
        json!({"kind": "http", "url": server.url("/page")}),
    );
    for number in 0..12 {
        let guest = login("", &format!("acme/guest{number}"), "secret");
        assert_eq!(service.broker.refuse(&guest), UNAVAILABLE);
    }
    assert!((5..8).contains(&count("POST /page")), "{requests:?}");
}
