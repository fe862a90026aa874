//! Messages on their way from a session's queue to its connection.

use std::sync::Arc;

use bifrust_model::{Message, Qos};
use bifrust_session_dict::ConnectionRef;
use smallvec::SmallVec;

use crate::{GroupNews, LoanPush};

/// A message for one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Position in the session's queue, starting at 1. 0 for a QoS 0 message that was
    /// not queued and need not be settled.
    pub seq: u64,
    /// The QoS of the delivery.
    pub qos: Qos,
    /// The RETAIN flag of the delivery.
    pub retain: bool,
    /// Why the session gets the message.
    pub source: Source,
    /// Identifiers of the subscriptions that matched.
    pub subscription_ids: SmallVec<u32, 1>,
    /// The message.
    pub message: Arc<Message>,
    /// Whether an earlier connection may have sent the message. Sets the DUP flag.
    pub possibly_sent: bool,
    /// Whether the session has limits of its own. Set only if the message is pushed from its queue.
    pub has_own_limits: bool,
    /// Whether the entry is held for a dormant subscription. [Release](crate::Inbox::hold) it before sending it.
    pub is_held: bool,
}

/// Why a session gets a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The message was published and matched subscriptions of the session.
    Published,
    /// The message was published, and the session was picked as a member of a group.
    Group,
    /// The message was retained when the session subscribed.
    Retained,
}

impl Delivery {
    /// The packet identifier to send the message with. It depends only on the queue position, so it
    /// stays the same after a restart. Meaningless for QoS 0.
    pub fn packet_id(&self) -> u16 {
        packet_id(self.seq)
    }
}

/// The packet identifier for this position in the queue.
pub fn packet_id(seq: u64) -> u16 {
    let id = seq.wrapping_sub(1) % u64::from(u16::MAX) + 1;
    u16::try_from(id).expect("the remainder of 65535 plus one fits")
}

/// The result of adding retained messages to a session's queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queued {
    /// Number of messages that were added. If it is lower than requested, the queue is full for
    /// now.
    pub taken: usize,
    /// The messages were added at positions below this one.
    pub end: u64,
}

/// Maximum size of a page. A page has at least one message, whatever its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimit {
    /// Number of messages.
    pub messages: usize,
    /// Total size of topics, payloads and properties, in bytes.
    pub bytes: usize,
}

/// A page of a session's queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The entries in order. Expired ones are left out, and settled.
    pub deliveries: Vec<Delivery>,
    /// Position of the next page.
    pub next: u64,
    /// Whether there are already entries at `next` or later.
    pub more: bool,
    /// The held entries that [`fetch_skipping`](crate::Inbox::fetch_skipping) has left out.
    pub skipped: Option<Box<Skipped>>,
}

/// A summary of held entries that were not read. It takes at most 16 KiB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// Number of entries.
    pub count: usize,
    /// Two bits for each packet identifier: whether an entry with QoS 1 has it, and whether one with QoS 2 has it.
    /// Only nodes of 0.5.0 tell the two apart.
    pub(crate) ids: Vec<u64>,
}

impl Skipped {
    /// The word and the first bit of an entry's packet identifier.
    fn place(seq: u64) -> (usize, u16) {
        let id = packet_id(seq);
        (usize::from(id / 32), id % 32 * 2)
    }

    fn grow(&mut self, words: usize) {
        if self.ids.len() < words {
            self.ids
                .reserve_exact(words.next_power_of_two() - self.ids.len());
            self.ids.resize(words, 0);
        }
    }

    /// Adds the entry at this position.
    pub fn add(&mut self, seq: u64, qos: Qos) {
        let (word, bit) = Self::place(seq);
        self.grow(word + 1);
        self.ids[word] |= u64::from(qos.level()) << bit;
        self.count += 1;
    }

    /// Adds the entries of another summary.
    pub fn merge(&mut self, other: &Self) {
        self.grow(other.ids.len());
        for (word, more) in self.ids.iter_mut().zip(&other.ids) {
            *word |= more;
        }
        self.count = self.count.saturating_add(other.count);
    }

    /// Whether an entry has the packet identifier of this position. QoS 0 has no identifier.
    pub fn has_id_of(&self, seq: u64) -> bool {
        let (word, bit) = Self::place(seq);
        self.ids.get(word).is_some_and(|it| (it >> bit) & 3 != 0)
    }

    /// Memory in bytes.
    pub fn bytes(&self) -> usize {
        self.ids.capacity() * size_of::<u64>()
    }
}

/// Receives the entries of online sessions as soon as they are durable.
///
/// A connection that cannot accept a push ignores it and remembers that there are more entries.
/// Because a push and the answer of a fetch can cross, it fetches once more after its current
/// fetch.
pub trait Owner: Send + Sync {
    /// Sends a session entries in order. After a gap in their positions, the connection fetches. Must
    /// not block.
    fn push(&self, to: ConnectionRef, epoch: u64, deliveries: Vec<Delivery>);

    /// Pushes to several sessions. Implementations can use this to wake each thread only once.
    fn push_all(&self, pushes: Vec<Push>) {
        for push in pushes {
            self.push(push.to, push.epoch, push.deliveries);
        }
    }

    /// Sends members of groups their loans, in order. Must not block.
    fn lend(&self, pushes: Vec<LoanPush>);

    /// Passes news to all connections of this node that are members of groups. Must not block.
    fn tell_members(&self, news: GroupNews);
}

/// Entries pushed to one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Push {
    /// The connection that owns the session.
    pub to: ConnectionRef,
    /// The epoch of this connection, which tells consecutive connections of the session apart.
    pub epoch: u64,
    /// The entries.
    pub deliveries: Vec<Delivery>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_ids_run_from_1_to_65535_and_start_over() {
        assert_eq!(packet_id(1), 1);
        assert_eq!(packet_id(65_535), 65_535);
        assert_eq!(packet_id(65_536), 1);
        assert_ne!(packet_id(u64::MAX), 0);
        assert_ne!(packet_id(0), 0);
    }
}
