//! A consumer that has fallen behind, while the range of its session is on a distant node.

use std::num::NonZeroU16;

use bifrust_mqtt_codec::{Packet, Qos, Version};

use crate::client::{ack, numbered, staying};
use crate::node::{Client, Node};

/// Two round trips of 30 ms: to the leader, and from the leader to a follower.
const REQUEST_MS: u64 = 60;

/// 5,000 messages a second.
const STEP_MS: u64 = 10;
const PER_STEP: u16 = 50;

/// The messages that are on their way into the queue.
const UNDER_WAY: u16 = 300;

/// The consumer can handle 20,000 messages a second.
const READ_PER_STEP: usize = 200;

struct Stream {
    node: Node,
    publisher: Client,
    consumer: Client,
    published: u16,
    received: u16,
}

impl Stream {
    /// A stream whose consumer has read nothing for a second.
    fn after_pause(receive_maximum: u16) -> Self {
        // The smallest default for a shard.
        let node = Node::cramped(8 << 20);
        let mut connect = staying(Version::V5, "consumer");
        connect.properties.receive_maximum = NonZeroU16::new(receive_maximum);
        let (mut consumer, _) = node.connect(connect);
        consumer.subscribe("t", Qos::AtLeastOnce);
        let publisher = node.client("publisher");
        let mut stream = Self {
            node,
            publisher,
            consumer,
            published: 0,
            received: 0,
        };
        stream.node.delay_sessions(REQUEST_MS);
        stream.run(1_000, 0);
        stream
    }

    /// Returns how many stored messages the consumer lacks afterwards.
    fn run(&mut self, ms: u64, read_per_step: usize) -> u16 {
        for _ in 0..ms / STEP_MS {
            let numbers = self.published + 1..=self.published + PER_STEP;
            self.publisher
                .send_all(&numbered("t", Qos::AtLeastOnce, numbers));
            self.published += PER_STEP;
            self.node.pass(STEP_MS);
            let mut acks = Vec::new();
            while acks.len() < read_per_step
                && let Ok(Some(Packet::Publish(message))) = self.consumer.read_arrived()
            {
                self.received += 1;
                assert_eq!(message.payload, self.received.to_string());
                acks.push(Packet::Puback(ack(self.received)));
            }
            self.consumer.send_all(&acks);
        }
        (self.published - self.received).saturating_sub(UNDER_WAY)
    }
}

#[test]
fn a_consumer_catches_up_from_a_pause_and_then_needs_no_reads() {
    let mut stream = Stream::after_pause(2_000);
    assert_eq!(stream.run(1_000, READ_PER_STEP), 0);
    let reads = stream.node.delayed_queries();
    assert!(reads <= 12, "{reads} reads");
    assert_eq!(stream.run(200, READ_PER_STEP), 0);
    assert_eq!(stream.node.delayed_queries(), reads);
}

/// If acknowledgements waited for earlier ones to be stored, this window would allow fewer than 5,000 messages a second.
#[test]
fn a_window_of_a_tenth_of_a_second_suffices_to_gain_on_the_queue() {
    let mut stream = Stream::after_pause(500);
    let before = stream.run(500, READ_PER_STEP);
    let after = stream.run(600, READ_PER_STEP);
    assert!(after + 900 <= before, "from {before} to {after}");
}
