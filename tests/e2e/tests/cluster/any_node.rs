//! An operator or a sign-up behind a load balancer may ask any node.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::nodes::{self, KEY, free_address};
use bifrust_e2e::rules::open_user;
use bifrust_e2e::{Api, Broker, Client, Connect};
use serde_json::json;

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn what_one_node_has_created_is_known_to_the_others_at_once() {
    let broker = Broker::builder().nodes(3).start();
    let [first, second, third] = [0, 1, 2].map(|node| Api::at(broker.api_of(node)));
    for round in 0..10 {
        let (name, path) = (format!("t{round}"), format!("/v1/tenants/t{round}"));
        first.post("/v1/tenants", &json!({"name": name})).ok();
        second.get(&path).ok();
        let key = second.create_key("admin", Some(&name));
        third.over_tcp().with_key(&key).get(&path).ok();
        third.put(&format!("{path}/users/u"), &open_user("x")).ok();
        first.get(&format!("{path}/users/u")).ok();
    }
    first.get("/v1/tenants/none").problem(404);
}

#[test]
fn the_records_of_a_deleted_tenant_are_exported_by_its_name_but_not_to_its_successor() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    for user in ["gone/u", "stays/u"] {
        broker.connect(&Connect::v5("c").user(user)).disconnect();
    }
    wait_until("both are metered", || {
        api.list("/v1/usage/records").len() >= 2
    });
    assert_eq!(api.delete("/v1/tenants/gone").status, 204);
    let exported = api.cli(&["usage", "export", "--tenant", "gone"], "");
    let streamed = api.get("/v1/usage/export?tenant=gone").text();
    for text in [&exported.stdout, &streamed] {
        assert!(
            !text.is_empty() && text.lines().all(|it| it.contains("\"tenant\":\"gone\"")),
            "{exported:?}"
        );
    }
    assert_eq!(
        api.cli(&["usage", "export", "--tenant", "never"], "").code,
        1
    );
    api.post("/v1/tenants", &json!({"name": "gone"})).ok();
    let successor = api.with_key(&api.create_key("viewer", Some("gone")));
    assert!(successor.list("/v1/usage/records").is_empty());
}

#[test]
fn empty_headers_of_a_kill_count_as_left_out_as_in_bifromq() {
    let broker = Broker::builder().nodes(1).start();
    let [mut bob, mut eve] =
        ["bob", "eve"].map(|user| broker.connect(&Connect::v5(user).user(user)));
    let kill = |user| {
        let api = Api::of(&broker)
            .with_header("tenant_id", "dev")
            .with_header("client_id", "");
        assert_eq!(
            api.with_header("user_id", user)
                .delete("/bifromq/kill")
                .status,
            200
        );
    };
    kill("bob");
    bob.expect_disconnect(0x98);
    eve.ping();
    kill("");
    eve.expect_disconnect(0x98);
}

#[test]
fn a_node_is_drained_and_resumed_through_another_one() {
    let mut broker = Broker::builder().nodes(3).start();
    nodes::wait_for_voters(&broker);
    let id = nodes::status(broker.node(1))["node"]
        .as_str()
        .unwrap()
        .to_owned();
    let [mut stays, mut moves] =
        [0, 1].map(|node| Client::connect(broker.tcp_of(node), &Connect::v5(format!("c{node}"))));
    let api = Api::at(broker.api_of(0));
    let drained = api.cli(
        &["cluster", "drain", "--node", &id[..12], "--timeout", "50s"],
        "",
    );
    assert!(
        drained.stdout.starts_with(&format!("node {id} "))
            && drained.stdout.contains(" can be stopped"),
        "{drained:?}"
    );
    moves.expect_disconnect(0x8B);
    stays.ping();
    assert_eq!(api.cli(&["cluster", "resume", "--node", &id], "").code, 0);
    let ready = || Api::at(broker.api_of(1)).get("/readyz").status == 200;
    wait_until("the node is ready again", ready);
    assert_eq!(api.cli(&["status", "--wait"], "").code, 0);
    broker.stop_nodes(&[2], false);
    let waited = api.cli(&["status", "--wait", "2s"], "");
    assert_eq!(waited.code, 1, "{waited:?}");
}

#[test]
fn chains_that_differ_are_reported() {
    let addresses = [free_address(), free_address()];
    let begin = |index: usize, chain: &str| {
        let cluster = nodes::config(addresses[index], &addresses, Some(2), KEY);
        nodes::begin(format!("{cluster}\n[tenants.acme]\nauth = [{chain:?}]"))
    };
    let both = [begin(0, "password"), begin(1, "anonymous")];
    nodes::wait_formed(&[&both[0], &both[1]]);
    let is_told = || {
        let status = Api::of(&both[0]).cli(&["cluster", "status"], "");
        assert_eq!(status.code, 0, "{status:?}");
        status.stdout.contains("(has other chains)")
    };
    wait_until("the difference is reported", is_told);
}
