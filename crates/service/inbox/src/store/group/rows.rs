//! The rows of a partition. `schema/group_key.rs` has their keys, and `store/wire/group.rs` their encoding.

use std::sync::Arc;

use bifrust_model::{Message, Qos, SubscriptionOptions};
use bifrust_session_dict::ConnectionRef;

use super::{HistoryHead, KeptPlace, LaneHistory, Losses, Origin, Sweep};
use crate::schema::EntryId;
use crate::store::{AtEnd, Holding, Room};
use crate::{AsideNote, Declaration, Offer, SeatKey, Turn};

/// Number of lanes among which a queue with an order divides its messages. Other queues use only lane 0.
pub(super) const LANES: u16 = 1_024;
/// The lane of messages that a member's topic rules forbid. Entries leave it in any order.
pub(super) const WITHHELD: u16 = LANES;
/// The lane of messages that have failed, and wait for an operator. Entries leave it in any order.
pub(crate) const SET_ASIDE: u16 = LANES + 1;

/// Number of consecutive loans of which each seat keeps its own in one row.
pub(super) const PAGE_LOANS: u64 = 64;

/// A declaration with its stamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Declared {
    pub(crate) declaration: Declaration,
    /// Tells the group from an earlier one with the same filter.
    pub(crate) created: u64,
    /// Rises with each change.
    pub(crate) changed: u64,
    /// Set while the rows of a deleted group are removed.
    pub(crate) is_deleted: bool,
    /// Set while an automatic queue has no persistent member, and only finishes the messages that it has.
    pub(crate) is_closed: bool,
}

impl Declared {
    /// The change that deletes the group, unless another change has followed this one.
    pub(crate) fn deleted(self) -> Self {
        Self {
            changed: self.changed + 1,
            is_deleted: true,
            is_closed: false,
            ..self
        }
    }
}

/// The declaration and the totals of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeadRow {
    pub(crate) declared: Declared,
    /// All messages, including the lent ones, and their bytes.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// Loans that still have their message.
    pub(crate) lent: u64,
    /// Entries that have come back.
    pub(crate) returned: u64,
    /// No loan has a lower number, so a scan from here passes few deleted rows.
    pub(crate) first_loan: u64,
    pub(crate) next_loan: u64,
    pub(crate) next_seat: u64,
    /// The seat that got the last loan. Equal seats take turns.
    pub(crate) last_seat: u64,
    /// Records of publishers that were added since the last check for those that are gone.
    pub(crate) new_publishers: u32,
    /// The highest limits that an automatic partition has had since it was last empty: messages and bytes.
    pub(crate) kept_limits: (u64, u64),
    /// Only partition 0 has rows of members.
    pub(crate) members: MemberTotals,
    /// See [`GroupState::restored_from`](crate::GroupState::restored_from).
    pub(crate) restored_from: u64,
    /// Until this time, a restored queue waits for its first persistent member.
    pub(crate) kept_until_ms: u64,
    /// Has its default, and is not stored, unless the declaration keeps a history.
    pub(crate) history: HistoryHead,
    /// Has its default, and is not stored, unless an automatic queue has lost a message.
    pub(crate) losses: Losses,
}

/// A persistent session that subscribes to the group with QoS 1 or 2, or has done so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberRow {
    pub(crate) options: SubscriptionOptions,
    /// The limits of the session's own queue.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) refuses_publishers: bool,
    /// The stamp after the end of the subscription.
    pub(crate) left_at: Option<u64>,
}

/// Sums over the rows of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberTotals {
    /// Present and former members. The other fields count only present ones.
    pub(crate) rows: u32,
    pub(crate) subscribed: u32,
    pub(crate) refusing: u32,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl HeadRow {
    /// The limits of the partition: messages and bytes. Rewound messages do not take the room of new ones.
    pub(crate) fn limits(&self) -> (u64, u64) {
        let (messages, bytes) = self.declared.declaration.partition_limits();
        let rewound = self.history.rewound;
        (
            messages
                .max(self.kept_limits.0)
                .saturating_add(rewound.messages),
            bytes.max(self.kept_limits.1).saturating_add(rewound.bytes),
        )
    }

    /// The messages and bytes that count for the tenant's quota and metering.
    pub(crate) fn stored(&self) -> (u64, u64) {
        let kept = self.history.kept;
        (self.messages + kept.messages, self.bytes + kept.bytes)
    }

    pub(crate) fn keeps_history(&self) -> bool {
        self.declared.declaration.options.keep_seconds > 0 && !self.declared.is_deleted
    }

    /// The limit of the partition's history in bytes. Rewound messages still take their part of it.
    pub(crate) fn history_bytes_max(&self) -> u64 {
        let declaration = &self.declared.declaration;
        let limit = declaration
            .history_bytes()
            .div_ceil(declaration.partitions.max(1).into());
        limit.saturating_sub(self.history.rewound.bytes)
    }

    /// Whether seven eighths of a limit are used. From then on, it pays to look for expired messages behind the first.
    pub(super) fn is_nearly_full(&self) -> bool {
        let (messages, bytes) = self.limits();
        self.messages >= messages - messages / 8 || self.bytes >= bytes - bytes / 8
    }

    /// Whether the partition is full, and wants publishers to be refused.
    pub(crate) fn refuses_publishers(
        &self,
        room: Option<&Room>,
        is_connected: impl FnOnce() -> bool,
    ) -> bool {
        let (messages, bytes) = self.limits();
        self.declared.declaration.refuses_publishers
            && (self.messages >= messages
                || self.bytes >= bytes
                || self.lacks_room(room, is_connected))
    }

    /// Whether the disk or the tenant's quota allow the partition no further message. A draining one counts twice.
    /// `is_connected` tells whether a member has a connection.
    #[inline]
    pub(super) fn lacks_room(
        &self,
        room: Option<&Room>,
        is_connected: impl FnOnce() -> bool,
    ) -> bool {
        let Some(room) = room else {
            return false;
        };
        let declaration = &self.declared.declaration;
        let doubling = u32::from(self.losses.is_draining && !declaration.refuses_publishers);
        let is_full = |is_connected| {
            room.is_full(Holding {
                messages: self.messages << doubling,
                bytes: self.bytes << doubling,
                is_connected,
                spares_quota: !declaration.refuses_publishers && !declaration.has_byte_limit(),
                incarnation: 0,
            })
        };
        is_full(false) && (is_full(true) || !is_connected())
    }
}

/// The entries of a lane that were never lent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LaneRow {
    /// They have numbers from `first` and below `next`. An ordinary lane has all these numbers, except
    /// below [`Sweep::gaps_end`].
    pub(crate) first: u64,
    pub(crate) next: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// The first entry was not published before this time.
    pub(crate) published_ms: u64,
    /// From this time on, the first entry may have expired.
    pub(crate) expires_ms: Option<u64>,
    /// The lane's last loan. A seat serves the lane first that has waited longest.
    pub(crate) last_loan: u64,
    /// The seat that has the lane because another member may not read its messages, or 0.
    pub(crate) preferred: u64,
    /// The numbers of purged entries whose rows still exist, as pairs of first and end.
    pub(crate) garbage: Vec<(u64, u64)>,
    pub(crate) extension: AtEnd<Option<Box<LaneExtension>>>,
}

/// The fields of a lane that most groups never need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LaneExtension {
    /// Set from the first entry that is kept.
    pub(crate) history: Option<LaneHistory>,
    /// Set once the partition was nearly full, or the history has got a gap.
    pub(crate) sweep: Option<Sweep>,
    /// No entry from this number on has an expiry; `None` if that is unknown.
    pub(crate) lasting_from: AtEnd<Option<u64>>,
}

impl LaneRow {
    pub(crate) fn history(&self) -> Option<&LaneHistory> {
        self.extension.0.as_ref()?.history.as_ref()
    }

    pub(super) fn history_mut(&mut self) -> Option<&mut LaneHistory> {
        self.extension.0.as_mut()?.history.as_mut()
    }

    pub(super) fn sweep(&self) -> Option<&Sweep> {
        self.extension.0.as_ref()?.sweep.as_ref()
    }

    /// The number from which each entry has a row, and does not expire.
    pub(super) fn whole_from(&self) -> u64 {
        let lasting = self.extension.0.as_ref().and_then(|it| it.lasting_from.0);
        (lasting.unwrap_or(u64::MAX)).max(self.sweep().map_or(0, |it| it.gaps_end))
    }

    pub(super) fn extend(&mut self) -> &mut LaneExtension {
        self.extension.0.get_or_insert_default()
    }

    /// Records that purged or trimmed entries have rows that are still to be deleted.
    pub(super) fn add_garbage(&mut self, first: u64, end: u64) {
        match self.garbage.last_mut() {
            Some((_, last_end)) if *last_end == first => *last_end = end,
            _ => self.garbage.push((first, end)),
        }
    }
}

/// How often a message was with a member that failed. The upper byte counts the failures for which another message was
/// blamed; old log entries leave it 0. Its highest bit marks a requeued entry with an [`Origin`], because loans have these
/// numbers, and the end of another loan must not cost a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Returns(pub(crate) u32);

impl Returns {
    const BLAMED_MAX: u32 = (1 << 24) - 1;

    const HAS_ORIGIN: u32 = 1 << 31;

    /// A message is tried alone after it was beside this many failures. With parallel jobs, the message that ends its
    /// consumers may never be the oldest one.
    const BESIDE_MAX: u32 = 3;

    /// The number of failures for which the message was blamed.
    pub(crate) fn blamed(self) -> u32 {
        self.0 & Self::BLAMED_MAX
    }

    pub(super) fn with_blame(self) -> Self {
        Self(self.0 + u32::from(self.blamed() < Self::BLAMED_MAX))
    }

    pub(super) fn beside_failure(self) -> Self {
        Self(self.0 + (u32::from(self.beside() < Self::BESIDE_MAX) << 24))
    }

    pub(super) fn is_suspect(self) -> bool {
        self.blamed() > 0 || self.beside() >= Self::BESIDE_MAX
    }

    fn beside(self) -> u32 {
        self.with_origin(false).0 >> 24
    }

    pub(super) fn has_origin(self) -> bool {
        self.0 & Self::HAS_ORIGIN != 0
    }

    pub(super) fn with_origin(self, has_origin: bool) -> Self {
        Self((self.0 & !Self::HAS_ORIGIN) | if has_origin { Self::HAS_ORIGIN } else { 0 })
    }
}

/// A session that takes messages, or has unfinished loans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SeatRow {
    pub(crate) key: SeatKey,
    pub(crate) turn: Turn,
    pub(crate) connection: Option<ConnectionRef>,
    pub(crate) is_persistent: bool,
    /// Set only while the seat has a connection.
    pub(crate) offer: Option<Offer>,
    /// Earlier connections may have sent the loans below this number.
    pub(crate) first_own_loan: u64,
    /// The seat has been through the withheld entries below this number.
    pub(crate) withheld_from: u64,
    /// When the loans of a seat without an offer stop holding up other members.
    pub(crate) lapses_ms: Option<u64>,
}

/// A message that a seat has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoanRow {
    pub(crate) seat: u64,
    pub(crate) entry: EntryId,
    pub(crate) packet_id: u16,
    /// The QoS of the delivery.
    pub(crate) qos: Qos,
    pub(crate) bytes: u32,
    pub(crate) returns: Returns,
    /// Whether PUBREC has arrived. The entry is then deleted.
    pub(crate) is_received: bool,
    /// Whether no other seat may get messages of the entry's lane.
    pub(crate) holds_lane: bool,
}

/// The loans of one seat among [`PAGE_LOANS`] consecutive numbers, each after its number.
pub(crate) type LoanPage = Vec<(u64, LoanRow)>;

/// An entry whose loan has ended without an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReturnedRow {
    pub(crate) bytes: u32,
    pub(crate) returns: Returns,
}

/// A message in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryValue {
    /// The ordinary lane of the message.
    pub(crate) home: u16,
    /// How often the message had come back when the row was written.
    pub(crate) returns: Returns,
    /// The [rights](Offer::rights) of members that may not get the message.
    pub(crate) withheld_from: Vec<u64>,
    pub(crate) message: Arc<Message>,
    pub(crate) note: AtEnd<Option<EntryNote>>,
    /// Set if the message was withheld or set aside from a lane with a history.
    pub(crate) origin: Option<Box<Origin>>,
}

/// The fields of an entry that depend on its lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EntryNote {
    /// In a lane with a history.
    Kept(KeptPlace),
    /// In the lane [`SET_ASIDE`].
    Aside(Box<AsideNote>),
}

impl EntryValue {
    pub(super) fn new(home: u16, message: Arc<Message>) -> Self {
        Self {
            home,
            returns: Returns::default(),
            withheld_from: Vec::new(),
            message,
            note: AtEnd(None),
            origin: None,
        }
    }

    pub(crate) fn kept_place(&self) -> Option<KeptPlace> {
        match self.note.0 {
            Some(EntryNote::Kept(place)) => Some(place),
            _ => None,
        }
    }

    pub(crate) fn aside_note(&self) -> Option<AsideNote> {
        match &self.note.0 {
            Some(EntryNote::Aside(note)) => Some(AsideNote::clone(note)),
            _ => None,
        }
    }
}
