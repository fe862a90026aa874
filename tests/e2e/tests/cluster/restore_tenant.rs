//! One tenant of a backup is restored into a broker that serves clients.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{Output, START_WITHIN, bifrust, run_command};
use bifrust_e2e::wire::{Filter, Properties, Property};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version, nodes, tools};
use serde_json::Value;
use tempfile::TempDir;

const QUEUED: usize = 300;

fn of(tenant: &str, connect: &Connect) -> Connect {
    connect.clone().user(format!("{tenant}/user"))
}

fn kept(tenant: &str, client_id: &str) -> Connect {
    of(tenant, &Connect::persistent(Version::V5, client_id))
}

fn writer(broker: &Broker, tenant: &str) -> Client {
    broker.connect(&of(tenant, &Connect::v5("writer")))
}

fn store(client: &mut Client, publish: &Publish) {
    let code = client.publish(publish);
    assert!(code < 0x80, "{code:#04x}");
}

fn backup(broker: &Broker, home: &TempDir) -> PathBuf {
    let file = home.path().join("backup");
    let output = broker.run_cli(&[
        "backup",
        "--api",
        &broker.api().to_string(),
        "--to",
        file.to_str().expect("text"),
    ]);
    assert_eq!(output.code, 0, "{output:?}");
    file
}

fn restore(broker: &Broker, file: &Path, tenant: &str) -> Output {
    let mut command = Command::new(bifrust());
    command.args([
        "restore",
        "--tenant",
        tenant,
        "--api",
        &broker.api().to_string(),
    ]);
    run_command(command.arg("--from").arg(file), "")
}

fn restored(broker: &Broker, file: &Path, words: &[&str]) {
    let output = restore(broker, file, "acme");
    assert_eq!(output.code, 0, "{output:?}");
    for words in words {
        assert!(output.stderr.contains(words), "{words:?}: {output:?}");
    }
}

fn refused(output: &Output, words: &str) {
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stderr.contains(words), "{words:?}: {output:?}");
}

/// Asserts that these messages are retained for `state/#`.
fn has_states(broker: &Broker, tenant: &str, expected: &[&str]) {
    let mut client = broker.connect(&of(tenant, &Connect::v5("reader")));
    client.subscribe("state/#", 1);
    let mut found = client.receive_texts(expected.len());
    found.sort();
    assert_eq!(found, expected, "{tenant}");
    client.expect_silence();
}

/// A broker with sessions and retained messages of two tenants.
fn old_broker() -> Broker {
    fill(Broker::start())
}

fn fill(broker: Broker) -> Broker {
    for tenant in ["first", "acme"] {
        let mut worker = broker.connect(&kept(tenant, "worker"));
        let id = Properties(vec![Property::SubscriptionId(77)]);
        worker.subscribe_with(&[Filter::new("jobs/#", 2)], &id);
        worker.subscribe_with(
            &[Filter::new("state/#", 1).retain_as_published()],
            &Properties::default(),
        );
        worker.subscribe("$share/pool/shared", 1);
        worker.disconnect();
        for client_id in ["busy", "online"] {
            let mut client = broker.connect(&kept(tenant, client_id));
            client.subscribe("jobs/#", 1);
            client.disconnect();
        }
        let mut writer = writer(&broker, tenant);
        for number in 0..QUEUED {
            // More than 1 MiB for each session, so that its messages come in several pieces. The three sessions share each payload.
            let text = format!("{tenant} {number} {}", "x".repeat(11_000));
            let job = Publish::new(format!("jobs/{}", number % 3), text);
            store(&mut writer, &job.qos(1 + number as u8 % 2));
        }
        for state in ["a", "b"] {
            let message = Publish::new(format!("state/{state}"), format!("{state} old"));
            store(&mut writer, &message.qos(1).retain());
        }
        store(&mut writer, &Publish::new("shared", "of the group").qos(1));
    }
    broker
}

/// The number of a message of tenant `acme` from [`fill`].
fn number_of(job: &Publish) -> usize {
    let text = job.text();
    let number = text
        .strip_prefix("acme ")
        .and_then(|text| text.split(' ').next());
    number
        .and_then(|number| number.parse().ok())
        .expect("a number")
}

/// Receives `count` messages. Returns those of the session's own queue, and the texts of those of its group. Each of the
/// two queues has its own order.
fn receive_apart(worker: &mut Client, count: usize) -> (Vec<Publish>, Vec<String>) {
    let (of_group, own): (Vec<_>, Vec<_>) = (0..count)
        .map(|_| worker.receive())
        .partition(|message| message.topic == "shared");
    (own, of_group.iter().map(Publish::text).collect())
}

/// Number of ranges of a cluster.
fn leads(status: &Value) -> u64 {
    let nodes = status["nodes"].as_array().expect("a list").iter();
    nodes
        .map(|node| node["leads"].as_u64().expect("a number"))
        .sum()
}

#[test]
fn a_tenant_comes_back_into_a_cluster_that_serves_clients() {
    let home = TempDir::new().expect("a folder");
    let old = Broker::builder().nodes(3);
    let old = fill(old.env("BIFRUST_TEST_SPLIT_BYTES", "100000").start());
    let is_split = |status: &Value| leads(status) > 5;
    nodes::wait_for(&old, START_WITHIN, "sessions in several ranges", is_split);
    let file = backup(&old, &home);
    drop(old);

    let broker = Broker::builder().nodes(3).start();
    let retained = |topic, text| Publish::new(topic, text).qos(1).retain();
    // The tenant gets another number than it had.
    for tenant in ["x", "y", "z"] {
        store(&mut writer(&broker, tenant), &retained("state/a", tenant));
    }
    let mut writer = writer(&broker, "acme");
    store(&mut writer, &retained("state/b", "b new"));
    let mut busy = broker.connect(&kept("acme", "busy"));
    busy.subscribe("own", 1);
    // A transient session counts, too: its connection stays.
    let mut online = broker.connect(&of("acme", &Connect::v5("online")));
    online.subscribe("live", 1);

    let counts = "1 session with 3 subscriptions and 303 queued messages, 1 retained message";
    let existing = "2 sessions were left out: the client has one already";
    let newer = "1 retained message was left out: the topic has a newer one";
    restored(&broker, &file, &[counts, existing, newer]);
    let nothing = "0 sessions with 0 subscriptions and 0 queued messages";
    let existing = "3 sessions were left out";
    restored(&broker, &file, &[nothing, existing, newer]);

    // What was there is as before.
    store(&mut writer, &Publish::new("own", "1").qos(1));
    store(&mut writer, &Publish::new("live", "2").qos(1));
    assert_eq!(busy.receive().text(), "1", "no old message comes first");
    assert_eq!(online.receive().text(), "2");
    has_states(&broker, "acme", &["a old", "b new"]);
    // This tenant has the number that the other one had in the backup.
    has_states(&broker, "y", &["y"]);
    assert!(!broker.connect(&kept("y", "worker")).is_present);

    // Behind the old messages.
    store(&mut writer, &Publish::new("jobs/1", "acme 300 ").qos(1));
    store(&mut writer, &Publish::new("shared", "shared").qos(1));
    let worker = kept("acme", "worker");
    assert_eq!(broker.refuse(&worker.clone().user("acme/other")), 0x87);
    let mut worker = Client::connect(broker.tcp_of(2), &worker);
    assert!(worker.is_present);
    let (own, of_group) = receive_apart(&mut worker, QUEUED + 5);
    assert_eq!(of_group, ["of the group", "shared"]);
    let mut own = own.into_iter();
    let mut next = || own.next().expect("a message");
    for number in 0..=QUEUED {
        let job = next();
        assert_eq!(number_of(&job), number);
        assert_eq!(job.qos, 1 + number as u8 % 2);
        assert_eq!(job.properties.subscription_ids(), [77]);
        if number == QUEUED - 1 {
            // They were published behind these.
            let states = [next(), next()];
            assert!(states.iter().all(|state| state.retain), "an option");
            assert_eq!(states.map(|state| state.text()), ["a old", "b old"]);
        }
    }
    worker.expect_silence(); // No retained message comes again.
}

/// The whole queues of `worker` and of its group, each message once and in order.
fn has_whole_queue(worker: &mut Client) {
    let (own, of_group) = receive_apart(worker, QUEUED + 3);
    assert_eq!(of_group, ["of the group"]);
    let (jobs, states) = own.split_at(QUEUED);
    for (number, job) in jobs.iter().enumerate() {
        assert_eq!(number_of(job), number);
    }
    let states: Vec<_> = states.iter().map(Publish::text).collect();
    assert_eq!(states, ["a old", "b old"]);
    worker.expect_silence();
}

/// Starts a restore. Returns once the node has begun.
fn begin_restore(broker: &Broker, file: &Path) -> Child {
    let begun = "the restore of a tenant has started";
    let before = broker.log().matches(begun).count();
    let mut command = Command::new(bifrust());
    command.args(["restore", "--tenant", "acme", "--api"]);
    command
        .arg(broker.api().to_string())
        .arg("--from")
        .arg(file);
    let child = command.stderr(Stdio::null()).spawn().expect("it starts");
    let deadline = Instant::now() + START_WITHIN;
    while broker.log().matches(begun).count() == before {
        assert!(Instant::now() < deadline, "{}", broker.log());
        thread::sleep(Duration::from_millis(1));
    }
    child
}

#[test]
fn a_restore_is_repeated_after_its_node_was_killed() {
    let home = TempDir::new().expect("a folder");
    let file = backup(&old_broker(), &home);
    for (nodes, pause_ms) in [(1, 0), (1, 50), (1, 150), (3, 100)] {
        let mut broker = Broker::builder().nodes(nodes).start();
        let mut running = begin_restore(&broker, &file);
        thread::sleep(Duration::from_millis(pause_ms));
        broker.kill_and_restart(0, |_| {});
        let status = running.wait().expect("it ends");
        assert!(
            !status.success() || pause_ms > 0,
            "the node was killed too late"
        );
        restored(&broker, &file, &[]);
        let mut worker = broker.connect(&kept("acme", "worker"));
        assert!(
            worker.is_present,
            "{nodes} nodes, killed after {pause_ms} ms"
        );
        has_whole_queue(&mut worker);
    }
}

#[test]
fn a_killed_command_leaves_no_part_of_a_session() {
    let home = TempDir::new().expect("a folder");
    let file = backup(&old_broker(), &home);
    let broker = Broker::start();
    let mut running = begin_restore(&broker, &file);
    thread::sleep(Duration::from_millis(30));
    running.kill().expect("our child");
    running.wait().expect("it ends");
    let deadline = Instant::now() + START_WITHIN;
    loop {
        let output = restore(&broker, &file, "acme");
        if output.code == 0 {
            break;
        }
        refused(&output, "another restore is running");
        assert!(Instant::now() < deadline, "{}", broker.log());
        thread::sleep(Duration::from_millis(500));
    }
    has_whole_queue(&mut broker.connect(&kept("acme", "worker")));
}

#[test]
fn messages_of_qos_0_come_back_if_the_tenant_queues_them() {
    let home = TempDir::new().expect("a folder");
    let start = || Broker::builder().setting("QoS0OfflineQueue", true).start();
    let old = start();
    let mut client = old.connect(&kept("acme", "worker"));
    client.subscribe("jobs", 1);
    client.disconnect();
    let mut writer = writer(&old, "acme");
    for number in 0..20_u8 {
        let job = Publish::new("jobs", number.to_string());
        store(&mut writer, &job.qos(number % 2));
    }
    writer.ping(); // Behind the last message.
    let file = backup(&old, &home);
    let broker = start();
    let counts = "1 session with 1 subscription and 20 queued messages";
    restored(&broker, &file, &[counts]);
    let mut client = broker.connect(&kept("acme", "worker"));
    let received: Vec<_> = (0..20).map(|_| client.receive()).collect();
    for qos in 0..=1 {
        let of_qos = received.iter().filter(|job| job.qos == qos);
        let expected = (qos..20).step_by(2).map(|number| number.to_string());
        assert!(of_qos.map(Publish::text).eq(expected), "{received:?}");
    }
    // Without the setting, they are left out.
    let output = restore(&Broker::start(), &file, "acme");
    assert!(
        output.stderr.contains("10 queued messages were left out"),
        "{output:?}"
    );
}

#[test]
fn a_restore_that_is_not_possible_names_the_reason() {
    let home = TempDir::new().expect("a folder");
    let old = Broker::start();
    for tenant in ["acme", "first"] {
        store(
            &mut writer(&old, tenant),
            &Publish::new("state/a", tenant).qos(1).retain(),
        );
    }
    let file = backup(&old, &home);
    let mut broker = Broker::start();
    refused(
        &restore(&broker, &file, "nobody"),
        "no tenant nobody; its tenants are: acme, first",
    );
    refused(
        &restore(&broker, Path::new("-"), "acme"),
        "use a file instead of stdin",
    );
    refused(
        &restore(&broker, &home.path().join("none"), "acme"),
        "No such file",
    );
    assert_eq!(restore(&broker, &file, "not a name").code, 2);

    let whole = fs::read(&file).expect("a backup");
    let wrong = home.path().join("wrong");
    let mut flipped = whole.clone();
    flipped[whole.len() - 30] ^= 1;
    for (bytes, words) in [
        (&flipped[..], "is damaged"),
        (&whole[..whole.len() - 1], "the backup is cut off after"),
        (&[&whole[..], b"x"].concat(), "more bytes after its end"),
        (b"#!/bin/sh\nexit 0\n", "not a backup made by BifRust"),
    ] {
        fs::write(&wrong, bytes).expect("written");
        refused(&restore(&broker, &wrong, "acme"), words);
    }
    assert_eq!(
        broker.metric("bifrust_retain_topics"),
        0.0,
        "nothing was stored"
    );

    let place = TempDir::new().expect("a folder");
    let copies = [bifrust(), &file].map(|path| {
        let copy = place.path().join(path.file_name().expect("a file"));
        fs::copy(path, &copy).expect("it is copied");
        copy
    });
    for path in copies.iter().map(PathBuf::as_path).chain([place.path()]) {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("our own");
    }
    let mut other_user = tools::as_other_user(&copies[0]);
    other_user.args(["restore", "--tenant", "acme"]);
    other_user
        .args(["--api", &broker.api().to_string(), "--from"])
        .arg(&copies[1]);
    refused(&run_command(&mut other_user, ""), "needs an API key");
    restored(&broker, &file, &["1 retained message"]);
    assert!(broker.terminate().success());
    refused(&restore(&broker, &file, "acme"), "no node answers at");

    // It waits for two other nodes.
    let config = nodes::config(nodes::free_address(), &[], Some(3), nodes::KEY);
    let waiting = Broker::builder()
        .config(config)
        .api(nodes::free_address())
        .begin();
    nodes::status(&waiting);
    refused(&restore(&waiting, &file, "acme"), "the node is starting");
}

mod timed {
    use super::*;

    #[test]
    fn a_client_that_connects_meanwhile_gets_its_whole_session_or_a_new_one() {
        let home = TempDir::new().expect("a folder");
        let file = backup(&old_broker(), &home);
        let broker = Broker::start();
        let mut has_waited = false;
        let pieces = || broker.log().matches("method=\"PUT\"").count();
        // The client connects after each piece in turn. Fixed delays could all miss its session on a fast machine.
        for awaited in (0..12).chain(0..12) {
            let before = pieces();
            let mut running = begin_restore(&broker, &file);
            while pieces() < before + awaited && running.try_wait().expect("our child").is_none() {
                thread::sleep(Duration::from_millis(1));
            }
            let is_running = running.try_wait().expect("our child").is_none();
            let mut worker = broker.connect(&kept("acme", "worker"));
            let is_member = worker.is_present;
            if is_member {
                has_whole_queue(&mut worker);
                has_waited |= is_running;
            }
            assert!(running.wait().expect("it ends").success());
            worker.disconnect();
            broker
                .connect(&of("acme", &Connect::v5("worker")))
                .disconnect(); // ends the session
            // The group's queue ends a moment after its member. Until then, a restore would leave its message out.
            let (api, deadline) = (bifrust_e2e::Api::of(&broker), Instant::now() + START_WITHIN);
            while is_member && !api.list("/v1/tenants/acme/groups").is_empty() {
                assert!(Instant::now() < deadline, "the queue outlives its member");
                thread::sleep(Duration::from_millis(20));
            }
        }
        assert!(has_waited, "no client has connected during a restore");
    }
}

#[test]
fn a_session_keeps_its_own_limits_and_a_queue_that_exceeds_them() {
    let [source, target] = [(); 2].map(|()| {
        Broker::builder()
            .nodes(1)
            .setting("SessionInboxSize", 2)
            .start()
    });
    let (mut device, home) = (writer(&source, "acme"), TempDir::new().expect("a folder"));
    let create = "client create archive --tenant acme --user user --subscribe t --max-messages 5";
    let output = bifrust_e2e::Api::of(&source).cli(&create.split(' ').collect::<Vec<_>>(), "");
    assert_eq!(output.code, 0, "{output:?}");
    for _ in 0..4 {
        store(&mut device, &Publish::new("t", "before").qos(1));
    }
    let path = "/v1/tenants/acme/clients/archive";
    let limits =
        serde_json::json!({"queued_messages": 3, "queued_bytes": null, "refuse_publishers": true});
    bifrust_e2e::Api::of(&source)
        .put(&format!("{path}/limits"), &limits)
        .ok();
    restored(&target, &backup(&source, &home), &[]);
    assert_eq!(
        bifrust_e2e::Api::of(&target).get(path).ok()["limits"],
        limits
    );
    assert_eq!(
        target.connect(&kept("acme", "archive")).receive_texts(4),
        ["before"; 4]
    );
}

#[test]
fn a_restored_session_shows_when_its_client_has_last_connected() {
    let (broker, home) = (
        Broker::builder().nodes(1).start(),
        TempDir::new().expect("a folder"),
    );
    broker.connect(&kept("acme", "away")).disconnect();
    let _online = broker.connect(&kept("acme", "online"));
    let times = |broker: &Broker| {
        let clients = Api::of(broker).list("/v1/tenants/acme/clients");
        Vec::from_iter(clients.iter().map(|it| it["connected_at"].to_string()))
    };
    let before = times(&broker);
    assert_eq!(before.len(), 2);
    let file = backup(&broker, &home);
    // The API shows whole seconds.
    thread::sleep(Duration::from_secs(1));
    let new = Broker::builder().nodes(1).start();
    restored(&new, &file, &[]);
    assert_eq!(times(&new), before);
}
