//! After a restore whose ranges are from different moments, the services agree again before clients are served.
//! `tests/sim-services` has the many cases of a range that goes back in time; this is the real program's part.

use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bifrust_e2e::api::encoded;
use bifrust_e2e::broker::{START_WITHIN, run_cli};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version, Will};
use bifrust_storage::{Config, Direction, Keyspace, Store, WriteBatch};
use serde_json::json;

/// Takes a backup of the node, and restores it into a folder with this name.
fn restored(node: &Broker, name: &str) -> PathBuf {
    let (file, folder) = (
        node.home().join(format!("{name}.backup")),
        node.home().join(name),
    );
    let [to, data] = [&file, &folder].map(|path| path.display().to_string());
    let backup = Api::of(node).cli(&["backup", "--to", &to], "");
    let restore = run_cli(&["restore", "--from", &to, "--data", &data], "");
    assert_eq!(
        (backup.code, restore.code),
        (0, 0),
        "{backup:?} {restore:?}"
    );
    folder
}

/// Replaces the rows of these keyspaces by those of an earlier state.
fn put_back(keyspaces: &[Keyspace], earlier: &Path, folder: &Path) {
    let [earlier, store] =
        [earlier, folder].map(|it| Store::open(Config::new(it), keyspaces).expect("it opens"));
    let mut batch = WriteBatch::new();
    for keyspace in keyspaces {
        let rows = |store: &Store| {
            let rows = store
                .read()
                .range(*keyspace, Unbounded, Unbounded, Direction::Forward);
            rows.collect::<Result<Vec<_>, _>>().expect("the rows")
        };
        let earlier = rows(&earlier);
        for (key, _) in rows(&store) {
            if earlier.iter().all(|(kept, _)| *kept != key) {
                batch.delete(*keyspace, key);
            }
        }
        earlier
            .into_iter()
            .for_each(|(key, value)| batch.put(*keyspace, key, value));
    }
    store.write(batch, Box::new(|| {})).expect("it is written");
    store.shutdown();
}

fn worker(tenant: &str) -> Connect {
    Connect::persistent(Version::V5, "worker").user(format!("{tenant}/a"))
}

#[test]
fn tenants_and_routes_that_are_older_than_the_sessions_are_reconciled() {
    let old = Broker::builder().nodes(1).start();
    let mut client = old.connect(&worker("red"));
    client.subscribe("ended", 1);
    let earlier = restored(&old, "earlier");
    client.subscribe("begun", 1);
    client.unsubscribe(&["ended"]);
    let mut lost = old.connect(&worker("lost"));
    lost.publish(&Publish::new("state", "secret").qos(1).retain());
    let data = restored(&old, "later");
    put_back(
        &["registry", "dist", "dist_removed"].map(Keyspace),
        &earlier,
        &data,
    );
    let node = Broker::builder().nodes(1).data(data).start();

    let mut client = node.connect(&worker("red"));
    for topic in ["ended", "begun"] {
        client.publish(&Publish::new(topic, topic).qos(1));
    }
    assert_eq!(client.receive_texts(1), ["begun"]);

    let mut newcomer = node.connect(&worker("blue"));
    assert!(!newcomer.is_present, "it has the session of another tenant");
    newcomer.subscribe("state", 1);
    newcomer.expect_silence();

    let deadline = Instant::now() + START_WITHIN;
    while node.metric("bifrust_retain_topics") > 0.0 {
        assert!(
            Instant::now() < deadline,
            "the lost tenant keeps its data: {}",
            node.log()
        );
        std::thread::sleep(Duration::from_millis(200));
    }
    assert!(node.log().contains("lost_tenants=1"), "{}", node.log());
}

#[test]
fn wills_and_messages_wait_for_the_routes_of_sessions_and_of_declared_groups() {
    const GROUPS: usize = 20;
    let old = Broker::builder().nodes(1).start();
    let device = Connect::v5("device").user("red/a");
    let _device = old.connect(&device.will(Will::new("jobs", "will").qos(1)));
    let earlier = restored(&old, "earlier");
    old.connect(&worker("red")).subscribe("jobs", 1);
    let filter = |group: usize| format!("$share/{group}/jobs");
    for group in 0..GROUPS {
        let path = format!("/v1/tenants/red/groups/{}", encoded(&filter(group)));
        Api::of(&old).put(&path, &json!({})).ok();
    }
    let data = restored(&old, "later");
    put_back(&["dist", "dist_removed"].map(Keyspace), &earlier, &data);
    let node = Broker::builder().nodes(1).data(data).start();

    let mut client = node.connect(&Connect::v5("client").user("red/a"));
    client.publish(&Publish::new("jobs", "first").qos(1));
    let expect_both = |client: &mut Client| {
        let mut texts = client.receive_texts(2);
        texts.sort();
        assert_eq!(texts, ["first", "will"]);
    };
    expect_both(&mut node.connect(&worker("red")));
    for group in 0..GROUPS {
        client.subscribe(&filter(group), 1);
        expect_both(&mut client);
    }
}

#[test]
fn a_persistent_member_gets_the_queue_again_that_its_group_has_lost() {
    let old = Broker::builder().nodes(1).start();
    let mut member = old.connect(&worker("red"));
    let earlier = restored(&old, "earlier");
    member.subscribe("$share/workers/jobs", 1);
    let data = restored(&old, "later");
    put_back(&[Keyspace("inbox_group")], &earlier, &data);
    let node = Broker::builder().nodes(1).data(data).start();

    let mut client = node.connect(&Connect::v5("client").user("red/a"));
    client.publish(&Publish::new("jobs", "first").qos(2));
    // Only a queue keeps a message for members that join later.
    client.subscribe("$share/workers/jobs", 1);
    assert_eq!(client.receive_texts(1), ["first"]);
}

#[test]
fn explain_names_a_subscription_whose_route_is_missing() {
    let mut node = Broker::builder().nodes(1).start();
    let earlier = restored(&node, "earlier");
    node.connect(&worker("red")).subscribe("jobs", 1);
    let explain = |node: &Broker| {
        Api::of(node)
            .get("/v1/tenants/red/explain/message?topic=jobs&to=worker")
            .ok()
            .to_string()
    };
    assert!(!explain(&node).contains("route_"), "{}", explain(&node));
    node.terminate();
    put_back(&[Keyspace("dist")], &earlier, node.data());
    node.restart();
    assert!(
        explain(&node).contains("route_missing"),
        "{}",
        explain(&node)
    );
}
