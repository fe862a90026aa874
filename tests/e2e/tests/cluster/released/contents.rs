//! The sessions and messages that the data of all releases from a8edb4e on have in common, and how their clusters are started.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{Builder, START_WITHIN};
use bifrust_e2e::nodes::{config, free_address, restart_all, status, wait_for, wait_formed};
use bifrust_e2e::{Api, Broker, Client, Connect, Packet, Publish, Received, Version};
use bifrust_versions::OLDEST;
use serde_json::Value;

use crate::registry::until;
use crate::released::{MESSAGES, RETAINED, SESSIONS, TENANTS};
use crate::version::{manifest, wait_for_current_version};

/// Topics `jobs/0` and so on of each tenant, for the shared group of all sessions. Before release 0.4.0, they wait in
/// the queues of the members.
const JOBS: usize = 30;

/// The packet id of the QoS 2 message for `keep-0` that the client `pub` of each tenant has not released.
const UNRELEASED: u16 = 60_000;

/// The nodes for the folders `node1` to `node3` of a release, and their new addresses.
pub(super) fn cluster_builders(
    release: &Path,
    builder: impl Fn() -> Builder,
) -> ([Builder; 3], [SocketAddr; 3]) {
    let key = fs::read_to_string(release.join("cluster.key")).expect("the key");
    let addresses = [free_address(), free_address(), free_address()];
    let builders = [0, 1, 2].map(|number| {
        let data = release.join(format!("node{}", number + 1));
        // The addresses that the node remembers may belong to others now.
        let known = addresses.iter().filter(|it| **it != addresses[number]);
        let known: String = known.map(|address| format!("{address}\n")).collect();
        fs::write(data.join("known-nodes"), known).expect("the folder is ours");
        let config = config(addresses[number], &addresses, Some(3), key.trim());
        builder().data(data).api(free_address()).config(config)
    });
    (builders, addresses)
}

pub(super) fn start_cluster(release: &Path, builder: impl Fn() -> Builder) -> [Broker; 3] {
    let mut nodes = cluster_builders(release, builder).0.map(Builder::begin);
    nodes.iter_mut().for_each(Broker::wait_ready);
    wait_formed(&nodes.each_ref());
    nodes
}

/// Starts the nodes one by one. The last one returns after the others have written data of the oldest version that this program writes.
pub(super) fn start_cluster_with_late_node(
    release: &Path,
    builder: impl Fn() -> Builder,
) -> [Broker; 3] {
    let mut nodes = cluster_builders(release, builder).0.map(Builder::prepare);
    let format = manifest(&nodes[0])["format_version"].clone();
    nodes[0].begin_restart();
    wait_for(&nodes[0], START_WITHIN, "the wait for a majority", |it| {
        it["waiting"].is_string()
    });
    assert_eq!(manifest(&nodes[0])["format_version"], format, "a minority");
    restart_all(&mut nodes[1..2]);
    nodes[0].wait_ready();
    for node in &nodes[..2] {
        assert_eq!(status(node)["version"], OLDEST);
        assert_eq!(manifest(node)["format_version"], 7);
    }

    let (filter, user) = ("$share/late/news", format!("{}/a", super::load::TENANTS[0]));
    let member = Connect::persistent(Version::V5, "member").user(&user);
    let mut client = nodes[0].connect(&member);
    client.subscribe(filter, 1);
    client.disconnect();
    let mut publisher = nodes[1].connect(&Connect::v5("publisher").user(&user));
    assert_eq!(publisher.publish(&Publish::new("news", "missed").qos(1)), 0);

    restart_all(&mut nodes[2..]);
    wait_formed(&nodes.each_ref());
    wait_for_current_version(&nodes);
    assert_eq!(nodes[2].connect(&member).receive().text(), "missed");
    nodes
}

pub(super) fn resume(node: &Broker, tenant: &str, name: &str) -> Client {
    let client = node.connect(&Connect::persistent(Version::V5, name).user(format!("{tenant}/a")));
    assert!(client.is_present, "{tenant}, {name}");
    client
}

/// Receives until each topic has arrived at one of the clients. `topic_of` may check the message.
pub(super) fn take_all(
    clients: &mut [Client],
    mut missing: BTreeSet<String>,
    mut topic_of: impl FnMut(Publish) -> String,
) {
    let deadline = Instant::now() + START_WITHIN;
    while !missing.is_empty() {
        assert!(Instant::now() < deadline, "lost: {missing:?}");
        for client in &mut *clients {
            while let Received::Packet(Packet::Publish(received)) =
                client.poll(Instant::now() + Duration::from_millis(5))
            {
                client.acknowledge(&received);
                missing.remove(&topic_of(received));
            }
        }
    }
}

/// What an upgrade makes of the declarations of groups in a printed registry.
fn with_upgraded_groups(printed: &str) -> String {
    let no_limit = "1000000000000000\n";
    printed
        .replace(
            "max_bytes = 1073741824\n",
            &format!("max_bytes = {no_limit}"),
        )
        .replace(
            "max_messages = 1000000\n",
            &format!("max_messages = {no_limit}"),
        )
        .replace("refuse_publishers = false\n", "refuse_publishers = true\n")
        .replace("set_aside_refused = true\n", "")
        // This group was declared without a time limit, and without saying who may join.
        .replace(
            "workers/orders/#\"]\n",
            "workers/orders/#\"]\nack_timeout_seconds = 0\nanyone = true\n",
        )
}

/// Checks tenants, users, keys, quotas and settings against what the release printed. The tenants that make load came later.
fn check_registry(node: &Broker, printed: &Path) {
    let get = || Api::of(node).cli(&["get"], "");
    // Groups are upgraded only with the current cluster version, whose folders have the formats 9 and 10.
    let is_earlier = manifest(node)["format_version"].as_u64() < Some(9);
    until("the groups are upgraded", || {
        is_earlier || !get().stdout.contains("refuse_publishers = false\n")
    });
    let mut shown = get();
    if is_earlier {
        let stored = (shown.stdout).replace("ack_timeout_seconds = 0\nanyone = true\n", "");
        shown.stdout = with_upgraded_groups(&stored);
    }
    let printed = with_upgraded_groups(&fs::read_to_string(printed).expect("the registry"));
    // These releases left out the choices that the export shows for each CA, and for each rule with `%c`.
    let registry = (shown.stdout.replace("bind_client_id = false\n", ""))
        .replace("strict_certificates = false\n", "");
    let without = |text: String, tenant| text.replace(&format!("[tenants.{tenant}]\n\n"), "");
    assert_eq!(
        (super::load::TENANTS.iter()).fold(registry, without),
        printed,
        "{shown:?}"
    );
}

/// Checks the length of all queues, without taking a message.
pub(super) fn check_queues(node: &Broker) {
    for tenant in TENANTS {
        let clients = Api::of(node).list(&format!("/v1/tenants/{tenant}/clients"));
        let groups = Api::of(node).list(&format!("/v1/tenants/{tenant}/groups"));
        let sum = |all: &[Value], field: &str| {
            all.iter().filter_map(|it| it[field].as_u64()).sum::<u64>() as usize
        };
        let of_group = sum(&groups, "waiting");
        // Each member shows its share of the group's queue, rounded up.
        let shares = of_group.next_multiple_of(SESSIONS);
        assert_eq!(
            sum(&clients, "queued_messages") - shares + of_group,
            SESSIONS * MESSAGES + JOBS + 1,
            "{tenant}"
        );
    }
}

/// Takes all queued and retained messages of a tenant. Each session connects to the next of the nodes.
pub(super) fn check_messages(nodes: &[Broker], tenant: &str) {
    let mut publisher = resume(&nodes[0], tenant, "pub");
    // The old subscriptions must get new messages too.
    assert_eq!(
        publisher.publish(&Publish::new(format!("jobs/{JOBS}"), "new").qos(1)),
        0
    );
    let mut jobs: BTreeSet<_> = (0..=JOBS).map(|job| format!("jobs/{job}")).collect();
    let mut members = Vec::new();
    let mut arrivals = Vec::new();
    for (session, node) in (0..SESSIONS).zip(nodes.iter().cycle()) {
        let last = Publish::new(format!("old/{session}/last"), "last").qos(1);
        assert_eq!(publisher.publish(&last), 0, "{tenant}, {session}");
        let mut client = resume(node, tenant, &format!("keep-{session}"));
        let mut texts = Vec::new();
        while texts.last().is_none_or(|text| text != "last") {
            let message = client.receive();
            if message.topic.starts_with("jobs/") {
                jobs.remove(&message.topic);
                arrivals.push(message.topic);
            } else {
                texts.push(message.text());
            }
        }
        let old = (0..MESSAGES).map(|number| format!("{tenant}/a {session} {number}"));
        let half = (session == 0).then(|| "half".to_owned());
        let expected: Vec<_> = old.chain(half).chain(["last".to_owned()]).collect();
        assert_eq!(texts, expected);
        members.push(client);
    }
    // A job from the group's queue may come behind a member's last message.
    take_all(&mut members, jobs, |message| {
        arrivals.push(message.topic.clone());
        message.topic
    });
    assert_eq!(arrivals.len(), JOBS + 1, "doubled: {arrivals:?}");
    members.into_iter().for_each(Client::disconnect);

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

pub(super) fn check_all(nodes: &[Broker], registry: &Path) {
    nodes.iter().for_each(|node| check_registry(node, registry));
    check_queues(&nodes[0]);
    for tenant in TENANTS {
        repeat_unreleased(&nodes[0], tenant);
        check_messages(nodes, tenant);
    }
}
