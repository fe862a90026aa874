//! Users, passwords and topic rules, without `--dev`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::wire::AckKind;
use bifrust_e2e::{
    Broker, Client, Connect, Filter, Packet, Publish, Received, VERSIONS, Version, Will,
};
use tempfile::TempDir;

struct Users {
    folder: TempDir,
}

impl Users {
    fn new() -> Self {
        Self {
            folder: TempDir::new().expect("a folder"),
        }
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("users.toml")
    }

    /// Adds a user with all topics, or changes its password.
    fn add(&self, tenant: &str, user: &str, password: &str) {
        let file = self.file().display().to_string();
        let args = [
            "user",
            "add",
            "--file",
            &file,
            "--tenant",
            tenant,
            "--user",
            user,
            "--all-topics",
        ];
        let output = run_cli(&args, &format!("{password}\n"));
        assert_eq!(output.code, 0, "{output:?}");
        let said = output.stdout + &output.stderr;
        assert!(password.len() < 4 || !said.contains(password), "{said}");
    }

    /// Replaces the topic rules of a user of the tenant `default`, whose clients may use any id.
    fn rules(&self, user: &str, publish: &[&str], subscribe: &[&str]) {
        let file = self.file().display().to_string();
        let mut args = vec!["user", "add", "--file", &file, "--user", user];
        args.extend(["--keep-password", "--bind-client-id", "false"]);
        for (flag, nothing, filters) in [
            ("--publish", "--publish-nothing", publish),
            ("--subscribe", "--subscribe-nothing", subscribe),
        ] {
            args.extend(filters.iter().flat_map(|filter| [flag, filter]));
            args.extend(filters.is_empty().then_some(nothing));
        }
        let output = run_cli(&args, "");
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Replaces the file in one step, so that the broker never reads half of it.
    fn replace(&self, text: &str) {
        let temporary = self.folder.path().join("new");
        fs::write(&temporary, text).expect("written");
        fs::rename(temporary, self.file()).expect("renamed");
    }

    fn start(&self) -> Broker {
        Broker::builder()
            .strict()
            .config(config(&self.file()))
            .start()
    }
}

fn config(file: &Path) -> String {
    format!("[auth]\nfile = {:?}\n", file.display().to_string())
}

fn of(version: Version, id: &str, user: &str, password: &str) -> Connect {
    Connect::new(version, id).user(user).password(password)
}

/// Connects repeatedly until the code is the expected one: changes take effect within seconds.
fn eventually(broker: &Broker, connect: &Connect, expected: u8) -> Client {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let mut client = Client::dial(broker.tcp(), connect.version);
        let code = client.greet(connect);
        if code == expected {
            return client;
        }
        assert!(
            Instant::now() < deadline,
            "{code:#04x} and never {expected:#04x}"
        );
    }
}

#[test]
fn only_the_right_password_enters() {
    let users = Users::new();
    users.add("default", "alice", "wonder");
    users.add("acme", "bob", "builder");
    let broker = users.start();
    for version in VERSIONS {
        let (bad, unknown) = match version {
            Version::V3 => (0x04, 0x05),
            Version::V5 => (0x86, 0x87),
        };
        broker.connect(&of(version, "a", "alice", "wonder")).ping();
        broker
            .connect(&of(version, "b", "acme/bob", "builder"))
            .ping();
        let wrong = [
            of(version, "x", "alice", "wrong"),
            of(version, "x", "alice", ""),
            of(version, "x", "acme/alice", "wonder"),
            of(version, "x", "bob", "builder"),
            of(version, "x", "mallory", "wonder"),
            Connect::new(version, "x").user("alice"),
            Connect::new(version, "x"),
        ];
        for connect in wrong {
            let code = broker.refuse(&connect);
            assert!(code == bad || code == unknown, "{connect:?}: {code:#04x}");
        }
    }
}

#[test]
fn a_node_without_users_says_how_to_add_one() {
    let users = Users::new();
    let broker = users.start();
    for version in VERSIONS {
        broker.refuse(&Connect::new(version, "x"));
        broker.refuse(&of(version, "x", "alice", "wonder"));
    }
    let log = broker.log();
    let file = users.file().display().to_string();
    let line = log.lines().find(|line| line.contains("bifrust user add"));
    assert!(line.is_some_and(|line| line.contains(&file)), "{log}");
    // The command in the message works, without a restart.
    users.add("default", "alice", "wonder");
    eventually(&broker, &of(Version::V5, "x", "alice", "wonder"), 0).ping();
}

#[test]
fn users_change_while_it_runs() {
    let users = Users::new();
    users.add("default", "alice", "old");
    let broker = users.start();
    broker.connect(&of(Version::V5, "a", "alice", "old")).ping();
    users.add("default", "alice", "new");
    // Each node reads the file at its own time, so both passwords are tried on one node.
    let (node, deadline) = (broker.tcp(), Instant::now() + PATIENCE);
    let greet =
        |password| Client::dial(node, Version::V5).greet(&of(Version::V5, "a", "alice", password));
    while greet("new") != 0 {
        assert!(Instant::now() < deadline, "the new password is refused");
    }
    assert_eq!(greet("old"), 0x86);
    users.add("default", "carol", "c");
    eventually(&broker, &of(Version::V3, "c", "carol", "c"), 0).ping();
    users.replace("user = []\n");
    let deadline = Instant::now() + PATIENCE;
    loop {
        let mut client = Client::dial(broker.tcp(), Version::V5);
        if client.greet(&of(Version::V5, "a", "alice", "new")) != 0 {
            break;
        }
        assert!(Instant::now() < deadline, "a removed user still enters");
    }
}

#[test]
fn changed_users_and_rules_apply_to_connected_clients() {
    let users = Users::new();
    for user in ["gone", "changed", "ruled", "same"] {
        users.add("default", user, "p");
    }
    let broker = users.start();
    let of_all = |user: &str| {
        VERSIONS
            .map(|version| broker.connect(&of(version, &format!("{user}{version:?}"), user, "p")))
    };
    let [gone, changed, ruled] = ["gone", "changed", "ruled"].map(of_all);
    let mut same = broker.connect(&of(Version::V5, "same", "same", "p"));
    let mut kept = broker.connect(
        &Connect::persistent(Version::V5, "kept")
            .user("ruled")
            .password("p"),
    );
    let mut ruled = ruled.into_iter().collect::<Vec<_>>();
    for client in ruled.iter_mut().chain([&mut kept]) {
        client.subscribe("old", 1);
        client.subscribe("new", 1);
    }
    let file = users.file().display().to_string();
    let output = run_cli(&["user", "remove", "--file", &file, "--user", "gone"], "");
    assert_eq!(output.code, 0, "{output:?}");
    users.add("default", "changed", "another");
    users.rules("ruled", &[], &["new"]);
    for mut client in gone.into_iter().chain(changed) {
        client.expect_disconnect(0x87);
    }
    let deadline = Instant::now() + PATIENCE;
    while broker.numbers().event("SUB_ACTION_DISALLOW") < (ruled.len() + 1) as f64 {
        assert!(Instant::now() < deadline, "the old rules are still served");
    }
    same.publish(&Publish::new("old", "x").qos(1));
    same.publish(&Publish::new("new", "last").qos(1));
    for client in ruled.iter_mut().chain([&mut kept]) {
        assert_eq!(client.receive().text(), "last");
        client.expect_silence();
    }
}

#[test]
fn the_command_changes_only_what_it_is_told() {
    let users = Users::new();
    let file = users.file().display().to_string();
    let add = |password: &str, rules: &[&str]| {
        let base = ["user", "add", "--file", &file, "--user", "acme/dev"];
        let output = run_cli(&[&base, rules].concat(), password);
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout
    };
    assert_eq!(
        add("old", &["--subscribe", "a", "--subscribe", "b"]),
        "added acme/dev\n"
    );
    let broker = users.start();
    let mut client = broker.connect(&of(Version::V5, "c", "acme/dev", "old"));
    client.subscribe("a", 1);
    // If only the rules change, the connection stays.
    assert_eq!(add("old", &["--publish", "a"]), "changed acme/dev\n");
    let deadline = Instant::now() + PATIENCE;
    while client.publish(&Publish::new("a", "still there").qos(1)) == 0x87 {
        assert!(Instant::now() < deadline, "the rule does not count");
    }
    assert_eq!(client.publish(&Publish::new("b", "").qos(1)), 0x87);
    assert_eq!(client.receive().text(), "still there");
    // If only the password changes, the rules stay.
    add("new", &[]);
    let mut client = eventually(&broker, &of(Version::V5, "d", "acme/dev", "new"), 0);
    assert_eq!(client.publish(&Publish::new("b", "").qos(1)), 0x87);
    assert_eq!(client.subscribe_all(&[Filter::new("c", 0)]), [0x87]);
    // SCRAM stays allowed until it is turned off.
    let has_scram = || {
        std::fs::read_to_string(&file)
            .unwrap()
            .contains("\nscram = ")
    };
    for (option, is_there) in [(None, false), (Some("--scram"), true), (None, true)] {
        add("new", option.as_slice());
        assert_eq!(has_scram(), is_there, "{option:?}");
    }
    add("new", &["--no-scram"]);
    assert!(!has_scram());
    let output = run_cli(
        &["user", "remove", "--file", &file, "--user", "acme/dev"],
        "",
    );
    assert_eq!(output.stdout, "removed acme/dev\n");
}

#[test]
fn a_broken_users_file_keeps_the_last_good_one() {
    let users = Users::new();
    users.add("default", "alice", "wonder");
    let broker = users.start();
    users.replace("[[user]]\nthis is = = broken");
    let deadline = Instant::now() + PATIENCE;
    while !broker.log().contains("users.toml:2") {
        assert!(
            Instant::now() < deadline,
            "no word of it:\n{}",
            broker.log()
        );
        broker
            .connect(&of(Version::V5, "a", "alice", "wonder"))
            .ping();
    }
}

#[test]
fn a_damaged_users_file_keeps_the_previous_users_and_rights() {
    let users = Users::new();
    let file = users.file().display().to_string();
    let add = ["user", "add", "--file", &file, "--user", "dev"];
    let rules = ["--publish", "allowed", "--subscribe", "allowed"];
    assert_eq!(run_cli(&[&add[..], &rules].concat(), "d").code, 0);
    let broker = users.start();
    let whole = fs::read_to_string(users.file()).expect("a users file");
    let (cut, _) = whole.split_once("publish = ").expect("rules");
    for (damaged, told) in [(cut, "its end is missing"), (" \n", "is missing or empty")] {
        fs::write(users.file(), damaged).expect("written");
        let deadline = Instant::now() + PATIENCE;
        while !broker.log().contains(told) {
            assert!(Instant::now() < deadline, "{told}? {}", broker.log());
        }
        let mut client = broker.connect(&of(Version::V5, "c", "dev", "d"));
        assert_eq!(client.publish(&Publish::new("secret", "x").qos(1)), 0x87);
        assert_eq!(client.subscribe_all(&[Filter::new("#", 0)]), [0x87]);
    }
    drop(broker);
    // A node that starts has no users from an earlier run.
    fs::write(users.file(), cut).expect("written");
    let node = Broker::builder().strict().config(config(&users.file()));
    let (status, log) = node.run_to_end();
    assert_eq!(status.code(), Some(2), "{log}");
    assert!(log.contains("its end is missing. Restore"), "{log}");
    let refused = run_cli(&add, "p");
    assert!(refused.stderr.contains("Restore the file"), "{refused:?}");
    assert_eq!(fs::read_to_string(users.file()).expect("there"), cut);
}

#[test]
fn topic_rules_bind_publishers() {
    let users = Users::new();
    users.add("default", "dev", "d");
    users.add("default", "all", "a");
    users.rules("dev", &["up/%u/%c/#"], &["down/%u/+"]);
    let broker = users.start();
    let mut watcher = broker.connect(&of(Version::V5, "watcher", "all", "a"));
    watcher.subscribe("#", 2);
    let mut five = broker.connect(&of(Version::V5, "c1", "dev", "d"));
    for qos in 1..=2 {
        assert_eq!(
            five.publish(&Publish::new("up/dev/c1/x", "yes").qos(qos)),
            0
        );
        assert_eq!(watcher.receive().text(), "yes");
        for topic in [
            "up/dev/c2/x",
            "up/other/c1/x",
            "up/dev",
            "down/dev/x",
            "$SYS/x",
        ] {
            assert_eq!(
                five.publish(&Publish::new(topic, "no").qos(qos)),
                0x87,
                "{topic}"
            );
        }
    }
    five.publish(&Publish::new("up/dev/c2/x", "no"));
    five.publish(&Publish::new("up/dev/c1/x", "last").qos(1));
    assert_eq!(watcher.receive().text(), "last");
    // ForbiddenPublishV3: the default is to close the connection, because 3.1.1 has no negative
    // acknowledgement.
    for qos in 0..=2 {
        let mut three = broker.connect(&of(Version::V3, "c1", "dev", "d"));
        three.send_publish(&Publish::new("up/dev/c2/x", "no").qos(qos));
        three.expect_closed();
    }
    watcher.expect_silence();
}

/// MQTT-4.3.3-9: a PUBREC with a failure ends the exchange, even if another connection began it.
#[test]
fn identifiers_refused_after_a_kill_are_free() {
    let users = Users::new();
    users.add("default", "dev", "d");
    let mut broker = users.start();
    let connect = |id: &str| {
        let connect = Connect::persistent(Version::V5, id);
        connect.user("dev").password("d")
    };
    broker.connect(&connect("reader")).subscribe("+", 2);
    let mut writer = broker.connect(&connect("writer"));
    let publish = Publish::new("forbidden later", "one").qos(2).id(7);
    writer.send_publish(&publish);
    writer.expect_ack(AckKind::Pubrec, 7);
    broker.kill();
    users.rules("dev", &["allowed"], &["+"]);
    broker.restart();
    let mut writer = broker.connect(&connect("writer"));
    assert_eq!(writer.publish(&publish.dup()), 0x87);
    assert_eq!(
        writer.publish(&Publish::new("allowed", "another").qos(2).id(7)),
        0
    );
    let mut reader = broker.connect(&connect("reader"));
    assert_eq!(reader.receive_texts(2), ["one", "another"]);
}

#[test]
fn topic_rules_bind_subscribers() {
    let users = Users::new();
    users.add("default", "dev", "d");
    users.rules("dev", &[], &["down/%c/#", "news/+"]);
    let broker = users.start();
    for version in VERSIONS {
        let mut client = broker.connect(&of(version, "c1", "dev", "d"));
        let refused = if version == Version::V5 { 0x87 } else { 0x80 };
        let cases = [
            ("down/c1/x", 1),
            ("down/c1/#", 2),
            ("down/c1/+", 0),
            ("news/today", 0),
            ("news/+", 0),
            ("down/c2/x", refused),
            ("down/+/x", refused), // wider than the rule
            ("news/#", refused),
            ("#", refused),
            ("down/#", refused),
        ];
        let filters: Vec<Filter> = cases
            .iter()
            .map(|(filter, code)| Filter::new(*filter, code % 3))
            .collect();
        let codes = client.subscribe_all(&filters);
        for ((filter, code), got) in cases.iter().zip(codes) {
            let granted = if *code < 3 { code % 3 } else { *code };
            assert_eq!(got, granted, "{filter}");
        }
    }
}

#[test]
fn placeholders_do_not_become_wildcards() {
    let users = Users::new();
    users.add("default", "dev", "d");
    users.rules("dev", &["up/%c/x"], &["down/%c/x"]);
    let broker = users.start();
    for id in ["+", "#", "a/b"] {
        let mut client = broker.connect(&of(Version::V5, id, "dev", "d"));
        for topic in ["up/other/x", "up/a/x"] {
            assert_eq!(
                client.publish(&Publish::new(topic, "no").qos(1)),
                0x87,
                "{id}"
            );
        }
        assert_eq!(
            client.subscribe_all(&[Filter::new("down/+/x", 0)]),
            [0x87],
            "{id}"
        );
    }
}

#[test]
fn wills_are_checked_when_they_are_published() {
    let users = Users::new();
    users.add("default", "dev", "d");
    users.add("default", "all", "a");
    users.rules("dev", &["allowed"], &[]);
    let broker = users.start();
    let mut watcher = broker.connect(&of(Version::V5, "watcher", "all", "a"));
    watcher.subscribe("#", 1);
    for version in VERSIONS {
        let dying = of(version, "dying", "dev", "d");
        broker
            .connect(&dying.clone().will(Will::new("forbidden", "no").qos(1)))
            .cut();
        broker
            .connect(&dying.will(Will::new("allowed", "yes").qos(1)))
            .cut();
        assert_eq!(watcher.receive().text(), "yes");
    }
    watcher.expect_silence();
    let refused = "bifrust_messages_dropped_total{reason=\"will_refused\"}";
    broker.wait_metric(refused, VERSIONS.len() as f64);
}

#[test]
fn many_password_logins_do_not_delay_connected_clients() {
    let users = Users::new();
    users.add("default", "alice", "wonder");
    // Holds even if a hundred TLS handshakes and hashes take long on this machine.
    let patient = "[limits]\nconnect_timeout_seconds = 300\n";
    let broker = Broker::builder()
        .strict()
        .config(config(&users.file()) + patient)
        .start();
    let mut steady = broker.connect(&of(Version::V5, "steady", "alice", "wonder"));
    let dial = |_| Client::dial(broker.tcp(), Version::V5);
    let mut waiting: Vec<Client> = (0..100).map(dial).collect();
    for (index, client) in waiting.iter_mut().enumerate() {
        // Wrong passwords are never cached: each costs a hash.
        client.send(&of(Version::V5, "x", "alice", &format!("wrong {index}")).encode());
    }
    for _ in 0..20 {
        steady.ping();
    }
    // These answers did not wait for all the hashes.
    let is_refused = |packet| matches!(packet, Packet::Connack { code, .. } if code >= 0x80);
    waiting.retain_mut(
        |client| match client.poll(Instant::now() + Duration::from_millis(1)) {
            Received::TimedOut => true,
            Received::Packet(packet) => {
                assert!(is_refused(packet));
                false
            }
            Received::Closed => panic!("no answer"),
        },
    );
    assert!(
        !waiting.is_empty(),
        "hashes were made before pings were answered"
    );
    for mut client in waiting {
        assert!(is_refused(client.next_packet()));
    }
}

#[test]
fn an_empty_user_name_is_none_where_anonymous_clients_are_let_in() {
    let users = Users::new();
    users.add("default", "alice", "wonder");
    let empty = |version, id: &str| Connect::new(version, id).user("");
    let strict = users.start();
    assert_eq!(strict.refuse(&empty(Version::V5, "a").password("")), 0x86);
    users.add("default", "anonymous", "unused");
    let both = "[listen]\nauth = [\"password\", \"anonymous\"]\n";
    let broker = Broker::builder()
        .strict()
        .config(config(&users.file()) + both)
        .start();
    for version in VERSIONS {
        broker.connect(&Connect::new(version, "none")).ping();
        broker.connect(&empty(version, "empty")).ping();
        broker.connect(&empty(version, "both").password("")).ping();
        broker.connect(&of(version, "c", "alice", "wonder")).ping();
        let code = if version == Version::V5 { 0x86 } else { 0x04 };
        assert_eq!(broker.refuse(&of(version, "c", "alice", "")), code);
    }
}

#[test]
fn user_command_says_what_is_wrong() {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml").display().to_string();
    let base = [
        "user",
        "add",
        "--file",
        &file,
        "--user",
        "u",
        "--all-topics",
        "--tenant",
    ];
    let output = run_cli(&[&base[..], &["not/a tenant"]].concat(), "p\n");
    assert!(
        output.code != 0 && output.stderr.contains("not/a tenant"),
        "{output:?}"
    );
    let output = run_cli(&[&base[..], &["default"]].concat(), "");
    assert!(output.code != 0, "an empty password is none: {output:?}");
    assert!(!Path::new(&file).exists());
    let output = run_cli(&[&base[..], &["default"]].concat(), "p\n");
    assert_eq!(output.code, 0, "{output:?}");
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &fs::metadata(&file).expect("the file").permissions(),
    );
    assert_eq!(mode & 0o077, 0, "hashes are for the owner's eyes: {mode:o}");
}
