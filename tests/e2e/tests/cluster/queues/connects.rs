//! A client that has not got the CONNACK of its new session gets no Session Present, and so subscribes.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Broker, Client, Connect, Packet, Publish, Received, Version};
use bifrust_fault::{Failure, LossyDisk};
use tempfile::TempDir;

use super::start;

on_one_node_and_three!(
    a_connect_that_waits_for_storage_outlasts_the_time_limit,
    a_clean_start_whose_socket_closes_before_connack_is_reported_again,
    a_node_that_dies_before_its_connack_is_read_reports_the_session_as_new,
);

fn device() -> Connect {
    Connect::persistent(Version::V5, "device")
}

/// Sends CONNECT, and does not wait for the answer.
fn begin(broker: &Broker, connect: &Connect) -> Client {
    let mut client = Client::dial(broker.tcp_of(0), Version::V5);
    client.send(&connect.encode());
    client
}

/// Session Present, if the client is accepted.
fn answer(client: &mut Client) -> Option<bool> {
    match client.poll(Instant::now() + START_WITHIN) {
        Received::Packet(Packet::Connack {
            code: 0,
            is_present,
            ..
        }) => Some(is_present),
        _ => None,
    }
}

/// The device tries until it is accepted, finds that it has to subscribe, and has its session from then on.
fn expect_new_session(broker: &Broker) {
    let deadline = Instant::now() + START_WITHIN;
    let (mut client, is_present) = loop {
        let mut client = begin(broker, &device());
        if let Some(is_present) = answer(&mut client) {
            break (client, is_present);
        }
        assert!(Instant::now() < deadline, "{}", broker.log());
        thread::sleep(Duration::from_millis(100));
    };
    assert!(!is_present, "the device would never subscribe");
    client.subscribe("commands", 1);
    client.disconnect();
    let command = Publish::new("commands", "on").qos(1);
    assert_eq!(broker.connect(&Connect::v5("backend")).publish(&command), 0);
    let mut client = broker.connect(&device());
    assert!(client.is_present);
    assert_eq!(client.receive().text(), "on");
}

fn a_connect_that_waits_for_storage_outlasts_the_time_limit(nodes: usize) {
    let home = TempDir::new().expect("a folder");
    let disk = LossyDisk::new(home.path().join("data"), home.path().join("undo"));
    let disk = Arc::new(disk.expect("a C compiler"));
    let mut builder = Broker::builder().real_waits();
    if nodes == 1 {
        builder = builder.disk(disk.clone());
    }
    let (broker, _) = start(
        builder.config("[limits]\nconnect_timeout_seconds = 1\n"),
        nodes,
    );
    // Creates the tenant, which needs a write too.
    Client::connect(broker.tcp_of(0), &Connect::v5("first")).disconnect();
    let mut client = None;
    let mut wait = |broker: &Broker| {
        client = Some(begin(broker, &device()));
        thread::sleep(Duration::from_millis(1_750)); // The passing of time is what is tested.
    };
    if nodes == 1 {
        disk.fail(Failure::Hold).expect("our own folder");
        wait(&broker);
        disk.heal().expect("our own folder");
    } else {
        broker.pause(1, |broker| broker.pause(2, wait));
    }
    let answer = answer(&mut client.expect("it has begun"));
    assert_eq!(answer, Some(false), "the CONNECT was refused");
}

fn a_clean_start_whose_socket_closes_before_connack_is_reported_again(nodes: usize) {
    let (broker, _) = start(Broker::builder().real_waits(), nodes);
    let mut earlier = broker.connect(&device());
    earlier.subscribe("commands", 1);
    earlier.disconnect();
    let mut watcher = broker.connect(&Connect::v5("watcher"));
    watcher.subscribe("started", 0);
    // With TLS or WebSocket, the node has to answer the handshake first.
    let mut client = Client::dial(broker.tcp_of(0), Version::V5);
    broker.pause(0, |_| {
        client.send(&Connect::v5("device").expiry(3600).encode());
        client.send_publish(&Publish::new("started", "x"));
        client.cut();
    });
    watcher.receive();
    expect_new_session(&broker);
}

fn a_node_that_dies_before_its_connack_is_read_reports_the_session_as_new(nodes: usize) {
    let (mut broker, _) = start(Broker::builder(), nodes);
    let client = begin(&broker, &device());
    // The session is stored when the CONNACK is there.
    let socket = client.socket();
    socket.set_read_timeout(Some(START_WITHIN)).expect("open");
    assert_eq!(socket.peek(&mut [0]).expect("an answer"), 1);
    broker.kill_and_restart(0, |_| {});
    expect_new_session(&broker);
}
