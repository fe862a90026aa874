//! `get`, `diff` and `apply`.

use std::fs;

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::{Api, Broker};
use serde_json::json;
use tempfile::TempDir;

use crate::registry::{BANNED, fails, login, run, start};

/// The secret of the key is `abc`.
const FILE: &str = r#"[tenants.acme.settings]
MaxInflight = 7
RetainMessageMatchLimit = "none"

[tenants.acme.quotas]
TotalConnections = 100

[tenants."a.b"]
suspended = true

[keys.deploy]
role = "admin"
secret_sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
expires_at = 2999-01-01T00:00:00Z

[placement.000000000000000000000000000000aa]
roles = ["routes", "sessions"]
"#;

fn fill(api: &Api) {
    run(api, "apply -f -", FILE);
    run(
        api,
        "user add --user acme/u --scram --publish up/%u",
        "secret",
    );
    run(api, "user add --user a.b/u --all-topics", "secret");
}

#[test]
fn what_get_prints_changes_nothing_and_fills_another_node() {
    let ((_first, api), (_second, other)) = (start(), start());
    let planned = run(&api, "diff -f -", FILE);
    assert!(
        planned.contains("+ tenant acme\n    quotas.TotalConnections: 100\n"),
        "{planned}"
    );
    assert!(planned.contains("secret_sha256: (hidden)"), "{planned}");
    assert_eq!(api.cli(&["diff", "-f", "-", "--exit-code"], FILE).code, 1);
    api.get("/v1/tenants/acme").problem(404);
    fill(&api);
    api.with_key("abc").get("/v1/state").ok();
    for format in ["toml", "json"] {
        let text = run(&api, &format!("get -o {format}"), "");
        assert_eq!(run(&api, "apply -f - --prune", &text), "");
        run(&other, "apply -f -", &text);
        assert_eq!(run(&other, "diff -f - --exit-code", &text), "");
        assert_eq!(run(&other, &format!("get -o {format}"), ""), text);
    }
}

#[test]
fn only_prune_removes_what_the_file_does_not_name() {
    let (_broker, api) = start();
    fill(&api);
    let mut expected = api.get("/v1/state").ok();
    let part = "[tenants.acme.users.u]\nsubscribe = []\n[tenants.\"a.b\"]\n";
    let changed = run(&api, "apply -f -", part);
    assert_eq!(changed, "~ user acme/u\n    subscribe: (not set) -> []\n");
    expected["tenants"]["acme"]["users"]["u"]["subscribe"] = json!([]);
    assert_eq!(api.get("/v1/state").ok(), expected);

    fails(
        &api,
        "apply -f - --prune",
        "",
        "would suspend or delete all",
    );
    let remote = api.with_key("abc");
    let locked_out = remote.send("POST", "/v1/state/apply?prune=true", part.as_bytes());
    assert!(locked_out.problem(409).contains("key deploy"));
    assert_eq!(api.get("/v1/state").ok(), expected);

    run(
        &api,
        "apply -f - --prune --delete-data",
        "[tenants.acme.users.u]\n",
    );
    let old = &expected["tenants"]["acme"]["users"]["u"];
    let user = json!({"password_hash": old["password_hash"], "scram": old["scram"], "default_roles_only": true});
    let state = api.get("/v1/state").ok();
    assert_eq!(state["tenants"]["acme"], json!({"users": {"u": user}}));
    assert!(state["keys"].is_null() && state["placement"].is_null());
    api.get("/v1/tenants/a.b").problem(404);

    // Another password takes the SCRAM verifier of the earlier one away.
    let hash = &expected["tenants"]["a.b"]["users"]["u"]["password_hash"];
    run(
        &api,
        "apply -f -",
        &format!("tenants.acme.users.u.password_hash = {hash}"),
    );
    assert_eq!(api.get("/v1/tenants/acme/users/u").ok()["scram"], false);
}

#[test]
fn a_mistake_has_its_file_line_and_key_and_nothing_is_applied() {
    let (_broker, api) = start();
    let folder = TempDir::new().expect("a folder");
    let path = folder.path().join("state").display().to_string();
    let toml = |rest: &str| format!("[tenants.first]\n{rest}");
    for (text, expected) in [
        (
            toml("[tenants.a.settings]\nMaxInflight = 0"),
            "3: tenants.a.settings.MaxInflight: MaxInflight must be",
        ),
        (
            toml("[tenants.a.settings]\nMaxFlight = 1"),
            "3: tenants.a.settings.MaxFlight: \"MaxFlight\" is not",
        ),
        (
            toml("[tenants.a.quotas]\nTotalConnections = \"5\""),
            "3: tenants.a.quotas.TotalConnections: ",
        ),
        (
            toml("suspend = true"),
            "2: tenants.first.suspend: unknown field",
        ),
        (
            toml("\n[tenants.\"a b\"]"),
            "3: tenants.a b: \"a b\" is not a tenant name",
        ),
        (
            toml("[tenants.a.users.u]\npassword_hash = \"secret\""),
            "3: tenants.a.users.u.password_hash: ",
        ),
        (
            toml("[tenants.a.users.u]\npublish = [\"#/a\"]"),
            "3: tenants.a.users.u.publish[0]: ",
        ),
        (
            toml("\n[tenants.a.users.u]"),
            "3: tenants.a.users.u: a new user needs",
        ),
        (
            toml("[tenants.a.settings]\nMaxUserPayloadBytes = 2048"),
            "2: tenants.a: MaxLastWillBytes is above",
        ),
        (
            toml("[keys.k]\nrole = \"root\""),
            "3: keys.k.role: unknown variant",
        ),
        (
            toml("[placement.abc]"),
            "2: placement.abc: the id of a node",
        ),
        (toml("[tenants.first]"), "2: duplicate key"),
        (
            "{\"tenants\": {\"a\": {},\n\"a\": {}}}".to_owned(),
            "2: tenants.a: appears a second time",
        ),
        (
            "{\"tenants\": {\n\"a\": {\"suspended\": 1}}}".to_owned(),
            "2: tenants.a.suspended: invalid type",
        ),
        (
            "{\"tenants\": {\"first\": {}}}\n{}".to_owned(),
            "2: trailing characters",
        ),
    ] {
        fs::write(&path, &text).expect("written");
        let output = api.cli(&["apply", "-f", &path], "");
        let is_told = output
            .stderr
            .starts_with(&format!("error: {path}:{expected}"));
        assert!(output.code == 2 && is_told, "{text}: {output:?}");
    }
    api.get("/v1/tenants/first").problem(404);
}

#[test]
fn a_group_that_no_client_could_join_is_refused() {
    let (_broker, api) = start();
    let tenant = "[tenants.a.settings]\nMaxTopicLevels = 3\nWildcardSubscriptionEnabled = false\n";
    let group = |tenant: &str, filter: &str| format!("{tenant}[tenants.a.groups.'{filter}']\n");
    let filters = [
        ("$share/g/a/b/c/d", "MaxTopicLevels"),
        ("$share/g/a/#", "WildcardSubscriptionEnabled"),
    ];
    for (filter, setting) in filters {
        fails(&api, "apply -f -", &group(tenant, filter), setting);
    }
    run(&api, "apply -f -", &group(tenant, "$share/g/a/b/c"));
    for (filter, setting) in filters {
        fails(
            &api,
            &format!("group declare --tenant a {filter}"),
            "",
            setting,
        );
    }
    // A group that exists can still be changed.
    run(&api, "apply -f -", "tenants.a.settings.MaxTopicLevels = 2");
    run(
        &api,
        "group declare --tenant a $share/g/a/b/c --max-messages 5",
        "",
    );
}

#[test]
fn a_command_that_lacks_its_tenant_advises_the_flag_first() {
    let broker = Broker::builder().nodes(1).strict().start();
    let api = Api::of(&broker);
    run(&api, "tenant create acme", "");
    for command in ["user export", "group declare $share/g/a --anyone"] {
        let advice = "there is no tenant default; name your tenant with --tenant";
        fails(&api, command, "", advice);
    }
}

#[test]
fn encodings_and_time_zones_do_not_change_the_meaning() {
    let (_broker, api) = start();
    let text = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let diff = |bytes: &[u8]| api.send("POST", "/v1/state/diff", bytes).ok();
    assert_eq!(diff(text.as_bytes()), diff(FILE.as_bytes()));
    assert_eq!(diff(&utf16), diff(FILE.as_bytes()));
    for time in ["2999-01-01T05:30:00+05:30", "\"2998-12-31 23:00:00-01:00\""] {
        let text = FILE.replace("2999-01-01T00:00:00Z", time);
        assert_eq!(diff(text.as_bytes()), diff(FILE.as_bytes()));
    }
}

#[test]
fn a_backup_has_the_declared_state() {
    let broker = Broker::builder().nodes(1).strict().start();
    let api = Api::of(&broker);
    fill(&api);
    let folder = TempDir::new().expect("a folder");
    let [file, data] =
        ["backup", "data"].map(|name| folder.path().join(name).display().to_string());
    run(&api, &format!("backup --to {file}"), "");
    let restored = run_cli(&["restore", "--from", &file, "--data", &data], "");
    assert_eq!(restored.code, 0, "{restored:?}");

    let new = Broker::builder().nodes(1).strict().data(&data).start();
    assert_eq!(run(&Api::of(&new), "get", ""), run(&api, "get", ""));
    new.connect(&login("c", "acme/u", "secret")).ping();
    assert_eq!(new.refuse(&login("c", "a.b/u", "secret")), BANNED);
    assert!(!new.log().contains("there is no user yet"));
}
