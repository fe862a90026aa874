//! The data folders and backups of the release a8edb4e open whole. Its nodes were killed while they served clients.
//!
//! With that program in `BIFRUST_FIRST_BIN`, the test of the cluster's folders is an upgrade, node by node.

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::nodes::{
    check_replicas, config, free_address, restart_all, status, wait_for_voters, wait_formed,
};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version};
use bifrust_fault::WallClock;
use tempfile::TempDir;

use crate::released::{MESSAGES, RETAINED, SESSIONS, TENANTS, builder, unpacked};

/// Topics `jobs/0` and so on of each tenant, which wait in the queues of the sessions as members of one shared group.
const JOBS: usize = 30;

/// The packet id of the QoS 2 message for `keep-0` that the client `pub` of each tenant has not released.
const UNRELEASED: u16 = 60_000;

/// The CONNACK code for the clients of a suspended tenant.
const BANNED: u8 = 0x8A;

/// A few minutes after the nodes were killed, in seconds since 1970.
const KILLED_AT: i64 = 1_798_300_800;

fn release() -> TempDir {
    unpacked("released-a8edb4e.tar.xz", 1)
}

fn resume(node: &Broker, tenant: &str, name: &str) -> Client {
    let client = node.connect(&Connect::persistent(Version::V5, name).user(format!("{tenant}/a")));
    assert!(client.is_present, "{tenant}, {name}");
    client
}

/// Checks tenants, users, keys, quotas and settings against what a8edb4e printed. The tenant `busy` came later: it made
/// the load under which the nodes were killed.
fn check_registry(node: &Broker, printed: &Path) {
    let shown = Api::of(node).cli(&["get"], "");
    let printed = fs::read_to_string(printed).expect("the registry");
    assert_eq!(
        shown.stdout.replace("[tenants.busy]\n\n", ""),
        printed,
        "{shown:?}"
    );
    assert_eq!(node.refuse(&Connect::v5("c").user("paused/a")), BANNED);
}

/// Checks the length of all queues, without taking a message.
fn check_queues(node: &Broker) {
    for tenant in TENANTS {
        let clients = Api::of(node).list(&format!("/v1/tenants/{tenant}/clients"));
        let queued = clients
            .iter()
            .filter_map(|it| it["queued_messages"].as_u64());
        assert_eq!(
            queued.sum::<u64>() as usize,
            SESSIONS * MESSAGES + JOBS + 1,
            "{tenant}"
        );
    }
}

/// Takes all queued and retained messages of a tenant. Each session connects to the next of the nodes.
fn check_messages(nodes: &[Broker], tenant: &str) {
    let mut publisher = resume(&nodes[0], tenant, "pub");
    // The old subscriptions must get new messages too.
    assert_eq!(
        publisher.publish(&Publish::new(format!("jobs/{JOBS}"), "new").qos(1)),
        0
    );
    let mut jobs = Vec::new();
    for (session, node) in (0..SESSIONS).zip(nodes.iter().cycle()) {
        let last = Publish::new(format!("old/{session}/last"), "last").qos(1);
        assert_eq!(publisher.publish(&last), 0, "{tenant}, {session}");
        let mut client = resume(node, tenant, &format!("keep-{session}"));
        let mut texts = Vec::new();
        while texts.last().is_none_or(|text| text != "last") {
            let message = client.receive();
            match message.topic.strip_prefix("jobs/") {
                Some(job) => jobs.push(job.parse::<usize>().expect("a number")),
                None => texts.push(message.text()),
            }
        }
        let old = (0..MESSAGES).map(|number| format!("{tenant}/a {session} {number}"));
        let half = (session == 0).then(|| "half".to_owned());
        let expected: Vec<_> = old.chain(half).chain(["last".to_owned()]).collect();
        assert_eq!(texts, expected);
        // The answer follows the acknowledgements, so no other member of the group gets these jobs again.
        client.ping();
        client.disconnect();
    }
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(0..=JOBS), "{tenant}");

    publisher.subscribe("state/#", 1);
    let retained = (0..RETAINED).map(|_| publisher.receive());
    let mut retained: Vec<_> = retained.map(|it| (it.text(), it.topic)).collect();
    let state = |number| (format!("{tenant}/a {number}"), format!("state/{number}"));
    let mut expected: Vec<_> = (0..RETAINED).map(state).collect();
    retained.sort();
    expected.sort();
    assert_eq!(retained, expected);
}

/// Repeats the QoS 2 message and releases it. [`check_messages`] then finds it only once.
fn repeat_unreleased(node: &Broker, tenant: &str) {
    let mut publisher = resume(node, tenant, "pub");
    let unreleased = Publish::new("old/0/half", "half").qos(2).id(UNRELEASED);
    assert!(publisher.publish(&unreleased.dup()) < 0x80);
}

fn check_all(nodes: &[Broker], registry: &Path) {
    nodes.iter().for_each(|node| check_registry(node, registry));
    check_queues(&nodes[0]);
    for tenant in TENANTS {
        repeat_unreleased(&nodes[0], tenant);
        check_messages(nodes, tenant);
    }
}

/// An upgraded node stores neither while its cluster has older programs, not even from a backup.
fn check_origins_and_limits_wait(upgraded: &Broker, folder: &Path) {
    let run = |node: &Broker, command: &str| {
        Api::of(node).cli(&command.split(' ').collect::<Vec<_>>(), "")
    };
    let mut source = [Broker::builder().nodes(1).start()];
    source[0].terminate();
    restart_all(&mut source); // With the program under test.
    let [source] = &source;
    let prepare = |command: &str| assert_eq!(run(source, command).code, 0, "{command}");
    let refuse = |command: &str| {
        let output = run(upgraded, command);
        assert!(
            output.code == 1 && output.stderr.contains("upgrade"),
            "{command}: {output:?}"
        );
    };
    prepare("tenant create red --setting MessageOrigin=true");
    for (id, flags, publish) in [
        ("asks", " --origin", None),
        ("limited", " --max-messages 5", None),
        ("queued", "", Some(Publish::new("t", "x"))),
        ("retained", "", Some(Publish::new("u", "x").retain())),
    ] {
        prepare(&format!(
            "client create {id} --tenant red --subscribe t{flags}"
        ));
        if let Some(publish) = publish {
            let mut writer = source.connect(&Connect::v5("writer").user("red/a"));
            assert!(writer.publish(&publish.qos(1)) < 0x80);
        }
        let backup = folder.join(id).display().to_string();
        prepare(&format!("backup --to {backup}"));
        refuse(&format!("restore --from {backup} --tenant red"));
        prepare(&format!("client kick {id} --tenant red --end-session"));
    }
    refuse("tenant set red --setting MessageOrigin=true");
    refuse("client create new --tenant red --max-messages 5");
}

/// The log of this folder has commands whose rows are not stored: those of the tenant `busy`.
#[test]
fn the_folder_of_a_single_node_opens_whole() {
    let release = release();
    let node = builder(&release)
        .data(release.path().join("single"))
        .nodes(1)
        .start();
    assert_eq!(
        Api::of(&node).list("/v1/tenants/busy/subscriptions").len(),
        5
    );
    check_all(&[node], &release.path().join("single-registry.toml"));
}

#[test]
fn the_folders_of_a_cluster_open_whole_and_restart_one_by_one() {
    let release = release();
    let key = fs::read_to_string(release.path().join("cluster.key")).expect("the key");
    let addresses = [free_address(), free_address(), free_address()];
    let clock = WallClock::new(release.path().join("wall")).expect("a C compiler");
    // After days off and without a synchronised clock, a8edb4e resumes before its last stamps, and refuses their sessions.
    if std::env::var_os("BIFRUST_FIRST_BIN").is_some() {
        let now = UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs() as i64;
        clock.set_ahead(KILLED_AT - now).expect("the clock is set");
    }
    let mut nodes = [0, 1, 2].map(|number| {
        let data = release.path().join(format!("node{}", number + 1));
        // The addresses that the node remembers may belong to others now.
        let known = addresses.iter().filter(|it| **it != addresses[number]);
        let known: String = known.map(|address| format!("{address}\n")).collect();
        fs::write(data.join("known-nodes"), known).expect("the folder is ours");
        let config = config(addresses[number], &addresses, Some(3), key.trim());
        (clock.environment().into_iter())
            .fold(builder(&release), |it, (name, value)| it.env(name, value))
            .data(data)
            .api(free_address())
            .config(config)
            .begin()
    });
    nodes.iter_mut().for_each(Broker::wait_ready);
    wait_formed(&nodes.each_ref());
    for number in 0..nodes.len() {
        wait_for_voters(&nodes[number]);
        check_queues(&nodes[number]);
        // An old replica could not apply the log entry of a check.
        if number > 0 && std::env::var_os("BIFRUST_FIRST_BIN").is_some() {
            assert_eq!(status(&nodes[0])["version"], 3);
            let refused = Api::of(&nodes[0]).send("POST", "/v1/cluster/check", b"");
            assert_eq!(refused.status, 409, "{}", refused.text());
        }
        if number == 1 && std::env::var_os("BIFRUST_FIRST_BIN").is_some() {
            check_origins_and_limits_wait(&nodes[0], release.path());
        }
        nodes[number].terminate();
        restart_all(&mut nodes[number..=number]);
        wait_formed(&nodes.each_ref());
    }
    wait_for_voters(&nodes[0]);
    check_all(&nodes, &release.path().join("cluster-registry.toml"));
    let checked = check_replicas(&nodes[0]);
    assert_eq!(checked.code, 0, "{checked:?}");
}

#[test]
fn both_backups_are_restored_whole() {
    let release = release();
    let path = |name: String| release.path().join(name).display().to_string();
    for name in ["single", "cluster"] {
        let (backup, data) = (
            path(format!("{name}.backup")),
            path(format!("{name}-restored")),
        );
        let restored = run_cli(&["restore", "--from", &backup, "--data", &data], "");
        assert_eq!(restored.code, 0, "{restored:?}");
        let node = builder(&release).data(data).nodes(1).start();
        check_all(&[node], path(format!("{name}-registry.toml")).as_ref());
    }
}

/// This kind of restore leaves out the registry and QoS 2 handshakes.
#[test]
fn a_tenant_of_each_backup_is_restored_into_a_running_node() {
    let release = release();
    let nodes = [builder(&release)
        .data(release.path().join("new"))
        .nodes(1)
        .start()];
    for (name, tenant) in [("single.backup", "red"), ("cluster.backup", "blue")] {
        let backup = release.path().join(name).display().to_string();
        let restored =
            Api::of(&nodes[0]).cli(&["restore", "--from", &backup, "--tenant", tenant], "");
        assert_eq!(restored.code, 0, "{restored:?}");
        check_messages(&nodes, tenant);
    }
}
