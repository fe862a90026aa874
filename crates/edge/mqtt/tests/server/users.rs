//! The settings `BindClientIds` and `MaxUserConnections`.

use std::sync::Arc;
use std::time::Duration;

use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Connect, ReasonCode, Version};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::node::{Client, Node, Setup, TICK_MS};

const LIMIT_OF_TWO: &[(&str, u32)] = &[("MaxUserConnections", 2)];

fn login(version: Version, user: &str, id: &str) -> Connect {
    let mut connect = Connect::new(version, id.to_owned());
    connect.user_name = Some(user.to_owned().into());
    connect
}

fn reason(node: &Node, user: &str, id: &str) -> ReasonCode {
    node.connect(login(Version::V5, user, id)).1.reason
}

#[track_caller]
fn accepted(node: &Node, user: &str, id: &str) -> Client {
    let (client, connack) = node.connect(login(Version::V5, user, id));
    assert_eq!(connack.reason, ReasonCode::SUCCESS, "{user} as {id}");
    client
}

fn bind_client_ids(node: &Node) {
    let mut state = bifrust_registry::TenantState::default();
    state.settings.set("BindClientIds", &true.into()).unwrap();
    bifrust_registry::sim::set_state(&node.services.registry, &node.tenant, state);
}

#[test]
fn a_bound_client_gets_in_only_with_an_id_that_is_made_of_its_user_name() {
    let node = Node::start();
    bind_client_ids(&node);
    let mut other = accepted(&node, "pump-8", "pump-8");
    for version in [Version::V311, Version::V5] {
        let answer = |id: &str| node.connect(login(version, "pump-7", id)).1.reason;
        for id in ["pump-7", "pump-7/second"] {
            assert_eq!(answer(id), ReasonCode::SUCCESS, "{id}");
        }
        for id in ["pump-8", "pump-70", "pump", "a/pump-7", "auto-1"] {
            assert_eq!(answer(id), ReasonCode::CLIENT_IDENTIFIER_NOT_VALID, "{id}");
        }
    }
    other.expect_nothing();
}

#[test]
fn a_bound_client_keeps_the_id_that_the_broker_has_assigned() {
    let node = Node::start();
    bind_client_ids(&node);
    let (mut first, connack) = node.connect(login(Version::V5, "pump-7", ""));
    assert_eq!(connack.reason, ReasonCode::SUCCESS);
    let id = connack.properties.unwrap().assigned_client_id.unwrap();
    accepted(&node, "pump-7", &id);
    assert_eq!(first.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
    for foreign in [&*id, id.strip_prefix("pump-7/").unwrap()] {
        assert_eq!(
            reason(&node, "pump-8", foreign),
            ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
            "{foreign}"
        );
    }
}

#[test]
fn a_bound_id_belongs_to_one_user_although_names_have_slashes() {
    let node = Node::start();
    bind_client_ids(&node);
    let owners = [
        ("pump", "pump/7"),
        ("pump/7", "pump%2F7"),
        ("pump%2F7", "pump%252F7"),
    ];
    for (owner, id) in owners {
        for (other, _) in owners.into_iter().filter(|(user, _)| *user != owner) {
            let refusal = ReasonCode::CLIENT_IDENTIFIER_NOT_VALID;
            assert_eq!(reason(&node, other, id), refusal, "{other} as {id}");
        }
        accepted(&node, owner, id);
    }
}

#[test]
fn a_new_binding_disconnects_only_the_clients_with_other_ids() {
    let node = Node::start();
    let [mut own, mut posing] = ["pump-7", "pump-8"].map(|id| accepted(&node, "pump-7", id));
    bind_client_ids(&node);
    node.pass(TICK_MS);
    assert_eq!(posing.read_end(), Some(ReasonCode::NOT_AUTHORIZED));
    own.expect_nothing();
    accepted(&node, "pump-8", "pump-8");
}

#[test]
fn a_user_at_its_limit_can_take_a_session_over_but_opens_no_further_one() {
    let node = Node::start().with_settings(LIMIT_OF_TWO);
    let [mut first, second] = ["a", "b"].map(|id| accepted(&node, "pump", id));
    assert_eq!(reason(&node, "pump", "c"), ReasonCode::QUOTA_EXCEEDED);
    let (_, of_v3) = node.connect(login(Version::V311, "pump", "c"));
    assert_eq!(of_v3.reason, ReasonCode::SERVER_UNAVAILABLE);
    accepted(&node, "pump-8", "of another user");

    let mut again = accepted(&node, "pump", "a");
    assert_eq!(first.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
    first.close();
    node.pass(TICK_MS);
    assert_eq!(reason(&node, "pump", "c"), ReasonCode::QUOTA_EXCEEDED);
    // The refused clients hold no place.
    second.close();
    node.pass(TICK_MS);
    accepted(&node, "pump", "d");
    again.expect_nothing();
}

#[test]
fn a_new_limit_counts_the_connected_clients_and_disconnects_none() {
    let node = Node::start();
    let mut clients = ["a", "b", "c"].map(|id| accepted(&node, "pump", id));
    let node = node.with_settings(LIMIT_OF_TWO);
    node.pass(TICK_MS);
    assert_eq!(reason(&node, "pump", "d"), ReasonCode::QUOTA_EXCEEDED);
    clients.iter_mut().for_each(Client::expect_nothing);
}

#[test]
fn the_count_for_an_ended_connection_does_not_reach_the_next_one_in_its_slot() {
    let config = Config {
        auth_timeout: Duration::from_secs(300),
        ..Config::default()
    };
    let setup = Setup {
        config,
        shards: 1,
        ..Setup::default()
    };
    let node = Node::of(setup).with_settings(LIMIT_OF_TWO);
    let asked = Arc::new(Mutex::new(Vec::<oneshot::Sender<usize>>::new()));
    let questions = asked.clone();
    node.services.user_connections.share(Box::new(move |_, _| {
        let (question, count) = oneshot::channel();
        questions.lock().push(question);
        Box::pin(async move { count.await.unwrap() })
    }));
    let answer_oldest = |count: usize| asked.lock().remove(0).send(count).unwrap();

    let mut first = node.begin(login(Version::V5, "pump", "a"));
    node.pass(60_000); // The longest time for any answer to a CONNECT.
    first.expect_passing_refusal();
    first.reset();
    assert_eq!(node.connections(), 0);
    let mut next = node.begin(login(Version::V5, "pump", "b"));
    answer_oldest(0);
    next.expect_silence();
    answer_oldest(2);
    assert_eq!(next.read_connack().reason, ReasonCode::QUOTA_EXCEEDED);
}
