//! The JWT method, with tokens and keys from PyJWT.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, RwLock};
use std::time::Instant;

use bifrust_e2e::rules::all_topics_toml;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::wire::packet;
use bifrust_e2e::{
    Api, Broker, Client, Connect, Filter, Packet, Properties, Property, Will, tools,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::auth_methods::{
    Bed, NOT_AUTHORIZED, UNAVAILABLE, WRONG, login, login_as, login_v3, now, publish, wait_until,
};

pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// `issuer.py`.
pub(crate) struct Issuer(Child);

impl Issuer {
    pub(crate) fn start() -> Self {
        let mut python = Command::new(tools::python("python"));
        python.args(["-c", include_str!("issuer.py")]);
        let child = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Self(child.unwrap())
    }

    fn ask(&mut self, request: &Value) -> Value {
        writeln!(self.0.stdin.as_mut().unwrap(), "{request}").unwrap();
        let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap()).lines();
        serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap()
    }

    fn pem(&mut self, key: &str) -> String {
        self.ask(&json!({ "key": key }))["pem"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    pub(crate) fn jwks(&mut self, keys: &[&str]) -> String {
        let keys: Vec<Value> = (keys
            .iter()
            .map(|key| self.ask(&json!({ "key": key }))["jwk"].take()))
        .collect();
        json!({ "keys": keys }).to_string()
    }

    /// A token of `bob` for an hour, unless `claims` say otherwise. A null removes a claim.
    pub(crate) fn sign(&mut self, algorithm: &str, key: &str, claims: Value) -> String {
        let mut all = json!({"sub": "bob", "exp": now() + 3600});
        let map = all.as_object_mut().unwrap();
        map.extend(claims.as_object().unwrap().clone());
        map.retain(|_, value| !value.is_null());
        let token = self.ask(&json!({"alg": algorithm, "key": key, "claims": all}));
        token.as_str().unwrap().to_owned()
    }

    /// The same, signed with [`SECRET`].
    pub(crate) fn token(&mut self, claims: Value) -> String {
        self.sign("HS256", SECRET, claims)
    }

    fn login(&mut self, algorithm: &str, key: &str) -> Connect {
        login("any", &self.sign(algorithm, key, json!({})))
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        let _ = self.0.wait(); // Closes its input, which ends it.
    }
}

/// The config of an authenticator with these keys, whose tokens get all topics unless their claims have rules.
pub(crate) fn section(name: &str, keys: &str) -> String {
    format!("[auth.jwt.{name}]\n{}{keys}\n", all_topics_toml())
}

/// The same, with [`SECRET`].
pub(crate) fn method(name: &str, more: &str) -> String {
    section(name, &format!("secret = {SECRET:?}\n{more}"))
}

fn token_properties(token: &str) -> [Property; 2] {
    [
        Property::AuthMethod("JWT".to_owned()),
        Property::AuthData(token.into()),
    ]
}

fn enhanced(client_id: &str, token: &str) -> Connect {
    let properties = token_properties(token).into_iter();
    properties.fold(Connect::v5(client_id), Connect::property)
}

fn send_token(client: &mut Client, token: &str) {
    let mut body = vec![0x19];
    Properties(token_properties(token).into()).write(&mut body);
    client.send(&packet(0xF0, &body));
}

fn renew(client: &mut Client, token: &str) {
    send_token(client, token);
    let answer = client.next_answer();
    assert!(matches!(answer, Packet::Auth { code: 0, .. }), "{answer:?}");
}

#[test]
fn each_algorithm_verifies_with_its_own_kind_of_key_only() {
    let mut issuer = Issuer::start();
    let folder = TempDir::new().unwrap();
    let keys = ["rsa", "p256", "p384", "ed"];
    // As Windows editors save them: with a byte-order mark and CRLF.
    let pem = format!("\u{feff}{}", keys.map(|key| issuer.pem(key)).concat()).replace('\n', "\r\n");
    for (name, content) in [("keys.pem", pem), ("jwks.json", issuer.jwks(&keys))] {
        let file = folder.path().join(name);
        fs::write(&file, content).unwrap();
        let bed = Bed::new(&["t"], &section("t", &format!("key_file = {file:?}")));
        let rsa = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"].map(|it| (it, "rsa"));
        for (algorithm, key) in [("ES256", "p256"), ("ES384", "p384"), ("EdDSA", "ed")]
            .into_iter()
            .chain(rsa)
        {
            assert_eq!(
                bed.code(&issuer.login(algorithm, key)),
                0,
                "{name} {algorithm}"
            );
            assert_eq!(
                bed.code(&issuer.login(algorithm, &format!("{key}-other"))),
                WRONG
            );
            let [right, other] =
                ["bob", "root"].map(|user| issuer.sign(algorithm, key, json!({ "sub": user })));
            let [(_, signature), (message, _)] =
                [&right, &other].map(|it| it.rsplit_once('.').unwrap());
            assert_eq!(
                bed.code(&login("any", &format!("{message}.{signature}"))),
                WRONG
            );
        }
        let public = issuer.pem("rsa");
        bed.expect_refusal(
            &issuer.login("HS256", &public),
            "default",
            WRONG,
            "no key has",
        );
        bed.expect_refusal(
            &issuer.login("none", ""),
            "default",
            WRONG,
            "algorithm is not supported",
        );

        fs::write(&file, "damaged").unwrap();
        wait_until("the damage is noticed", || {
            bed.broker
                .metric("bifrust_auth_key_failures_total{method=\"t\"}")
                > 0.0
        });
        assert_eq!(bed.code(&issuer.login("EdDSA", "ed")), 0);
        fs::write(&file, issuer.pem("ed-new")).unwrap();
        wait_until("the new key is read", || {
            bed.code(&issuer.login("EdDSA", "ed-new")) == 0
        });
        assert_eq!(bed.code(&issuer.login("EdDSA", "ed")), WRONG);
    }
}

#[test]
fn a_key_that_is_commented_out_admits_no_token() {
    let mut issuer = Issuer::start();
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("keys.pem");
    let [retired, current] = ["rsa", "p256"].map(|key| issuer.pem(key));
    fs::write(&file, format!("#{retired}{current}")).unwrap();
    let bed = Bed::new(&["t"], &section("t", &format!("key_file = {file:?}")));
    assert_eq!(bed.code(&issuer.login("RS256", "rsa")), WRONG);
    assert_eq!(bed.code(&issuer.login("ES256", "p256")), 0);

    // The last key can be withdrawn too: such a file does not count as damaged.
    fs::write(&file, format!("#{retired}#{current}")).unwrap();
    wait_until("no key is left", || {
        bed.code(&issuer.login("ES256", "p256")) == WRONG
    });
    let config = section(
        "t",
        &format!("key_file = {file:?}\n[listen]\nauth = [\"t\"]"),
    );
    let (status, log) = Broker::builder().strict().config(config).run_to_end();
    assert!(
        status.code() == Some(2) && log.contains("commented out"),
        "{log}"
    );
}

#[test]
fn claims_are_checked_and_give_the_identity() {
    let mut issuer = Issuer::start();
    let config = method(
        "t",
        "issuer = \"us\"\naudience = \"mqtt\"\nleeway_seconds = 600",
    );
    let mut bed = Bed::new(&["t"], &config);
    let mut token = |algorithm, key, mut claims: Value| {
        for (name, value) in [("iss", "us"), ("aud", "mqtt")] {
            (claims.as_object_mut().unwrap().entry(name)).or_insert_with(|| value.into());
        }
        issuer.sign(algorithm, key, claims)
    };
    for algorithm in ["HS256", "HS384", "HS512"] {
        let within_leeway = json!({"exp": now() - 60, "nbf": now() + 60, "aud": ["web", "mqtt"]});
        assert_eq!(
            bed.code(&login("any", &token(algorithm, SECRET, within_leeway))),
            0
        );
        let forged = login("any", &token(algorithm, "another secret", json!({})));
        bed.expect_refusal(
            &forged,
            "default",
            WRONG,
            "t: the token's signature is wrong",
        );
    }
    for (claims, code, reason) in [
        (
            json!({"exp": now() - 700}),
            NOT_AUTHORIZED,
            "the credentials expired",
        ),
        (json!({"nbf": now() + 700}), NOT_AUTHORIZED, "not valid yet"),
        (json!({"exp": null}), WRONG, "lacks the claim \"exp\""),
        (json!({"sub": null}), WRONG, "lacks the claim \"sub\""),
        (json!({"iss": "them"}), WRONG, "issuer (iss) is not \"us\""),
        (json!({"iss": null}), WRONG, "issuer (iss) is not \"us\""),
        (
            json!({"aud": "web"}),
            WRONG,
            "audience (aud) is not \"mqtt\"",
        ),
        (
            json!({"aud": null}),
            WRONG,
            "audience (aud) is not \"mqtt\"",
        ),
        (json!({"publish": "a"}), WRONG, "\"publish\" is invalid"),
        (
            json!({"clientid": "pump"}),
            0x85,
            "may not use this client identifier",
        ),
    ] {
        bed.expect_refusal(
            &login("any", &token("HS256", SECRET, claims)),
            "default",
            code,
            reason,
        );
    }
    let expired = token("HS256", SECRET, json!({"exp": 1, "tenant": "acme"}));
    assert_eq!(bed.code(&login_v3("any", &expired)), 5);
    bed.expect_refusal(
        &enhanced("late", &expired),
        "acme",
        NOT_AUTHORIZED,
        "expired",
    );
    assert_eq!(bed.code(&enhanced("nonsense", "no token")), WRONG);

    let claims = json!({"tenant": "acme", "sub": "eve", "clientid": "pump", "publish": ["%u/%c"]});
    let mut pump = (bed.broker).connect(&Connect::v5("").password(token("HS256", SECRET, claims)));
    assert!(
        pump.connack
            .has(&Property::AssignedClientId("pump".to_owned()))
    );
    assert_eq!(bed.users("acme"), ["eve"]);
    assert_eq!(
        [publish(&mut pump, "eve/pump"), publish(&mut pump, "eve/x")],
        [0, NOT_AUTHORIZED]
    );
    bed.expect_others_served();
}

#[test]
fn rules_are_found_in_nested_claims_and_permit_nothing_if_they_are_not_found() {
    let mut issuer = Issuer::start();
    // Whether a token may use the topics `mine` and `other`.
    let (all, mine, none) = ([true, true], [true, false], [false, false]);
    let acl = json!({"pub": ["mine"], "sub": ["mine"]});
    let rule_list = json!([{"permission": "allow", "action": "all", "topic": "mine"}]);
    let nested = [
        (json!({ "acl": acl }), [mine, mine]),
        (json!({"acl.pub": ["#"], "acl": acl}), [all, mine]),
        (json!({"acl": {"sub": ["mine"]}}), [none, mine]),
        (json!({ "acl": rule_list }), [none, none]),
        (json!({"publish": ["#"]}), [none, none]),
    ];
    let unnamed = [
        (json!({}), [none, none]),
        (json!({"publish": ["mine"]}), [mine, none]),
        (json!({ "acl": acl }), [none, none]),
        (json!({ "acl": rule_list }), [none, none]),
        (json!({"acl": acl, "publish": ["mine"]}), [mine, none]),
    ];
    let with_dots = [
        (
            json!({"a.example/mqtt": {"user": "eve", "pub": ["mine"]}}),
            [mine, none],
        ),
        (json!({"a.example/mqtt": {"user": "eve"}}), [none, none]),
    ];
    for (config, cases) in [
        (
            "publish_claim = 'acl.pub'\nsubscribe_claim = 'acl.sub'",
            &nested[..],
        ),
        ("", &unnamed),
        (
            "publish_claim = 'a.example/mqtt.pub'\nuser_claim = 'a.example/mqtt.user'",
            &with_dots,
        ),
    ] {
        let keys = format!("secret = {SECRET:?}\npublish = []\nsubscribe = []\n{config}");
        let bed = Bed::new(&["t"], &format!("[auth.jwt.t]\n{keys}"));
        for (claims, expected) in cases {
            let mut client = (bed.broker).connect(&login("any", &issuer.token(claims.clone())));
            let topics = ["mine", "other"];
            let permitted = [
                topics.map(|topic| publish(&mut client, topic) == 0),
                topics.map(|topic| client.subscribe_all(&[Filter::new(topic, 0)]) == [0]),
            ];
            assert_eq!(permitted, *expected, "{config}: {claims}");
        }
        let log = bed.broker.log();
        assert_eq!(log.matches("may publish to no topic").count(), 1, "{log}");
    }
}

#[test]
fn a_connection_ends_with_its_token_unless_it_is_renewed() {
    let mut issuer = Issuer::start();
    let mut bed = Bed::new(&["t"], &method("t", ""));
    let expires = now() + 5;
    let brief = issuer.token(json!({ "exp": expires }));
    let mut renewed = bed.broker.connect(&enhanced("renewed", &brief));
    let ending = [
        login("any", &brief),
        enhanced("idle", &brief),
        login_v3("any", &brief),
    ];
    let ending = ending.map(|connect| bed.broker.connect(&connect));
    renewed.subscribe_all(&[Filter::new("old", 1), Filter::new("kept", 1)]);
    assert_eq!(publish(&mut renewed, "before"), 0);
    renew(
        &mut renewed,
        &issuer.token(json!({"publish": ["after"], "subscribe": ["kept"]})),
    );
    assert_eq!(
        [
            publish(&mut renewed, "before"),
            publish(&mut renewed, "after")
        ],
        [NOT_AUTHORIZED, 0]
    );
    for mut client in ending {
        client.expect_disconnect(NOT_AUTHORIZED);
        assert!(now() >= expires);
    }
    // A change of the users must not disconnect a client whose user is not among them.
    let add = ["user", "add", "--tenant", "default", "--user", "anonymous"];
    assert_eq!(Api::of(&bed.broker).cli(&add, "new").code, 0);
    wait_until("the old token is a second past its end", || {
        now() > expires + 1
    });
    for topic in ["old", "kept"] {
        publish(&mut bed.bystander, topic);
    }
    assert_eq!(renewed.receive().topic, "kept");
    renew(&mut renewed, &issuer.token(json!({"exp": now() + 3})));
    renewed.expect_disconnect(NOT_AUTHORIZED);

    for claims in [
        json!({"sub": "eve"}),
        json!({"tenant": "acme"}),
        json!({"clientid": "x"}),
        json!({"exp": 1}),
    ] {
        let mut client = bed.broker.connect(&enhanced("c", &issuer.token(json!({}))));
        send_token(&mut client, &issuer.token(claims));
        client.expect_disconnect(NOT_AUTHORIZED);
    }
    bed.expect_others_served();
}

#[test]
fn keys_of_a_url_rotate_and_outlast_its_failures() {
    let mut issuer = Issuer::start();
    let reply = Arc::new(RwLock::new(Reply::empty(503)));
    let shared = reply.clone();
    let server = WebServer::start(move |_| shared.read().unwrap().clone());
    let serve = |text: String| *reply.write().unwrap() = Reply::Status(200, text.into());
    let config = section(
        "t",
        &format!("jwks_url = {:?}\ntimeout_ms = 1500", server.url("/jwks")),
    );
    let mut bed = Bed::new(&["t"], &config);
    bed.expect_refusal(
        &issuer.login("EdDSA", "ed-1"),
        "default",
        UNAVAILABLE,
        "the status 503",
    );
    serve(issuer.jwks(&["ed-1"]));
    assert_eq!(bed.code(&issuer.login("EdDSA", "ed-1")), 0);
    serve(issuer.jwks(&["ed-2"]));
    assert_eq!(
        bed.code(&issuer.login("EdDSA", "ed-2")),
        0,
        "an unknown key is fetched"
    );

    let (begun, requests) = (Instant::now(), server.connections());
    let withdrawn: Vec<Connect> = (0..30).map(|_| issuer.login("EdDSA", "ed-1")).collect();
    let address = bed.broker.tcp();
    std::thread::scope(|scope| {
        for connect in &withdrawn {
            scope.spawn(move || {
                assert_eq!(Client::dial(address, connect.version).greet(connect), WRONG)
            });
        }
    });
    let requests = server.connections() - requests;
    assert!(
        requests as u64 <= begun.elapsed().as_secs() + 1,
        "{requests} requests"
    );

    let public_secret = r#"{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}"#;
    for (told, reason) in [
        (Reply::Status(200, "<html>".into()), "no valid JSON"),
        (Reply::Status(200, public_secret.into()), "no signature key"),
        (Reply::Hang, "no response within 1500 ms"),
    ] {
        *reply.write().unwrap() = told;
        bed.expect_refusal(
            &issuer.login("HS256", "secret"),
            "default",
            UNAVAILABLE,
            reason,
        );
        assert_eq!(bed.code(&issuer.login("EdDSA", "ed-2")), 0, "{reason}");
    }
    serve(issuer.jwks(&[]));
    assert_eq!(bed.code(&issuer.login("EdDSA", "ed-3")), WRONG);
    assert_eq!(
        bed.code(&issuer.login("EdDSA", "ed-2")),
        WRONG,
        "an empty list withdraws the key"
    );
    serve(issuer.jwks(&["ed-2"]));
    assert_eq!(bed.code(&issuer.login("EdDSA", "ed-2")), 0);
    drop(server);
    assert_eq!(bed.code(&issuer.login("EdDSA", "ed-3")), UNAVAILABLE);
    assert_eq!(bed.code(&issuer.login("EdDSA", "ed-2")), 0);
    bed.expect_others_served();
}

#[test]
fn a_token_that_waits_for_its_key_until_the_connect_timeout_is_refused_as_busy() {
    let mut issuer = Issuer::start();
    let server = WebServer::start(|_| Reply::Hang);
    let config = format!(
        "[listen]\nauth = [\"t\"]\n[limits]\nconnect_timeout_seconds = 2\n\
         {}jwks_url = {:?}\ntimeout_ms = 60000",
        section("t", ""),
        server.url("/jwks")
    );
    let broker = Broker::builder().strict().config(config).nodes(1).start();
    let token = issuer.token(json!({}));
    for connect in [enhanced("c", &token), login("any", &token)] {
        assert_eq!(broker.refuse(&connect), UNAVAILABLE);
    }
}

#[test]
fn a_resumed_session_gets_the_new_rules_and_a_will_outlives_its_node() {
    let mut issuer = Issuer::start();
    let config = format!("[listen]\nauth = [\"t\"]\n{}", method("t", ""));
    for nodes in [1, 3] {
        let mut broker = Broker::builder()
            .strict()
            .config(&config)
            .nodes(nodes)
            .start();
        let mut watch = |broker: &Broker, rule: &str| {
            let token = issuer.token(json!({ "subscribe": [rule] }));
            broker.connect(&login_as("watcher", "any", &token).resume().expiry(3600))
        };
        let mut watcher = watch(&broker, "#");
        watcher.subscribe_all(&[Filter::new("secret", 1), Filter::new("will", 1)]);
        watcher.disconnect();
        let watcher = watch(&broker, "will");
        wait_until("the forbidden subscription is dormant", || {
            let shown = Api::of(&broker).get("/v1/tenants/default/clients/watcher");
            shown.status == 200 && shown.ok()["subscriptions"][0]["dormant"] == true
        });
        watcher.disconnect();

        let token = issuer.token(json!({"publish": ["will"]}));
        let dying = login("any", &token).will(Will::new("will", "gone").qos(1));
        let _dying = Client::connect(broker.tcp_of(0), &dying);
        broker.kill_and_restart(0, |_| {});
        let resume = login_as("watcher", "any", &issuer.token(json!({})))
            .resume()
            .expiry(3600);
        let mut watcher = None;
        wait_until("the cluster serves again", || {
            watcher
                .insert(Client::dial(broker.tcp(), resume.version))
                .greet(&resume)
                == 0
        });
        assert_eq!(watcher.unwrap().receive().text(), "gone");
    }
}
