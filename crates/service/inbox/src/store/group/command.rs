//! Commands to a partition of a group's queue, their replies and their effects.

use std::sync::Arc;

use bifrust_model::{Message, Qos, Topic};
use bifrust_session_dict::ConnectionRef;

use super::{Checkpoint, Declared, LossCount, MemberRow};
use crate::schema::{EntryId, message_len};
use crate::store::{Effect, Keyed, PublisherRecord};
use crate::{
    AsideNote, Declaration, HistoryCut, Leave, LoanPush, PartitionKey, Purged, Report, SeatKey,
    SeatRef, SeatReply,
};

/// A command to one partition.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupCommand {
    pub(crate) key: PartitionKey,
    /// The time by which messages expire, and from which a member counts as absent.
    pub(crate) now_ms: u64,
    /// How many entries the command may read, move or delete on its own account.
    pub(crate) work_max: u32,
    pub(crate) action: Action,
    /// False only in old log entries, which keep the rules from before [`GroupOptions`](crate::GroupOptions). The flag is
    /// in the command and not in the rows, so no queue has to be converted.
    pub(crate) has_safeguards: bool,
    /// Whether a message that is set aside [leaves the history](super::origins). False before cluster version 8.
    pub(crate) tracks_origins: bool,
}

/// What a command does.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// Declares the group, or changes its declaration. Only for partition 0.
    Declare {
        declaration: Declaration,
        stamp: u64,
    },
    /// Deletes the queue with this value of [`Declared::created`]. If persistent members subscribe, an empty automatic queue
    /// with this many partitions takes its place. Only for partition 0.
    Delete {
        created: u64,
        partitions: u8,
        stamp: u64,
    },
    /// Gives another partition the declaration of partition 0, unless it has a later one.
    Follow(Declared),
    Insert(GroupInsert),
    /// Gives the session's seat to a connection, without credit.
    Join {
        seat: SeatRef,
        connection: ConnectionRef,
        is_persistent: bool,
    },
    Report {
        seat: SeatRef,
        report: Report,
    },
    Leave {
        seat: SeatRef,
        leave: Leave,
    },
    /// Does what is due, and continues what an earlier command had no budget for.
    Tend {
        /// Seats whose connection ended with its node, each with the number of that connection.
        lost: Vec<(SeatKey, u64)>,
        /// Seats whose session has ended.
        ended: Vec<SeatKey>,
    },
    Purge(Purged),
    /// Puts some of the set-aside messages with these numbers back into the queue.
    Requeue {
        from: u64,
        before: u64,
    },
    /// Deletes records of publishers that are gone, unless the records have changed since they were read.
    Forget(Vec<PublisherRecord>),
    /// Stores what a persistent session has to do with the group. A subscriber gives a group without a queue an automatic
    /// one with this many partitions. Only for partition 0.
    Enroll {
        member: SeatKey,
        membership: Membership,
        partitions: u8,
        stamp: u64,
    },
    /// Stores messages that sessions or a backup have held, whatever the limits are. Each has the hash of [`GroupInsert`].
    /// Only earlier releases send this action and the next one.
    Adopt(Vec<(u32, Arc<Message>)>),
    /// Stores a message that was set aside in a backup, whatever the limits are. `hash` is as in [`GroupInsert`].
    SetAside {
        hash: u32,
        returns: u32,
        message: Arc<Message>,
    },
    /// Stops an automatic queue without persistent members from storing messages. Only for partition 0.
    Close {
        stamp: u64,
    },
    /// Deletes a queue that is still closed. Only for partition 0.
    End {
        stamp: u64,
    },
    /// Creates an automatic queue if the group has none, and sets these fields of its head. Only for partition 0.
    Restore {
        declaration: Declaration,
        stamp: u64,
        from: u64,
        kept_until_ms: u64,
    },
    /// Stores messages of a backup, whatever the limits are, unless the partition has stored them before.
    Import(Import),
    /// Lets the kept messages from this time on wait again. A repetition has the same stamp, and only continues the work.
    Rewind {
        to_ms: u64,
        stamp: u64,
    },
    Trim(Trim),
    /// Records that all persistent members are marked for these losses.
    MembersMarked(LossCount),
    /// Counts a loss of an automatic queue that none of its inserts has seen.
    Missed,
    /// Like `Missed`, and stands for further losses until this time.
    LeftOut {
        until_ms: u64,
    },
    /// Makes a declaration from before cluster version 8 an [upgraded](Declaration::upgraded) one. Only for partition 0.
    Upgrade {
        stamp: u64,
    },
    /// Deletes the waiting and withheld messages from before this time, in the lanes from `from_lane` on.
    PurgeBefore {
        before_ms: u64,
        from_lane: u16,
    },
}

/// Messages from one partition of a backup, in the order of their entries.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Import {
    /// [`Declared::created`] of the queue in the backup, and the number of its partition.
    pub(crate) source: (u64, u8),
    pub(crate) messages: Vec<ImportedMessage>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ImportedMessage {
    /// The entry in the backup.
    pub(crate) entry: EntryId,
    /// As in [`GroupInsert`].
    pub(crate) hash: u32,
    /// For a message that is set aside: how often it has failed, and why.
    pub(crate) aside: Option<(u32, Option<AsideNote>)>,
    pub(crate) message: Arc<Message>,
}

/// Deletes the history from before a time, in the lanes from `from_lane` on. The leader chooses the time, so that a later
/// release can choose it in another way.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Trim {
    pub(crate) before_ms: u64,
    pub(crate) from_lane: u16,
    pub(crate) cause: HistoryCut,
    /// The stamp of the last rewind that the sender knew. After a later rewind, the time may be too late.
    pub(crate) rewind: u64,
    /// Replaces the stored checkpoints.
    pub(crate) checkpoints: Option<Vec<Checkpoint>>,
}

/// What a persistent session has to do with a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    Subscribed(MemberRow),
    /// The session exists, and has no subscription to the group with QoS 1 or 2.
    Unsubscribed,
    Ended,
    /// The queue has nothing left for the former member that left at this stamp.
    Finished(u64),
}

/// A published message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupInsert {
    pub(crate) message: Arc<Message>,
    pub(crate) key: Option<Keyed>,
    /// Equal for messages that must stay in order.
    pub(crate) hash: u32,
    /// Whether the tenant is at its quota, and the message has no publisher that could be refused.
    pub(crate) is_beyond_quota: bool,
    /// `None` before cluster version 8. A room also stands for `is_beyond_quota`.
    pub(crate) room: Option<crate::store::PackedRoom>,
}

impl Action {
    pub(super) fn creates_partition(&self) -> bool {
        match self {
            Self::Declare { .. } | Self::Restore { .. } => true,
            Self::Enroll { membership, .. } => matches!(membership, Membership::Subscribed(_)),
            Self::Follow(declared) => !declared.is_deleted,
            _ => false,
        }
    }

    /// Whether the command may be applied twice. A second purge would delete newer messages.
    pub(crate) fn may_repeat(&self) -> bool {
        match self {
            Self::Insert(insert) => insert.key.is_some() || insert.message.qos == Qos::AtLeastOnce,
            Self::Purge(_) | Self::PurgeBefore { .. } => false,
            _ => true,
        }
    }

    /// The estimated length of the encoded action without its fixed fields, in bytes.
    pub(crate) fn size_hint(&self) -> usize {
        match self {
            Self::Insert(insert) => message_len(&insert.message),
            Self::SetAside { message, .. } => message_len(message),
            Self::Join { seat, .. } => seat.key.client.as_str().len(),
            Self::Enroll { member, .. } => member.client.as_str().len(),
            Self::Adopt(all) => all.iter().map(|(_, it)| message_len(it)).sum(),
            Self::Import(import) => import
                .messages
                .iter()
                .map(|it| message_len(&it.message))
                .sum(),
            Self::Report {
                seat,
                report: Report { outcomes, .. },
            }
            | Self::Leave {
                seat,
                leave: Leave { outcomes, .. },
            } => seat.key.client.as_str().len() + 3 * outcomes.len(),
            Self::Tend { lost, ended } => 64 * (lost.len() + ended.len()),
            Self::Forget(records) => 64 * records.len(),
            _ => 0,
        }
    }

    /// The estimated number of rows that the command writes. Each ended loan lets the partition read another message.
    pub(crate) fn rows(&self) -> usize {
        match self {
            Self::Insert(insert) => 1 + message_len(&insert.message) / bifrust_kv::ROW_BYTES,
            Self::Report {
                report: Report { outcomes, .. },
                ..
            }
            | Self::Leave {
                leave: Leave { outcomes, .. },
                ..
            } => 1 + outcomes.len() / 2,
            Self::Tend { .. }
            | Self::Requeue { .. }
            | Self::Forget(_)
            | Self::Rewind { .. }
            | Self::Trim(_)
            | Self::PurgeBefore { .. } => 64,
            Self::Import(import) => {
                import.messages.len() + self.size_hint() / bifrust_kv::ROW_BYTES
            }
            Self::SetAside { .. } => 1 + self.size_hint() / bifrust_kv::ROW_BYTES,
            Self::Adopt(all) => all.len() + self.size_hint() / bifrust_kv::ROW_BYTES,
            _ => 1,
        }
    }

    /// Whether the command is allowed on a disk that is nearly full. Members must be able to empty the queue.
    pub(crate) fn frees_space(&self) -> bool {
        !matches!(
            self,
            Self::Insert(_)
                | Self::Adopt(_)
                | Self::Import(_)
                | Self::SetAside { .. }
                | Self::Requeue { .. }
        )
    }
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupReply {
    Done,
    /// The partition does not exist.
    Missing,
    /// Nothing has changed, because the declaration, or an unfinished purge or rewind, forbids it.
    Refused,
    /// The message is stored, and the partition refuses further publishers.
    Full,
    Seat(SeatReply),
    /// The number of messages that were purged, requeued or rewound, and whether the command has to be repeated for more.
    Counted {
        messages: u64,
        more: bool,
    },
    /// The number of messages that were purged, and the lane with which the next command has to go on.
    Advanced {
        messages: u64,
        next_lane: Option<u16>,
    },
    /// The session is a member. `is_changed` if the route or other partitions have to follow.
    Enrolled {
        declaration: Declaration,
        is_changed: bool,
    },
}

/// Why a queue has dropped messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The queue had no room for a new message.
    Full,
    /// A withheld or set-aside message has made room for a new one.
    Displaced,
    /// The oldest waiting message has made room for a new one.
    Oldest,
    /// A member has answered with a reason code of 0x80 or above.
    Refused,
    Expired,
    /// A member may have got the message, which no other member may therefore get, and its session has ended.
    Unfinished,
    /// Like `Unfinished`, for a QoS 2 message and a transient session.
    TransientEnded,
    /// An operator has purged the queue.
    Purged,
    /// An operator has deleted the group.
    Deleted,
    /// The last member of an automatic queue is gone.
    Abandoned,
    /// The salvage of damaged data has lost the message's row.
    Damaged,
}

/// What the leader has to do after a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupEffect {
    Lent(LoanPush),
    Dropped {
        key: PartitionKey,
        cause: Cause,
        count: u64,
        /// The topic and QoS, if a single message is dropped.
        message: Option<(Topic, Qos)>,
    },
    /// A message has failed, and waits for an operator.
    SetAside,
    /// The queue is closed or deleted, so a member has to get the message directly.
    Bypassed(PartitionKey, Arc<Message>),
    /// The partition is in use, so its figures change.
    Active(PartitionKey),
    /// The last persistent member of an automatic queue has ended.
    Deserted(PartitionKey),
    /// The partition has a new declaration.
    Declared(PartitionKey),
    /// A route leads to a partition that does not exist.
    Missing(PartitionKey),
    TendDue {
        key: PartitionKey,
        at_ms: u64,
    },
    /// The members have to be marked for what the partition has lost.
    MarksDue {
        key: PartitionKey,
        at_ms: u64,
    },
    /// The history has grown beyond its limit.
    TrimDue(PartitionKey),
    /// The partition has records of many new publishers. Some may no longer be needed.
    ForgetDue(PartitionKey),
}

impl GroupEffect {
    pub(super) fn dropped(key: &PartitionKey, cause: Cause, message: &Message) -> Self {
        Self::Dropped {
            key: key.clone(),
            cause,
            count: 1,
            message: Some((message.topic.clone(), message.qos)),
        }
    }
}

impl From<GroupEffect> for Effect {
    fn from(effect: GroupEffect) -> Self {
        Self::Group(effect)
    }
}
