//! What a range of sessions replies to its commands.

use bifrust_model::{ClientId, Hlc};
use bytes::Bytes;

use crate::store::group::GroupReply;
use crate::{EarlierWill, ReservedId, Subscribed};

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Done,
    Fenced,
    /// A reconciliation may have overtaken this change of subscriptions, which therefore needs a new stamp.
    Late,
    Attached(Attached),
    /// The same, if earlier connections of the client had left wills.
    TakenOver {
        attached: Attached,
        wills: Vec<EarlierWill>,
    },
    /// Like `TakenOver`, with the encoded answer to the query of the session's subscriptions.
    Resumed {
        attached: Attached,
        wills: Vec<EarlierWill>,
        subscriptions: Bytes,
    },
    OtherUser,
    /// A bound was reached. Nothing has changed.
    Refused,
    Subscribed {
        results: Vec<Subscribed>,
        /// Whether an earlier change of the session's routes is not confirmed yet.
        was_unrouted: bool,
    },
    Unsubscribed {
        existed: Vec<bool>,
        was_unrouted: bool,
    },
    /// Number of retained or moved messages that were queued. Their entries have numbers below `end`.
    Taken {
        taken: usize,
        end: u64,
    },
    Inbound {
        generation: u64,
        incarnation: u64,
        is_routed: bool,
        /// When the publish arrived for the first time.
        begun: Hlc,
        floor: u64,
        picks: Bytes,
    },
    Released {
        incarnation: u64,
        floor: u64,
    },
    Swept {
        more: bool,
    },
    /// Like `Done`, and these sessions, each with its incarnation, are full and refuse publishers. If the reply is
    /// lost, the next insert has it again.
    Full(Sessions),
    /// These entries of a [`Hold`](super::Hold) or a [`ReserveId`](super::ReserveId) are no longer in the queue.
    Gone(Vec<u64>),
    Group(GroupReply),
}

/// Clients, each with the incarnation of its session.
pub(crate) type Sessions = Vec<(ClientId, u64)>;

impl Reply {
    /// The reply to an insert that has found these sessions full.
    pub(crate) fn of_insert(refusing: Sessions) -> Self {
        if refusing.is_empty() {
            Self::Done
        } else {
            Self::Full(refusing)
        }
    }

    /// The argument of [`Self::of_insert`].
    pub(crate) fn full_sessions(&self) -> &[(ClientId, u64)] {
        match self {
            Self::Full(refusing) => refusing,
            _ => &[],
        }
    }
}

/// The session that was given to a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attached {
    pub(crate) session_present: bool,
    /// Whether the session waits for [`Told`](super::Told).
    pub(crate) is_untold: bool,
    /// Whether it does so because it has lost messages.
    pub(crate) is_marked: bool,
    /// See [`crate::Opened::has_tenant_limits`].
    pub(crate) has_tenant_limits: bool,
    pub(crate) epoch: u64,
    pub(crate) incarnation: u64,
    pub(crate) is_durable: bool,
    /// Packet identifier, generation, and whether the message was routed.
    pub(crate) inbound: Vec<(u16, u64, bool)>,
    pub(crate) released: Vec<u64>,
    pub(crate) reserved: Option<ReservedId>,
    pub(crate) first_seq: u64,
    pub(crate) next_seq: u64,
    pub(crate) sent_before: u64,
    pub(crate) floor: u64,
}
