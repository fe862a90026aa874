//! The JWT method against a real OpenID provider, and against key sets as issuers serve them.

use std::sync::{Arc, Mutex};

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::counterpart::Counterpart;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Api, tools};
use serde_json::{Value, json};

use super::jwt::{Issuer, section};
use super::{Bed, NOT_AUTHORIZED, UNAVAILABLE, login, publish, wait_until};

#[test]
fn a_stock_token_of_an_openid_provider_gets_the_default_rules_also_after_a_rotation() {
    let mut provider = Counterpart::start(&mut tools::node("oidc"));
    let issuer = provider.line_with("http://");
    let rules = "publish = [\"devices/%u/#\"]\nsubscribe = [\"commands/%u\"]";
    let bed = Bed::new(
        &["id"],
        &format!("[auth.jwt.id]\nissuer = {issuer:?}\naudience = \"mqtt\"\n{rules}"),
    );
    for step in ["first", "rotate"] {
        let mut client = bed.broker.connect(&login("any", &provider.ask(step)));
        assert_eq!(publish(&mut client, "devices/pump-7/up"), 0);
        assert_eq!(publish(&mut client, "devices/pump-8/up"), NOT_AUTHORIZED);
    }

    let test = [
        "auth",
        "test",
        "--user",
        "any",
        "--publish",
        "other",
        "-o",
        "json",
    ];
    let tested = Api::of(&bed.broker).cli(&test, &provider.ask("again"));
    let report: Value = serde_json::from_str(&tested.stdout).unwrap();
    let expected = json!([
        {"method": "password", "answer": "passed", "reason": "there is no such user"},
        {"method": "id", "answer": "accepted", "reason": null},
    ]);
    assert_eq!(report["methods"], expected);
    assert_eq!(
        (&report["user"], &report["may_publish"], tested.code),
        (&json!("pump-7"), &json!(false), 1)
    );
    let tested = Api::of(&bed.broker).cli(&["auth", "test", "--user", "local"], "wrong");
    let lines: Vec<Vec<_>> = (tested.stdout.lines())
        .map(|it| it.split_whitespace().take(2).collect())
        .collect();
    assert_eq!(
        lines[1..3],
        [["password", "refused"], ["id", "not_asked"]],
        "{tested:?}"
    );
    let (api, token) = (Api::of(&bed.broker), provider.ask("again"));
    let trial = |filter: &str| {
        let test = json!({"user_name": "any", "password": token, "subscribe": filter});
        api.post("/v1/auth/test", &test)
    };
    assert_eq!(
        trial("$share/g/commands/pump-7").ok()["may_subscribe"],
        true
    );
    trial("commands/#/x").problem(400);
}

#[test]
fn metadata_of_another_issuer_name_no_keys() {
    let mut issuer = Issuer::start();
    let jwks = issuer.jwks(&["ed"]);
    let server = WebServer::start(move |request| {
        let own = format!("http://{}/keys", request.header("host").unwrap());
        let metadata = json!({"issuer": "http://other.test", "jwks_uri": own}).to_string();
        Reply::Status(
            200,
            if request.path == "/keys" {
                jwks.clone()
            } else {
                metadata
            }
            .into(),
        )
    });
    let bed = Bed::new(
        &["id"],
        &section("id", &format!("issuer = {:?}", server.url("/"))),
    );
    let token = issuer.sign("EdDSA", "ed", json!({"iss": server.url("/")}));
    bed.expect_refusal(
        &login("any", &token),
        "default",
        UNAVAILABLE,
        "it is for the issuer",
    );
}

#[test]
fn a_key_without_an_id_is_rotated_and_a_key_may_be_only_a_certificate() {
    let mut issuer = Issuer::start();
    let certificate = Authority::new("any").issue(&Subject::default()).cert;
    let lines = certificate.lines().filter(|line| !line.starts_with('-'));
    let others = [
        json!({"kty": "EC", "x5c": [lines.collect::<String>()]}),
        json!({"kty": "RSA", "kid": "broken"}),
    ];
    let served = Arc::new(Mutex::new(Vec::new()));
    let current = served.clone();
    let server = WebServer::start(move |_| Reply::Status(200, current.lock().unwrap().clone()));
    let bed = Bed::new(
        &["id"],
        &section("id", &format!("jwks_url = {:?}", server.url("/"))),
    );
    for key in ["ed-old", "ed-new"] {
        let mut jwk =
            serde_json::from_str::<Value>(&issuer.jwks(&[key])).unwrap()["keys"][0].take();
        jwk.as_object_mut().unwrap().remove("kid");
        *served.lock().unwrap() = json!({"keys": [jwk, others[0], others[1]]})
            .to_string()
            .into();
        assert_eq!(
            bed.code(&login("any", &issuer.sign("EdDSA", key, json!({})))),
            0,
            "{key}"
        );
    }
    wait_until("the skipped key is logged", || {
        bed.broker.log().contains("is skipped")
    });
    let log = bed.broker.log();
    let skipped: Vec<_> = log
        .lines()
        .filter(|line| line.contains("is skipped"))
        .collect();
    assert!(
        matches!(skipped[..], [line] if line.contains("key 3") && line.contains("broken")),
        "{log}"
    );
}
