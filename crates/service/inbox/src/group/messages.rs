//! Single messages in the queue of a group, as operators see them.

use std::sync::Arc;

use bifrust_model::{ClientId, Message};

/// Names a message that is set aside. Positions order the messages of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AsidePosition {
    /// The partition.
    pub partition: u8,
    /// The number of the message among those that the partition has set aside.
    pub number: u64,
}

/// A message that has failed, and waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AsideMessage {
    /// Its place in the queue.
    pub position: AsidePosition,
    /// How often it has failed.
    pub returns: u32,
    /// The message.
    pub message: Arc<Message>,
    /// `None` in old data.
    pub note: Option<AsideNote>,
}

/// The last failure of a message that is set aside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AsideNote {
    /// What has happened.
    pub reason: AsideReason,
    /// The member that had the message.
    pub member: ClientId,
    /// In milliseconds of the node's time; 0 if the node did not know the time yet.
    pub at_ms: u64,
}

/// Why a message was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsideReason {
    /// The member's connection ended while it had only this message.
    ConnectionEnded,
    /// The member did not acknowledge the message within the group's time limit.
    TimedOut,
    /// The member answered with this reason code.
    Refused(u8),
    /// The member had the message with QoS 2 when its session ended.
    SessionEnded,
}

/// Names a waiting or withheld message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeekPosition {
    /// The partition.
    pub partition: u8,
    /// The lane within the partition.
    pub lane: u16,
    /// The number of the message within the lane.
    pub number: u64,
}

/// A waiting or withheld message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeekedMessage {
    /// Its place in the queue.
    pub position: PeekPosition,
    /// How often it has failed.
    pub returns: u32,
    /// Whether it is withheld.
    pub is_withheld: bool,
    /// The size of the whole payload in bytes.
    pub payload_bytes: usize,
    /// The message. In a list, it has no properties and only the beginning of its payload.
    pub message: Arc<Message>,
}

/// The messages that a purge deletes. Lent messages always stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purged {
    /// Waiting and withheld messages.
    Waiting,
    /// Messages that are set aside.
    SetAside,
}
