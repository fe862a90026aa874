//! An operator declares groups with the command line, and their queues outlive members, nodes and mistakes.

mod safeguards;

use std::fs;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{Output, START_WITHIN};
use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::{Broker, Client, Connect, Publish, Version};
use serde_json::{Value, json};

const JOBS: &str = "$share/workers/jobs/#";
const ORDERED: &str = "$oshare/workers/jobs/#";

fn cli(broker: &Broker, args: &[&str]) -> Output {
    broker.run_cli(&[args, &["--api", &broker.api().to_string()]].concat())
}

fn done(broker: &Broker, args: &[&str]) -> String {
    let output = cli(broker, args);
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

/// Runs `bifrust group` for the tenant `acme`.
fn group(broker: &Broker, args: &[&str]) -> Value {
    let printed = done(
        broker,
        &[&["group"], args, &["--tenant", "acme", "-o", "json"]].concat(),
    );
    serde_json::from_str(&printed).unwrap_or_default()
}

fn wait_for(broker: &Broker, field: &str, value: u64) {
    let deadline = Instant::now() + START_WITHIN;
    while group(broker, &["show", JOBS])[field] != value {
        assert!(Instant::now() < deadline, "{field} is not {value}");
        thread::sleep(Duration::from_millis(100));
    }
}

fn client(broker: &Broker, node: usize, connect: Connect) -> Client {
    Client::connect(broker.tcp_of(node), &connect.user("acme/user"))
}

fn member(broker: &Broker, node: usize, connect: Connect, filter: &str) -> Client {
    let mut member = client(broker, node, connect);
    member.subscribe(filter, 1);
    member
}

fn publish(broker: &Broker, numbers: Range<u8>) {
    let mut publisher = client(broker, 0, Connect::v5("publisher"));
    for number in numbers {
        let job = Publish::new("jobs/print", number.to_string()).qos(1 + number % 2);
        assert_eq!(publisher.publish(&job), 0);
    }
}

fn texts(numbers: Range<u8>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

#[test]
fn a_backlog_outlives_a_killed_node_and_reaches_members_with_new_ids() {
    let mut broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    done(&broker, &["tenant", "create", "acme"]);
    group(&broker, &["declare", JOBS, "--partitions", "3"]);
    group(&broker, &["declare", ORDERED]);
    publish(&broker, 0..30);
    let labels = format!(r#"{{tenant="acme",group="{JOBS}"}}"#);
    broker.wait_metric(&format!("bifrust_group_waiting_messages{labels}"), 30.0);

    let mut lost = member(&broker, 2, Connect::v5("lost"), JOBS);
    lost.next_publish();
    broker.kill_and_restart(2, |_| ());
    let mut ordered = member(
        &broker,
        1,
        Connect::persistent(Version::V3, "new-1"),
        ORDERED,
    );
    assert_eq!(ordered.receive_texts(30), texts(0..30));
    wait_for(&broker, "waiting", 30);
    let mut got = member(&broker, 2, Connect::v5("new-2"), JOBS).receive_texts(30);
    got.sort_by_key(|text| text.parse::<u8>().ok());
    assert_eq!(got, texts(0..30));
}

#[test]
fn a_message_that_ends_its_members_is_set_aside_until_an_operator_requeues_it() {
    let broker = Broker::start();
    done(&broker, &["tenant", "create", "acme"]);
    group(&broker, &["declare", JOBS, "--max-deliveries", "2"]);
    publish(&broker, 7..8);
    for id in ["first", "second"] {
        let mut crashing = member(&broker, 0, Connect::v5(id), JOBS);
        assert_eq!(crashing.next_publish().text(), "7");
        crashing.cut();
    }
    wait_for(&broker, "set_aside", 1);
    broker.wait_metric("bifrust_inbox_group_set_aside_total", 1.0);

    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup").display().to_string();
    done(&broker, &["backup", "--tenant", "acme", "--to", &backup]);
    let restore = ["restore", "--from", &backup, "--tenant", "acme"];
    let skipped = cli(&broker, &restore).stderr;
    assert!(
        skipped.contains("1 queued message was left out: the group still has its queue"),
        "{skipped}"
    );
    assert!(skipped.contains("nothing is missing"), "{skipped}");
    assert!(
        skipped.contains(&format!("{JOBS} was left out")),
        "{skipped}"
    );
    group(&broker, &["delete", JOBS, "--yes"]);
    let restored = cli(&broker, &restore).stderr;
    assert!(
        restored.contains(&format!("{JOBS} was restored;")),
        "{restored}"
    );
    let shown = group(&broker, &["show", JOBS]);
    assert_eq!(
        (&shown["set_aside"], &shown["waiting"]),
        (&json!(1), &json!(0))
    );

    let listed = &group(&broker, &["set-aside", JOBS])[0];
    assert_eq!(listed["deliveries"], 2);
    let id = listed["id"].as_str().unwrap();
    assert_eq!(group(&broker, &["set-aside", JOBS, id])["payload"], "7");
    assert_eq!(group(&broker, &["requeue", JOBS, id])["messages"], 1);
    assert_eq!(
        member(&broker, 0, Connect::v5("fixed"), JOBS)
            .receive()
            .text(),
        "7"
    );
}

#[test]
fn a_file_declares_groups_and_a_backup_brings_back_what_pruning_has_deleted() {
    let (broker, folder) = (Broker::start(), tempfile::tempdir().unwrap());
    let [state, backup] =
        ["state.toml", "backup"].map(|name| folder.path().join(name).display().to_string());
    let apply = |fields: &str| {
        fs::write(&state, format!("[tenants.acme]\n{fields}")).unwrap();
        cli(
            &broker,
            &["apply", "-f", &state, "--prune", "--delete-data"],
        )
    };
    let table = format!("[tenants.acme.groups.'{JOBS}']\nmax_bytes = '2MiB'\n");
    assert!(
        apply(&table)
            .stdout
            .contains(&format!("+ group acme/{JOBS}"))
    );
    assert!(done(&broker, &["get"]).contains("max_bytes = 2097152"));
    let refused = apply(&format!("{table}order = 'topic'"));
    assert!(
        refused.stderr.contains("state.toml:2") && refused.stderr.contains("cannot change"),
        "{refused:?}"
    );

    publish(&broker, 0..5);
    assert_eq!(group(&broker, &["purge", JOBS])["messages"], 5);
    publish(&broker, 5..9);
    done(&broker, &["backup", "--tenant", "acme", "--to", &backup]);
    assert!(apply("").stdout.contains("- group"));
    assert_eq!(group(&broker, &["list"]), json!([]));
    for _ in 0..2 {
        done(&broker, &["restore", "--from", &backup, "--tenant", "acme"]);
        let shown = group(&broker, &["show", JOBS]);
        assert_eq!(
            (&shown["waiting"], &shown["declaration"]["max_bytes"]),
            (&json!(4), &json!(2 << 20))
        );
    }
    assert_eq!(
        member(&broker, 0, Connect::v5("worker"), JOBS).receive_texts(4),
        texts(5..9)
    );
}

#[test]
fn a_new_member_may_drain_a_backlog_that_has_used_up_the_quota() {
    let broker = Broker::start();
    done(
        &broker,
        &[
            "tenant",
            "create",
            "acme",
            "--quota",
            "TotalPersistentSessionSpaceBytes=1000",
        ],
    );
    member(&broker, 0, Connect::persistent(Version::V5, "old"), JOBS).disconnect();
    let (mut publisher, job) = (
        client(&broker, 0, Connect::v5("publisher")),
        Publish::new("jobs/a", vec![0; 600]).qos(1),
    );
    let stored = (0..1_000)
        .take_while(|_| publisher.publish(&job) == 0)
        .count();
    assert!((1..1_000).contains(&stored), "{stored}");
    member(&broker, 0, Connect::persistent(Version::V5, "new"), JOBS).receive_texts(stored);
    wait_for(&broker, "bytes", 0);
}

#[test]
fn explain_names_the_group_that_keeps_a_message_or_is_full() {
    let broker = Broker::builder().nodes(1).start();
    done(&broker, &["tenant", "create", "acme"]);
    group(&broker, &["declare", JOBS, "--max-messages", "2"]);
    let explain = |topic: &str| {
        let args = ["explain", "message", "--tenant", "acme", "--to", "worker"];
        cli(&broker, &[&args[..], &["--topic", topic]].concat())
            .stdout
            .replace(char::is_whitespace, "")
    };
    publish(&broker, 0..1);
    let kept = explain("jobs/print");
    assert!(
        kept.contains(JOBS) && kept.contains("1of2messages"),
        "{kept}"
    );
    assert!(!explain("other").contains(JOBS));
    publish(&broker, 1..2);
    let full = explain("jobs/print");
    assert!(full.contains("isfull,andrefusespublishers"), "{full}");
}

#[test]
fn the_queue_of_a_group_without_a_declaration_has_the_limits_of_its_members_and_is_in_backups() {
    let (broker, folder) = (Broker::start(), tempfile::tempdir().unwrap());
    let backup = folder.path().join("backup").display().to_string();
    let run = |line: &str| {
        done(
            &broker,
            &Vec::from_iter(line.split(' ').chain(["--tenant", "acme"])),
        )
    };
    done(&broker, &["tenant", "create", "acme"]);
    run(&format!(
        "client create worker --user user --subscribe {JOBS}"
    ));
    run("client limit worker --max-messages 7 --drop-new");
    publish(&broker, 0..9);
    let shown = group(&broker, &["show", JOBS]);
    assert_eq!(
        (&shown["declared"], &shown["waiting"]),
        (&json!(false), &json!(7))
    );
    assert!(
        run("client show worker -o json")
            .replace(' ', "")
            .contains(r#""queued_messages":7"#)
    );
    assert!(!done(&broker, &["get"]).contains("groups"));

    run(&format!("backup --to {backup}"));
    run("client kick worker --end-session");
    let deadline = Instant::now() + START_WITHIN;
    while group(&broker, &["list"]) != json!([]) {
        assert!(Instant::now() < deadline, "the queue outlives its member");
        thread::sleep(Duration::from_millis(100));
    }
    for _ in 0..2 {
        run(&format!("restore --from {backup}"));
        assert_eq!(group(&broker, &["show", JOBS])["waiting"], 7);
    }
    assert_eq!(
        member(&broker, 0, Connect::v5("new"), JOBS).receive_texts(7),
        texts(0..7)
    );
}

#[test]
fn a_declaration_that_shrinks_a_queue_gets_warnings() {
    let (broker, folder) = (Broker::start(), tempfile::tempdir().unwrap());
    done(&broker, &["tenant", "create", "acme"]);
    member(&broker, 0, Connect::persistent(Version::V5, "old"), JOBS).disconnect();
    publish(&broker, 0..5);
    let declare = |limit: &str| {
        let args = [
            "group",
            "declare",
            JOBS,
            "--tenant",
            "acme",
            "--max-messages",
            limit,
        ];
        cli(&broker, &args).stderr
    };
    let lower = declare("6");
    assert!(
        lower.contains("warning: max_messages falls from") && !lower.contains("holds"),
        "{lower}"
    );
    assert!(!declare("7").contains("warning"));

    let state = folder.path().join("state.toml").display().to_string();
    let table = format!("[tenants.acme.groups.'{JOBS}']\nmax_messages = 3\n");
    fs::write(&state, table).unwrap();
    let applied = cli(&broker, &["apply", "-f", &state]).stderr;
    assert!(
        applied.contains("falls from 7 to 3") && applied.contains("the queue holds 5"),
        "{applied}"
    );
    assert_eq!(group(&broker, &["show", JOBS])["waiting"], 5);
}

#[test]
fn explain_client_and_the_log_report_what_the_queue_of_a_group_has_dropped() {
    let broker = Broker::start();
    let run = |line: &str| {
        done(
            &broker,
            &Vec::from_iter(line.split(' ').chain(["--tenant", "acme"])),
        )
    };
    let wait_for_finding = |parts: [&str; 2]| {
        let deadline = Instant::now() + START_WITHIN;
        loop {
            let args = [
                "explain", "client", "worker", "--tenant", "acme", "-o", "json",
            ];
            let printed = cli(&broker, &args).stdout;
            let explained: Value = serde_json::from_str(&printed).unwrap_or_default();
            let mut findings = explained["findings"].as_array().into_iter().flatten();
            if findings.any(|it| {
                let text = it["text"].as_str().unwrap();
                it["code"] == "group_dropped" && parts.iter().all(|part| text.contains(part))
            }) {
                return;
            }
            assert!(Instant::now() < deadline, "{printed}");
            thread::sleep(Duration::from_millis(100));
        }
    };
    done(&broker, &["tenant", "create", "acme"]);
    run(&format!(
        "client create worker --user user --subscribe {JOBS}"
    ));
    run("client limit worker --max-messages 7 --drop-new");
    publish(&broker, 0..9);
    wait_for_finding(["lost 2 messages", "queue is full"]);
    run("client kick worker --end-session");
    wait_for_finding(["lost 7 messages", "queue has ended"]);
    let deadline = Instant::now() + START_WITHIN;
    let is_logged = |line: &str| {
        line.contains("dropped messages of a group") && line.contains("queue has ended")
    };
    while !broker.log().lines().any(is_logged) {
        assert!(Instant::now() < deadline, "{}", broker.log());
        thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn status_purge_and_a_refused_declaration_say_what_the_queue_has() {
    let broker = Broker::builder().nodes(1).start();
    done(&broker, &["tenant", "create", "acme"]);
    group(&broker, &["declare", JOBS, "--max-inflight", "1"]);
    publish(&broker, 0..3);
    let mut hung = member(&broker, 0, Connect::v5("hung"), JOBS);
    hung.next_publish();
    let deadline = Instant::now() + START_WITHIN;
    loop {
        let status = cli(&broker, &["status", "-o", "json"])
            .stdout
            .replace(' ', "");
        let age = status.split_once(r#""oldest_queued_seconds":"#);
        if age.is_some_and(|(_, rest)| !rest.starts_with("null")) {
            break;
        }
        assert!(Instant::now() < deadline, "{status}");
        thread::sleep(Duration::from_millis(100));
    }
    let run = |args: &[&str]| cli(&broker, &[&["group"], args, &["--tenant", "acme"]].concat());
    let purged = run(&["purge", JOBS, "--yes"]).stderr;
    assert!(purged.contains("not deleted: 1 message lent"), "{purged}");
    let refused = run(&["declare", JOBS, "--order", "topic"]).stderr;
    assert!(
        refused.contains("the order of a declared group") && !refused.contains("partitions"),
        "{refused}"
    );
}
