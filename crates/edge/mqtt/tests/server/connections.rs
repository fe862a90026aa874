//! When connections end: keep alive, connect timeout, takeover, and what happens to their node.

use std::num::NonZeroU32;
use std::time::Duration;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{staying, willing};
use crate::node::{Client, Node, TICK_MS};

fn with_keep_alive(node: &Node, seconds: u16) -> Client {
    let mut connect = Connect::new(Version::V5, "device".to_owned());
    connect.keep_alive = seconds;
    node.connect(connect).0
}

#[test]
fn a_silent_client_is_closed_after_exactly_one_and_a_half_keep_alives() {
    let node = Node::start();
    let mut client = with_keep_alive(&node, 10);
    node.pass(14_999);
    client.expect_silence();
    node.pass(1);
    assert_eq!(client.read_end(), Some(ReasonCode::KEEP_ALIVE_TIMEOUT));
}

#[test]
fn a_packet_in_the_last_millisecond_renews_the_keep_alive() {
    let node = Node::start();
    let mut client = with_keep_alive(&node, 10);
    node.pass(14_999);
    client.expect_nothing();
    node.pass(15_000);
    client.expect_silence();
    node.pass(1); // The next tick.
    assert_eq!(client.read_end(), Some(ReasonCode::KEEP_ALIVE_TIMEOUT));
}

#[test]
fn a_keep_alive_of_zero_never_ends_a_connection() {
    let node = Node::start();
    let mut client = with_keep_alive(&node, 0);
    node.pass(200_000);
    client.expect_nothing();
}

#[test]
fn after_a_standstill_clients_get_a_second_to_show_that_they_are_alive() {
    let node = Node::start();
    let mut client = with_keep_alive(&node, 2);
    node.stand_still(60_000);
    node.pass(999);
    client.expect_silence();
    node.pass(1);
    assert_eq!(client.read_end(), Some(ReasonCode::KEEP_ALIVE_TIMEOUT));
}

#[test]
fn a_connect_that_trickles_in_does_not_extend_the_connect_timeout() {
    let node = Node::start();
    let mut client = node.open(Version::V5, 1024);
    node.pass(9_999);
    client.send_bytes(&[0x10, 20, 0, 4]);
    client.expect_silence();
    node.client("bystander").expect_nothing();
    node.pass(1);
    assert_eq!(client.try_read(), None);
    assert_eq!(node.count(EventKind::ConnectTimeout), 1);
}

#[test]
fn a_takeover_ends_the_older_connection_and_moves_its_unacknowledged_messages() {
    let node = Node::start();
    let (mut old, _) = node.connect(staying(Version::V5, "device"));
    old.subscribe("t", Qos::AtLeastOnce);
    let mut publisher = node.client("publisher");
    publisher.publish_acked("t", Qos::AtLeastOnce, 1, "first");
    let sent = old.read_publish();
    let (mut new, connack) = node.connect(staying(Version::V5, "device"));
    assert!(connack.session_present);
    assert_eq!(old.read_end(), Some(ReasonCode::SESSION_TAKEN_OVER));
    let again = new.expect("t", "first");
    assert_eq!((again.dup, again.packet_id), (true, sent.packet_id));
    old.publish("t", Qos::AtLeastOnce, 1, "from the old connection");
    new.expect_silence();
}

#[test]
fn of_many_connects_that_wait_together_one_keeps_the_session() {
    let node = Node::start();
    node.stall_disk(true);
    let begin = |_| node.begin(staying(Version::V5, "device"));
    let mut clients: Vec<_> = (0..5).map(begin).collect();
    node.stall_disk(false);
    let mut last = clients.pop().unwrap();
    assert_eq!(last.read_connack().reason, ReasonCode::SUCCESS);
    last.expect_nothing();
    for mut older in clients {
        older.read_end();
    }
}

#[test]
fn packets_before_the_end_of_the_stream_are_handled() {
    for is_reset in [false, true] {
        let node = Node::start();
        let mut watcher = node.client("watcher");
        watcher.subscribe("#", Qos::AtMostOnce);
        let (client, _) = node.connect(willing(Version::V311, "device", "will"));
        // PUBLISH and DISCONNECT arrive with the same report as the end.
        let socket = &client.stream.socket;
        socket.write(b"\x30\x04\x00\x01tx\xe0\x00");
        if is_reset {
            socket.reset();
        } else {
            socket.close();
        }
        watcher.expect("t", "x");
        watcher.expect_silence();
        assert_eq!(node.connections(), 1);
    }
}

#[test]
fn a_node_that_is_cut_off_closes_its_clients_at_the_next_tick() {
    let node = Node::start();
    let mut client = node.client("device");
    node.cut_off();
    node.pass(TICK_MS);
    assert_eq!(client.read_end(), Some(ReasonCode::SERVER_BUSY));
}

/// With a handshake of TLS or WebSocket, several ticks pass before the CONNECT.
#[test]
fn a_node_that_is_cut_off_waits_for_the_connect_to_refuse_a_client() {
    let node = Node::start();
    node.cut_off();
    let [mut slow, mut silent] = [(); 2].map(|()| node.open(Version::V5, 1024));
    node.pass(4 * TICK_MS);
    let connect = Connect::new(Version::V5, "device".to_owned());
    slow.send(&Packet::Connect(Box::new(connect)));
    slow.expect_passing_refusal();
    node.pass(10_000);
    assert_eq!(silent.try_read(), None);
    assert_eq!(node.count(EventKind::ConnectTimeout), 1);
}

#[test]
fn a_drained_node_closes_its_clients_at_the_next_tick() {
    let node = Node::start();
    let mut client = node.client("device");
    node.drain.begin(NonZeroU32::MIN);
    node.pass(TICK_MS);
    assert_eq!(client.read_end(), Some(ReasonCode::SERVER_SHUTTING_DOWN));
}

#[test]
fn a_fast_drain_is_divided_into_turns() {
    let node = Node::start();
    let clients = Vec::from_iter((0..600).map(|number| node.client(&number.to_string())));
    let is_told = |client: &&Client| !client.stream.socket.read(usize::MAX).is_empty();
    node.drain.begin(NonZeroU32::MAX);
    node.pass(TICK_MS);
    assert_eq!(clients.iter().filter(is_told).count(), 2, "one per shard");
    node.stand_still(TICK_MS);
    let turns = [(); 4].map(|()| {
        node.turn_once();
        clients.iter().filter(is_told).count()
    });
    assert_eq!(turns, [256, 256, 86, 0]);
}

#[test]
fn a_node_disconnects_exactly_its_surplus_and_still_accepts_clients() {
    let node = Node::start();
    let clients = Vec::from_iter((0..20).map(|number| node.client(&number.to_string())));
    let is_told = |client: &&Client| !client.stream.socket.read(usize::MAX).is_empty();
    node.drain.set_surplus(7);
    node.pass(TICK_MS);
    assert_eq!(node.drain.surplus(), 5, "one per shard at once");
    node.pass(2_000);
    assert_eq!(clients.iter().filter(is_told).count(), 7);
    assert_eq!(node.drain.surplus(), 0);
    let mut back = node.client("back");
    node.pass(2_000);
    back.expect_nothing();
    assert_eq!(node.mailboxes.admissions().connected(), 14);
}

#[test]
fn a_node_counts_the_logins_that_wait_succeed_or_find_it_busy() {
    let node = Node::start();
    let counts = || {
        let it = node.mailboxes.admissions();
        [it.waiting(), it.connected(), it.admitted(), it.busy()]
    };
    let _first = node.client("first");
    node.stall_disk(true);
    let mut second = node.begin(staying(Version::V5, "second"));
    node.pass(TICK_MS);
    assert_eq!(counts(), [1, 1, 1, 0]);
    node.stall_disk(false);
    assert_eq!(second.read_connack().reason, ReasonCode::SUCCESS);
    assert_eq!(counts(), [0, 2, 2, 0]);
    node.stall_disk(true);
    let _third = node.begin(staying(Version::V5, "third"));
    node.pass(TICK_MS);
    node.cut_off();
    node.pass(TICK_MS);
    assert_eq!(counts(), [0, 0, 2, 1]);
}

#[test]
fn clients_that_fall_silent_together_are_closed_in_several_turns() {
    let node = Node::start();
    let silent = |number: usize| {
        let mut connect = Connect::new(Version::V5, number.to_string());
        connect.keep_alive = 1;
        node.connect(connect).0
    };
    let clients = Vec::from_iter((0..1_200).map(silent));
    node.pass(1_500 - TICK_MS);
    node.stand_still(2 * TICK_MS);
    let is_told = |client: &&Client| !client.stream.socket.read(usize::MAX).is_empty();
    let turns = [(); 2].map(|()| {
        node.turn_once();
        clients.iter().filter(is_told).count()
    });
    assert_eq!(turns, [1_024, 176]);
}

#[test]
fn a_stop_waits_for_the_disk_until_its_deadline() {
    let node = Node::start();
    let (mut client, _) = node.connect(staying(Version::V5, "device"));
    node.stall_disk(true);
    node.stop(Duration::from_secs(1));
    assert!(matches!(client.read(), Packet::Disconnect(_)));
    client.reset();
    node.pass(999);
    assert!(!node.has_stopped());
    node.pass(1);
    assert!(node.has_stopped());
}
