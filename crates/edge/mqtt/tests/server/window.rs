//! The number of messages in flight to a client without Receive Maximum follows its pace.

use std::num::NonZeroU16;

use bifrust_inbox::Declaration;
use bifrust_model::{EventKind, Settings};
use bifrust_mqtt_codec::{Ack, Connect, Packet, Qos, Version};

use crate::client::{numbered, staying};
use crate::declared::{DECLARATION, declare};
use crate::node::{Client, Node};

const QOS_1: Qos = Qos::AtLeastOnce;

const GROUP: &str = "$share/g/t";

/// Each protocol version with a clean and a persistent session.
fn kinds() -> [Connect; 4] {
    [
        Connect::new(Version::V311, "consumer"),
        Connect::new(Version::V5, "consumer"),
        staying(Version::V311, "consumer"),
        staying(Version::V5, "consumer"),
    ]
}

/// A publisher and a consumer.
struct Stream {
    node: Node,
    publisher: Client,
    consumer: Client,
    published: u16,
    received: u16,
    /// The answers that the consumer owes.
    owed: Vec<Packet>,
}

impl Stream {
    fn on(node: Node, mut connect: Connect, filter: &str) -> Self {
        connect.keep_alive = 0;
        let (mut consumer, _) = node.connect(connect);
        consumer.subscribe(filter, QOS_1);
        Self {
            publisher: node.client("publisher"),
            node,
            consumer,
            published: 0,
            received: 0,
            owed: Vec::new(),
        }
    }

    fn publish(&mut self, count: u16) {
        let end = self.published + count;
        while self.published < end {
            let numbers = self.published + 1..=end.min(self.published + 500);
            (self.publisher).send_all(&numbered("t", QOS_1, numbers.clone()));
            self.published = *numbers.end();
            self.publisher.expect_pubacks(numbers);
        }
    }

    fn take(&mut self, packet: Packet) {
        let Packet::Publish(message) = packet else {
            panic!("{packet:?} instead of PUBLISH");
        };
        self.received += 1;
        assert_eq!(message.payload, self.received.to_string());
        let id = message.packet_id.unwrap();
        self.owed.push(Packet::Puback(Ack::success(id)));
    }

    /// Reads the messages that have arrived, until the consumer owes `most` answers. Returns how many it owes.
    fn read(&mut self, most: usize) -> usize {
        while self.owed.len() < most
            && let Ok(packet) = self.consumer.read_arrived()
        {
            self.take(packet.expect("the connection is open"));
        }
        self.owed.len()
    }

    fn answer(&mut self) {
        self.consumer.send_all(&std::mem::take(&mut self.owed));
    }

    /// The number of messages in flight after this many seconds without an answer.
    fn in_flight_after(&mut self, seconds: u64) -> usize {
        self.node.pass(seconds * 1_000);
        self.read(usize::MAX)
    }
}

/// Like MQTT.js with a keep alive of 10 s, the consumer handles its packets in order, and waits 5 s for PINGRESP.
#[test]
fn a_handler_of_100_ms_gets_300_messages_and_each_pingresp_in_time() {
    for connect in kinds() {
        let mut stream = Stream::on(Node::start(), connect, "t");
        stream.publish(300);
        let mut pinged = None;
        for tenth in 0..300 {
            if tenth % 100 == 10 {
                stream.consumer.send(&Packet::Pingreq);
                pinged = Some(tenth);
            }
            let mut packet = stream.consumer.read();
            if packet == Packet::Pingresp {
                (pinged, packet) = (None, stream.consumer.read());
            }
            assert!(pinged.is_none_or(|at| tenth - at < 50), "no PINGRESP");
            stream.take(packet);
            stream.node.pass(100);
            stream.answer();
        }
        assert_eq!((stream.received, pinged), (300, None));
    }
}

/// Like Telegraf, the consumer acknowledges after 1,000 messages or 10 s.
#[test]
fn a_consumer_that_flushes_in_batches_reaches_1000_messages_a_second() {
    for filter in ["t", GROUP] {
        let mut stream = Stream::on(Node::start(), staying(Version::V311, "telegraf"), filter);
        stream.publish(2_000);
        let (mut flushed, mut full_batches) = (0, 0);
        for second in 1..=120 {
            stream.node.pass(1_000);
            let batch = stream.read(1_000);
            full_batches = if batch == 1_000 { full_batches + 1 } else { 0 };
            if full_batches == 4 {
                println!("{filter}: 1,000 a second from second {}", second - 3);
                break;
            }
            if batch == 1_000 || second - flushed == 10 {
                stream.answer();
                stream.publish(batch as u16);
                flushed = second;
            }
        }
        assert_eq!(full_batches, 4, "{filter}");
    }
}

#[test]
fn a_round_trip_of_100_ms_delays_no_message_after_a_second() {
    for connect in kinds() {
        let mut stream = Stream::on(Node::start(), connect, "t");
        for tenth in 0..13 {
            stream.publish(300);
            stream.read(usize::MAX);
            assert!(tenth < 10 || stream.received == stream.published);
            stream.node.pass(100);
            stream.answer();
        }
    }
}

#[test]
fn a_consumer_that_acknowledges_only_after_100_messages_gets_them() {
    for (connect, filter) in ["t", GROUP]
        .into_iter()
        .flat_map(|filter| kinds().map(|it| (it, filter)))
    {
        let mut stream = Stream::on(Node::start(), connect, filter);
        stream.publish(300);
        for _ in 0..16 {
            stream.node.pass(500);
            if stream.read(100) == 100 {
                stream.answer();
            }
        }
        assert_eq!(stream.received, 300, "{filter}");
    }
}

#[test]
fn a_burst_that_the_queue_cannot_hold_arrives_whole() {
    let small_queue =
        || Node::with_one_shard(Settings::default().with(|it| it.session_inbox_size = Some(10)));
    for (node, version, filter) in [
        (small_queue(), Version::V311, "t"),
        (small_queue(), Version::V5, "t"),
        (small_queue(), Version::V5, GROUP),
        (Node::cramped(64 << 10), Version::V5, "t"),
    ] {
        let mut stream = Stream::on(node, Connect::new(version, "consumer"), filter);
        stream.publish(1_000);
        while stream.read(usize::MAX) > 0 {
            stream.answer();
        }
        let overflows = stream.node.count(EventKind::Overflowed);
        assert_eq!((stream.received, overflows), (1_000, 0), "{filter}");
    }
}

#[test]
fn the_window_starts_at_20_and_again_after_idleness() {
    for connect in kinds() {
        let mut stream = Stream::on(Node::start(), connect, "t");
        for _ in 0..2 {
            stream.publish(200);
            assert_eq!(stream.in_flight_after(0), 20);
            stream.answer();
            assert_eq!(stream.in_flight_after(0), 60);
            while stream.read(usize::MAX) > 0 {
                stream.answer();
            }
            stream.node.pass(4_000);
        }
    }
}

#[test]
fn a_receive_maximum_applies_at_once_and_max_inflight_bounds_the_other_clients() {
    let node = || Node::with_one_shard(Settings::default().with(|it| it.max_inflight = 50));
    let mut with_maximum = Connect::new(Version::V5, "consumer");
    with_maximum.properties.receive_maximum = NonZeroU16::new(70);
    let others = kinds().map(|it| (it, [20, 50]));
    for (connect, expected) in others.into_iter().chain([(with_maximum, [70, 70])]) {
        let mut stream = Stream::on(node(), connect, "t");
        stream.publish(200);
        assert_eq!([0, 10].map(|it| stream.in_flight_after(it)), expected);
    }
}

#[test]
fn a_silent_member_gets_128_messages_or_what_its_group_declares() {
    for (max_inflight, expected) in [(None, 128), (Some(300), 300)] {
        let node = Node::start();
        if max_inflight.is_some() {
            let declaration = Declaration {
                max_inflight,
                ..DECLARATION
            };
            declare(&node, GROUP, declaration);
        }
        let mut stream = Stream::on(node, Connect::new(Version::V5, "consumer"), GROUP);
        stream.publish(400);
        assert_eq!([0, 20].map(|it| stream.in_flight_after(it)), [20, expected]);
    }
}

#[test]
fn the_window_does_not_grow_while_the_broker_cannot_store_the_answers() {
    let mut stream = Stream::on(Node::start(), staying(Version::V5, "consumer"), "t");
    stream.publish(150);
    stream.read(5);
    stream.node.stall_disk(true);
    stream.answer();
    assert_eq!(stream.in_flight_after(15), 15);
}
