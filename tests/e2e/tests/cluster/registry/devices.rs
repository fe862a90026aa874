//! Devices with a user each: generated secrets, changes of passwords, shared proofs, bound ids and limited connections.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Api, Broker, Client, Connect, nodes};
use serde_json::Value;

use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, code, login, run, until};

const ID_NOT_VALID: u8 = 0x85;
const TAKEN_OVER: u8 = 0x8E;
const QUOTA_EXCEEDED: u8 = 0x97;

const IMPORT: &str = "user import - --tenant acme --all-topics";

fn three() -> (Broker, [Api; 3]) {
    let cluster = Broker::builder().nodes(3).strict().start();
    let all = [0, 1, 2].map(|node| cluster.node(node));
    nodes::wait_for_all(&all, START_WITHIN, "the current version", |it| {
        it["may_fail"] == 1 && it["version"] == bifrust_versions::CURRENT
    });
    let apis = [0, 1, 2].map(|node| Api::at(cluster.api_of(node)));
    (cluster, apis)
}

/// Connects once the node has learnt of the user.
#[track_caller]
fn connect_at(node: SocketAddr, connect: &Connect) -> Client {
    let mut accepted = None;
    until("the client is accepted", || {
        let mut client = Client::dial(node, connect.version);
        accepted = (client.greet(connect) == 0).then_some(client);
        accepted.is_some()
    });
    accepted.expect("the wait has ended")
}

/// Runs an import that generates secrets, and returns the secrets in the order of the names.
fn generate_secrets(api: &Api, folder: &Path, flags: &str, names: &str) -> Vec<String> {
    let file = folder.join("secrets.csv");
    let command = format!("{IMPORT}{flags} --generate-secrets {}", file.display());
    run(api, &command, names);
    let text = fs::read_to_string(file).expect("the file of secrets");
    let lines = text.lines().skip(1).filter_map(|it| it.rsplit_once(','));
    lines.map(|(_, secret)| secret.to_owned()).collect()
}

/// Waits until `user old-passwords` lists these users, with these numbers of connections.
#[track_caller]
fn wait_for_old_passwords(api: &Api, expected: &[(&str, u64)]) {
    let is_expected = |(user, (name, count)): (&Value, &(&str, u64))| {
        user["name"] == *name && user["connections"] == *count
    };
    until(&format!("the list has {expected:?}"), || {
        let listed = api.cli_json(&["user", "old-passwords", "--tenant", "acme"]);
        let listed = listed.as_array().expect("a list");
        listed.len() == expected.len() && listed.iter().zip(expected).all(is_expected)
    });
}

#[test]
fn a_fleet_changes_all_passwords_and_only_clients_with_an_old_one_are_disconnected() {
    let (cluster, apis) = three();
    let at = [0, 1, 2].map(|node| cluster.tcp_of(node));
    let pump = |password: &str| login("pump", "acme/pump", password);
    let valve = |id: &str, password: &str| login(id, "acme/valve", password);
    run(&apis[0], IMPORT, "user_id,password\npump,old\nvalve,old\n");
    let mut early = connect_at(at[1], &pump("old"));
    let mut valves = vec![connect_at(at[1], &valve("v1", "old"))];

    let (names, flags) = ("user_id\npump\nvalve\n", " --replace --keep-old-passwords");
    let secrets = generate_secrets(&apis[0], cluster.home(), &format!("{flags} 7d"), names);
    assert_eq!(secrets.len(), 2);
    wait_for_old_passwords(&apis[2], &[("pump", 1), ("valve", 1)]);
    valves.push(connect_at(at[2], &valve("v2", "old")));
    early.ping();
    let mut moved = connect_at(at[1], &pump(&secrets[0]));
    early.expect_disconnect(TAKEN_OVER);
    wait_for_old_passwords(&apis[0], &[("valve", 2)]);

    let end = format!("{IMPORT}{flags} 0");
    let ended = apis[2].cli(&Vec::from_iter(end.split(' ')), names);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(
        ended.stderr.contains("their old one ends at once"),
        "{ended:?}"
    );
    assert!(!ended.stderr.contains("To undo"), "{ended:?}");
    for client in &mut valves {
        client.expect_disconnect(NOT_AUTHORIZED);
    }
    for node in at {
        until("the old password is refused", || {
            code(node, &valve("probe", "old")) == WRONG_PASSWORD
        });
        connect_at(node, &valve("new", &secrets[1]));
    }
    wait_for_old_passwords(&apis[1], &[]);
    moved.ping();
}

/// The contents of a file, or of all files below a folder. The node may delete a file meanwhile.
fn contents(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| contents(&it.path())).collect(),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned(),
    }
}

#[test]
fn a_secret_is_shown_once_and_is_in_no_log_export_backup_or_data_folder() {
    let config = "[log]\nlevel = \"debug\"\n";
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    let api = Api::of(&broker);
    let single = run(
        &api,
        "user add --user acme/pump --generate-secret --all-topics",
        "",
    );
    let imported = generate_secrets(&api, broker.home(), "", "user_id\nvalve\n");
    let secrets = [single.trim_end(), imported[0].as_str()];
    broker.connect(&login("pump", "acme/pump", secrets[0]));
    broker.connect(&login("valve", "acme/valve", secrets[1]));
    let swapped = login("c", "acme/pump", secrets[1]);
    assert_eq!(broker.refuse(&swapped), WRONG_PASSWORD);

    let audit = || api.get("/v1/audit?limit=1000").text();
    until("the audit log has both users", || {
        ["pump", "valve"].iter().all(|name| audit().contains(name))
    });
    let backup = broker.home().join("backup");
    run(&api, &format!("backup --to {}", backup.display()), "");
    let export = run(&api, "user export --tenant acme --with-hashes", "");
    let stored = [
        ("export", export.clone()),
        ("state", run(&api, "get", "")),
        ("backup", contents(&backup)),
        ("data folder", contents(broker.data())),
    ];
    // The search would find a secret, because it finds a hash.
    let (_, hash) = export.split_once("$secret$").expect("a hash");
    for (place, text) in &stored {
        assert!(text.contains(&hash[8..24]), "the {place} lacks the hash");
    }
    let shown = [
        ("log", broker.log()),
        ("audit log", audit()),
        ("report", api.get("/v1/tenants/acme/user-import").text()),
        ("list", api.get("/v1/tenants/acme/users").text()),
    ];
    for (place, text) in stored.iter().chain(&shown) {
        let has_secret = secrets.iter().any(|it| text.contains(&it[8..24]));
        assert!(!has_secret, "the {place} has a secret");
    }

    run(&api, "user import - --tenant copy", &export);
    connect_at(broker.tcp(), &login("pump", "copy/pump", secrets[0]));
}

/// How often the hashing threads have gone to sleep, once all of them sleep. Each check in their queue wakes them.
fn sleeps_of_hashing_threads(node: &Broker) -> u64 {
    let mut threads = Vec::<String>::new();
    until("the hashing threads sleep", || {
        let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the node runs");
        let all = tasks.filter_map(|it| fs::read_to_string(it.ok()?.path().join("status")).ok());
        threads = all
            .filter(|it| it.starts_with("Name:\tpassword-"))
            .collect();
        threads.iter().all(|it| it.contains("State:\tS"))
    });
    let lines = threads.iter().flat_map(|it| it.lines());
    let counts = lines.filter_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
    counts
        .map(|it| it.trim().parse::<u64>().expect("a number"))
        .sum()
}

#[test]
fn a_restarted_node_does_not_hash_a_password_that_another_node_has_verified() {
    let (mut cluster, apis) = three();
    let users = "user_id,password\nknown,first\nunseen,second\n";
    run(&apis[0], IMPORT, users);
    let known = login("known", "acme/known", "first");
    connect_at(cluster.tcp_of(0), &known).disconnect();
    cluster.kill_and_restart(2, |_| {});

    let (node, at) = (cluster.node(2), cluster.tcp_of(2));
    let before = sleeps_of_hashing_threads(node);
    connect_at(at, &known);
    assert_eq!(sleeps_of_hashing_threads(node), before);
    connect_at(at, &login("unseen", "acme/unseen", "second"));
    assert!(sleeps_of_hashing_threads(node) > before);
    let wrong = login("known", "acme/known", "second");
    assert_eq!(code(at, &wrong), WRONG_PASSWORD);
}

#[test]
fn the_connections_of_a_user_are_counted_on_all_nodes() {
    let (cluster, apis) = three();
    let (api, at) = (&apis[0], [0, 1, 2].map(|node| cluster.tcp_of(node)));
    run(api, "tenant create acme", "");
    // A node that knows the user also knows the setting.
    run(api, "tenant set acme --setting MaxUserConnections=2", "");
    let secret = run(
        api,
        "user add --user acme/pump --generate-secret --all-topics",
        "",
    );
    let pump = |id: &str| login(id, "acme/pump", secret.trim_end());
    let mut first = connect_at(at[0], &pump("a"));
    let second = connect_at(at[1], &pump("b"));
    let expect_limit = |node: SocketAddr| {
        until("a third client is refused", || {
            code(node, &pump("c")) == QUOTA_EXCEEDED
        });
    };
    expect_limit(at[2]);

    let mut moved = connect_at(at[2], &pump("a"));
    first.expect_disconnect(TAKEN_OVER);
    expect_limit(at[0]);
    second.disconnect();
    connect_at(at[0], &pump("c"));
    moved.ping();
}

#[test]
fn a_role_with_the_client_id_in_a_rule_says_whether_it_binds_ids() {
    let broker = Broker::builder().nodes(1).strict().start();
    let api = Api::of(&broker);
    run(&api, "tenant create acme", "");
    run(&api, "role set pumps --tenant acme --publish up/%u", "");
    let with_id = "role set pumps --tenant acme --publish up/%c";
    crate::registry::fails(&api, with_id, "", "a rule has %c");
    run(&api, &format!("{with_id} --bind-client-id false"), "");
    let add = "user add --user acme/pump-7 --generate-secret --role pumps";
    let secret = run(&api, add, "");
    let pump = |id: &str| login(id, "acme/pump-7", secret.trim_end());
    let [mut own, mut posing] = ["pump-7", "pump-8"].map(|id| broker.connect(&pump(id)));

    run(
        &api,
        "role set pumps --tenant acme --bind-client-id true",
        "",
    );
    posing.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(broker.refuse(&pump("pump-8")), ID_NOT_VALID);
    broker.connect(&pump("pump-7/second")).ping();
    own.ping();
    for (flags, code) in [
        ("--client-id pump-8", 1),
        ("--client-id pump-7/second", 0),
        ("--publish up/pump-7", 0),
    ] {
        let test = format!("auth test --user acme/pump-7 {flags}");
        let tested = api.cli(&Vec::from_iter(test.split(' ')), secret.trim_end());
        let names_binding = tested.stdout.contains("BindClientIds");
        assert_eq!(
            (tested.code, names_binding),
            (code, code == 1),
            "{tested:?}"
        );
    }
}
