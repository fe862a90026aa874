//! Host names that the operator grants.

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::rules::open_user;
use bifrust_e2e::secure::{Options, Secure};
use serde_json::json;

use super::{KEY, SECRET, Service, token};
use crate::registry::{NOT_AUTHORIZED, fails, login, run};

const HOST: &str = "acme.own.test";

#[test]
fn a_granted_name_leads_to_one_tenant_and_has_its_certificate() {
    let service = Service::start(1);
    let ([acme, _], path) = (
        ["acme", "other"].map(|it| service.tenant(it)),
        format!("hosts/{HOST}"),
    );
    let [own, foreign] = [HOST, "other.own.test"].map(|it| {
        Authority::of_servers().issue(&Subject {
            hosts: &[it],
            ..Subject::default()
        })
    });
    acme.is_refused(&path, json!({}), 403, "has not granted");
    run(
        &service.operator,
        "host set ACME.own.test. --tenant acme",
        "",
    );
    fails(
        &service.operator,
        "host set acme.own.test --tenant other",
        "",
        "another tenant has this name",
    );
    acme.is_refused(
        &path,
        json!({"certificate": foreign.cert, "key": foreign.key}),
        400,
        "not issued for",
    );
    acme.is_refused(
        &path,
        json!({"certificate": own.cert, "key": foreign.key}),
        400,
        "does not belong",
    );
    fails(
        &service.operator,
        "host set acme.mqtt.test --tenant other",
        "",
        "to another tenant",
    );
    fails(
        &service.operator,
        "apply -f -",
        "[tenants.other.hosts.'acme.mqtt.test']",
        "to another tenant",
    );
    let both = format!("{}{}", own.key, own.cert);
    let shown = acme.put(&path, json!({"certificate": both, "key": both}));
    assert_eq!(
        shown["fields"],
        json!({"certificate": own.cert, "key": "(hidden)"})
    );
    acme.api.delete(&acme.path(&path)).problem(403);

    let has_own_certificate = || {
        let secure = Secure::try_open(
            service.socket(0),
            &Options {
                host: Some(HOST),
                ..Options::default()
            },
        );
        secure.unwrap().server_certificate() == *own.identity().0[0]
    };
    acme.put("users/bob", open_user("secret"));
    assert!(
        has_own_certificate()
            && service
                .connect(0, HOST, None, &login("", "bob", "secret"))
                .is_ok()
    );
    service.operator.delete("/v1/tenants/acme").ok();
    run(
        &service.operator,
        "host set acme.own.test --tenant other",
        "",
    );
    assert!(!has_own_certificate());
}

#[test]
fn a_token_of_the_operator_has_to_prove_the_tenant_of_a_granted_name() {
    let service = Service::with(
        1,
        KEY,
        &format!(
            "[listen]\nauth = [\"staff\"]\n[auth.jwt.staff]\nsecret = {SECRET:?}\npublish = []\nsubscribe = []"
        ),
    );
    service.tenant("acme");
    run(
        &service.operator,
        "host set acme.own.test --tenant acme",
        "",
    );
    let connect = |claims| {
        service
            .connect(0, HOST, None, &login("", "any", &token(SECRET, claims)))
            .err()
    };
    assert_eq!(
        [json!({}), json!({"tenant": "acme"})].map(connect),
        [Some(NOT_AUTHORIZED), None]
    );
}
