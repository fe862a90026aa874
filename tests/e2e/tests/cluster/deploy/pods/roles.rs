//! Runs a release with a group of pods that have no volume.

use bifrust_e2e::network::Network;
use bifrust_e2e::{Connect, Publish, Version};
use serde_json::{Value, json};

use super::{NAME, Release};
use crate::deploy::chart::Chart;
use crate::deploy::{items, until};

#[test]
fn the_first_nodes_leave_the_clients_to_a_group_whose_pods_come_and_go() {
    let (chart, network) = (Chart::new(), Network::new(6));
    let edge = |replicas: u8| json!({"edge": {"roles": ["mqtt"], "replicas": replicas}});
    let mut release = Release::install(chart.render(&json!({"groups": edge(1)})), &network);
    assert_eq!(release.behind(NAME), [0, 1, 2, 3]);
    let worker = || Connect::persistent(Version::V5, "worker");
    let mut client = release.connect(3, worker());
    client.subscribe("jobs", 1);

    // The first nodes get other roles in a rolling update. The clients of the group stay connected.
    release.upgrade(&chart, &json!({"roles": ["store"], "groups": edge(2)}));
    let mut publisher = release.connect(4, Connect::v5("publisher"));
    for ordinal in (0..3).rev() {
        release.delete(ordinal);
        assert_eq!(publisher.publish(&Publish::new("jobs", "job").qos(1)), 0);
        assert_eq!(client.receive_texts(1), ["job"]);
        release.origins[ordinal].1 = release.manifests.pod().clone();
        release.pods[ordinal].environment = release.environment(ordinal);
        release.start(ordinal..=ordinal);
    }
    assert_eq!(release.behind(NAME), [3, 4]);

    // The group shrinks. Its pod leaves the cluster, and the session goes on at the other pod.
    release.delete(3);
    client.expect_disconnect(0x8B);
    assert_eq!(publisher.publish(&Publish::new("jobs", "last").qos(1)), 0);
    assert_eq!(release.connect(4, worker()).receive_texts(1), ["last"]);
    until(
        "one node has left, and only the first nodes have data",
        || {
            let status = release.pods[0].output("cluster status --json");
            let status: Value = serde_json::from_str(&status).expect("JSON");
            let nodes = items(&status["nodes"]);
            let count = |state: &str| nodes.iter().filter(|it| it["state"] == state).count();
            let storing = nodes.iter().filter(|it| it["ranges"].as_u64() > Some(0));
            (count("alive"), count("left"), storing.count()) == (4, 1, 3)
        },
    );
}
