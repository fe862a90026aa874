//! What the upgrade changes for a declared group and its members.

use bifrust_e2e::api::encoded;
use bifrust_e2e::broker::{bifrust, previous_release};
use bifrust_e2e::{Api, Broker, Connect, Filter, Publish, Version, wire};
use serde_json::json;

use crate::registry::{run, until};

const JOBS: &str = "$share/workers/jobs/#";

#[test]
fn an_old_group_refuses_the_members_that_the_doctor_names_and_keeps_refused_jobs() {
    let mut node = Broker::builder()
        .executable(&previous_release())
        .nodes(1)
        .start();
    let member = |id: &str| Connect::persistent(Version::V5, id).user("acme/app");
    let subscriptions = [
        ("careless", JOBS, 0),
        ("careful", JOBS, 1),
        ("reader", "$share/own/jobs/#", 0),
    ];
    for (id, filter, qos) in subscriptions {
        let mut client = node.connect(&member(id));
        client.subscribe(filter, qos);
        client.disconnect();
    }
    let path = format!("/v1/tenants/acme/groups/{}", encoded(JOBS));
    Api::of(&node).put(&path, &json!({})).ok();
    let data = node.data().display().to_string();
    let doctor = [
        "doctor",
        "--data",
        &data,
        "--tcp",
        "127.0.0.1:0",
        "--ws",
        "127.0.0.1:0",
    ];
    let said = Api::of(&node).cli(&doctor, "").stdout;
    let named = Vec::from_iter(
        said.lines()
            .filter(|it| it.contains("subscribes with QoS 0")),
    );
    assert!(
        matches!(named[..], [line] if line.contains("careless")),
        "{said}"
    );

    assert_eq!(said.matches("will refuse publishers").count(), 1, "{said}");

    node.terminate();
    node.set_executable(bifrust());
    node.restart();
    let api = Api::of(&node);
    // The same command converts all of an old declaration.
    until("the group is upgraded", || {
        api.get(&path).ok()["declaration"]["refuse_publishers"] == true
    });
    let declaration = api.get(&path).ok()["declaration"].take();
    for limit in ["max_messages", "max_bytes"] {
        assert_eq!(declaration[limit], 1_000_000_000_000_000_u64, "{limit}");
    }
    let mut careless = node.connect(&member("careless"));
    let job = Publish::new("jobs/print", "x").qos(1);
    assert_eq!(
        node.connect(&Connect::v5("publisher").user("acme/app"))
            .publish(&job),
        0
    );
    assert_eq!(careless.subscribe_all(&[Filter::new(JOBS, 0)]), [0x87]);
    let mut careful = node.connect(&member("careful"));
    let [high, low] = careful.next_publish().id.to_be_bytes();
    careful.send(&wire::packet(0x40, &[high, low, 0x80]));
    until("the job is set aside", || {
        api.get(&path).ok()["set_aside"] == 1
    });

    // Its export can create it elsewhere, still without a time limit.
    let other = Broker::builder()
        .executable(bifrust())
        .strict()
        .nodes(1)
        .start();
    run(&Api::of(&other), "apply -f -", &run(&api, "get", ""));
    assert_eq!(
        Api::of(&other).get(&path).ok()["declaration"]["ack_timeout_seconds"],
        0
    );
}
