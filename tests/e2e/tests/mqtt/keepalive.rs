//! Keep alive in real time. `crates/edge/mqtt/tests/server` checks the exact deadlines.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::wire::PINGREQ;
use bifrust_e2e::{Broker, Client, Connect, Packet, Publish, Received, Tenant, VERSIONS, Version};
use rustix::net::sockopt::set_socket_recv_buffer_size;

#[test]
fn silent_clients_are_closed_but_not_before_one_and_a_half_keep_alives() {
    let broker = &Broker::start();
    thread::scope(|scope| {
        for version in VERSIONS {
            for keep_alive in [1, 2] {
                scope.spawn(move || {
                    let id = format!("{version:?} {keep_alive}");
                    let connect = Connect::new(version, id).keep_alive(keep_alive);
                    let start = Instant::now();
                    let mut client = broker.connect(&connect);
                    client.expect_disconnect(0x8D); // MQTT-3.1.2-22 (3.1.1: -24)
                    let waited = start.elapsed().as_secs_f64();
                    assert!(waited >= 1.5 * f64::from(keep_alive), "{waited} s");
                });
            }
        }
    });
}

#[test]
fn keep_alive_0_never_closes() {
    let tenant = Tenant::create();
    let mut clients = VERSIONS.map(|version| {
        tenant.connect(&Connect::new(version, format!("{version:?}")).keep_alive(0))
    });
    let deadline = Instant::now() + Duration::from_secs(6);
    for client in &mut clients {
        assert!(matches!(client.poll(deadline), Received::TimedOut)); // MQTT 3.1.2.10
        client.ping();
    }
}

/// The packets that came meanwhile are read before deadlines that have passed count.
#[test]
fn a_broker_that_stood_still_ends_no_client_that_was_in_time() {
    let broker = Broker::builder().nodes(1).start();
    let connect = |n| Connect::v5(format!("alive {n}")).keep_alive(2);
    let mut clients = Vec::new();
    for n in 0..30 {
        clients.push(broker.connect(&connect(n)));
        // On a busy machine, all handshakes together take longer than the keep alive.
        clients.iter_mut().for_each(|client| client.send(PINGREQ));
        for client in &mut clients {
            assert!(matches!(client.next_answer(), Packet::Pingresp));
        }
    }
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

/// The messages that a slow client reads between its PINGREQ and the answer, amid a download of twelve.
fn messages_before_pingresp(client: &mut Client) -> usize {
    client.receive();
    // Time for the broker to fill all buffers.
    thread::sleep(Duration::from_millis(500));
    client.send(PINGREQ);
    let mut messages = 0;
    while !matches!(client.next_packet(), Packet::Pingresp) {
        messages += 1;
    }
    // The download goes on afterwards.
    (messages + 1..12).for_each(|_| drop(client.receive()));
    messages
}

/// At 50 KB a second, each of these messages takes 20 s, and MQTT.js waits 30 s for the answer.
#[test]
fn pingresp_waits_only_for_the_current_message_of_a_download() {
    let tenant = Tenant::create();
    let slow = |connect: &Connect| {
        let client = tenant.connect(connect);
        // On loopback, this buffer would grow to several messages.
        set_socket_recv_buffer_size(client.socket(), 64 << 10).unwrap();
        client
    };
    let absent = Connect::persistent(Version::V5, "queued");
    let mut client = tenant.connect(&absent);
    client.subscribe("firmware/#", 1);
    client.disconnect();
    let mut publisher = tenant.connect(&Connect::v5("publisher"));
    for part in 0..12 {
        let message = Publish::new(format!("firmware/{part}"), vec![0; 1_000_000]);
        publisher.publish(&message.qos(1).retain());
    }

    let queued = messages_before_pingresp(&mut slow(&absent));
    let retained = [0, 1].map(|qos| {
        let mut client = slow(&Connect::v5("retained"));
        client.subscribe("firmware/#", qos);
        messages_before_pingresp(&mut client)
    });
    assert_eq!((queued, retained), (1, [1, 1]));

    // These messages reach the broker one by one, while the socket still has room for them.
    let mut connected = slow(&Connect::persistent(Version::V5, "connected"));
    connected.subscribe("images", 1);
    for _ in 0..12 {
        publisher.publish(&Publish::new("images", vec![0; 1_000_000]).qos(1));
    }
    assert_eq!(messages_before_pingresp(&mut connected), 1);
}
