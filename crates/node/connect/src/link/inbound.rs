//! Received messages that wait for their flow.

use std::collections::VecDeque;

use crate::message::Message;

/// Reading stops at this size. Receive Maximum alone limits neither bytes, nor QoS 0, nor MQTT 3.
const BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Inbound {
    waiting: VecDeque<Message>,
    bytes: usize,
    /// Number of messages that the flow has taken, and has neither acknowledged nor forgotten.
    taken: usize,
}

impl Inbound {
    pub(super) fn push(&mut self, message: Message) {
        self.bytes += message.weight();
        self.waiting.push_back(message);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the flow has finished all messages.
    pub(super) fn is_finished(&self) -> bool {
        self.is_empty() && self.taken == 0
    }

    /// The flow has finished one of the messages that it has taken.
    pub(super) fn finish(&mut self) {
        self.taken = self.taken.saturating_sub(1);
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX
    }

    /// Takes the oldest messages within these limits, but at least one if there is any.
    pub(super) fn take(&mut self, messages_max: usize, bytes_max: usize) -> Vec<Message> {
        let (mut count, mut bytes) = (0, 0);
        for weight in self.waiting.iter().take(messages_max).map(Message::weight) {
            if count > 0 && bytes + weight > bytes_max {
                break;
            }
            (count, bytes) = (count + 1, bytes + weight);
        }
        self.bytes -= bytes;
        self.taken += count;
        self.waiting.drain(..count).collect()
    }

    /// A new connection has begun. A broker that has kept the session sends all unacknowledged messages again. If it has
    /// not, those that wait here are the only copies.
    pub(super) fn reconnect(&mut self, is_session_present: bool) {
        if is_session_present {
            self.waiting.retain(|message| message.receipt.is_none());
            self.bytes = self.waiting.iter().map(Message::weight).sum();
        } else {
            self.waiting
                .iter_mut()
                .for_each(|message| message.receipt = None);
        }
    }
}
