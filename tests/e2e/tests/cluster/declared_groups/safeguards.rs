//! An operator protects a group against its members, and undoes a mistake.

use std::process::{Command, Stdio};

use bifrust_e2e::Filter;
use bifrust_e2e::broker::bifrust;

use super::*;

fn started(nodes: usize) -> Broker {
    let broker = Broker::builder().nodes(nodes).start();
    if nodes > 1 {
        wait_for_voters(&broker);
    }
    done(&broker, &["tenant", "create", "acme"]);
    broker
}

/// Runs a command until its output has the text.
fn wait_for_text(broker: &Broker, args: &[&str], text: &str) {
    let deadline = Instant::now() + START_WITHIN;
    loop {
        let Output { stdout, stderr, .. } = cli(broker, args);
        if stdout.contains(text) || stderr.contains(text) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{text} is not in {stdout}{stderr}"
        );
        thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_rewind_undoes_a_purge_after_a_node_was_killed() {
    let mut broker = started(3);
    group(
        &broker,
        &["declare", ORDERED, "--partitions", "2", "--keep", "1h"],
    );
    publish(&broker, 0..20);
    assert_eq!(group(&broker, &["purge", ORDERED])["messages"], 20);
    publish(&broker, 20..30);
    broker.kill_and_restart(1, |_| ());
    let too_early = cli(
        &broker,
        &["group", "rewind", ORDERED, "--to", "2h", "--tenant", "acme"],
    );
    assert!(
        too_early.code != 0 && too_early.stderr.contains("history"),
        "{too_early:?}"
    );
    assert_eq!(
        group(&broker, &["rewind", ORDERED, "--to", "start", "--dry-run"])["messages"],
        20
    );
    assert_eq!(
        group(&broker, &["peek", ORDERED])[0]["message"]["payload_start"],
        "20"
    );
    assert_eq!(
        group(&broker, &["rewind", ORDERED, "--to", "start"])["messages"],
        20
    );
    let mut worker = member(
        &broker,
        2,
        Connect::persistent(Version::V3, "worker"),
        ORDERED,
    );
    assert_eq!(worker.receive_texts(30), texts(0..30));
    worker.expect_silence();
}

#[test]
fn a_member_on_another_node_is_disconnected_at_the_time_limit() {
    let broker = started(3);
    group(
        &broker,
        &["declare", JOBS, "--order", "topic", "--ack-timeout", "5s"],
    );
    let mut hung = member(&broker, 1, Connect::v5("hung"), JOBS);
    publish(&broker, 0..1);
    hung.next_publish();
    let mut good = member(&broker, 2, Connect::persistent(Version::V3, "good"), JOBS);
    let shown = done(
        &broker,
        &["client", "show", "hung", "--tenant", "acme", "-o", "json"],
    );
    assert_eq!(
        serde_json::from_str::<Value>(&shown).unwrap()["in_flight_messages"],
        1
    );
    hung.expect_disconnect(0x97);
    let mut hung = member(&broker, 0, Connect::v5("hung"), JOBS);
    publish(&broker, 1..20);
    assert_eq!(good.receive_texts(20), texts(0..20));
    hung.expect_silence();
}

#[test]
fn a_join_rule_holds_on_all_nodes_and_outlasts_its_group_and_a_restart() {
    let mut broker = started(3);
    group(&broker, &["declare", JOBS]);
    let warned = cli(
        &broker,
        &[
            "group",
            "allow",
            JOBS,
            "--user",
            "acme/user",
            "--tenant",
            "acme",
        ],
    )
    .stderr;
    assert!(
        warned.contains("users that acme does not have: acme/user"),
        "{warned}"
    );
    group(
        &broker,
        &["allow", JOBS, "--user", "user", "--min-qos", "1"],
    );
    group(&broker, &["delete", JOBS]);
    broker.kill_and_restart(1, |_| ());
    let code = |node, user: &str, qos| {
        let connect = Connect::v5("reader").user(format!("acme/{user}"));
        Client::connect(broker.tcp_of(node), &connect).subscribe_all(&[Filter::new(JOBS, qos)])[0]
    };
    assert_eq!(code(1, "other", 1), 0x87);
    let deadline = Instant::now() + START_WITHIN;
    while !broker.log().contains("join rule does not admit") {
        assert!(Instant::now() < deadline, "the log lacks the refusal");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    let wait_for_codes = |expected: [u8; 3]| {
        let deadline = Instant::now() + START_WITHIN;
        while (0..3).any(|node| {
            [
                code(node, "other", 1),
                code(node, "user", 0),
                code(node, "user", 1),
            ] != expected
        }) {
            assert!(Instant::now() < deadline, "the codes are not {expected:?}");
        }
    };
    wait_for_codes([0x87, 0x87, 1]);
    assert!(done(&broker, &["get"]).contains("min_qos = 1"));
    group(&broker, &["allow", JOBS, "--anyone"]);
    wait_for_codes([1, 0, 1]);
}

#[test]
fn a_full_partition_and_a_mistyped_filter_get_warnings_and_the_node_stays_healthy() {
    let broker = started(1);
    group(
        &broker,
        &[
            "declare",
            JOBS,
            "--order",
            "topic",
            "--partitions",
            "16",
            "--max-messages",
            "160",
            "--drop-new",
        ],
    );
    publish(&broker, 0..50);
    let _mistyped = member(&broker, 0, Connect::v5("worker"), "$share/workers/jobs/+");
    let show = ["group", "show", JOBS, "--tenant", "acme"];
    wait_for_text(&broker, &show, "is full");
    wait_for_text(&broker, &show, "$share/workers/jobs/+");
    wait_for_text(
        &broker,
        &[
            "explain",
            "message",
            "--to",
            "worker",
            "--topic",
            "jobs/print",
            "--tenant",
            "acme",
        ],
        "is full",
    );
    wait_for_text(&broker, &["status"], JOBS);
    assert_eq!(cli(&broker, &["status", "--check"]).code, 0);
    let (metrics, deadline) = (
        || broker.ask_api("GET", "/v1/tenants/acme/metrics"),
        Instant::now() + START_WITHIN,
    );
    while !metrics().contains(&format!(
        r#"bifrust_group_fill_percent{{tenant="acme",group="{JOBS}"}} 100"#
    )) {
        assert!(Instant::now() < deadline, "{}", metrics());
        thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_restore_that_is_interrupted_and_run_again_doubles_no_message() {
    const MESSAGES: u64 = 3_000;
    let (broker, folder) = (started(1), tempfile::tempdir().unwrap());
    group(&broker, &["declare", JOBS, "--partitions", "2"]);
    let mut publisher = client(&broker, 0, Connect::v5("publisher"));
    for _ in 0..MESSAGES / 10 {
        for _ in 0..10 {
            publisher.send_publish(&Publish::new("jobs/print", "x".repeat(10_000)).qos(1));
        }
        (0..10).for_each(|_| drop(publisher.next_ack()));
    }
    let backup = folder.path().join("backup").display().to_string();
    done(&broker, &["backup", "--tenant", "acme", "--to", &backup]);
    group(&broker, &["delete", JOBS]);
    let restore = ["restore", "--from", &backup, "--tenant", "acme"];
    let mut first = Command::new(bifrust());
    first
        .args(restore)
        .args(["--api", &broker.api().to_string()])
        .env("HOME", broker.home());
    let mut first = first
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let waiting = || {
        let shown = broker.ask_api(
            "GET",
            "/v1/tenants/acme/groups/%24share%2Fworkers%2Fjobs%2F%23",
        );
        serde_json::from_str::<Value>(&shown).unwrap()["waiting"]
            .as_u64()
            .unwrap_or(0)
    };
    while waiting() == 0 {
        assert!(first.try_wait().unwrap().is_none() || waiting() > 0);
    }
    first.kill().unwrap();
    first.wait().unwrap();
    // The node waits for the interrupted command before it accepts another one.
    let deadline = Instant::now() + START_WITHIN;
    while cli(&broker, &restore).code != 0 {
        assert!(Instant::now() < deadline, "{:?}", cli(&broker, &restore));
        thread::sleep(Duration::from_millis(500));
    }
    assert_eq!(waiting(), MESSAGES);
}

#[test]
fn the_key_of_a_tenant_without_persistent_sessions_declares_no_queue() {
    let broker = started(1);
    group(&broker, &["declare", JOBS, "--max-messages", "100"]);
    done(
        &broker,
        &["tenant", "set", "acme", "--setting", "ForceTransient=true"],
    );
    let key = done(
        &broker,
        &[
            "key", "create", "own", "--tenant", "acme", "--role", "admin",
        ],
    );
    let declare = |args: &[&str]| {
        let mut command = Command::new(bifrust());
        command
            .args(["group", "declare"])
            .args(args)
            .args(["--api", &broker.api().to_string()]);
        bifrust_e2e::broker::run_command(
            command
                .env("BIFRUST_API_KEY", key.trim())
                .env("HOME", broker.home()),
            "",
        )
    };
    for args in [
        &[ORDERED][..],
        &[JOBS, "--max-messages", "200"],
        &[JOBS, "--keep", "1h"],
    ] {
        assert!(declare(args).stderr.contains("ForceTransient"), "{args:?}");
    }
    assert_eq!(declare(&[JOBS, "--max-deliveries", "3"]).code, 0);
    assert_eq!(group(&broker, &["declare", ORDERED])["declared"], true);
}

#[test]
fn a_purge_says_if_the_history_cannot_hold_the_messages() {
    let broker = started(1);
    let purge = || {
        cli(
            &broker,
            &["group", "purge", JOBS, "--yes", "--tenant", "acme"],
        )
        .stderr
    };
    group(
        &broker,
        &["declare", JOBS, "--keep", "1h", "--keep-bytes", "500"],
    );
    publish(&broker, 0..2);
    assert!(purge().contains("brings back the messages from"));
    publish(&broker, 0..100);
    assert!(purge().contains("only the newest messages"));
}
