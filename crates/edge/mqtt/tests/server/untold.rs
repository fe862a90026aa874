//! A client gets Session Present only for a session that it has learnt of.

use bifrust_inbox::Lookup;
use bifrust_kv::ExecuteError;
use bifrust_model::{ClientId, EventKind, SessionKey};
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{goodbye, publish, staying};
use crate::node::{Client, Node};

fn start() -> Node {
    let node = Node::start();
    let registry = &node.services.registry;
    registry.set_cluster_version(bifrust_versions::UNTOLD_SESSIONS);
    node
}

fn device() -> Connect {
    staying(Version::V5, "device")
}

/// Connects and disconnects. Returns Session Present.
fn visit(node: &Node) -> bool {
    let (mut client, connack) = node.connect(device());
    assert_eq!(connack.reason, ReasonCode::SUCCESS);
    client.send(&goodbye());
    connack.session_present
}

fn is_stored(node: &Node) -> bool {
    let key = SessionKey {
        tenant: node.tenant.number,
        client: ClientId::new("device").unwrap(),
    };
    let (tell, told) = std::sync::mpsc::channel();
    let done = Box::new(move |found| tell.send(found).unwrap());
    node.services.inbox.look_up(&key, done);
    node.pass(0);
    !matches!(told.try_recv().unwrap().unwrap(), Lookup::Absent)
}

#[test]
fn a_client_that_has_missed_its_connack_gets_no_session_present() {
    let misses: [fn(&Node, Client); 4] = [
        |_, client| client.close(),
        |_, client| client.reset(),
        // The network has failed, and the next connection takes the session over.
        |node, _| node.pass(1_000),
        |node, client| {
            client.close();
            node.begin(device()).close();
        },
    ];
    for (at, miss) in misses.into_iter().enumerate() {
        for clean_start in [false, true] {
            let node = start();
            if clean_start {
                visit(&node);
            }
            let connect = Connect {
                clean_start,
                ..device()
            };
            miss(&node, node.begin(connect));
            assert_eq!([visit(&node), visit(&node)], [false, true], "case {at}");
        }
    }
}

#[test]
fn packets_that_did_not_wait_for_connack_do_not_count_as_its_answer() {
    let node = start();
    node.stall_disk(true);
    let client = node.begin(device());
    let message = publish("t", Qos::AtMostOnce, 0, "early");
    client.send_ahead(&[Packet::Publish(message), goodbye()]);
    node.pass(0);
    node.stall_disk(false);
    assert!(!visit(&node));
}

#[test]
fn a_connect_that_a_newer_one_replaces_before_its_connack_leaves_the_session_untold() {
    let node = start();
    node.stall_disk(true);
    let [_older, mut newer] = [(); 2].map(|()| node.begin(device()));
    node.stall_disk(false);
    assert!(!newer.read_connack().session_present);
}

/// MQTT-3.2.2-3.
#[test]
fn a_client_that_has_read_its_connack_and_sent_nothing_finds_its_session() {
    let ends: [fn(Client); 2] = [Client::close, drop];
    for end in ends {
        let node = start();
        let (client, _) = node.connect(device());
        node.pass(1_000);
        end(client);
        assert!(visit(&node));
    }
}

#[test]
fn a_connect_whose_write_has_no_reply_gets_no_session_present_next_time() {
    let node = start();
    node.lose_reply(0, true);
    let mut refused = node.begin(device());
    node.fail_unanswered(ExecuteError::Unknown);
    assert_eq!(refused.try_read(), None);
    assert!(is_stored(&node));
    assert!(!visit(&node));
}

#[test]
fn a_connection_ends_if_the_session_stays_untold() {
    let node = start();
    let (mut client, _) = node.connect(device());
    node.lose_reply(0, false);
    client.expect_nothing();
    node.fail_unanswered(ExecuteError::Unknown);
    assert_eq!(client.read_end(), Some(ReasonCode::SERVER_BUSY));
}

#[test]
fn the_time_limit_of_a_connect_counts_only_the_time_of_the_client() {
    let node = start();
    let mut client = node.open(Version::V5, 1 << 20);
    node.pass(9_900);
    node.stall_disk(true);
    client.send(&Packet::Connect(Box::new(device())));
    node.pass(30_000);
    node.stall_disk(false);
    assert_eq!(client.read_connack().reason, ReasonCode::SUCCESS);
}

#[test]
fn a_refused_connect_leaves_no_new_session_and_keeps_an_old_one() {
    for had_session in [false, true] {
        let node = start();
        if had_session {
            visit(&node);
        }
        node.stall_disk(true);
        let _refused = node.begin(device());
        node.pass(75_000);
        assert_eq!(node.count(EventKind::ConnectTimeout), 1);
        node.stall_disk(false);
        node.pass(1_000);
        assert_eq!((is_stored(&node), visit(&node)), (had_session, had_session));
    }
}
