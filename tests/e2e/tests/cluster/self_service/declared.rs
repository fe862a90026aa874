//! Objects and plans in the file of `bifrust apply`, and the keys of their secrets.

use bifrust_e2e::Api;
use serde_json::json;

use super::{KEY, SECRET, Service, UNAVAILABLE, token};
use crate::registry::{code, fails, login, run};

fn document() -> String {
    format!(
        r#"[plans.pro]
adjustable = {{ MaxInflight = {{ min = 1, max = 64 }}, RetainEnabled = {{}} }}
[bans.scanner]
network = "203.0.113.0/24"
expires_at = 2099-01-01T01:00:00+01:00
[tenants.acme]
plan = "pro"
labels = {{ customer = "7" }}
chosen_settings = {{ MaxInflight = 32 }}
hosts."Acme.own.test" = {{}}
methods.tokens = {{ kind = "jwt", secret = {SECRET:?}, publish = [], subscribe = [] }}
chain.methods = ["tokens"]
sinks.live = {{ kind = "topic" }}
"#
    )
}

#[test]
fn a_file_has_all_objects_and_never_shows_a_secret() {
    let service = Service::start(1);
    let api = &service.operator;
    let (applied, shown) = (run(api, "apply -f -", &document()), run(api, "get", ""));
    assert!(
        shown.contains("2099-01-01T00:00:00Z") && shown.contains("secret = \"(hidden)\""),
        "{shown}"
    );
    assert!(
        ![&applied, &shown, &service.broker.log()]
            .iter()
            .any(|it| it.contains(SECRET))
    );
    run(api, "diff --exit-code -f -", &document());
    run(api, "diff --exit-code --prune -f -", &shown);
    for (wrong, words) in [
        (
            "[tenants.acme.sinks.s]\nkind = \"webhook\"\nurl = \"http://10.0.0.1/\"",
            "stdin:1: tenants.acme.sinks.s: the URL leads",
        ),
        (
            "\n[tenants.acme.methods.tokens]\npublish = \"a\"",
            "stdin:2: tenants.acme.methods.tokens: publish: invalid type",
        ),
        (
            "[tenants.acme.methods.tokens]\npublsh = []",
            "unknown field `publsh`",
        ),
        (
            "[tenants.acme.methods.new]\nkind = \"jwt\"\nsecret = \"(hidden)\"\npublish = []\nsubscribe = []",
            "none to keep",
        ),
        (
            "[tenants.acme.chain]\nmethods = [\"none\"]",
            "has no authenticator",
        ),
        ("[tenants.acme]\nplan = \"none\"", "there is no plan"),
        (
            "[plans.p.adjustable]\nMsgPubPerSec = { max = 5 }",
            "both min and max",
        ),
    ] {
        fails(api, "apply -f -", wrong, words);
    }
    run(
        api,
        "apply --prune --delete-data --yes -f -",
        "[tenants.a.hosts.\"acme.own.test\"]\n[tenants.acme]",
    );
    assert_eq!(
        api.get("/v1/state").ok(),
        json!({"tenants": {"a": {"hosts": {"acme.own.test": {}}}, "acme": {}}})
    );
}

#[test]
fn secrets_survive_a_change_of_the_key_and_refuse_clients_without_one() {
    let mut service = Service::start(1);
    run(&service.operator, "apply -f -", &document());
    let (connect, new) = (
        login("", "acme/bob", &token(SECRET, json!({}))),
        KEY.to_uppercase(),
    );
    for (keys, expected) in [
        (format!("{new}\n{KEY}\n"), 0),
        (KEY.to_owned(), UNAVAILABLE),
        (new.clone(), 0),
    ] {
        service.file("tenants.key", &keys);
        assert!(service.broker.terminate().success());
        service.broker.restart();
        assert_eq!(code(service.broker.tcp(), &connect), expected);
        let api = Api::of(&service.broker);
        let problem = api.get("/v1/tenants/acme/methods/tokens").ok()["problem"].to_string();
        assert_eq!(problem.contains("has to be entered again"), expected != 0);
        assert_eq!(
            api.cli(&["tenant", "reencrypt"], "").code == 0,
            expected == 0
        );
        run(&api, "diff --exit-code -f -", &run(&api, "get", ""));
    }
}
