//! An upgrade keeps the topics of users and CAs without rules, takes only what `doctor` has named, and gives nobody more.

mod probes;
mod restores;

use std::fs;
use std::path::Path;

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::{Output, bifrust, previous_release};
use bifrust_e2e::nodes::{KEY, config, free_address, status, wait_formed};
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Version};
use bifrust_versions::PREVIOUS;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::probes::{BOTH, Case, HOST, Login, NOTHING, PUBLISH, Rights, SUBSCRIBE, Traffic};
use crate::registry::until;
use crate::released::release::assert_replicas_equal;
use crate::self_service::{self, SECRET, issue, proved, token};
use crate::version::{back_up, wait_for_current_version};

const DENIAL: &str = "[auth]\ndeny_without_rules = true\n";

/// The config of nodes with self-service and a TLS listener, whose files are in the folder.
fn shared_config(folder: &Path) -> String {
    Carrier::none_is_asked_for();
    let server = Authority::of_servers().issue(&Subject {
        hosts: &[HOST],
        ..Subject::default()
    });
    let ((cert, key), key_file) = (server.write(folder, "server"), folder.join("tenants.key"));
    fs::write(&key_file, self_service::KEY).expect("the folder is ours");
    format!(
        "[[listeners]]\nkind = \"tls\"\naddress = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\n\
         [self_service]\nenabled = true\nkey_file = {key_file:?}\n"
    )
}

fn add_tenant(api: &Api, name: &str) {
    api.post("/v1/tenants", &json!({"name": name})).ok();
}

/// `name` is `TENANT/USER`.
fn add_user(api: &Api, name: &str, mut fields: Value) -> Login {
    fields["generate_secret"] = true.into();
    let path = format!("/v1/tenants/{}", name.replace('/', "/users/"));
    let user = api.put(&path, &fields).ok();
    Login::with_password(name, user["secret"].as_str().expect("a secret"))
}

/// Returns a device of a new CA of the tenant `acme`.
fn add_authority(api: &Api, name: &str, publish: Value) -> Login {
    let authority = Authority::new(name);
    let mut fields = proved(api, "acme", &authority);
    (fields["publish"], fields["subscribe"]) = (publish, Value::Null);
    let path = format!("/v1/tenants/acme/authorities/{name}");
    api.put(&path, &fields).ok();
    Login::with_certificate(issue(&authority, &format!("device of {name}"), 1))
}

/// Stores a client for each row of the table of the upgrade. `is_closed` stands for `auth.deny_without_rules`.
fn add_cases(api: &Api, is_closed: bool) -> Vec<Case> {
    ["acme", "staff"].iter().for_each(|it| add_tenant(api, it));
    let default_role = json!({"default": true, "publish": ["t/#"]});
    api.put("/v1/tenants/staff/roles/all", &default_role).ok();
    let role = json!({"publish": ["t/#"], "subscribe": ["t/#"]});
    api.put("/v1/tenants/acme/roles/both", &role).ok();
    let method = json!({"kind": "jwt", "secret": SECRET});
    api.put("/v1/tenants/acme/methods/tokens", &method).ok();

    let open = |rights: Rights| if is_closed { rights } else { BOTH };
    let user = |name: &str, fields, before, after| {
        Case::new(
            &format!("user {name}"),
            add_user(api, name, fields),
            before,
            after,
        )
    };
    let authority = |name: &str, publish, after| {
        Case::new(
            &format!("CA acme/{name}"),
            add_authority(api, name, publish),
            BOTH,
            after,
        )
    };
    let bearer = |claims, after| {
        let login = Login::with_password("acme/bob", &token(SECRET, claims));
        Case::new("authenticator acme/tokens", login, BOTH, after)
    };
    vec![
        user("acme/open", json!({}), open(NOTHING), open(NOTHING)),
        user(
            "acme/sensor",
            json!({"publish": ["t/#"]}),
            open(PUBLISH),
            PUBLISH,
        ),
        user(
            "acme/screen",
            json!({"subscribe": ["t/#"]}),
            open(SUBSCRIBE),
            SUBSCRIBE,
        ),
        user("acme/narrow", role.clone(), BOTH, BOTH),
        user("acme/roleless", json!({"roles": []}), NOTHING, NOTHING),
        user("staff/member", json!({}), PUBLISH, PUBLISH),
        authority("devices", Value::Null, BOTH),
        authority("meters", json!(["t/#"]), PUBLISH),
        bearer(json!({}), NOTHING),
        bearer(json!({"publish": ["t/#"]}), PUBLISH),
        bearer(role, BOTH),
    ]
}

fn doctor(node: &Broker, config: &Path) -> Output {
    let [config, data] = [config, node.data()].map(|it| it.display().to_string());
    let files = ["doctor", "--config", &config, "--data", &data];
    let listeners = ["--tcp", "127.0.0.1:0", "--ws", "127.0.0.1:0"];
    Api::of(node).cli(&[&files[..], &listeners[..]].concat(), "")
}

/// Checks that `doctor` warns of exactly the cases that lose a right, also with a config that this program refuses.
fn check_doctor(node: &Broker, cases: &[Case], is_closed: bool) {
    let (own, refused) = (
        node.home().join("bifrust.toml"),
        node.home().join("refused.toml"),
    );
    let text = fs::read_to_string(&own).expect("the config");
    let text = text.replace(DENIAL, "") + "[settings]\nDenyUnnamedDirection = false\n";
    fs::write(&refused, text).expect("the folder is ours");
    for (config, code) in [(&own, 0), (&refused, 2)] {
        let output = doctor(node, config);
        assert_eq!(output.code, code, "{output:?}");
        let says = |word: &str, start: &str| {
            output
                .stdout
                .contains(&format!("{word:<8} upgrade: {start}"))
        };
        for case in cases {
            let loses = cases
                .iter()
                .any(|it| it.name == case.name && it.before != it.after);
            assert_eq!(
                says("warning", &format!("{} ", case.name)),
                loses,
                "{}: {output:?}",
                case.name
            );
        }
        assert!(
            says("ok", "CA acme/devices has no rules, and gets"),
            "{output:?}"
        );
        assert_eq!(
            says("ok", "user acme/open has no rules, and gets"),
            !is_closed,
            "{output:?}"
        );
        assert_eq!(
            output.stdout.contains("Keep that key"),
            is_closed,
            "{output:?}"
        );
        let dormant = "become dormant: t/# of acme/sensor. To add rules: `bifrust user add --tenant acme --user=sensor";
        assert_eq!(output.stdout.contains(dormant), !is_closed, "{output:?}");
    }
}

/// Leaves a persistent session of a user with this subscription.
fn subscribe(node: &Broker, login: &Login, filter: &str) {
    let (user, password) = login.credentials();
    let connect = Connect::persistent(Version::V5, user)
        .user(user)
        .password(password);
    let mut client = Client::connect(node.tcp(), &connect);
    client.subscribe(filter, 1);
    client.disconnect();
}

fn edit_config(node: &Broker, edit: impl FnOnce(String) -> String) {
    let path = node.home().join("bifrust.toml");
    let text = fs::read_to_string(&path).expect("the config");
    fs::write(&path, edit(text)).expect("the folder is ours");
}

fn upgrade(nodes: &mut [Broker; 3], number: usize, traffic: &Traffic) {
    traffic.avoid(number);
    if nodes[number].is_running() {
        nodes[number].terminate();
    }
    nodes[number].set_executable(bifrust());
    nodes[number].restart();
    traffic.visit(number, &nodes[number], true);
    wait_formed(&nodes.each_ref());
    traffic.wait_for_rounds();
}

/// Changes users through both programs, while only the first node is upgraded.
fn change_users(nodes: &[Broker; 3], traffic: &Traffic, is_closed: bool) {
    let (new, old) = (Api::of(&nodes[0]), Api::of(&nodes[2]));
    let open = if is_closed { NOTHING } else { BOTH };
    // The very first login at the upgraded node has the rights.
    let late = add_user(&old, "acme/late", json!({}));
    assert_eq!(late.first_rights_at(&nodes[0]), open);

    let fresh = add_user(&new, "acme/fresh", json!({"publish": ["t/#"]}));
    let demoted = add_user(&new, "acme/demoted", json!({"roles": ["both"]}));
    (new.put("/v1/tenants/acme/users/demoted", &json!({"roles": null}))).ok();
    let refusal = (new.put("/v1/tenants/staff/roles/all", &json!({"default": false}))).problem(409);
    assert!(refusal.contains("older program"), "{refusal}");
    for (login, rights) in [(late, open), (fresh, PUBLISH), (demoted, NOTHING)] {
        for node in nodes {
            until("the change", || login.rights_at(node) == Some(rights));
        }
        let name = login.credentials().0.to_owned();
        traffic.add(Case::new(&name, login, rights, rights));
    }
}

fn upgrade_under_traffic(is_closed: bool) {
    let folder = TempDir::with_prefix("bifrust-rights-").expect("a folder");
    let shared = shared_config(folder.path()) + if is_closed { DENIAL } else { "" };
    let addresses = [free_address(), free_address(), free_address()];
    let mut nodes = addresses.map(|address| {
        let builder = Broker::builder().strict().executable(&previous_release());
        let text = shared.clone() + &config(address, &addresses, Some(3), KEY);
        builder.api(free_address()).config(text).begin()
    });
    nodes.iter_mut().for_each(Broker::wait_ready);
    wait_formed(&nodes.each_ref());
    let cases = add_cases(&Api::of(&nodes[0]), is_closed);
    for node in &nodes {
        for case in &cases {
            until(&case.name, || {
                case.login.rights_at(node) == Some(case.before)
            });
        }
    }
    let open = cases[0].login.clone();
    if !is_closed {
        subscribe(&nodes[0], &open, "$share/g/$app/#");
        subscribe(&nodes[0], &cases[1].login, "t/#");
    }
    check_doctor(&nodes[0], &cases, is_closed);
    let traffic = Traffic::start(&nodes, cases);

    if is_closed {
        traffic.avoid(0);
        nodes[0].terminate();
        nodes[0].set_executable(bifrust());
        edit_config(&nodes[0], |text| text.replace(DENIAL, ""));
        assert!(nodes[0].try_restart().is_err(), "a start without the key");
        assert!(
            nodes[0]
                .log()
                .contains("has auth.deny_without_rules = true")
        );
        edit_config(&nodes[0], |text| text + DENIAL);
    }
    upgrade(&mut nodes, 0, &traffic);
    change_users(&nodes, &traffic, is_closed);
    assert_replicas_equal(&nodes[0]);
    let [backup, _] = back_up(&nodes[0], "acme");
    upgrade(&mut nodes, 1, &traffic);
    assert_eq!(status(&nodes[1])["version"], PREVIOUS);
    upgrade(&mut nodes, 2, &traffic);
    wait_for_current_version(&nodes);

    // From now on, a user without rules stays without them, also at a node that starts without the key.
    let api = Api::of(&nodes[0]);
    let stripped = add_user(&api, "acme/stripped", json!({"roles": ["both"]}));
    (api.put("/v1/tenants/acme/users/stripped", &json!({"roles": null}))).ok();
    for node in &nodes {
        until("the change", || stripped.rights_at(node) == Some(NOTHING));
    }
    traffic.add(Case::new("stripped", stripped, NOTHING, NOTHING));
    edit_config(&nodes[1], |text| text.replace(DENIAL, ""));
    upgrade(&mut nodes, 1, &traffic);
    let cases = traffic.stop();
    for filter in ["$SYS/#", "$events/#", "$app/+"] {
        assert_eq!(
            open.may_subscribe(&nodes[1], filter),
            !is_closed,
            "{filter}"
        );
    }
    assert!(!open.may_subscribe(&nodes[1], "$other/#"));
    assert_replicas_equal(&nodes[0]);

    // The backup of the half-upgraded cluster has the same rights, also for a node without the key.
    let mut restored = restores::new_node(&shared.replace(DENIAL, ""));
    restores::restore(&restored, &backup, &[]);
    drop(nodes);
    restored.restart();
    for case in cases.iter().filter(|it| it.name != "stripped") {
        assert_eq!(
            case.login.first_rights_at(&restored),
            case.after,
            "{}",
            case.name
        );
    }
}

#[test]
fn a_cluster_keeps_the_rights_that_doctor_has_not_named() {
    upgrade_under_traffic(false);
}

#[test]
fn users_that_deny_without_rules_has_closed_stay_closed() {
    upgrade_under_traffic(true);
}
