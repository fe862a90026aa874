//! The subscriptions of transient sessions on a node that stays away are removed, and the count of routes is right
//! whichever node leads them.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::{Broker, Client, Connect, Filter, Publish};

const GROUP: &str = "$share/group/jobs";

#[test]
fn a_node_that_stays_away_loses_its_group_members_and_restarts_when_it_returns() {
    let mut broker = Broker::builder()
        .nodes(3)
        .setting("MaxSharedGroupMembers", 1)
        .env("BIFRUST_TEST_REPLACE_AFTER_MS", "3000")
        .start();
    wait_for_voters(&broker);
    let mut lost = Client::connect(broker.tcp_of(2), &Connect::v5("lost"));
    lost.subscribe(GROUP, 1);
    lost.subscribe("news", 1);
    let mut next = Client::connect(broker.tcp_of(1), &Connect::v5("next"));
    let group = [Filter::new(GROUP, 1)];
    assert_eq!(next.subscribe_all(&group), [0x97]);

    broker.pause_until_restart(2, || {
        let deadline = Instant::now() + START_WITHIN;
        while next.subscribe_all(&group) != [1] {
            assert!(Instant::now() < deadline, "the group stays full");
            thread::sleep(Duration::from_millis(200));
        }
    });
    assert_eq!(broker.log().matches("this node has to restart").count(), 1);
    broker.wait_metric("bifrust_dist_routes", 1.0);

    let mut back = Client::connect(broker.tcp_of(2), &Connect::v5("lost"));
    back.subscribe("news", 1);
    next.publish(&Publish::new("news", "to the node").qos(1));
    assert_eq!(back.receive().text(), "to the node");
    back.publish(&Publish::new("jobs", "from the node").qos(1));
    assert_eq!(next.receive().text(), "from the node");
}

#[test]
fn routes_and_retained_topics_count_once_after_splits_and_new_leaders() {
    let broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let mut client = Client::connect(broker.tcp_of(1), &Connect::v5("client"));
    for number in 0..40 {
        let topic = format!("state/{number}");
        client.publish(&Publish::new(topic, vec![0; 1_000]).qos(1).retain());
        client.subscribe(&format!("other/{number}"), 0);
    }
    let drained = broker.run_cli(&["cluster", "drain", "--api", &broker.api().to_string()]);
    assert_eq!(drained.code, 0, "{drained:?}");
    broker.wait_metric("bifrust_retain_topics", 40.0);
    broker.wait_metric("bifrust_dist_routes", 40.0);
}
