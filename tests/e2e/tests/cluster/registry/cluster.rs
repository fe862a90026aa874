//! The registry on several nodes.

use std::time::{Duration, Instant};

use bifrust_e2e::nodes::{self, KEY};
use bifrust_e2e::rules::open_user;
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version};
use bifrust_pauses::unless_paused;
use serde_json::json;

use crate::registry::{
    ADMINISTRATIVE_ACTION, BANNED, NOT_AUTHORIZED, WRONG_PASSWORD, code, login, run, until,
};

/// The promised time between the answer to a change and its effect on all nodes.
const EFFECT_WITHIN: Duration = Duration::from_secs(1);

/// The longest pause of the machine that a measurement tolerates.
const BEARABLE: Duration = Duration::from_millis(100);

fn three() -> (Broker, [Api; 3]) {
    let cluster = Broker::builder().nodes(3).strict().start();
    nodes::wait_for_voters(&cluster);
    let apis = [0, 1, 2].map(|node| Api::at(cluster.api_of(node)));
    (cluster, apis)
}

#[track_caller]
fn within_a_second(what: &str, effect: impl FnOnce()) {
    let changed = Instant::now();
    effect();
    eprintln!("{what} took {:?}", changed.elapsed());
    assert!(changed.elapsed() < EFFECT_WITHIN, "{what} took too long");
}

#[test]
fn a_node_that_was_away_has_all_changes_before_it_serves() {
    let (mut cluster, apis) = three();
    for user in ["deleted/u", "suspended/u"] {
        run(
            &apis[0],
            &format!("user add --user {user} --all-topics"),
            "secret",
        );
    }
    let kept = Connect::persistent(Version::V5, "c").user("deleted/u");
    let mut client = Client::connect(cluster.tcp_of(0), &kept.clone().password("secret"));
    client.publish(&Publish::new("kept", "").qos(1).retain());
    let key = run(&apis[1], "key create k --role viewer", "");

    cluster.kill_nodes(&[2]);
    let suspend = || apis[0].send("POST", "/v1/tenants/suspended/suspend", b"");
    until("a leader", || suspend().status == 200);
    run(&apis[1], "tenant delete deleted", "");
    client.expect_disconnect(ADMINISTRATIVE_ACTION);
    run(&apis[0], "tenant create deleted", "");
    run(&apis[0], "user add --user deleted/u --all-topics", "new");
    cluster.restart_nodes(&[2]).expect("the node starts");

    let (back, api) = (cluster.tcp_of(2), Api::at(cluster.api_of(2)));
    assert_eq!(code(back, &login("c", "suspended/u", "secret")), BANNED);
    assert_eq!(code(back, &kept.clone().password("secret")), WRONG_PASSWORD);
    let mut later = Client::connect(back, &kept.password("new"));
    assert!(!later.is_present);
    later.subscribe("#", 1);
    later.expect_silence();
    api.with_key(key.trim()).get("/v1/tenants/deleted").ok();
    until("the removal of the old session", || {
        cluster.metric("bifrust_inbox_sessions_swept_total") > 0.0
    });
}

#[test]
fn changes_of_one_tenant_on_several_nodes_do_not_undo_each_other() {
    let (_cluster, apis) = three();
    run(&apis[0], "tenant create acme", "");
    let names = ["MaxInflight", "MaxTopicLevels", "MaxTopicAlias"];
    std::thread::scope(|scope| {
        for (api, name) in apis.iter().zip(names) {
            scope.spawn(move || {
                for value in 1..=10 {
                    let body = json!({"settings": {name: value}}).to_string();
                    let patch = || api.send("PATCH", "/v1/tenants/acme", body.as_bytes());
                    until("no conflict", || patch().status != 409);
                }
            });
        }
    });
    let settings = apis[1].get("/v1/state").ok()["tenants"]["acme"]["settings"].take();
    assert_eq!(names.map(|name| settings[name].as_u64()), [Some(10); 3]);
}

#[test]
fn a_placement_rule_replaces_the_roles_of_the_config() {
    let (cluster, apis) = three();
    let seed = nodes::address_of(&cluster);
    let config = nodes::config(nodes::free_address(), &[seed], None, KEY);
    let mut fourth = nodes::begin(format!("{config}roles = [\"mqtt\"]\n"));
    fourth.wait_ready();
    let id = nodes::status(&fourth)["node"].as_str().map(str::to_owned);
    let (id, within) = (id.expect("an id"), nodes::formed_within());
    let wait_for_ranges = |count: u64| {
        let is_so = |node: &serde_json::Value| {
            node["ranges"] == count && node["stores_data"] == (count > 0)
        };
        nodes::wait_for_all(&[&cluster, &fourth], within, "its ranges", |seen| {
            let mut nodes = seen["nodes"].as_array().expect("a list").iter();
            nodes.any(|node| node["id"] == id && is_so(node))
        })
    };
    // A new node may get a replica before the others have learnt its roles.
    wait_for_ranges(0);
    let rule = format!("/v1/placement/{id}");
    apis[0].put(&rule, &json!({"roles": ["mqtt"]})).problem(400);
    apis[0].put(&rule, &json!({"roles": ["retained"]})).ok();
    wait_for_ranges(1);
    let rules = [json!({"node": id, "roles": ["retained"]})];
    until("the rule", || apis[1].list("/v1/placement") == rules);
    apis[1].delete(&rule).ok();
    wait_for_ranges(0);
}

/// With an earlier program in `BIFRUST_FIRST_BIN`, the restarts are an upgrade.
#[test]
fn tenants_are_created_and_suspended_throughout_a_rolling_restart() {
    let mut cluster = Broker::builder().nodes(3).start();
    nodes::wait_for_voters(&cluster);
    let of_tenant = |number: usize| Connect::v5("c").user(format!("t{number}/u"));
    for node in 0..3 {
        // Nodes before and after their restart give numbers to tenants, and share their messages.
        let mut writer = Client::connect(cluster.tcp_of(0), &of_tenant(node));
        writer.publish(&Publish::new("kept", "text").qos(1).retain());
        let mut reader = Client::connect(cluster.tcp_of(2), &of_tenant(node));
        reader.subscribe("kept", 1);
        assert_eq!(reader.receive().text(), "text");
        cluster.stop_nodes(&[node], false);
        let other = Api::at(cluster.api_of((node + 1) % 3));
        let suspend = format!("/v1/tenants/t{node}/suspend");
        until("the suspension", || {
            other.send("POST", &suspend, b"").status == 200
        });
        cluster.restart_nodes(&[node]).expect("the node starts");
        nodes::wait_for_voters(&cluster);
        until("the restarted node knows the suspension", || {
            code(cluster.tcp_of(node), &of_tenant(node)) == BANNED
        });
    }
    assert_eq!(Api::at(cluster.api_of(2)).list("/v1/tenants").len(), 3);
}

mod timed {
    use super::*;

    #[test]
    fn suspensions_and_revoked_rights_reach_the_clients_of_all_nodes_within_a_second() {
        let (cluster, apis) = three();
        let user = "/v1/tenants/acme/users/u";
        let connect_all = || {
            [0, 1, 2].map(|node| {
                let connect = login(&format!("c{node}"), "acme/u", "secret");
                until("the user", || code(cluster.tcp_of(node), &connect) == 0);
                Client::connect(cluster.tcp_of(node), &connect)
            })
        };
        unless_paused(BEARABLE, || {
            apis[0].put(user, &open_user("secret")).ok();
            apis[0].send("POST", "/v1/tenants/acme/resume", b"").ok();
            let mut clients = connect_all();
            apis[1].send("POST", "/v1/tenants/acme/suspend", b"").ok();
            within_a_second("a suspension", || {
                (clients.iter_mut())
                    .for_each(|client| client.expect_disconnect(ADMINISTRATIVE_ACTION));
            });
            assert_eq!(cluster.refuse(&login("c", "acme/u", "secret")), BANNED);

            apis[2].send("POST", "/v1/tenants/acme/resume", b"").ok();
            let mut clients = connect_all();
            (clients.iter_mut()).for_each(|client| client.subscribe("t", 1));
            let removed =
                |numbers: &bifrust_e2e::numbers::Numbers| numbers.event("SUB_ACTION_DISALLOW");
            let before = removed(&cluster.numbers());
            apis[2].put(user, &json!({"subscribe": []})).ok();
            within_a_second("a revoked right", || {
                until("the removals", || {
                    removed(&cluster.numbers()) == before + 3.0
                });
            });
            clients[0].publish(&Publish::new("t", "").qos(1));
            clients.iter_mut().for_each(Client::expect_silence);

            apis[0].delete(user).ok();
            within_a_second("a removed user", || {
                (clients.iter_mut()).for_each(|client| client.expect_disconnect(NOT_AUTHORIZED));
            });
        });
    }
}
