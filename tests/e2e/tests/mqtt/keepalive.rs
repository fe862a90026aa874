//! Keep alive. These tests wait in real time.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::wire::{self, PINGREQ};
use bifrust_e2e::{Broker, Client, Connect, Packet, Publish, Received, VERSIONS, Version};
use bifrust_pauses::unless_paused;

/// Additional delay allowed on a busy machine.
const ROOM: Duration = Duration::from_millis(500);

/// Checks that the connection was closed after 1.5 times the keep alive, and at most a second
/// later. `start` is a time before the last packet was sent.
fn assert_closed_in_time(start: Instant, keep_alive: f64) {
    let waited = start.elapsed().as_secs_f64();
    let (least, most) = (keep_alive * 1.5, keep_alive * 1.5 + 1.0);
    assert!(
        waited >= least && waited < most + ROOM.as_secs_f64(),
        "{waited} outside {least}..{most}"
    );
}

#[test]
fn silent_clients_are_closed_between_one_and_a_half_times_and_a_second_more() {
    unless_paused(ROOM, || {
        let broker = Broker::start();
        thread::scope(|scope| {
            for version in VERSIONS {
                for keep_alive in [1, 2, 4] {
                    let broker = &broker;
                    scope.spawn(move || {
                        let id = format!("{version:?} {keep_alive}");
                        let connect = Connect::new(version, id).keep_alive(keep_alive);
                        let start = Instant::now();
                        let mut client = broker.connect(&connect);
                        client.expect_disconnect(0x8D); // MQTT-3.1.2-22 (3.1.1: -24)
                        assert_closed_in_time(start, f64::from(keep_alive));
                    });
                }
            }
        });
    });
}

#[test]
fn complete_packets_of_any_kind_keep_the_connection() {
    unless_paused(ROOM, || {
        let broker = Broker::start();
        thread::scope(|scope| {
            for version in VERSIONS {
                let broker = &broker;
                scope.spawn(move || {
                    let connect = Connect::new(version, format!("{version:?}")).keep_alive(1);
                    let mut client = broker.connect(&connect);
                    for round in 0..8 {
                        thread::sleep(Duration::from_millis(900));
                        match round % 3 {
                            0 => client.send(PINGREQ),
                            1 => {
                                client.send_publish(&Publish::new("alive", "x"));
                            }
                            _ => client.send(&wire::ack(wire::AckKind::Puback, 1)),
                        }
                    }
                    let start = Instant::now();
                    client.ping();
                    client_is_closed(&mut client, version);
                    assert_closed_in_time(start, 1.0);
                });
            }
        });
    });
}

fn client_is_closed(client: &mut Client, version: Version) {
    loop {
        match client.poll(Instant::now() + Duration::from_secs(10)) {
            Received::Packet(Packet::Pingresp) => {}
            Received::Packet(Packet::Disconnect { code: 0x8D, .. }) if version == Version::V5 => {}
            Received::Closed => return,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn packets_from_the_broker_do_not_count() {
    unless_paused(ROOM, || {
        let broker = Broker::start();
        let mut reader = broker.connect(&Connect::v5("reader").keep_alive(1));
        let mut writer = broker.connect(&Connect::v5("writer"));
        let start = Instant::now();
        reader.subscribe("traffic", 0);
        loop {
            writer.publish(&Publish::new("traffic", "x").qos(1));
            match reader.poll(Instant::now() + Duration::from_millis(50)) {
                Received::Packet(Packet::Publish(_)) | Received::TimedOut => {}
                Received::Packet(Packet::Disconnect { code: 0x8D, .. }) | Received::Closed => break,
                other => panic!("{other:?}"),
            }
            assert!(
                start.elapsed() < Duration::from_secs(10),
                "it was never closed"
            );
        }
        assert_closed_in_time(start, 1.0);
    });
}

#[test]
fn keep_alive_0_never_closes() {
    let broker = Broker::start();
    let mut clients = VERSIONS.map(|version| {
        broker.connect(&Connect::new(version, format!("{version:?}")).keep_alive(0))
    });
    let deadline = Instant::now() + Duration::from_secs(6);
    for client in &mut clients {
        assert!(matches!(client.poll(deadline), Received::TimedOut)); // MQTT 3.1.2.10
        client.ping();
    }
}

#[test]
fn a_packet_that_keeps_arriving_counts_by_the_thousand_bytes() {
    unless_paused(ROOM, || {
        let broker = Broker::start();
        let publish = Publish::new("slow", vec![0; 8000]).qos(1).id(1);
        let bytes = publish.encode(Version::V5);
        thread::scope(|scope| {
            let (broker, bytes) = (&broker, &bytes);
            scope.spawn(move || {
                let mut client = broker.connect(&Connect::v5("arriving").keep_alive(1));
                for part in bytes.chunks(1100) {
                    thread::sleep(Duration::from_millis(700));
                    client.send(part);
                }
                client.expect_ack(wire::AckKind::Puback, 1);
            });
            scope.spawn(move || {
                let start = Instant::now();
                let mut client = broker.connect(&Connect::v5("dribbling").keep_alive(1));
                for part in bytes.chunks(100) {
                    if client.try_send(part).is_err() {
                        break;
                    }
                    match client.poll(Instant::now() + Duration::from_millis(400)) {
                        Received::TimedOut => {}
                        Received::Closed | Received::Packet(Packet::Disconnect { .. }) => break,
                        other => panic!("{other:?}"),
                    }
                    assert!(
                        start.elapsed() < Duration::from_secs(10),
                        "it was never closed"
                    );
                }
                assert_closed_in_time(start, 1.0);
            });
        });
    });
}

/// The packets that came meanwhile are read before deadlines that have passed count.
#[test]
fn a_broker_that_stood_still_ends_no_client_that_was_in_time() {
    let broker = Broker::builder().nodes(1).start();
    let connect = |n| Connect::v5(format!("alive {n}")).keep_alive(2);
    let mut clients: Vec<_> = (0..30).map(|n| broker.connect(&connect(n))).collect();
    broker.pause(0, |_| {
        for _ in 0..8 {
            thread::sleep(Duration::from_secs(1));
            clients.iter_mut().for_each(|client| client.send(PINGREQ));
        }
    });
    for client in &mut clients {
        for _ in 0..8 {
            assert!(matches!(client.next_answer(), Packet::Pingresp));
        }
    }
}
