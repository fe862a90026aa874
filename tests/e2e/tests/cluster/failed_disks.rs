//! The disk of one of three nodes is full, or fails to sync, while clients on all nodes publish and subscribe.

use bifrust_e2e::Broker;
use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::chaos::nonstop::under_traffic;
use bifrust_e2e::nodes::{assert_stores, wait_for};
use bifrust_fault::{Failure, LossyDisk};

const FAILING: usize = 2;

#[test]
fn a_node_whose_disk_fails_exits_with_the_reason_and_the_others_lose_nothing() {
    let mut broker = Broker::builder().nodes(3).prepare();
    let disk = LossyDisk::new(broker.node(FAILING).data(), broker.home().join("undo"));
    let disk = disk.expect("a C compiler");
    for (name, path) in disk.environment() {
        broker.set_env(FAILING, name, path.to_str().expect("a path in UTF-8"));
    }
    broker.restart();
    let report = under_traffic(&mut broker, 1, |broker, clients| {
        for failure in [Failure::Write, Failure::Sync] {
            // The failing node then leads some ranges, and follows in others.
            wait_for(broker, START_WITHIN, "a lead on each node", |seen| {
                seen["may_fail"] == 1 && crate::fitness::nodes(seen).all(|node| node["leads"] != 0)
            });
            clients.avoid(&[FAILING]);
            let logged = broker.node(FAILING).log().len();
            disk.fail(failure).expect("a switch file");
            let status = broker.process(FAILING).wait_end(START_WITHIN);
            assert!(status.code() > Some(0), "{failure:?}: {status}");
            let log = broker.node(FAILING).log();
            assert!(log[logged..].contains("fatal storage failure"), "{log}");
            assert_stores(broker, &format!("{failure:?}"));
            disk.heal().expect("the switch file goes");
            broker.restart_nodes(&[FAILING]).expect("the node starts");
            clients.serve(broker);
        }
    });
    report.assert_no_loss();
}
