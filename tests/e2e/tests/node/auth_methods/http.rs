//! The HTTP method.

use std::net::TcpStream;
use std::sync::{Arc, Barrier, Mutex, RwLock};

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::nodes::free_address;
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::web::{Reply, Request, WebServer};
use bifrust_e2e::{Api, Carrier, Client, Connect, Filter, Property, Publish, Version, Will};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::auth_methods::{
    BUSY, Bed, NOT_AUTHORIZED, UNAVAILABLE, WRONG, login, login_as, login_v3, now, publish,
    wait_until,
};

fn checks(request: &Request) -> Vec<Value> {
    let body: Value = serde_json::from_slice(&request.body).unwrap();
    body["checks"].as_array().unwrap().clone()
}

/// Answers each check of the request.
pub(crate) fn answer(request: &Request, result: impl Fn(&Value) -> Value) -> Reply {
    let results: Vec<Value> = checks(request).iter().map(result).collect();
    Reply::Status(200, json!({ "results": results }).to_string().into())
}

pub(crate) fn allow(check: &Value) -> Value {
    json!({"result": "allow", "tenant": check["tenant"]})
}

fn allow_with_context(check: &Value) -> Value {
    json!({"result": "allow", "tenant": check["tenant"], "context": "role-7"})
}

/// A service whose result for a CONNECT is the JSON in its password. It permits topics that begin with the context.
pub(crate) fn echo(check: &Value) -> Value {
    let text = |name: &str| check[name].as_str();
    if text("action") == Some("connect") {
        let told = text("password").and_then(|it| serde_json::from_str(it).ok());
        return told.unwrap_or_else(|| json!({"result": "ignore"}));
    }
    let is_allowed = text("context").is_some_and(|it| text("topic").unwrap().starts_with(it));
    json!({"result": if is_allowed { "allow" } else { "deny" }})
}

/// A CONNECT that [`echo`] accepts with these fields.
pub(crate) fn allowed(user: &str, mut fields: Value) -> Connect {
    fields["result"] = "allow".into();
    login(user, &fields.to_string())
}

pub(crate) fn method(url: &str, more: &str) -> String {
    format!("[auth.http.web]\nurl = {url:?}\ntimeout_ms = 30000\n{more}")
}

#[test]
fn the_service_decides_who_connects_and_until_when() {
    let service = WebServer::start(|request| answer(request, echo));
    let mut bed = Bed::new(&["web"], &method(&service.url("/"), ""));
    let _bob = (bed.broker).connect(&allowed("acme/bob", json!({"tenant": "acme"})));
    let without_tenant = allowed("acme/bob", json!({}));
    bed.expect_refusal(
        &without_tenant,
        "acme",
        NOT_AUTHORIZED,
        "do not prove the tenant acme",
    );
    let _moved = (bed.broker).connect(&allowed("x", json!({"tenant": "acme", "user": "eve"})));
    let mut users = bed.users("acme");
    users.sort();
    assert_eq!(users, ["bob", "eve"]);

    let denial = r#"{"result": "deny", "reason": "unpaid"}"#;
    bed.expect_refusal(
        &login("acme/bob", denial),
        "acme",
        WRONG,
        "web: the service denies: \"unpaid\"",
    );
    assert_eq!(bed.code(&login_v3("bob", denial)), 4);
    let huge = allowed("bob", json!({"reason": "x".repeat(40_000)}));
    bed.expect_refusal(&huge, "default", WRONG, "more than 32768 bytes");
    let mut refused = Client::dial(bed.broker.tcp(), Version::V5);
    refused.greet(&login("bob", denial));
    let told = "user name or password is wrong or missing".to_owned();
    assert!(
        refused.connack.has(&Property::Reason(told)),
        "the reason is for the operator"
    );

    let expired = allowed(
        "acme/bob",
        json!({"tenant": "acme", "expires_at": now() - 1}),
    );
    bed.expect_refusal(
        &expired,
        "acme",
        NOT_AUTHORIZED,
        "web: the credentials expired",
    );
    let expires_at = now() + 4;
    let mut brief = (bed.broker).connect(&allowed("bob", json!({ "expires_at": expires_at })));
    brief.expect_disconnect(NOT_AUTHORIZED);
    assert!(now() >= expires_at);
    bed.expect_others_served();
}

#[test]
fn checks_have_the_documented_form_and_answers_are_cached() {
    Carrier::none_is_asked_for(); // the expected checks name the TCP listener
    let seen = Arc::new(Mutex::new(Vec::new()));
    let noted = seen.clone();
    let service = WebServer::start(move |request| {
        assert_eq!(request.header("authorization"), Some("Bearer t0ken"));
        noted.lock().unwrap().extend(checks(request));
        answer(request, allow_with_context)
    });
    let config = method(&service.url("/"), "token = \"t0ken\"\ncache_seconds = 3600");
    let bed = Bed::new(&["web"], &config);
    for _ in 0..2 {
        let mut client = bed.broker.connect(&login_as("c", "acme/bob", "pw"));
        client.subscribe("$share/g/a/+", 1);
        assert_eq!(publish(&mut client, "b"), 0);
        client.disconnect();
    }
    assert_eq!(bed.code(&login_as("c", "acme/bob", "").password([0xFF])), 0);
    let check = |mut fields: Value| {
        let common =
            json!({"tenant": "acme", "user": "bob", "client_id": "c", "address": "127.0.0.1"});
        (fields.as_object_mut().unwrap()).extend(common.as_object().unwrap().clone());
        if fields["action"] == "connect" {
            let of_connect = json!({"listener": "tcp://127.0.0.1:0", "host": null, "certificate": null, "user_properties": []});
            (fields.as_object_mut().unwrap()).extend(of_connect.as_object().unwrap().clone());
        }
        fields
    };
    let expected = [
        json!({"action": "connect", "protocol": "5.0", "user_name": "acme/bob", "password": "pw", "common_name": null}),
        json!({"action": "subscribe", "topic": "a/+", "qos": 1, "context": "role-7"}),
        json!({"action": "publish", "topic": "b", "qos": 1, "retain": false, "context": "role-7"}),
        json!({"action": "connect", "protocol": "5.0", "user_name": "acme/bob", "password": null,
            "password_base64": "/w==", "common_name": null}),
    ];
    assert_eq!(*seen.lock().unwrap(), expected.map(check));
    let metric = |name: &str| bed.broker.metric(&format!("{name}{{method=\"web\"}}"));
    assert_eq!(metric("bifrust_auth_requests_total"), 4.0);
    assert_eq!(metric("bifrust_auth_cache_hits_total"), 3.0);
    let accepted = "bifrust_auth_results_total{method=\"web\",result=\"accepted\"}";
    assert_eq!(bed.broker.metric(accepted), 3.0);
    assert_eq!(service.connections(), 1, "the connection is kept alive");
}

#[test]
fn a_withdrawn_permission_ends_with_its_cache_entry() {
    let is_allowed = Arc::new(RwLock::new(true));
    let shared = is_allowed.clone();
    let service = WebServer::start(move |request| {
        let word = if *shared.read().unwrap() {
            "allow"
        } else {
            "deny"
        };
        answer(request, |_| json!({ "result": word }))
    });
    let bed = Bed::new(&["web"], &method(&service.url("/"), "cache_seconds = 1"));
    let connect = login("bob", "pw");
    let mut client = bed.broker.connect(&connect);
    (0..3).for_each(|_| assert_eq!(publish(&mut client, "t"), 0));
    *is_allowed.write().unwrap() = false;
    wait_until("the publish is refused", || {
        publish(&mut client, "t") == NOT_AUTHORIZED
    });
    assert_eq!(bed.code(&connect), WRONG);
}

#[test]
fn each_connection_has_its_own_permissions() {
    let service = WebServer::start(|request| answer(request, echo));
    let bed = Bed::new(&["web"], &method(&service.url("/"), ""));
    let by_rules = allowed("bob", json!({"publish": ["a/%u"], "subscribe": []}));
    let by_context = allowed("bob", json!({"context": "b/"}));
    let [mut a, mut b] = [&by_rules, &by_context].map(|it| bed.broker.connect(it));
    assert_eq!(
        [publish(&mut a, "a/bob"), publish(&mut a, "b/x")],
        [0, NOT_AUTHORIZED]
    );
    assert_eq!(
        [publish(&mut b, "a/bob"), publish(&mut b, "b/x")],
        [NOT_AUTHORIZED, 0]
    );
    let filters = [Filter::new("b/#", 1), Filter::new("#", 1)];
    assert_eq!(a.subscribe_all(&filters), [NOT_AUTHORIZED; 2]);
    assert_eq!(b.subscribe_all(&filters), [1, NOT_AUTHORIZED]);

    let api = Api::of(&bed.broker);
    let path = format!(
        "/v1/tenants/default/clients/{}/subscriptions",
        by_context.client_id
    );
    api.post(&path, &json!({"filter": "b/more", "qos": 1})).ok();
    assert!(api.post(&path, &json!({"filter": "a/#", "qos": 1})).status >= 400);
    for (from, finding) in [(&by_context, "may publish"), (&by_rules, "may not publish")] {
        let (from, to) = (from.client_id.as_str(), by_context.client_id.as_str());
        let explain = [
            "explain", "message", "--tenant", "default", "--topic", "b/x", "--from", from, "--to",
            to,
        ];
        let explained = api.cli(&explain, "");
        assert!(explained.stdout.contains(finding), "{explained:?}");
    }

    let with_will = |topic| allowed("bob", json!({"context": "b/"})).will(Will::new(topic, "gone"));
    bed.expect_refusal(
        &with_will("a/will"),
        "default",
        NOT_AUTHORIZED,
        "no permission to publish the will",
    );
    bed.broker.connect(&with_will("b/will")).cut();
    assert_eq!(b.receive().text(), "gone");
}

#[test]
fn nonsense_and_silence_refuse_and_never_lead_to_anonymous() {
    let reply = Arc::new(RwLock::new(None));
    let shared = reply.clone();
    let service = WebServer::start(move |request| {
        let told = shared.read().unwrap().clone();
        told.unwrap_or_else(|| answer(request, allow))
    });
    let config = method(&service.url("/"), "breaker_failures = 1000").replace("30000", "1500");
    let mut bed = Bed::new(&["web", "anonymous"], &config);
    let mut client = bed.broker.connect(&login("bob", "pw"));
    let body = |text: &str| Reply::Status(200, text.into());
    let one_allow = br#"{"results": [{"result": "allow"}]}"#;
    for (told, reason) in [
        (Reply::Status(500, one_allow.into()), "the status 500"),
        (body("<html>allow</html>"), "is not JSON"),
        (body(r#"{"results": []}"#), "0 results for 1 checks"),
        (
            body(r#"{"results": [{"result": "yes"}]}"#),
            "unknown variant `yes`",
        ),
        (
            body(r#"{"results": [{"result": "allow", "publsh": []}]}"#),
            "unknown field `publsh`",
        ),
        (Reply::Status(200, vec![b' '; 5 << 20]), "larger than"),
        (
            Reply::Raw(b"\x00\xFFallow\r\n\r\n".into()),
            "authentication failed: web:",
        ),
        (Reply::Hang, "no response within 1500 ms"),
    ] {
        *reply.write().unwrap() = Some(told);
        let nameless = Connect::v5(format!("c{}", fastrand::u64(..)));
        bed.expect_refusal(&nameless, "default", UNAVAILABLE, reason);
        assert_eq!(publish(&mut client, "t"), NOT_AUTHORIZED, "{reason}");
        bed.expect_others_served();
    }
    *reply.write().unwrap() = None;
    assert_eq!(publish(&mut client, "t"), 0, "errors are not cached");
}

#[test]
fn the_breaker_opens_while_the_service_is_down_and_closes_when_it_is_back() {
    let address = free_address();
    let more = "breaker_failures = 2\nbreaker_seconds = 3";
    let mut bed = Bed::new(&["web"], &method(&format!("http://{address}/"), more));
    bed.expect_refusal(
        &login("bob", "pw"),
        "default",
        UNAVAILABLE,
        "web: Connection refused",
    );
    for _ in 0..20 {
        assert_eq!(bed.code(&login_v3("bob", "pw")), UNAVAILABLE);
    }
    let metric = |bed: &Bed, name: &str| bed.broker.metric(&format!("{name}{{method=\"web\"}}"));
    assert_eq!(metric(&bed, "bifrust_auth_breaker_open"), 1.0);
    let failures = metric(&bed, "bifrust_auth_request_failures_total");
    assert!((2.0..10.0).contains(&failures), "{failures} requests");
    bed.expect_others_served();
    let _service = WebServer::start_at(address, |request| answer(request, allow));
    wait_until("the breaker closes", || bed.code(&login("bob", "pw")) == 0);
    assert_eq!(metric(&bed, "bifrust_auth_breaker_open"), 0.0);
}

#[test]
fn a_rejected_check_fails_neither_its_batch_nor_the_method_and_connects_leave_room_for_topics() {
    let (gate, sizes) = (Arc::new(RwLock::new(())), Arc::new(Mutex::new(Vec::new())));
    let (shared_gate, noted) = (gate.clone(), sizes.clone());
    let service = WebServer::start(move |request| {
        noted.lock().unwrap().push(checks(request).len());
        drop(shared_gate.read());
        if checks(request).iter().any(|check| check["tenant"] == "odd") {
            Reply::empty(500)
        } else {
            answer(request, allow)
        }
    });
    let more = "concurrency = 1\nqueue = 8\nbreaker_failures = 1\nbreaker_seconds = 3600\n\
                [limits]\nconnect_timeout_seconds = 60";
    let bed = Bed::new(&["web"], &method(&service.url("/"), more));
    assert_eq!(bed.code(&login("odd/bob", "pw")), UNAVAILABLE);
    let mut connected = bed.broker.connect(&login("bob", "pw"));
    let closed = gate.write().unwrap();
    let _held = begin(&bed, "default", 1);
    wait_until("the only thread is held", || {
        sizes.lock().unwrap().len() == 3
    });
    let queued = "bifrust_auth_queued{method=\"web\"}";
    let flood = begin(&bed, "default", 4);
    bed.broker.wait_metric(queued, 4.0);
    assert_eq!(
        bed.code(&login("bob", "pw")),
        UNAVAILABLE,
        "the lane is full"
    );
    connected.send_publish(&Publish::new("t", "x"));
    let mut odd = begin(&bed, "odd", 1);
    bed.broker.wait_metric(queued, 6.0);
    drop(closed);
    assert_eq!(odd[0].expect_refusal(), None);
    for mut client in flood {
        assert_eq!(crate::auth_methods::storm::connack(&mut client), 0);
    }
    assert_eq!(sizes.lock().unwrap()[3..5], [6, 1]);
}

#[test]
fn a_resumed_session_is_disconnected_while_its_subscriptions_cannot_be_checked() {
    let service = WebServer::start(|request| {
        if checks(request)
            .iter()
            .any(|check| check["context"] == "fails")
        {
            Reply::empty(500)
        } else {
            answer(request, echo)
        }
    });
    let bed = Bed::new(&["web"], &method(&service.url("/"), ""));
    let resume = |context: &str| {
        let result = json!({"result": "allow", "context": context}).to_string();
        (bed.broker).connect(&login_as("c", "bob", &result).resume().expiry(3600))
    };
    let mut wide = resume("secret");
    wide.subscribe("secret", 1);
    wide.disconnect();
    resume("fails").expect_disconnect(BUSY);
}

#[test]
fn a_client_with_a_certificate_and_no_user_name_is_the_user_of_its_common_name() {
    let (folder, clients) = (TempDir::new().unwrap(), Authority::new("clients"));
    let (cert, key) = Authority::of_servers()
        .of_localhost()
        .write(folder.path(), "server");
    let (ca, address) = (folder.path().join("ca.pem"), free_address());
    std::fs::write(&ca, clients.pem()).unwrap();
    let service = WebServer::start(|request| answer(request, allow));
    let listener = format!(
        "[[listeners]]\nkind = \"tls\"\naddress = \"{address}\"\ncert = {cert:?}\nkey = {key:?}\nclient_ca = {ca:?}\n"
    );
    let bed = Bed::new(&["web"], &method(&service.url("/"), &listener));
    let greet = |common_name| {
        let identity = clients.issue(&Subject {
            common_name,
            ..Subject::default()
        });
        let options = Options {
            identity: Some(&identity),
            ..Options::default()
        };
        let secure = Secure::try_open(TcpStream::connect(address).unwrap(), &options);
        let mut client = Client::over(Box::new(secure.unwrap()), Version::V5);
        let code = client.greet(&Connect::v5("c").resume().expiry(3600));
        (client, code)
    };
    let (_pump, code) = greet("acme/pump");
    assert_eq!(code, 0);
    assert_eq!(bed.users("acme"), ["pump"]);
    assert_eq!(greet("acme/valve").1, NOT_AUTHORIZED);
}

#[test]
fn large_answers_take_more_of_the_cache() {
    let service = WebServer::start(|request| answer(request, echo));
    let bed = Bed::new(&["web"], &method(&service.url("/"), "cache_size = 10"));
    for bytes in [1, 4000] {
        let connect = allowed("bob", json!({"context": "x".repeat(bytes)}));
        (0..2).for_each(|_| assert_eq!(bed.code(&connect), 0));
    }
    let hits = bed
        .broker
        .metric("bifrust_auth_cache_hits_total{method=\"web\"}");
    assert_eq!(hits, 1.0, "only the small answer fits");
}

/// Sends CONNECTs without waiting for CONNACK.
fn begin(bed: &Bed, tenant: &str, count: usize) -> Vec<Client> {
    let begin = |_| {
        let mut client = Client::dial(bed.broker.tcp(), Version::V5);
        client.send(&login(&format!("{tenant}/bob"), "pw").encode());
        client
    };
    (0..count).map(begin).collect()
}

#[test]
fn sixty_four_requests_run_at_once() {
    let all = Barrier::new(64);
    let service = WebServer::start(move |request| {
        all.wait();
        answer(request, allow)
    });
    // The first client waits for the TLS handshakes of all others.
    let more = "batch = 1\n[limits]\nconnect_timeout_seconds = 60";
    let bed = Bed::new(&["web"], &method(&service.url("/"), more));
    for mut client in begin(&bed, "default", 64) {
        assert_eq!(crate::auth_methods::storm::connack(&mut client), 0);
    }
}

#[test]
fn waiting_checks_form_batches_in_which_tenants_take_turns() {
    let (gate, batches) = (Arc::new(RwLock::new(())), Arc::new(Mutex::new(Vec::new())));
    let (shared_gate, noted) = (gate.clone(), batches.clone());
    let service = WebServer::start(move |request| {
        let tenant = |check: &Value| check["tenant"].as_str().unwrap().to_owned();
        (noted.lock().unwrap()).push(checks(request).iter().map(tenant).collect::<Vec<_>>());
        drop(shared_gate.read());
        answer(request, allow)
    });
    let more = "concurrency = 1\nbatch = 4\nqueue = 20\n[limits]\nconnect_timeout_seconds = 60";
    let bed = Bed::new(&["web"], &method(&service.url("/"), more));
    assert_eq!(bed.code(&login("quiet/bob", "pw")), 0);
    let closed = gate.write().unwrap();
    let _held = begin(&bed, "default", 1);
    wait_until("the only thread is held", || {
        batches.lock().unwrap().len() == 2
    });
    let queued = "bifrust_auth_queued{method=\"web\"}";
    let flood = begin(&bed, "default", 10);
    bed.broker.wait_metric(queued, 10.0);
    bed.expect_refusal(
        &login("bob", "pw"),
        "default",
        UNAVAILABLE,
        "too many authentications",
    );
    let quiet = begin(&bed, "quiet", 1);
    bed.broker.wait_metric(queued, 11.0);
    drop(closed);
    for mut client in flood.into_iter().chain(quiet) {
        assert_eq!(crate::auth_methods::storm::connack(&mut client), 0);
    }
    assert_eq!(
        batches.lock().unwrap()[2],
        ["default", "quiet", "default", "default"]
    );
}

#[test]
fn a_later_tenant_inherits_no_cached_answer() {
    let asked = Arc::new(Mutex::new(0));
    let counted = asked.clone();
    let service = WebServer::start(move |request| {
        *counted.lock().unwrap() += checks(request).len();
        answer(request, allow_with_context)
    });
    let bed = Bed::new(&["web"], &method(&service.url("/"), "cache_seconds = 3600"));
    let checks_after_a_visit = || {
        let mut client = bed.broker.connect(&login_as("c", "acme/bob", "pw"));
        client.subscribe("t", 1);
        client.disconnect();
        *asked.lock().unwrap()
    };
    assert_eq!([checks_after_a_visit(), checks_after_a_visit()], [2, 2]);
    let api = Api::of(&bed.broker);
    api.delete("/v1/tenants/acme").ok();
    api.post("/v1/tenants", &serde_json::json!({"name": "acme"}))
        .ok();
    assert_eq!(checks_after_a_visit(), 4);
}

#[test]
fn a_key_of_one_tenant_does_not_read_the_reasons_of_the_service() {
    let service = WebServer::start(|request| answer(request, echo));
    let bed = Bed::new(&["web"], &method(&service.url("/"), ""));
    let api = Api::of(&bed.broker);
    let own = api.with_key(&api.create_key("admin", Some("acme")));
    let denied = login_as(
        "c",
        "acme/bob",
        r#"{"result": "deny", "reason": "db7.internal"}"#,
    );
    let trace = own
        .post("/v1/tenants/acme/traces", &json!({"client_id": "c"}))
        .ok();
    bed.expect_refusal(&denied, "acme", WRONG, "db7.internal");
    let entries = format!("traces/{}/entries", trace["id"].as_str().unwrap());
    for path in ["explain/client?client_id=c", &entries] {
        let text = own.get(&format!("/v1/tenants/acme/{path}")).text();
        assert!(
            text.contains("wrong or missing") && !text.contains("db7"),
            "{text}"
        );
    }
}
