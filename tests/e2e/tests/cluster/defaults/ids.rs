//! Whose client id a device may use, the wills of devices that are locked out, and who can read a data folder.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bifrust_e2e::authority::Authority;
use bifrust_e2e::{Broker, Client, Connect, Publish, Will};
use serde_json::json;
use tempfile::TempDir;

use super::start;
use crate::registry::{NOT_AUTHORIZED, code, fails, login, run, until};
use crate::self_service::{KEY, SECRET, Service, issue, proved, token};

on_one_node_and_three!(
    a_rule_with_the_id_does_not_open_the_topics_of_an_absent_device,
    nobody_takes_the_id_of_a_bound_user,
    a_new_ca_binds_ids,
    a_banned_device_has_no_will,
    a_revoked_device_has_no_will,
    a_folder_from_mkdir_shows_nothing_to_other_users,
);

const ID_NOT_VALID: u8 = 0x85;
const HOST: &str = "acme.mqtt.test";
const REFUSED_WILLS: &str = "bifrust_messages_dropped_total{reason=\"will_refused\"}";

fn a_rule_with_the_id_does_not_open_the_topics_of_an_absent_device(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    let add = "user add --user pump-7 --publish devices/%c/up --subscribe devices/%c/#";
    let with_id = |node, id| code(broker.tcp_of(node), &login(id, "pump-7", "pw"));
    let unsaid = api.cli(&Vec::from_iter(add.split(' ')), "pw");
    assert_ne!(with_id(0, "pump-8"), 0, "pump-7 has the id of pump-8");
    assert!(unsaid.stderr.contains("--bind-client-id"), "{unsaid:?}");

    run(&api, &format!("{add} --bind-client-id true"), "pw");
    until("the user", || with_id(nodes - 1, "pump-7") == 0);
    assert_eq!(with_id(nodes - 1, "pump-8"), ID_NOT_VALID);

    let mut unbound = api.get("/v1/state").ok();
    unbound["tenants"]["default"]["users"]["pump-7"]["bind_client_id"] = false.into();
    let difference = run(&api, "diff -f -", &unbound.to_string());
    assert!(difference.contains("bind_client_id"), "{difference}");
    run(&api, "apply -f -", &unbound.to_string());
    until("a fleet shares the login", || {
        with_id(nodes - 1, "pump-8") == 0
    });
    let state = api.get("/v1/state").ok();
    assert_eq!(
        state["tenants"]["default"]["users"]["pump-7"]["bind_client_id"],
        false
    );
    run(&api, "diff --exit-code --prune -f -", &state.to_string());
}

fn nobody_takes_the_id_of_a_bound_user(nodes: usize) {
    let (broker, api) = start(Broker::builder().strict(), nodes);
    run(&api, "tenant create acme", "");
    run(
        &api,
        "role set pumps --tenant acme --publish up/%c --bind-client-id true",
        "",
    );
    run(&api, "user add --user acme/pump-8 --role pumps", "pw");
    run(&api, "user add --user acme/app --publish app", "pw");
    let with_id = |user, id| code(broker.tcp_of(nodes - 1), &login(id, user, "pw").expiry(60));
    until("the users", || with_id("acme/app", "pump-80") == 0);
    for id in ["pump-8", "pump-8/second"] {
        assert_eq!(with_id("acme/app", id), ID_NOT_VALID, "app has the id {id}");
        assert_eq!(
            with_id("acme/pump-8", id),
            0,
            "pump-8 is locked out of {id}"
        );
    }
}

#[test]
fn a_declared_user_keeps_the_binding_of_the_user_that_it_hides() {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml");
    let user = "[[user]]\ntenant = 'default'\nname = 'pump'\npassword = 'none'\npublish = ['up/%c']\nbind_client_id = true\n";
    let users = ["pump", "valve", "fleet"].map(|name| user.replace("pump", name));
    fs::write(&file, users.concat()).expect("the file is written");
    let (_broker, api) = start(
        Broker::builder()
            .strict()
            .config(format!("[auth]\nfile = {file:?}\n")),
        1,
    );
    let hash = "$2b$04$abcdefghijklmnopqrstuu3C6u2sQjFttrT16nmXgxlk/de0mfCmu";
    let document = json!({"tenants": {"default": {"users": {
        "pump": {"password_hash": hash},
        "valve": {"password_hash": hash, "publish": ["up"], "subscribe": []},
        "fleet": {"password_hash": hash, "bind_client_id": false},
    }}}});
    run(&api, "apply -f -", &document.to_string());
    for (name, is_bound) in [("pump", true), ("valve", true), ("fleet", false)] {
        let user = api.get(&format!("/v1/tenants/default/users/{name}")).ok();
        assert_eq!(
            (&user["source"], &user["bind_client_id"]),
            (&json!("registry"), &json!(is_bound)),
            "{name}"
        );
    }
}

#[test]
fn each_tool_says_that_a_slash_in_the_id_keeps_a_rule_from_allowing() {
    let (broker, api) = start(Broker::builder().strict(), 1);
    let add = "user add --user pump --publish up/%c --bind-client-id true";
    run(&api, add, "pw");
    let mut pump = broker.connect(&login("pump/1", "pump", "pw"));
    let publish = Publish::new("up/pump/1", "").qos(1);
    assert_eq!(pump.publish(&publish), NOT_AUTHORIZED);
    let says_why = |command: &str| {
        let output = api.cli(&Vec::from_iter(command.split(' ')), "pw");
        (output.stdout + &output.stderr).contains("%u")
    };
    let test = "auth test --user pump --publish up/other --client-id";
    assert!(says_why(&format!("{test} pump/1")) && !says_why(&format!("{test} pump")));
    assert!(says_why("user rights --user pump"));
    until("explain names the cause", || {
        says_why("explain client pump/1")
    });
}

#[test]
fn an_import_says_for_each_user_whether_its_ids_are_bound() {
    let (broker, api) = start(Broker::builder().strict(), 1);
    let file = "user_id,password,publish,bind_client_id\npump,pw,up/%c,TRUE\nfleet,pw,up/%c,";
    let refused = api.cli(&["user", "import", "-"], file);
    assert!(
        refused.code > 0 && format!("{refused:?}").contains("a rule has %c"),
        "{refused:?}"
    );
    run(&api, "user import -", &format!("{file}no"));
    let codes = ["pump", "fleet"].map(|user| code(broker.tcp(), &login("other", user, "pw")));
    assert_eq!(codes, [ID_NOT_VALID, 0]);
}

#[test]
fn an_authenticator_of_the_config_says_whether_it_binds_ids() {
    let config = format!(
        "[listen]\nauth = ['tokens']\n[auth.jwt.tokens]\nsecret = {SECRET:?}\npublish = ['up/%c']\nsubscribe = []\n"
    );
    let (status, log) = Broker::builder().strict().config(&config).run_to_end();
    assert!(!status.success() && log.contains("a rule has %c"), "{log}");

    let (broker, _) = start(
        Broker::builder()
            .strict()
            .config(config + "bind_client_id = true\n"),
        1,
    );
    let codes =
        ["bob/1", "eve"].map(|id| code(broker.tcp(), &login(id, "bob", &token(SECRET, json!({})))));
    assert_eq!(codes, [0, ID_NOT_VALID]);
}

#[test]
fn an_authenticator_of_a_tenant_says_whether_it_binds_ids() {
    let service = Service::with(1, KEY, "");
    let api = &service.operator;
    run(api, "tenant create acme", "");
    let set = "authenticator set tokens --tenant acme";
    let fields = json!({"kind": "jwt", "secret": SECRET, "publish": [], "subscribe": []});
    api.put("/v1/tenants/acme/methods/tokens", &fields).ok();
    fails(api, &format!("{set} --publish up/%c"), "", "a rule has %c");
    for (is_bound, expected) in [(false, None), (true, Some(ID_NOT_VALID))] {
        run(
            api,
            &format!("{set} --publish up/%c --bind-client-id {is_bound}"),
            "",
        );
        let connect = login("eve", "bob", &token(SECRET, json!({})));
        until("the authenticator", || {
            service.connect(0, HOST, None, &connect).err() == expected
        });
    }
}

/// Registers a CA of `acme` that says nothing about client ids, and waits until the last node has it.
fn service_with_ca(nodes: usize) -> (Service, Authority) {
    let (service, devices) = (Service::with(nodes, KEY, ""), Authority::new("devices"));
    let api = &service.operator;
    run(api, "tenant create acme", "");
    let mut fields = proved(api, "acme", &devices);
    fields
        .as_object_mut()
        .expect("fields")
        .remove("bind_client_id");
    api.put("/v1/tenants/acme/authorities/devices", &fields)
        .ok();
    let first = issue(&devices, "first", 100);
    until("the CA", || {
        (service.connect(nodes - 1, HOST, Some(&first), &Connect::v5("first"))).is_ok()
    });
    (service, devices)
}

fn a_new_ca_binds_ids(nodes: usize) {
    let (service, devices) = service_with_ca(nodes);
    let pump = issue(&devices, "pump-7", 1);
    let connected = service.connect(nodes - 1, HOST, Some(&pump), &Connect::v5("pump-8"));
    assert_eq!(
        connected.err(),
        Some(ID_NOT_VALID),
        "pump-7 has the id of pump-8"
    );
}

/// A client with a will, which waits for this delay or for the end of its session.
fn with_will(id: &str, delay_seconds: u32) -> Connect {
    let will = Will::new("wills", id).qos(1).delay(delay_seconds);
    Connect::v5(id).expiry(delay_seconds).will(will)
}

/// `lock_out` bans or revokes the clients `online` and `absent`, and ends their sessions.
fn expect_no_will(
    broker: &Broker,
    connect: impl Fn(&str, &Connect) -> Client,
    lock_out: impl FnOnce(),
) {
    let mut watcher = connect("watcher", &Connect::v5("watcher"));
    watcher.subscribe("wills", 1);
    connect("absent", &with_will("absent", 3600)).cut();
    let mut online = connect("online", &with_will("online", 0));
    lock_out();
    online.expect_disconnect(NOT_AUTHORIZED);

    connect("other", &with_will("other", 0)).cut();
    assert_eq!(
        watcher.receive().text(),
        "other",
        "the will of a device that is locked out"
    );
    broker.wait_metric(REFUSED_WILLS, 2.0);
    watcher.expect_silence();
}

fn a_banned_device_has_no_will(nodes: usize) {
    let (broker, api) = start(Broker::builder(), nodes);
    let connect = |id: &str, connect: &Connect| {
        let is_stolen = ["online", "absent"].contains(&id);
        let user = if is_stolen { "acme/stolen" } else { "acme/app" };
        broker.connect(&connect.clone().user(user))
    };
    expect_no_will(&broker, connect, || {
        run(
            &api,
            "ban set stolen --tenant acme --user stolen --end-sessions",
            "",
        );
    });
}

fn a_revoked_device_has_no_will(nodes: usize) {
    let (service, devices) = service_with_ca(nodes);
    let connect = |id: &str, connect: &Connect| {
        let serial = ["watcher", "other", "online", "absent"]
            .iter()
            .position(|it| *it == id);
        let device = issue(&devices, id, serial.expect("a known id") as u64 + 1);
        (service.connect(nodes - 1, HOST, Some(&device), connect)).expect("it is accepted")
    };
    expect_no_will(&service.broker, connect, || {
        let path = "/v1/tenants/acme/authorities/devices?end_sessions=true";
        let list = json!({"revocation_list": devices.revoke(&[3, 4])});
        service.operator.put(path, &list).ok();
    });
}

/// The files with content that the group or other users can read.
fn readable_by_others(path: &Path) -> Vec<PathBuf> {
    let metadata = fs::metadata(path).expect("it exists");
    let mode = metadata.permissions().mode();
    if metadata.is_dir() && mode & 0o011 != 0 {
        let entries = fs::read_dir(path).expect("a folder").flatten();
        return entries
            .flat_map(|it| readable_by_others(&it.path()))
            .collect();
    }
    let is_readable = metadata.is_file() && metadata.len() > 0 && mode & 0o044 != 0;
    Vec::from_iter(is_readable.then(|| path.to_owned()))
}

fn a_folder_from_mkdir_shows_nothing_to_other_users(nodes: usize) {
    let home = TempDir::new().expect("a folder");
    let data = home.path().join("data");
    // The node leaves the rights of a folder alone that has other entries, as a new file system does.
    fs::create_dir_all(data.join("lost+found")).expect("the folder is made");
    fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).expect("it is ours");
    let (mut broker, _) = start(Broker::builder().data(&data), nodes);
    let secret = Publish::new("wifi", "password").qos(1).retain();
    broker.connect(&Connect::v5("app")).publish(&secret);
    broker.terminate();
    assert_eq!(readable_by_others(&data), Vec::<PathBuf>::new());
}
