//! The deterministic part of the service: applies commands to the rows of sessions and answers
//! queries. It uses no clock, threads or other services. Each operation has a file.

mod admit;
mod attach;
mod command;
mod detach;
mod divide;
mod dormant;
mod end;
mod entries;
mod entry_values;
mod expire;
pub(crate) mod group;
mod head;
mod heads;
mod inbound;
mod index;
mod insert;
mod limits;
mod listing;
mod loss_mark;
mod old_queues;
mod pages;
mod payloads;
mod place;
mod purge;
mod query;
mod queue;
mod reconcile;
mod repeat;
mod room;
mod row_source;
mod settle;
mod skipping;
mod small_head;
mod small_heads;
mod subscribe;
mod sweep;
mod take_over;
mod taken;
mod tidy;
mod tree;
mod usage_counters;
mod will;
mod wire;

pub(crate) use wire::Row;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bifrust_kv::stream::Span;
use bifrust_kv::{Coprocessor, Rows};
use bifrust_model::{Message, Qos, SessionKey, TenantNumber, Topic, TopicFilter};
use bifrust_session_dict::ConnectionRef;
use bifrust_storage::{Keyspace, Read, StorageError};
use bifrust_usage::RangeRows;
use bytes::Bytes;

use crate::schema::{BODY, DEADLINE, GROUP, GROUP_ENTRY, HOLDERS, META, PAYLOAD, SUB};
use crate::{Delivery, EndedConnection};

pub(crate) use command::{
    AtEnd, Attach, AttachMode, Attached, BeginInbound, Bounds, CheckRoom, ClaimWill, Command,
    ConfirmRoutes, Detach, End, EndRetained, Expire, Extend, Forget, Hold, InboundContent,
    IndexQueue, Insert, InsertRetained, Keyed, MarkLoss, MarkMember, MarkSeated, PublisherRecord,
    Purge, Reconcile, ReleaseInbound, ReleaseWill, Reply, ReserveId, SetDormant, SetLimits, Settle,
    SettleMode, StorePicks, Subscribe, Sweep, Target, Tidy, Told, Unsubscribe, WillFate, WillSent,
};
pub(crate) use insert::sort_by_key;
pub(crate) use limits::QUEUE_BYTES_AT_QUOTA;
pub(crate) use listing::LongQueue;
#[cfg(any(test, feature = "testing"))]
pub(crate) use payloads::check as check_payloads;
#[cfg(feature = "testing")]
pub(crate) use query::answer;
pub(crate) use query::{Answer, Due, Marks, Page, Query, RouteChange, has_rows};
pub(crate) use room::{ABSENT_STOP_PART, Holding, PackedRoom, Room, SCARCE_PART, TenantUse};
pub(crate) use wire::{Pushed, decode_loans, decode_pushes, encode_loans, encode_pushes};

use heads::Heads;
pub(crate) use heads::{HeadMemory, Named};
pub(crate) use usage_counters::{Change, count};

/// The sessions of a range.
pub(crate) struct Store {
    heads: Heads,
    queues: group::Queues,
    /// Whether other nodes share the range, so that a new leader has to search for what is due.
    is_replicated: bool,
    /// The storage of the rows, if what tenants have stored is counted.
    counted: Option<bifrust_storage::Store>,
    /// The keys of the range, once they are known. A node without a cluster has all keys.
    keys: Option<bifrust_kv::Bounds>,
}

/// Effects of commands. The node that leads the range handles them once the commands are durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// This node leads the range with these keys from now on.
    Led(bifrust_kv::Bounds),
    /// The rows at the start of the leadership, which have to be counted.
    Uncounted(RangeRows),
    /// A command has changed what a tenant has stored.
    Changed(TenantNumber, Change),
    /// This node no longer leads the range.
    Resigned,
    /// A persistent session has a connection. `is_new` tells whether the session was just created.
    Attached {
        ownership: Ownership,
        is_new: bool,
    },
    /// A message to send to the connection that owns the session.
    Deliver {
        session: SessionKey,
        to: ConnectionRef,
        epoch: u64,
        delivery: Delivery,
    },
    /// A full queue has lost a message. It has no topic if its row could not be decoded.
    Overflowed {
        session: SessionKey,
        qos: Qos,
        lost: Overflow,
        topic: Option<Topic>,
    },
    /// A loss that nobody has chosen has changed the mark of a session.
    Marked {
        session: SessionKey,
        /// Whether the session had no mark before.
        is_first: bool,
        /// Whether its own queue has lacked room.
        is_full: bool,
    },
    /// The connection of a marked session has to end.
    CloseMarked {
        session: SessionKey,
        to: ConnectionRef,
        epoch: u64,
    },
    /// Expired messages were deleted from a queue.
    Expired {
        session: SessionKey,
        messages: u64,
    },
    /// A queued message expires at `at_ms`.
    PurgeDue {
        session: SessionKey,
        at_ms: u64,
    },
    /// A queue has got its first paged entries.
    BecameLong(SessionKey),
    /// A queue cannot be paged before it is indexed.
    IndexDue(SessionKey),
    /// Copies of QoS 0 messages were not queued, because their sessions are offline.
    Unqueued {
        tenant: TenantNumber,
        copies: u64,
    },
    /// A message for a member of a group was not queued, because the member's session has ended.
    MemberEnded {
        member: SessionKey,
        incarnation: u64,
        group: TopicFilter,
        message: Arc<Message>,
    },
    /// A session without a connection expires at `at_ms`.
    SessionDue {
        session: SessionKey,
        epoch: u64,
        at_ms: u64,
    },
    /// A will is due at `at_ms`.
    WillDue {
        session: SessionKey,
        epoch: u64,
        at_ms: u64,
    },
    /// A will is gone: it was sent or discarded, or its client has returned in time.
    WillDeleted {
        session: SessionKey,
        epoch: u64,
    },
    /// A session has ended without a connection that could report it.
    Ended {
        session: SessionKey,
        cause: EndCause,
        /// Number of messages in its queue.
        queued: u32,
        last_end: Option<Box<EndedConnection>>,
    },
    /// Messages that were still queued when their session ended were deleted.
    Discarded {
        session: SessionKey,
        messages: Vec<Discarded>,
    },
    /// A session has ended, and its routes and rows have to be removed.
    SweepDue {
        session: SessionKey,
        incarnation: u64,
    },
    Group(group::GroupEffect),
    /// A session has records of many publishers. Some may no longer be needed.
    TidyDue {
        session: SessionKey,
        incarnation: u64,
    },
}

/// Which message a full queue loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overflow {
    /// The new one is refused.
    Newest,
    /// The oldest one, or the oldest one of QoS 0, is removed to make room.
    Oldest,
    /// The oldest one that is held for a dormant subscription is removed to make room.
    Held,
}

/// Why a session ended without a connection that could report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndCause {
    /// The client was away for longer than the session expiry.
    Expired,
    /// The client connected with Clean Start.
    CleanStart,
    /// The session expiry was 0, and the node of the connection ended.
    ConnectionLost,
    /// An operator ended the session.
    Operator,
    /// The session was marked, and the disk nearly full.
    Disk,
}

/// The data that events and counters need about a message deleted with its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Discarded {
    pub(crate) qos: Qos,
    pub(crate) topic: Box<str>,
    /// When the message itself expires, in milliseconds since 1970.
    pub(crate) expires_ms: Option<u64>,
}

/// The owner of a persistent session, and the durable state of its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ownership {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    pub(crate) epoch: u64,
    pub(crate) owner: ConnectionRef,
    pub(crate) next_seq: u64,
    pub(crate) sent_before: u64,
    pub(crate) floor: u64,
}

impl Default for Store {
    fn default() -> Self {
        Self::within(HeadMemory::new(crate::Config::default().heads_bytes_max))
    }
}

impl Store {
    /// Creates a store that keeps the state of sessions in this memory.
    pub(crate) fn within(memory: Arc<HeadMemory>) -> Self {
        Self {
            heads: Heads::within(memory.clone()),
            queues: group::Queues::within(memory),
            is_replicated: false,
            counted: None,
            keys: None,
        }
    }

    /// The same, with effects that count what tenants have stored in `storage`, if there is one.
    pub(crate) fn counted(self, storage: Option<bifrust_storage::Store>) -> Self {
        Self {
            counted: storage,
            ..self
        }
    }

    /// The same for a range that several nodes share.
    pub(crate) fn replicated(self) -> Self {
        Self {
            is_replicated: true,
            ..self
        }
    }
}

impl Coprocessor for Store {
    type Command = Command;
    type Reply = Reply;
    type Effect = Effect;
    type Query = Query;
    type Answer = Answer;

    const NAME: &'static str = "inbox";
    const LINK: u16 = 19;
    const BUSY_RANGES_PER_NODE: u32 = 2;
    /// They include the claims and releases of connections.
    const READS_ARE_WORK: bool = true;
    const KEYSPACES: &'static [Keyspace] = &[
        BODY,
        SUB,
        META,
        DEADLINE,
        PAYLOAD,
        HOLDERS,
        GROUP,
        GROUP_ENTRY,
    ];
    const ADDED_KEYSPACES: usize = 4;

    fn apply(&mut self, rows: &mut Rows<'_>, command: Command, effects: &mut Vec<Effect>) -> Reply {
        let heads = &mut self.heads;
        let mut changed = None;
        let reply = match command {
            Command::Attach(command) => match command.mode {
                AttachMode::Plain => attach::apply(heads, rows, *command, effects),
                AttachMode::TakeOver => take_over::apply(heads, rows, *command, effects),
                AttachMode::Resume => take_over::resume(heads, rows, *command, effects),
                AttachMode::Repeat => take_over::repeat(heads, rows, *command, effects),
            },
            Command::Told(command) => attach::told(heads, rows, &command),
            Command::Detach(command) => detach::apply(heads, rows, &command, effects),
            Command::Subscribe(command) => {
                let head =
                    heads.in_epoch(rows, &command.session, command.epoch, command.is_connected);
                subscribe::add(head, rows, &command, &mut changed)
            }
            Command::Unsubscribe(command) => {
                let head =
                    heads.in_epoch(rows, &command.session, command.epoch, command.is_connected);
                subscribe::remove(head, rows, &command, &mut changed)
            }
            Command::EndMarked(command) => end::marked(heads, rows, &command, effects),
            Command::End(command) => end::apply(heads, rows, &command, effects),
            Command::ConfirmRoutes(command) => subscribe::confirm(heads, rows, &command),
            Command::EndRetained(command) => subscribe::end_retained(heads, rows, &command),
            Command::Insert(command) => insert::apply(heads, rows, command, effects),
            Command::InsertRetained(command) => insert::retained(heads, rows, command, effects),
            Command::InsertMoved(command) => insert::moved(heads, rows, command, effects),
            Command::Settle(command) => settle::apply(heads, rows, &command, effects),
            Command::BeginInbound(command) => inbound::begin(heads, rows, &command),
            Command::Reconcile(command) => reconcile::apply(heads, rows, &command),
            Command::ReleaseInbound(command) => inbound::release(heads, rows, &command),
            Command::StorePicks(command) => inbound::store_picks(heads, rows, &command),
            Command::Expire(command) => expire::apply(heads, rows, &command, effects),
            Command::Extend(command) => expire::extend(heads, rows, &command, effects),
            Command::WillSent(command) => will::sent(rows, command, effects),
            Command::ClaimWill(command) => will::claim(rows, &command),
            Command::ReleaseWill(command) => {
                will::release(&mut self.heads, rows, &command, effects)
            }
            Command::Sweep(command) => sweep::apply(heads, rows, &command, effects),
            Command::IndexQueue(command) => old_queues::index(heads, rows, &command, effects),
            Command::Tidy(command) => tidy::apply(heads, rows, &command),
            Command::SetLimits(command) => limits::set(heads, rows, &command),
            Command::CheckRoom(command) => limits::check_room(heads, rows, command, effects),
            Command::Purge(command) => purge::apply(heads, rows, &command, effects),
            Command::SetDormant(command) => dormant::set(heads, rows, &command, effects),
            Command::MarkLoss(command) => loss_mark::apply(heads, rows, &command, effects),
            Command::Hold(command) => dormant::hold(heads, rows, &command),
            Command::ReserveId(command) => dormant::reserve_id(heads, rows, &command),
            Command::Forget(command) => tidy::forget(rows, &command),
            Command::MarkSeated(command) => subscribe::mark_seated(heads, rows, &command),
            Command::MarkMember(command) => subscribe::mark_member(heads, rows, &command),
            Command::Group(command) => Reply::Group(group::apply(
                &mut self.queues,
                rows,
                *command,
                effects,
                &mut changed,
            )),
        };
        if let Some((tenant, change)) = changed.or_else(|| self.heads.changed.take())
            && change != Change::default()
            && self.counted.is_some()
        {
            effects.push(Effect::Changed(tenant, change));
        }
        reply
    }

    fn write_changes(&mut self, rows: &mut Rows<'_>) {
        self.queues.write_changes(rows);
    }

    fn query(read: &dyn Read, query: Query) -> Result<Answer, StorageError> {
        query::answer(read, query)
    }

    fn align_split(key: &[u8]) -> Vec<u8> {
        crate::schema::align_split(key)
    }

    fn handle_position(&mut self, _: u64, keys: &bifrust_kv::Bounds) {
        // A split replaces the coprocessor, so its keys never change.
        self.keys.get_or_insert_with(|| keys.clone());
    }

    fn prepare_split(&mut self, rows: &mut Rows<'_>, at: &Bytes) -> bool {
        payloads::divide_at(rows, at)
    }

    fn lead(&mut self, read: &dyn Read, effects: &mut Vec<Effect>) -> Result<(), StorageError> {
        let rows =
            (self.counted.as_ref()).map(|storage| RangeRows::new(storage, read, Self::KEYSPACES));
        effects.extend(rows.map(Effect::Uncounted));
        let keys = self.keys.clone().filter(|_| self.is_replicated);
        effects.extend(keys.map(Effect::Led));
        Ok(())
    }

    fn resigned() -> Option<Effect> {
        Some(Effect::Resigned)
    }

    fn constant_reply(command: &Command) -> Option<Reply> {
        let is_insert = match command {
            Command::Group(command) => matches!(command.action, group::Action::Insert(_)),
            other => matches!(other, Command::Insert(_)),
        };
        is_insert.then_some(Reply::Done)
    }

    fn repetition(command: Command) -> Command {
        repeat::repetition(command)
    }

    fn may_repeat(command: &Command) -> bool {
        repeat::may_repeat(command)
    }

    fn replaces_lost_reply(repetition: &Command, reply: Option<&Reply>) -> bool {
        repeat::replaces_lost_reply(repetition, reply)
    }

    fn span(command: &Command) -> Option<Span> {
        divide::span(command)
    }

    fn divide(command: Command, at: &[u8]) -> Option<[Command; 2]> {
        divide::divide(command, at)
    }

    fn work(command: &Command) -> usize {
        match command {
            Command::Insert(insert) => insert.targets.len(),
            _ => 1,
        }
    }

    fn key_of_work(command: &Command, unit: usize) -> Option<Bytes> {
        let Command::Insert(insert) = command else {
            return None;
        };
        Some(insert.key_of(insert.targets.get(unit)?))
    }

    fn rows(command: &Command) -> usize {
        admit::rows(command)
    }

    fn frees_space(command: &Command) -> bool {
        admit::frees_space(command)
    }
}

/// Counts rows as the command sees them, including changes of the same batch.
fn count_rows(rows: &Rows<'_>, ks: Keyspace, range: &crate::schema::KeyRange) -> usize {
    let forward = bifrust_storage::Direction::Forward;
    rows.range(ks, range.start(), range.end(), forward).count()
}
