//! The ways out of a disaster: a backup in a new cluster, the backup of a stopped node, and a lost majority.

mod publishers;

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use bifrust_e2e::broker::{Output, START_WITHIN, run_cli};
use bifrust_e2e::nodes::{
    KEY, address_of, config, free_address, in_state, status, wait_for, wait_for_voters,
};
use bifrust_e2e::page::Page;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Publish, Version, tools};
use serde_json::json;
use tempfile::TempDir;

/// What the release a8edb4e wrote, all with the same sessions and retained messages:
///
/// - `cluster.backup`, and the folder `restored` that its `restore` made of it
/// - `stuck`, a restored folder that it has started with `[cluster]`, and never served from
/// - `single`, the folder of a node that was killed with commands in its log whose rows are not stored
fn released() -> TempDir {
    let folder = TempDir::with_prefix("bifrust-released-").expect("a folder");
    for (name, strip) in [("released", 1), ("restored", 0)] {
        let archive = format!(
            "{}/fixtures/{name}-a8edb4e.tar.xz",
            env!("CARGO_MANIFEST_DIR")
        );
        let mut tar = tools::command("tar");
        tar.arg(format!("--strip-components={strip}"));
        tar.args(["-xJf", &archive, "-C"]).arg(folder.path());
        assert!(tar.status().expect("tar").success());
    }
    folder
}

/// Checks all sessions and retained messages of [`released`].
fn check_released(node: &Broker) {
    for tenant in ["dev", "red", "blue"] {
        let user = format!("{tenant}/a");
        for session in 0..20 {
            let name = format!("keep-{session}");
            let mut client = node.connect(&Connect::persistent(Version::V5, &name).user(&user));
            assert!(client.is_present, "{tenant}, {name}");
            // Some sessions also get the jobs of a shared group.
            let topics = std::iter::repeat_with(|| client.receive().topic);
            for topic in topics.filter(|it| !it.starts_with("jobs/")).take(30) {
                assert_eq!(topic, format!("old/{session}/x"));
            }
        }
        let mut client = node.connect(&Connect::v5("new").user(&user));
        client.subscribe("state/#", 1);
        assert_eq!(client.receive_texts(200).len(), 200);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a temporary folder has a plain name")
}

#[track_caller]
fn succeeds(output: Output) -> Output {
    assert_eq!(output.code, 0, "{output:?}");
    output
}

#[track_caller]
fn fails(output: &Output, code: i32, message: &str) {
    assert!(
        output.code == code && output.stderr.contains(message),
        "{output:?}"
    );
}

fn restore(from: &Path, to: &Path) {
    succeeds(run_cli(
        &["restore", "--from", text(from), "--data", text(to)],
        "",
    ));
}

fn back_up_folder(folder: &Path, to: &Path) -> Output {
    run_cli(&["backup", "--data", text(folder), "--to", text(to)], "")
}

/// A node whose addresses stay the same when it restarts. Sessions of the fixture must not have expired.
fn begin(cluster: String, data: Option<&Path>) -> Broker {
    let builder = Broker::builder().api(free_address()).config(cluster);
    let listener = Carrier::under_test().flag();
    let builder = (builder.arg(listener).arg(free_address().to_string()))
        .setting("MaxSessionExpirySeconds", u32::MAX);
    data.into_iter()
        .fold(builder, |it, data| it.data(data))
        .begin()
}

/// Three nodes that store data, and this number of nodes that only serve clients.
fn cluster(without_data: usize) -> Vec<Broker> {
    let at: Vec<_> = (0..3 + without_data).map(|_| free_address()).collect();
    let section = |node: usize| match node {
        0..3 => config(at[node], &at, Some(3), KEY),
        _ => config(at[node], &at, None, KEY) + "roles = [\"mqtt\"]\n",
    };
    let mut nodes: Vec<_> = (0..at.len())
        .map(|node| begin(section(node), None))
        .collect();
    nodes.iter_mut().for_each(Broker::wait_ready);
    // At first, a node may get copies before it has published its role.
    wait_for(&nodes[0], START_WITHIN, "three copies", |status| {
        let members = status["nodes"].as_array().expect("a list").iter();
        let stores = members.filter(|node| node["ranges"] != 0);
        status["may_fail"] == 1 && stores.map(|node| node["stores_data"] == true).eq([true; 3])
    });
    nodes
}

fn recover(node: &Broker, flags: &[&str]) -> Output {
    Api::of(node).cli(&[&["cluster", "recover"], flags].concat(), "")
}

fn id(node: &Broker) -> String {
    status(node)["node"].as_str().expect("an id").to_owned()
}

#[track_caller]
pub(crate) fn until(node: &Broker, what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + START_WITHIN;
    while !is_so() {
        assert!(Instant::now() < deadline, "not so: {what}\n{}", node.log());
        thread::sleep(Duration::from_millis(200));
    }
}

/// Returns when the node's own copies have everything that was acknowledged: its backup waits for that.
fn catch_up(node: &Broker) {
    let file = node.home().join("caught-up.bifrust");
    succeeds(Api::of(node).cli(&["backup", "--to", text(&file)], ""));
}

fn worker() -> Connect {
    Connect::persistent(Version::V5, "worker")
}

fn publish(client: &mut Client, publish: Publish) {
    assert!(client.publish(&publish.qos(1)) < 0x80);
}

#[test]
fn empty_nodes_that_wait_already_join_a_node_with_a_backup_of_the_last_release() {
    let folder = released();
    let data = folder.path().join("new");
    restore(&folder.path().join("cluster.backup"), &data);
    let at = [(); 3].map(|()| free_address());
    let section = |node: usize| config(at[node], &at, Some(3), KEY);
    let mut empty = [1, 2].map(|node| begin(section(node), None));
    wait_for(&empty[0], START_WITHIN, "two nodes that wait", |status| {
        (status["waiting"].as_str()).is_some_and(|why| why.contains("2 of 3"))
    });
    let mut restored = begin(section(0), Some(&data));
    empty.iter_mut().for_each(Broker::wait_ready);
    wait_for_voters(&empty[0]);
    restored.wait_ready();
    restored.terminate();
    check_released(&empty[1]);
}

#[test]
fn folders_that_the_last_release_restored_serve_in_a_cluster() {
    let folder = released();
    for name in ["restored", "stuck"] {
        let at = [free_address(), free_address()];
        let data = folder.path().join(name);
        let mut first = begin(config(at[0], &[], Some(3), KEY), Some(&data));
        first.wait_ready();
        let mut second = begin(config(at[1], &at, Some(3), KEY), None);
        second.wait_ready();
        check_released(&second);
    }
}

#[test]
fn a_backup_without_rows_serves_in_a_cluster() {
    let old = Broker::builder().nodes(1).start();
    let (file, data) = (old.home().join("backup"), old.home().join("new"));
    let made = succeeds(Api::of(&old).cli(&["backup", "--to", text(&file)], ""));
    assert!(made.stderr.contains(": 0 rows"), "{made:?}");
    restore(&file, &data);
    let mut new = begin(config(free_address(), &[], Some(3), KEY), Some(&data));
    new.wait_ready();
    new.connect(&worker()).subscribe("jobs", 1);
}

/// While a connected session gets messages, replicas keep their latest rows in memory.
#[test]
fn the_backup_of_each_busy_node_has_what_was_acknowledged() {
    let broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let mut busy = broker.connect(&Connect::persistent(Version::V5, "busy"));
    busy.subscribe("busy", 1);
    let mut absent = broker.connect(&worker());
    absent.subscribe("jobs", 1);
    absent.disconnect();
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    let file = |node: usize| broker.home().join(format!("backup-{node}"));
    for node in 0..3 {
        let mut exchange = || {
            publisher.publish(&Publish::new("busy", "x").qos(1));
            busy.receive();
        };
        (0..3).for_each(|_| exchange());
        let mut sender = broker.connect(&Connect::v5("sender"));
        sender.publish(&Publish::new("jobs", node.to_string()).qos(1));
        let (api, file) = (Api::at(broker.api_of(node)), file(node));
        thread::scope(|scope| {
            let backup = scope.spawn(|| succeeds(api.cli(&["backup", "--to", text(&file)], "")));
            while !backup.is_finished() {
                exchange();
                thread::sleep(Duration::from_millis(20));
            }
        });
    }
    for node in 0..3 {
        let data = broker.home().join(format!("restored-{node}"));
        restore(&file(node), &data);
        let restored = Broker::builder().nodes(1).data(data).start();
        let texts = restored.connect(&worker()).receive_texts(node + 1);
        assert_eq!(texts, ["0", "1", "2"][..=node]);
    }
}

#[test]
fn the_backup_of_a_killed_node_has_what_is_only_in_its_log() {
    let folder = released();
    let [single, file, data] = ["single", "backup", "new"].map(|name| folder.path().join(name));
    let users = single.join("users.toml");
    let add = [
        "user",
        "add",
        "--user",
        "alice",
        "--all-topics",
        "--file",
        text(&users),
    ];
    succeeds(run_cli(&add, "her password"));
    succeeds(back_up_folder(&single, &file));
    restore(&file, &data);
    let users = fs::read_to_string(data.join("users.toml"));
    assert!(users.expect("a users file").contains("alice"));
    let start = |data: &Path| {
        let builder = Broker::builder().nodes(1).data(data);
        builder.setting("MaxSessionExpirySeconds", u32::MAX).start()
    };
    check_released(&start(&data));

    let _running = start(&single);
    fails(&back_up_folder(&single, &file), 3, "in use");
    let missing = folder.path().join("missing");
    fails(&back_up_folder(&missing, &file), 1, "is not a data folder");
    assert!(!missing.exists());
}

#[test]
fn the_procedure_for_a_lost_majority_works() {
    let output = Page::read("docs/operating/lost-majority.md").run("127.0.4.");
    let expected = [
        "would be given up",
        "sessions and queues",
        "the cluster serves clients again",
        "any node may fail",
        "from before the loss\nfrom after the recovery\n",
    ];
    for text in expected {
        assert!(output.stdout.contains(text), "{text:?}: {output:?}");
    }
}

#[test]
fn a_survivor_is_backed_up_while_stopped_and_recovers_while_it_waits_in_its_start() {
    let mut nodes = cluster(0);
    let ids: Vec<_> = nodes.iter().map(id).collect();
    let healthy = succeeds(recover(&nodes[0], &["--yes"]));
    assert!(healthy.stdout.contains("nothing to recover"), "{healthy:?}");
    let named = Api::of(&nodes[0]).post("/v1/cluster/recovery", &json!({"lost": ids[1..]}));
    assert!(named.problem(409).contains("is not lost"));

    let mut client = nodes[1].connect(&worker());
    client.subscribe("jobs", 1);
    client.disconnect();
    let mut publisher = nodes[2].connect(&Connect::v5("publisher"));
    publish(&mut publisher, Publish::new("jobs", "before"));
    catch_up(&nodes[0]);
    nodes.iter_mut().for_each(Broker::kill);
    let survivor = &mut nodes[0];

    let [file, data] = ["backup", "new"].map(|name| survivor.home().join(name));
    succeeds(back_up_folder(survivor.data(), &file));
    restore(&file, &data);
    let copy = Broker::builder().nodes(1).data(data).start();
    assert_eq!(copy.connect(&worker()).receive_texts(1), ["before"]);

    survivor.begin_restart();
    wait_for(survivor, START_WITHIN, "advice", |status| {
        (status["waiting"].as_str()).is_some_and(|why| why.contains("bifrust cluster recover"))
    });
    let unconfirmed = recover(survivor, &[]);
    fails(&unconfirmed, 1, "nothing was changed");
    let (lost, _) = (unconfirmed.stdout.split_once("would restart")).expect("two lists");
    assert!(lost.contains(&ids[1]) && lost.contains(&ids[2]) && !lost.contains(&ids[0]));
    assert_eq!(survivor.ask_api("GET", "/readyz"), "starting\n");
    let ranges = Api::of(survivor).cli(&["status", "--ranges"], "");
    assert!(
        ranges.code == 1 && ranges.stdout.contains("registry"),
        "{ranges:?}"
    );
    // With this node, the survivor's start goes on for seconds after the recovery, until the data has a second copy.
    let seeds = [address_of(survivor)];
    let empty = begin(config(free_address(), &seeds, Some(3), KEY), None);
    wait_for(&empty, START_WITHIN, "advice", |status| {
        (status["waiting"].as_str()).is_some_and(|why| why.contains("bifrust cluster recover"))
    });
    succeeds(recover(survivor, &["--yes"]));
    let log = survivor.log();
    let (_, since) = log.split_once("has to restart").expect("a restart");
    assert!(!since.contains("stopping"), "it was ready first: {since}");
    let mut client = survivor.connect(&worker());
    client.subscribe("more", 1);
    publish(
        &mut survivor.connect(&Connect::v5("publisher")),
        Publish::new("more", "after"),
    );
    assert_eq!(client.receive_texts(2), ["before", "after"]);

    // A lost node that starts anyway joins like a new one.
    nodes[1].restart();
    let mut client = nodes[1].connect(&Connect::v5("reader"));
    client.subscribe("late", 1);
    publish(
        &mut nodes[0].connect(&Connect::v5("publisher")),
        Publish::new("late", "back"),
    );
    assert_eq!(client.receive_texts(1), ["back"]);
}

#[test]
fn ranges_that_kept_their_majority_replace_the_lost_nodes_after_a_recovery() {
    let at: Vec<_> = (0..5).map(|_| free_address()).collect();
    let start = |own: &_| begin(config(*own, &at, Some(5), KEY), None);
    let mut nodes: Vec<_> = at.iter().map(start).collect();
    nodes.iter_mut().for_each(Broker::wait_ready);
    let ids: Vec<_> = nodes.iter().map(id).collect();
    // For each range, its service and how many of these nodes vote in it.
    let votes = |node: &Broker, lost: [usize; 2]| -> Vec<(serde_json::Value, usize)> {
        let count = |range: &serde_json::Value| {
            let voters = range["voters"].as_array().expect("a list").iter();
            let voters = voters.filter(|voter| lost.iter().any(|one| **voter == ids[*one]));
            (range["service"].clone(), voters.count())
        };
        Api::of(node).list("/v1/ranges").iter().map(count).collect()
    };
    wait_for(&nodes[0], START_WITHIN, "even shares", |status| {
        let mut members = status["nodes"].as_array().expect("a list").iter();
        let is_even = members.all(|node| matches!(node["ranges"].as_u64(), Some(2 | 3)));
        status["may_fail"] == 1 && is_even
    });
    let mut pairs = (0..5).flat_map(|second| (0..second).map(move |first| [first, second]));
    // Without retained messages alone, the nodes would start.
    let is_mixed = |votes: Vec<(serde_json::Value, usize)>| {
        (votes.iter()).any(|(service, votes)| service != "retain" && *votes == 2)
            && votes.iter().any(|(_, votes)| *votes == 1)
    };
    let lost = (pairs.find(|pair| is_mixed(votes(&nodes[0], *pair)))).expect("two such nodes");

    // After a restart, the other nodes know the lost ones only as voters, so they cannot evict them.
    nodes.iter_mut().for_each(Broker::kill);
    for node in lost.into_iter().rev() {
        nodes.remove(node);
    }
    nodes.iter_mut().for_each(Broker::begin_restart);
    wait_for(&nodes[0], START_WITHIN, "advice", |status| {
        let advice = status["waiting"].as_str().unwrap_or_default();
        advice.contains("bifrust cluster recover") && in_state(status, "alive").len() == 3
    });
    succeeds(recover(&nodes[0], &["--yes"]));
    wait_for_voters(&nodes[0]);
    until(&nodes[0], "no lost node votes", || {
        votes(&nodes[0], lost).iter().all(|(_, votes)| *votes == 0)
    });
}

#[test]
fn a_node_without_data_is_unready_without_leaders_and_forgets_the_writes_that_a_recovery_loses() {
    let mut nodes = cluster(1);
    let lost = [id(&nodes[1]), id(&nodes[2])];
    let of_tenant = |tenant: &str| Connect::v5("device").user(format!("{tenant}/a"));
    let state = |payload: &str| Publish::new("state", payload).retain();
    nodes[0].kill();
    // Only the lost nodes store this tenant.
    until(&nodes[3], "the two others serve", || {
        let api = Api::of(&nodes[3]);
        api.cli(&["status", "--ranges"], "").code == 0
    });
    publish(&mut nodes[3].connect(&of_tenant("red")), state("of red"));
    nodes[1..3].iter_mut().for_each(Broker::kill);
    nodes[0].begin_restart();
    for node in &lost {
        until(&nodes[3], "the node is evicted", || {
            Api::of(&nodes[3]).cli(&["cluster", "evict", node], "").code == 0
        });
    }
    until(&nodes[3], "the node is not ready", || {
        nodes[3].ask_api("GET", "/readyz") == "the cluster's data has no leader\n"
    });

    let recovered = succeeds(recover(&nodes[3], &["--yes"]));
    assert!(
        recovered.stdout.contains("has had no leader since"),
        "{recovered:?}"
    );
    assert_eq!(nodes[3].ask_api("GET", "/readyz"), "ready\n");
    publish(&mut nodes[3].connect(&of_tenant("blue")), state("of blue"));
    let mut red = nodes[3].connect(&of_tenant("red"));
    red.subscribe("state", 1);
    red.expect_silence();
    // The recovered registry has recorded the rollback itself.
    assert!(
        nodes[0]
            .log()
            .contains("sessions and subscriptions agree again"),
        "{}",
        nodes[0].log()
    );
}

#[test]
fn the_folder_of_a_node_without_the_data_is_refused() {
    let mut node = begin(config(free_address(), &[], Some(3), KEY), None);
    status(&node);
    node.kill();
    let file = node.home().join("backup");
    let arguments = ["backup", "--incomplete", "--data", text(node.data())];
    let refused = run_cli(&[&arguments[..], &["--to", text(&file)]].concat(), "");
    fails(
        &refused,
        1,
        "lacks some or all ranges of: tenants and users, subscriptions",
    );
    assert!(!file.exists());
}
