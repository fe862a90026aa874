//! Messages on their way to their receivers.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::{Message, Tenant};

use crate::{Group, Matched, Pick, PublishError, Then};

/// Identifies a QoS 2 publish of a persistent session, or a will. A repetition has the same key, so
/// that receivers accept the message only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RoutingKey {
    /// Incarnation of the publisher's session; 0 for a will.
    pub session: u64,
    /// Packet identifier of the publish; 0 for a will, which no publish can have.
    pub packet_id: u16,
    /// Increases each time the packet identifier is released. For a will, the number of its
    /// connection.
    pub generation: u64,
}

impl RoutingKey {
    /// The key of the will from a client's connection with this number.
    pub fn of_will(connection: u64) -> Self {
        Self {
            session: 0,
            packet_id: 0,
            generation: connection,
        }
    }

    /// The number of the will's connection; `None` if this is the key of a publish.
    pub fn will(&self) -> Option<u64> {
        (self.packet_id == 0).then_some(self.generation)
    }
}

/// A message with the data needed to deliver it.
#[derive(Clone, Debug)]
pub struct Publication {
    /// The tenant of the publisher.
    pub tenant: Arc<Tenant>,
    /// The published message.
    pub message: Message,
    /// Set if receivers have to recognise repetitions of this message.
    pub key: Option<RoutingKey>,
    /// Set if the publisher repeats this message and all later ones when it gets no acknowledgement. Later ones are then
    /// not stored after this one was given up, because they would overtake it (guarantee C6).
    pub chain: Option<bifrust_kv::CommandChain>,
}

/// How a message goes to persistent sessions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Manner {
    /// How long the message may wait, to be stored together with others.
    pub wait: Option<Duration>,
    /// Whether its copies of QoS 0 go through the ranges of their sessions, behind the publisher's stored messages.
    pub follows_stored: bool,
    /// Whether the caller knows that the tenant has no quota on its queues, which saves a lookup.
    pub lacks_quota: bool,
}

/// Delivers messages to one kind of sessions: live or persistent.
pub trait Deliverer: Send + Sync {
    /// Delivers `publication` to its receivers: the sessions of this kind in `matched`, and the group
    /// members in `picks`. `done` runs once the receivers hold the message as safely as their kind
    /// promises. Each receiver gets messages in the order of the calls.
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    );

    /// Like [`Self::deliver`], in a way that only persistent sessions know.
    fn deliver_in(
        &self,
        _manner: Manner,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        self.deliver(publication, matched, picks, done);
    }

    /// Lets the live members of these groups learn that they miss a message of QoS 1 or 2, because of `MaxGroupFanout`.
    fn leave_out(&self, _: &Publication, _: &[Group]) {}

    /// Whether messages are accepted at present. If not, do not deliver to sessions of the other
    /// kind either: the publisher will send the refused message again, and they would get it twice.
    fn admits(&self) -> bool;

    /// Describes a receiver whose queue is full, and which wants the publisher to be refused. As with [`Self::admits`],
    /// no subscriber may get the message then.
    fn full_receiver(&self, _: &Publication, _: &Matched, _: &[Pick]) -> Option<String> {
        None
    }
}
