//! What the release 325b7c5 wrote works unchanged: the data folder of a node that was killed while it served clients,
//! alone and as the first node of a cluster; the folders of a cluster, whose nodes each have data of their own; a config
//! file with every setting that has a default; and a users file. The modules test the later releases.

mod a8edb4e;
mod configs;
mod contents;
mod load;
mod long_queue;
mod previous_release;
mod release;
mod v0_2_0;
mod v0_3_0;
mod v0_4_0;
mod v0_5_0;
mod versions;

use std::collections::BTreeSet;
use std::fs;
use std::time::UNIX_EPOCH;

use bifrust_e2e::broker::{Builder, START_WITHIN};
use bifrust_e2e::nodes::{config, free_address, in_state, status, wait_for, wait_formed};
use bifrust_e2e::{Broker, Client, Connect, Publish, Version, tools};
use bifrust_fault::WallClock;
use tempfile::TempDir;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");

/// The key in the folders of the cluster.
const KEY: &str = "8ex/1PLWOCgH6KFXgW7FLjj/1X8GURT7lhB1O9+m0bw=";

/// 2026-12-21 06:00 UTC in Unix seconds, 20 minutes after the folders of the cluster were written. Their sessions expire
/// after 7 days, so their nodes run with a clock that is set to this time.
const CLUSTER_WRITTEN_AT: i64 = 1_797_832_800;

const TENANTS: [&str; 3] = ["dev", "red", "blue"];

/// Persistent sessions `keep-0` and so on, with this number of messages each.
const SESSIONS: usize = 20;
const MESSAGES: usize = 30;

/// Topics `state/0` and so on of each tenant with a retained message.
const RETAINED: usize = 200;

fn folder() -> TempDir {
    unpacked("folder-0.1.0.tar.xz", 1)
}

pub(crate) fn unpacked(name: &str, strip: usize) -> TempDir {
    let folder = TempDir::with_prefix("bifrust-released-").expect("a folder");
    let unpacked = tools::command("tar")
        .arg(format!("--strip-components={strip}"))
        .arg("-xJf")
        .arg(format!("{FIXTURES}/{name}"))
        .arg("-C")
        .arg(folder.path())
        .status();
    assert!(unpacked.expect("tar").success());
    folder
}

/// Sessions of that time must not have expired.
pub(crate) fn builder(folder: &TempDir) -> Builder {
    Broker::builder()
        .data(folder.path())
        .setting("MaxSessionExpirySeconds", u32::MAX)
}

fn check(connect: impl Fn(&Connect) -> Client) {
    for tenant in TENANTS {
        let user = format!("{tenant}/a");
        for session in 0..SESSIONS {
            let name = format!("keep-{session}");
            let mut client = connect(&Connect::persistent(Version::V5, &name).user(&user));
            assert!(client.is_present, "{tenant}, {name}");
            for number in 0..MESSAGES {
                let (topic, what) = (
                    client.receive().topic,
                    format!("{tenant}, {name}, {number}"),
                );
                assert_eq!(topic, format!("old/{session}/x"), "{what}");
            }
        }
        let mut client = connect(&Connect::v5("new").user(&user));
        client.subscribe("state/#", 1);
        let mut topics: Vec<_> = (0..RETAINED).map(|_| client.receive().topic).collect();
        topics.sort();
        topics.dedup();
        assert_eq!(topics.len(), RETAINED, "{tenant}");
        client.expect_silence();
    }
}

#[test]
fn a_folder_of_0_1_0_opens_alone() {
    let folder = folder();
    let broker = builder(&folder).start();
    check(|connect| broker.connect(connect));
}

/// Each connection is on another node.
#[test]
fn a_folder_of_0_1_0_opens_as_the_first_node_of_a_cluster() {
    let folder = folder();
    let broker = builder(&folder).nodes(3).start();
    check(|connect| broker.connect(connect));
}

/// The session and the retained messages that node `number` had in the tenant `shared`.
fn check_data_of(number: usize, node: &Broker) {
    let connect = Connect::persistent(Version::V5, "keeper").user("shared/a");
    let mut keeper = node.connect(&connect);
    assert!(keeper.is_present, "node {number}");
    let text = |message: usize| format!("node {number} tenant shared {message}");
    let texts: Vec<_> = (1..=5).map(text).collect();
    assert_eq!(keeper.receive_texts(5), texts);
    keeper.subscribe("state/+", 1);
    let mut retained = keeper.receive_texts(5);
    retained.sort();
    assert_eq!(retained, texts);
}

/// The configs still name all nodes as seeds, as they did with that release.
#[test]
fn nodes_of_a_cluster_of_0_1_0_keep_their_own_data_and_refuse_each_other() {
    let folders = unpacked("cluster-0.1.0.tar.xz", 0);
    let addresses = [free_address(), free_address(), free_address()];
    let clock = WallClock::new(folders.path().join("wall")).expect("a C compiler");
    let now = UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs() as i64;
    (clock.set_ahead(CLUSTER_WRITTEN_AT - now)).expect("the clock is set");
    let builder = |address, seeds| {
        let builder = Broker::builder().api(free_address());
        (clock.environment().into_iter())
            .fold(builder, |builder, (name, value)| builder.env(name, value))
            .config(config(address, seeds, Some(3), KEY))
    };
    let node = |number: usize| {
        builder(addresses[number], &addresses[..])
            .data(folders.path().join(format!("node{}", number + 1)))
    };
    let mut nodes = [0, 1, 2].map(|number| node(number).begin());
    nodes.iter_mut().for_each(Broker::wait_ready);
    let mut clusters = Vec::new();
    for (number, node) in (1..).zip(&nodes) {
        let seen = wait_for(node, START_WITHIN, "a refusal", |_| {
            node.log().contains("belongs to another cluster")
        });
        assert_eq!(in_state(&seen, "alive").len(), 1, "{seen}");
        clusters.push(seen["cluster"].as_str().expect("an id").to_owned());
        assert!(!node.data().join("known-nodes").exists());
        check_data_of(number, node);
    }
    assert_eq!(BTreeSet::from_iter(&clusters).len(), 3, "{clusters:?}");

    nodes[1].kill();
    nodes[1].restart();
    assert_eq!(status(&nodes[1])["cluster"], clusters[1]);
    for node in &nodes {
        let advice = "Remove its former peers from cluster.seeds";
        assert_eq!(node.log().matches(advice).count(), 1, "{}", node.log());
    }

    // The third node joins the second as the log advises, and the first goes on alone.
    nodes[2].terminate();
    nodes[2] = builder(addresses[2], &addresses[1..2]).start();
    assert_eq!(wait_formed(&[&nodes[1], &nodes[2]]), clusters[1]);
    for (node, number) in nodes.iter().zip([1, 2, 2]) {
        check_retained(number, node);
    }
    let keeper = Connect::persistent(Version::V5, "keeper").user("shared/a");
    assert!(nodes[2].connect(&keeper).is_present);
}

fn check_retained(number: usize, node: &Broker) {
    let mut client = node.connect(&Connect::v5("reader").user("shared/a"));
    client.subscribe("state/1", 1);
    assert_eq!(
        client.receive_texts(1),
        [format!("node {number} tenant shared 1")]
    );
    client.disconnect();
}

#[test]
fn a_config_and_a_users_file_of_0_1_0_work_once_the_users_have_rules() {
    let users = include_str!("../../fixtures/users-0.1.0.toml");
    let folder = TempDir::with_prefix("bifrust-released-").expect("a folder");
    let file = folder.path().join("users.toml");
    fs::write(&file, users).expect("the users file is written");
    let config = include_str!("../../fixtures/config-0.1.0.toml");
    let config = config.replace("\"users.toml\"", &format!("{file:?}"));
    let (status, log) = Broker::builder()
        .strict()
        .config(config.clone())
        .run_to_end();
    let error = "user default/alice has no topic rules";
    assert!(!status.success() && log.contains(error), "{log}");
    let rules = bifrust_e2e::rules::all_topics_toml();
    let users = users.replace("[[user]]\n", &format!("[[user]]\n{rules}"));
    fs::write(&file, &users).expect("the users file is written");
    let broker = Broker::builder().strict().config(config).start();
    for (user, password) in [("default/alice", "geheim-ä"), ("default/bob", "pass")] {
        let mut client = broker.connect(&Connect::v5(user).user(user).password(password));
        client.subscribe("a", 1);
        client.publish(&Publish::new("a", "1").qos(1));
        assert_eq!(client.receive().text(), "1");
        broker.refuse(&Connect::v5(user).user(user).password("wrong"));
    }
    assert_eq!(fs::read_to_string(&file).expect("the file"), users);
    let log = broker.log();
    assert!(!log.contains("ERROR"), "{log}");
}
