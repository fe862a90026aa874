//! What a node answers that is cut off from the others: the table in docs/operating/cluster.md. Here, the two others are killed.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::client::NO_CONNACK;
use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::wire::{self, AckKind};
use bifrust_e2e::{Broker, Client, Connect, Filter, Packet, Publish, Received, Version};

/// Time within which a node that is cut off closes its clients. Busy machines get more than the 4 s of the shortened waits.
const CLOSES_WITHIN: Duration = Duration::from_secs(16);

/// What a client gets before its connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    /// Nothing: it repeats the packet on its next connection.
    None,
    Pingresp,
    Suback,
    Unsuback,
    Pubcomp,
    /// Not even a DISCONNECT.
    Closed,
}

fn answer(packet: &Packet) -> Answer {
    match packet {
        Packet::Pingresp => Answer::Pingresp,
        Packet::Suback { codes, .. } if codes == &[1] => Answer::Suback,
        Packet::Unsuback { .. } => Answer::Unsuback,
        Packet::Ack(ack) if ack.kind == AckKind::Pubcomp => Answer::Pubcomp,
        // The node closes its clients.
        Packet::Disconnect { code: 0x89, .. } => Answer::None,
        other => panic!("{other:?}"),
    }
}

/// The first packet that a client gets after it has sent these bytes.
fn ask(client: &mut Client, bytes: &[u8]) -> Answer {
    client.send(bytes);
    match client.poll(Instant::now() + CLOSES_WITHIN) {
        Received::Packet(packet) => answer(&packet),
        Received::Closed => Answer::Closed,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_node_without_the_others_answers_only_what_it_can_keep() {
    let mut broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let at = broker.tcp_of(0);
    let plain = |name: &str| Client::connect(at, &Connect::v5(name));
    let persistent = |name: &str| Client::connect(at, &Connect::persistent(Version::V5, name));
    let subscribed = |mut client: Client| {
        client.subscribe("known", 1);
        client
    };
    // The other side of a QoS 2 exchange has PUBREC.
    let received = |mut client: Client| {
        client.send(&Publish::new("t", "m").qos(2).id(7).encode(Version::V5));
        assert_eq!(client.next_ack().kind, AckKind::Pubrec);
        client
    };
    let subscribe = |filter| {
        let filters = [Filter::new(filter, 1)];
        wire::subscribe(Version::V5, 9, &filters, &Default::default())
    };
    let unsubscribe = wire::unsubscribe(Version::V5, 9, &["known"]);
    let publish = |qos| {
        Publish::new("queue", "m")
            .qos(qos)
            .id(7)
            .encode(Version::V5)
    };
    let release = wire::ack(AckKind::Pubrel, 7);
    let retained = Publish::new("t", "m").qos(1).id(7).retain();
    let cases = [
        ("PINGREQ", plain("a"), vec![0xc0, 0], Answer::Pingresp),
        ("PUBLISH with QoS 1", plain("b"), publish(1), Answer::None),
        (
            "PUBLISH with QoS 2",
            persistent("c"),
            publish(2),
            Answer::None,
        ),
        (
            "PUBLISH with RETAIN",
            plain("d"),
            retained.encode(Version::V5),
            Answer::None,
        ),
        (
            "PUBREL",
            received(plain("e")),
            release.clone(),
            Answer::Pubcomp,
        ),
        (
            "PUBREL, persistent",
            received(persistent("f")),
            release,
            Answer::None,
        ),
        ("SUBSCRIBE", plain("g"), subscribe("new"), Answer::None),
        (
            "SUBSCRIBE, persistent",
            persistent("h"),
            subscribe("new"),
            Answer::None,
        ),
        (
            "UNSUBSCRIBE",
            subscribed(plain("i")),
            unsubscribe.clone(),
            Answer::Unsuback,
        ),
        (
            "UNSUBSCRIBE, persistent",
            subscribed(persistent("j")),
            unsubscribe,
            Answer::None,
        ),
        (
            "CONNECT",
            Client::dial(at, Version::V5),
            Connect::v5("k").encode(),
            Answer::Closed,
        ),
    ];
    persistent("away").subscribe("queue", 1);
    let mut reader = plain("reader");
    reader.subscribe("live", 0);
    let mut writer = plain("writer");
    writer.publish(&Publish::new("live", "before").qos(1));
    assert_eq!(reader.receive().text(), "before");

    broker.kill_nodes(&[1, 2]);
    writer.send_publish(&Publish::new("live", "after"));
    assert_eq!(reader.next_publish().text(), "after", "QoS 0, on this node");
    thread::scope(|scope| {
        for (name, mut client, bytes, expected) in cases {
            scope.spawn(move || assert_eq!(ask(&mut client, &bytes), expected, "{name}"));
        }
    });
    let mut late = Client::dial(at, Version::V5);
    assert_eq!(late.greet(&Connect::v5("late")), NO_CONNACK);
    let mut late = Client::dial(at, Version::V3);
    assert_eq!(late.greet(&Connect::v3("late")), NO_CONNACK);
}
