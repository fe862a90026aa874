//! Keeps a client's messages to one topic in order across QoS, on their way to persistent sessions.
//!
//! A copy of QoS 0 normally goes straight to its subscriber's connection, and would overtake an earlier message that is
//! still being stored. While such a message is under way, the copies of its topic take the same way through the range.

use bifrust_kv::CommandChain;
use bifrust_model::Qos;

/// Each topic has one of 64 bits. Topics that share a bit only cost time.
#[derive(Debug, Default)]
pub(crate) struct QosOrder {
    /// The topics of messages that may not have reached their subscribers' connections yet.
    stored: u64,
    /// Those of them whose copies of QoS 0 go through the range.
    detoured: u64,
    /// When the answered messages have reached the connections.
    arrived_ms: u64,
    chain: Option<CommandChain>,
}

impl QosOrder {
    /// Ties the connection's messages of QoS 1 and 2 together, so that none is stored behind one that has failed.
    #[inline]
    pub(crate) fn chain(&mut self) -> CommandChain {
        self.chain.get_or_insert_default().clone()
    }

    /// Notes a message. Returns whether its copies of QoS 0 have to go through the range. `is_storing` says whether any
    /// message of the client has no answer from its receivers yet.
    #[inline]
    pub(crate) fn must_detour(
        &mut self,
        topic: &str,
        qos: Qos,
        is_storing: bool,
        now_ms: u64,
    ) -> bool {
        if !is_storing && now_ms >= self.arrived_ms {
            (self.stored, self.detoured) = (0, 0);
        }
        if qos == Qos::AtMostOnce && self.stored == 0 {
            return false;
        }
        let bit = bit_of(topic);
        match qos {
            Qos::AtMostOnce => self.detoured |= self.stored & bit,
            _ => self.stored |= bit,
        }
        self.detoured & bit != 0
    }

    /// Notes a will that an earlier connection of the client has left.
    pub(crate) fn note_will(&mut self, topic: &str) {
        self.stored |= bit_of(topic);
    }

    /// A message is stored, and reaches the connections by this time.
    #[inline]
    pub(crate) fn note_arrival(&mut self, at_ms: u64) {
        self.arrived_ms = at_ms;
    }
}

/// The topics of one client mostly differ near their end, so only that part is read.
#[inline]
fn bit_of(topic: &str) -> u64 {
    let end = match topic.as_bytes().last_chunk() {
        Some(end) => u64::from_le_bytes(*end),
        None => topic.bytes().fold(0, |all, it| all << 8 | u64::from(it)),
    };
    1 << ((end ^ topic.len() as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 58)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QOS_0: Qos = Qos::AtMostOnce;
    const QOS_1: Qos = Qos::AtLeastOnce;

    #[test]
    fn only_the_topic_of_a_stored_message_takes_the_detour_and_only_until_that_has_arrived() {
        let mut order = QosOrder::default();
        assert!(!order.must_detour("tele/plug/LWT", QOS_0, true, 0));
        assert!(!order.must_detour("tele/plug/LWT", QOS_1, false, 0));
        assert!(!order.must_detour("tele/plug/STATE", QOS_0, true, 0));
        assert!(order.must_detour("tele/plug/LWT", QOS_0, true, 0));
        // Its copies for subscriptions with QoS 0 must not overtake the message before it.
        assert!(order.must_detour("tele/plug/LWT", QOS_1, true, 0));
        order.note_arrival(1_000);
        assert!(order.must_detour("tele/plug/LWT", QOS_0, false, 999));
        assert!(!order.must_detour("tele/plug/LWT", QOS_0, false, 1_000));
    }
}
