//! The JWT and HTTP methods of tenants, and their chain.

use std::io::{self, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use bifrust_e2e::authority::Authority;
use bifrust_e2e::rules::{open_user, with_all_topics};
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Api, Broker, Publish};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::{SECRET, Service, UNAVAILABLE, result, token};
use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, code, fails, login, run, until};

#[test]
fn a_method_accepts_clients_only_for_its_tenant() {
    let service = Service::start(1);
    let ([acme, _], broker) = (
        ["acme", "other"].map(|it| service.tenant(it)),
        &service.broker,
    );
    let server = WebServer::start(|_| result(&json!({"result": "allow", "tenant": "other"})));
    acme.put(
        "methods/tokens",
        with_all_topics(json!({"kind": "jwt", "secret": SECRET})),
    );
    acme.put(
        "methods/backend",
        json!({"kind": "http", "url": server.url("/")}),
    );
    acme.put(
        "methods/earlier",
        with_all_topics(json!({"kind": "jwt", "secret": SECRET.to_uppercase()})),
    );
    service.tenant("default").is_refused(
        "chain",
        json!({"methods": ["password"]}),
        403,
        "only the operator",
    );
    let token = token(SECRET, json!({"tenant": "other"}));
    let _client = broker.connect(&login("c", "acme/any", &token));
    assert_eq!(acme.get("clients/c")["user"], "bob");
    assert_eq!(acme.get("methods/earlier")["last_error"], Value::Null);
    assert_eq!(
        broker.refuse(&login("c", "other/any", &token)),
        WRONG_PASSWORD
    );
    assert_eq!(
        broker.refuse(&login("c", "acme/any", "password")),
        NOT_AUTHORIZED
    );
    acme.expect_error("methods/backend", "names another tenant");
}

#[test]
fn a_forged_token_is_refused_and_counted_also_in_development_mode() {
    let place = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&place, super::KEY).unwrap();
    let config = format!(
        "[self_service]\nenabled = true\nkey_file = {:?}\n",
        place.path()
    );
    let broker = Broker::builder().nodes(1).config(config).start();
    let (api, path) = (Api::of(&broker), "/v1/tenants/acme/methods/tokens");
    broker.connect(&login("", "acme/any", "password"));
    api.put(
        path,
        &with_all_topics(json!({"kind": "jwt", "secret": SECRET})),
    )
    .ok();
    broker.connect(&login("", "acme/any", "password"));
    let forged = token(&SECRET.to_uppercase(), json!({}));
    assert_eq!(
        broker.refuse(&login("", "acme/any", &forged)),
        WRONG_PASSWORD
    );
    assert_eq!(api.get(path).ok()["failed"], 1);
}

#[test]
fn a_service_decides_about_topics_and_its_answers_end_with_a_change() {
    let service = Service::start(1);
    let server = WebServer::start(|request| {
        let check = &serde_json::from_slice::<Value>(&request.body).unwrap()["checks"][0];
        let allows =
            request.header("authorization") == Some("Bearer right") && check["topic"] != "closed";
        result(&json!({"result": if allows { "allow" } else { "deny" }}))
    });
    let (acme, connect) = (service.tenant("acme"), login("c", "acme/bob", "password"));
    acme.put(
        "methods/backend",
        json!({"kind": "http", "url": server.url("/"), "token": "right"}),
    );
    let mut client = service.broker.connect(&connect);
    assert_eq!(
        ["open", "closed"].map(|it| client.publish(&Publish::new(it, "").qos(1)) == NOT_AUTHORIZED),
        [false, true]
    );
    assert_eq!(server.connections(), 1);
    acme.is_refused(
        "methods/backend",
        json!({"url": server.url("/elsewhere")}),
        400,
        "token: give it again",
    );
    acme.put("methods/backend", json!({"token": "wrong"}));
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(service.broker.refuse(&connect), WRONG_PASSWORD);
}

#[test]
fn odd_answers_refuse_the_client_and_open_only_the_breaker_of_their_method() {
    let service = Service::start(1);
    let server = WebServer::start(|request| match request.path.as_str() {
        "/large" => Reply::Status(200, vec![b' '; 70_000]),
        "/moved" => Reply::Raw(
            b"HTTP/1.1 307 Moved\r\nLocation: /good\r\nContent-Length: 0\r\n\r\n".to_vec(),
        ),
        "/endless" => Reply::Raw(b"HTTP/1.1 100 Continue\r\n\r\n".repeat(20_000)),
        "/later" => Reply::Raw(b"HTTP/1.0 429 Later\r\nRetry-After: 300\r\n\r\n".to_vec()),
        "/silent" => Reply::Hang,
        "/down" => Reply::empty(503),
        _ => result(&json!({"result": "allow"})),
    });
    let (acme, connect) = (service.tenant("acme"), login("c", "acme/bob", "password"));
    for (path, times, words) in [
        ("/large", 1, "larger than 64 KiB"),
        ("/moved", 1, "307"),
        ("/endless", 1, "sends too much"),
        ("/later", 2, "Retry-After"),
        ("/silent", 1, "within 3 s"),
        ("/down", 6, "breaker is open"),
    ] {
        acme.put(
            "methods/odd",
            json!({"kind": "http", "url": server.url(path)}),
        );
        (0..times).for_each(|_| assert_eq!(service.broker.refuse(&connect), UNAVAILABLE));
        acme.expect_error("methods/odd", words);
    }
    acme.put(
        "methods/good",
        json!({"kind": "http", "url": server.url("/good")}),
    );
    service.broker.connect(&connect);
}

#[test]
fn a_chain_chooses_the_methods_but_adds_none_that_the_listener_lacks() {
    let service = Service::start(1);
    let (acme, api) = (service.tenant("acme"), &service.operator);
    acme.put("users/bob", open_user("secret"));
    acme.put("users/anonymous", open_user("secret"));
    let secret = service.file("secret", &format!("{SECRET}\r\n"));
    run(
        api,
        &format!(
            "authenticator set tokens --tenant acme --kind jwt --secret-file {secret} --publish # --subscribe #"
        ),
        "",
    );
    let logins = [
        login("", "acme/bob", &token(SECRET, json!({}))),
        login("", "acme/bob", "secret"),
    ];
    let codes = || logins.each_ref().map(|it| code(service.broker.tcp(), it));
    assert_eq!(codes(), [0, 0]);
    fails(
        api,
        "chain set token --tenant acme",
        "",
        "has no authenticator \"token\"",
    );
    run(api, "chain set tokens anonymous --tenant acme", "");
    assert_eq!(codes(), [0, WRONG_PASSWORD]);
    assert!(
        service
            .connect(0, "acme.mqtt.test", None, &bifrust_e2e::Connect::v5(""))
            .is_err()
    );
    fails(
        api,
        "authenticator delete tokens --tenant acme",
        "",
        "chain names",
    );
    let mut client = service.broker.connect(&logins[0]);
    run(api, "chain set password --tenant acme", "");
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(codes(), [WRONG_PASSWORD, 0]);
}

/// Serves HTTPS for `localhost`, and accepts each client. Returns the URL.
fn secure_service(authority: &Authority) -> String {
    let (chain, key) = authority.of_localhost().identity();
    let of_clients = Secure::config(&Options::default()).expect("a config");
    let config = ServerConfig::builder_with_provider(of_clients.crypto_provider().clone())
        .with_safe_default_protocol_versions()
        .expect("it has them")
        .with_no_client_auth()
        .with_single_cert(chain, key);
    let (config, listener) = (
        Arc::new(config.expect("a config")),
        TcpListener::bind("127.0.0.1:0").expect("a port"),
    );
    let port = listener.local_addr().expect("it is bound").port();
    let serve = move |socket| {
        let mut stream = StreamOwned::new(
            ServerConnection::new(config.clone()).expect("a connection"),
            socket,
        );
        let body = json!({"results": [{"result": "allow"}]}).to_string();
        stream.read_exact(&mut [0])?;
        write!(
            stream,
            "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        io::copy(&mut stream, &mut io::sink())
    };
    std::thread::spawn(move || listener.incoming().flatten().map(serve).for_each(drop));
    format!("https://localhost:{port}/")
}

#[test]
fn a_service_with_tls_needs_a_certificate_of_the_given_authority() {
    let (service, authorities) = (Service::start(1), ["servers"; 3].map(Authority::new));
    let (acme, url) = (service.tenant("acme"), secure_service(&authorities[0]));
    let pems = authorities.each_ref().map(Authority::pem);
    for (ca, expected) in [
        (None, UNAVAILABLE),
        (Some(&pems[1]), UNAVAILABLE),
        (Some(&pems[0]), 0),
    ] {
        acme.put(
            "methods/backend",
            json!({"kind": "http", "url": url, "ca": ca}),
        );
        assert_eq!(
            code(service.broker.tcp(), &login("", "acme/bob", "password")),
            expected
        );
    }
    acme.is_refused(
        "methods/backend",
        json!({"ca": pems.concat()}),
        400,
        "same subject",
    );
}

#[test]
fn the_rules_of_a_token_count_as_memory_of_the_tenant() {
    let service = Service::start(1);
    let acme = service.tenant("acme");
    acme.put(
        "methods/tokens",
        with_all_topics(json!({"kind": "jwt", "secret": SECRET})),
    );
    let _client = service.broker.connect(&login(
        "",
        "acme/bob",
        &token(SECRET, json!({"publish": ["x".repeat(40_000)]})),
    ));
    until("they are counted", || {
        acme.get("usage")["current"]["session_memory_bytes"].as_u64() > Some(40_000)
    });
}

#[test]
fn an_authenticator_needs_tls_for_a_server_on_another_machine() {
    let service = Service::start(1);
    let acme = service.tenant("acme");
    for (kind, field) in [("http", "url"), ("jwt", "issuer"), ("jwt", "jwks_url")] {
        let mut fields = json!({"kind": kind, field: "http://login.invalid/"});
        if kind == "jwt" {
            (fields["publish"], fields["subscribe"]) = (json!([]), json!([]));
        }
        acme.is_refused("methods/m", fields, 400, &format!("{field}: it has no TLS"));
    }
}
