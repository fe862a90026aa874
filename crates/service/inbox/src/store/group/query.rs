//! Answers queries about the queues of groups.

mod history;
mod messages;

use std::collections::BTreeMap;
use std::ops::Bound;

use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, SessionKey, SubscriptionOptions, TopicFilter};
use bifrust_storage::{Direction, Keyspace, Read, StorageError};
use bifrust_usage::{Counts, Level, RangeRows};
use bytes::Bytes;

use super::rows::{Declared, LANES, PAGE_LOANS, SET_ASIDE, WITHHELD};
use super::{Amount, Checkpoint, EntryValue, HeadRow, LaneRow, LoanPage, MemberRow, SeatRow};
use crate::schema::{
    EntryId, GROUP, GROUP_ENTRY, GroupPrefix, KeyRange, META, Meta, Prefix, SUB, SubscriptionRow,
    lane_at_end, number_at_end,
};
use crate::store::query::readable;
use crate::store::wire::Row;
use crate::store::{AtEnd, PublisherRecord};
use crate::{
    AsideMessage, AsideNote, GroupSize, PartitionKey, PeekedMessage, SeatKey, SessionLimits,
};

/// Maximum number of messages that are read to find the oldest one.
const OLDEST_READS_MAX: usize = 16;

/// Maximum number of partitions, or of records of publishers, in one answer.
const PAGE: usize = 256;

/// Queries about groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupQuery {
    /// Reads the head of a partition.
    Head(PartitionKey),
    /// Reads the size and the seats of a partition. Counting the loans of each seat reads a row for each.
    State {
        key: PartitionKey,
        counts_loans: bool,
    },
    /// Finds partitions between two keys.
    Partitions { from: Bytes, until: Option<Bytes> },
    /// Reads set-aside messages from this number on.
    SetAside {
        key: PartitionKey,
        from: u64,
        limit: usize,
    },
    /// Reads records of publishers, after the given one.
    Records {
        key: PartitionKey,
        after: Option<PublisherRecord>,
    },
    /// Reads the head of partition 0 with the row of one member.
    Member { key: PartitionKey, member: SeatKey },
    /// Reads the rows of members, after the given one.
    Members {
        key: PartitionKey,
        after: Option<SeatKey>,
    },
    /// Asks the range of a session what the session has to do with a group.
    Session {
        session: SessionKey,
        incarnation: u64,
        filter: TopicFilter,
    },
    /// Reads the oldest waiting and withheld messages, or only the one in this entry.
    Peek {
        key: PartitionKey,
        only: Option<EntryId>,
        limit: usize,
    },
    /// Counts the gaps and the expired messages in the history from this time on, beginning at an entry.
    Unrepeatable {
        key: PartitionKey,
        since_ms: u64,
        now_ms: u64,
        from: EntryId,
    },
    /// Measures the history from this time on.
    KeptSince { key: PartitionKey, since_ms: u64 },
    /// Finds a time before which the history has up to about this many bytes.
    KeptBefore { key: PartitionKey, bytes: u64 },
}

/// Answers to these queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupAnswer {
    Head(Option<HeadRow>),
    State(Option<Box<PartitionState>>),
    Partitions {
        found: Vec<(PartitionKey, Declared)>,
        /// The key from which to continue; `None` after the last page of the range.
        next: Option<Bytes>,
    },
    /// `notes` has the note of each message, or is empty if no message has one.
    SetAside {
        messages: Vec<AsideMessage>,
        notes: AtEnd<Vec<Option<AsideNote>>>,
    },
    Records(Vec<PublisherRecord>),
    Member {
        head: Option<HeadRow>,
        row: Option<MemberRow>,
    },
    Members(Vec<(SeatKey, MemberRow)>),
    /// `None` if the session has ended.
    Session(Option<MemberSession>),
    Peeked(Vec<PeekedMessage>),
    Amount(Amount),
    Time(u64),
    Unrepeatable {
        messages: u64,
        /// The entry from which to continue; `None` after the last page.
        next: Option<EntryId>,
    },
}

/// What the rows of a session say about one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberSession {
    /// `None` without a subscription.
    pub(crate) options: Option<SubscriptionOptions>,
    /// Whether the subscription's row says that the group has a queue.
    pub(crate) is_marked: bool,
    pub(crate) limits: SessionLimits,
    /// The session expiry in seconds and the time of expiry; `None` if it is connected, or never expires.
    pub(crate) expiry: Option<(u32, u64)>,
}

/// What operators and the leader need to know about a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionState {
    pub(crate) head: HeadRow,
    pub(crate) size: GroupSize,
    pub(crate) seats: Vec<SeatState>,
    /// From this time on, a message may have expired, or a seat's loans may have lapsed.
    pub(crate) due_ms: Option<u64>,
    /// The number of the next message that is set aside.
    pub(crate) set_aside_end: u64,
    pub(crate) extension: AtEnd<StateExtension>,
}

/// The state that follows from [`GroupOptions`](crate::GroupOptions).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateExtension {
    pub(crate) demoted: Vec<ClientId>,
    pub(crate) checkpoints: Vec<Checkpoint>,
}

impl PartitionState {
    pub(crate) fn holding(&self) -> crate::store::Holding {
        let declaration = &self.head.declared.declaration;
        crate::store::Holding {
            messages: self.head.messages,
            bytes: self.head.bytes,
            is_connected: self.seats.iter().any(|it| it.row.connection.is_some()),
            spares_quota: !declaration.refuses_publishers && !declaration.has_byte_limit(),
            incarnation: 0,
        }
    }

    /// `room` are the bytes at which the disk or the quota will make the partition full.
    pub(crate) fn partition(&self, number: u8, room: Option<u64>) -> crate::GroupPartition {
        let (limits, none) = (self.head.limits(), crate::Declaration::NO_LIMIT);
        let (messages, bytes) = self.head.declared.declaration.chosen_limits();
        let bytes = bytes.map_or(none, |_| limits.1);
        crate::GroupPartition {
            number,
            size: self.size,
            limits: (
                messages.map_or(none, |_| limits.0),
                bytes.min(room.unwrap_or(none)),
            ),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SeatState {
    pub(crate) row: SeatRow,
    pub(crate) loans: u64,
}

pub(crate) fn answer(read: &dyn Read, query: GroupQuery) -> Result<GroupAnswer, StorageError> {
    Ok(match query {
        GroupQuery::Head(key) => {
            GroupAnswer::Head(get(read, GROUP, &GroupPrefix::new(&key).head())?)
        }
        GroupQuery::State { key, counts_loans } => {
            GroupAnswer::State(state(read, &GroupPrefix::new(&key), counts_loans)?)
        }
        GroupQuery::Partitions { from, until } => partitions(read, from, until.as_deref())?,
        GroupQuery::SetAside { key, from, limit } => messages::set_aside(read, &key, from, limit)?,
        GroupQuery::Peek { key, only, limit } => {
            GroupAnswer::Peeked(messages::peek(read, &key, only, limit)?)
        }
        GroupQuery::KeptSince { key, since_ms } => GroupAnswer::Amount(history::kept_since(
            read,
            &GroupPrefix::new(&key),
            since_ms,
        )?),
        GroupQuery::Unrepeatable {
            key,
            since_ms,
            now_ms,
            from,
        } => history::unrepeatable(read, &GroupPrefix::new(&key), (since_ms, now_ms), from)?,
        GroupQuery::KeptBefore { key, bytes } => {
            GroupAnswer::Time(history::kept_before(read, &GroupPrefix::new(&key), bytes)?)
        }
        GroupQuery::Records { key, after } => {
            GroupAnswer::Records(records(read, &GroupPrefix::new(&key), after)?)
        }
        GroupQuery::Member { key, member } => {
            let prefix = GroupPrefix::new(&key);
            GroupAnswer::Member {
                head: get(read, GROUP, &prefix.head())?,
                row: get(read, GROUP, &prefix.member(&member))?,
            }
        }
        GroupQuery::Members { key, after } => {
            GroupAnswer::Members(members(read, &GroupPrefix::new(&key), after.as_ref())?)
        }
        GroupQuery::Session {
            session,
            incarnation,
            filter,
        } => GroupAnswer::Session(member_session(read, &session, incarnation, &filter)?),
    })
}

fn get<R: Row>(read: &dyn Read, keyspace: Keyspace, key: &[u8]) -> Result<Option<R>, StorageError> {
    readable(read.get(keyspace, key)?.map(R::from_row).transpose())
}

/// The rows in a range, each with the end of its key.
fn scan<'a, K, R: Row>(
    read: &'a dyn Read,
    (keyspace, range): (Keyspace, &KeyRange),
    parse: fn(&[u8]) -> Option<K>,
) -> impl Iterator<Item = Result<(K, R), StorageError>> + use<'a, K, R> {
    read.range(keyspace, range.start(), range.end(), Direction::Forward)
        .map(move |row| {
            let (key, value) = row?;
            let end = readable(parse(&key).ok_or(RecordError::Invalid("key of a group")))?;
            Ok((end, readable(R::from_row(value))?))
        })
}

fn lanes(read: &dyn Read, prefix: &GroupPrefix) -> Result<BTreeMap<u16, LaneRow>, StorageError> {
    scan(read, (GROUP, &prefix.all_lanes()), lane_at_end).collect()
}

/// The first entry of a lane from this one on, with its number.
fn seek(
    read: &dyn Read,
    prefix: &GroupPrefix,
    from: EntryId,
) -> Result<Option<(u64, EntryValue)>, StorageError> {
    scan(
        read,
        (GROUP_ENTRY, &prefix.entries_from(from)),
        number_at_end,
    )
    .next()
    .transpose()
}

fn extension(
    read: &dyn Read,
    prefix: &GroupPrefix,
    head: &HeadRow,
) -> Result<StateExtension, StorageError> {
    let mut extension = StateExtension::default();
    if head.declared.declaration.options.ack_timeout_seconds > 0 {
        let range = prefix.all_demotions();
        for row in read.range(GROUP, range.start(), range.end(), Direction::Forward) {
            extension.demoted.extend(prefix.client_of(&row?.0));
        }
    }
    if head.keeps_history() {
        extension.checkpoints = get(read, GROUP, &prefix.checkpoints())?.unwrap_or_default();
    }
    Ok(extension)
}

fn state(
    read: &dyn Read,
    prefix: &GroupPrefix,
    counts_loans: bool,
) -> Result<Option<Box<PartitionState>>, StorageError> {
    let Some(head) = get::<HeadRow>(read, GROUP, &prefix.head())? else {
        return Ok(None);
    };
    let lanes = lanes(read, prefix)?;
    let seats = scan(read, (GROUP, &prefix.all_seats()), number_at_end);
    let seats = seats.map(|seat| seat.map(|(number, row)| (number, SeatState { row, loans: 0 })));
    let mut seats: BTreeMap<u64, SeatState> = seats.collect::<Result<_, _>>()?;
    let mut oldest_lent: Option<(u64, EntryId)> = None;
    for page in scan::<_, LoanPage>(
        read,
        (GROUP, &prefix.loans_from(head.first_loan / PAGE_LOANS)),
        number_at_end,
    ) {
        let (seat, loans) = page?;
        let is_later = |((oldest, _), (first, _)): ((u64, _), &(u64, _))| {
            first / PAGE_LOANS > oldest / PAGE_LOANS
        };
        if !counts_loans && oldest_lent.zip(loans.first()).is_some_and(is_later) {
            break;
        }
        let first = loans
            .iter()
            .find(|(_, loan)| !loan.is_received)
            .map(|(number, loan)| (*number, loan.entry));
        oldest_lent = oldest_lent.into_iter().chain(first).min();
        seats
            .entry(seat)
            .and_modify(|seat| seat.loans += loans.len() as u64);
    }
    let has_offer = seats.values().any(|seat| seat.row.offer.is_some());
    let messages = |lane| lanes.get(&lane).map_or(0, |row| row.messages);
    let (withheld, set_aside) = (messages(WITHHELD), messages(SET_ASIDE));
    let size = GroupSize {
        waiting: head
            .messages
            .saturating_sub(head.lent + withheld + set_aside),
        lent: head.lent,
        withheld,
        set_aside,
        bytes: head.bytes,
        oldest_ms: oldest_ms(
            read,
            prefix,
            (&head, &lanes),
            oldest_lent.map(|(_, entry)| entry),
        )?,
    };
    let expiries = lanes
        .values()
        .filter_map(|lane| lane.expires_ms.filter(|_| head.messages > head.lent));
    let sweeps = lanes
        .values()
        .filter_map(LaneRow::sweep_due_ms)
        .filter(|_| head.is_nearly_full());
    Ok(Some(Box::new(PartitionState {
        head,
        size,
        due_ms: expiries
            .chain(sweeps)
            .chain(
                seats
                    .values()
                    .filter_map(|seat| seat.row.lapses_ms.filter(|_| has_offer)),
            )
            .min(),
        seats: seats.into_values().collect(),
        set_aside_end: lanes.get(&SET_ASIDE).map_or(0, |lane| lane.next),
        extension: AtEnd(extension(read, prefix, &head)?),
    })))
}

/// When the oldest message was published, among the first loan, some returned entries and the fronts of the lanes.
fn oldest_ms(
    read: &dyn Read,
    prefix: &GroupPrefix,
    (head, lanes): (&HeadRow, &BTreeMap<u16, LaneRow>),
    lent: Option<EntryId>,
) -> Result<Option<u64>, StorageError> {
    // Each with a time before which it was not published.
    let mut candidates = Vec::from_iter(lent.map(|entry| (0, entry)));
    if head.returned > 0 {
        let range = prefix.all_returned();
        for row in read
            .range(GROUP, range.start(), range.end(), Direction::Forward)
            .take(OLDEST_READS_MAX / 2)
        {
            candidates.extend(EntryId::at_end(&row?.0).map(|entry| (0, entry)));
        }
    }
    let waiting = lanes.range(..LANES).filter(|(_, row)| row.messages > 0);
    candidates.extend(waiting.map(|(lane, row)| {
        (
            row.published_ms,
            EntryId {
                lane: *lane,
                number: row.first,
            },
        )
    }));
    candidates.sort_unstable();
    let mut oldest = None;
    for (earliest_ms, entry) in candidates.into_iter().take(OLDEST_READS_MAX) {
        if oldest.is_some_and(|oldest| oldest <= earliest_ms) {
            break;
        }
        let mut value = get::<EntryValue>(read, GROUP_ENTRY, &prefix.entry(entry))?;
        if value.is_none()
            && lanes
                .get(&entry.lane)
                .is_some_and(LaneRow::may_begin_with_gap)
        {
            value = seek(read, prefix, entry)?.map(|(_, value)| value);
        }
        oldest = oldest
            .into_iter()
            .chain(value.map(|it| it.message.stamp.millis()))
            .min();
    }
    Ok(oldest)
}

/// Seeks from one partition to the next, so that their other rows are not read.
fn partitions(
    read: &dyn Read,
    mut from: Bytes,
    until: Option<&[u8]>,
) -> Result<GroupAnswer, StorageError> {
    let (mut found, end) = (Vec::new(), until.map_or(Bound::Unbounded, Bound::Excluded));
    for _ in 0..PAGE {
        let Some((key, value)) = read.seek(GROUP, &from, end)? else {
            return Ok(GroupAnswer::Partitions { found, next: None });
        };
        let partition =
            readable(GroupPrefix::parse(&key).ok_or(RecordError::Invalid("key of a group")))?;
        let prefix = GroupPrefix::new(&partition);
        from = prefix.after();
        if key == prefix.head() {
            found.push((partition, readable(HeadRow::from_row(value))?.declared));
        }
    }
    Ok(GroupAnswer::Partitions {
        found,
        next: Some(from),
    })
}

fn records(
    read: &dyn Read,
    prefix: &GroupPrefix,
    after: Option<PublisherRecord>,
) -> Result<Vec<PublisherRecord>, StorageError> {
    let (range, after) = (
        prefix.all_seen(),
        after.map(|it| prefix.seen(&it.publisher, it.is_of_wills)),
    );
    let start = after
        .as_deref()
        .map_or_else(|| range.start(), Bound::Excluded);
    let record = |row: Result<(Bytes, Bytes), StorageError>| {
        let (key, value) = row?;
        let publisher = readable(
            prefix
                .client_of(&key)
                .ok_or(RecordError::Invalid("publisher key")),
        )?;
        Ok(PublisherRecord {
            publisher,
            is_of_wills: key.ends_with(&[0]),
            value,
        })
    };
    read.range(GROUP, start, range.end(), Direction::Forward)
        .take(PAGE)
        .map(record)
        .collect()
}

fn members(
    read: &dyn Read,
    prefix: &GroupPrefix,
    after: Option<&SeatKey>,
) -> Result<Vec<(SeatKey, MemberRow)>, StorageError> {
    let (range, after) = (prefix.all_members(), after.map(|it| prefix.member(it)));
    let start = after
        .as_deref()
        .map_or_else(|| range.start(), Bound::Excluded);
    let member = |row: Result<(Bytes, Bytes), StorageError>| {
        let (key, value) = row?;
        let member = readable(
            prefix
                .member_of(&key)
                .ok_or(RecordError::Invalid("member key")),
        )?;
        Ok((member, readable(MemberRow::from_row(value))?))
    };
    read.range(GROUP, start, range.end(), Direction::Forward)
        .take(PAGE)
        .map(member)
        .collect()
}

fn member_session(
    read: &dyn Read,
    session: &SessionKey,
    incarnation: u64,
    filter: &TopicFilter,
) -> Result<Option<MemberSession>, StorageError> {
    let prefix = Prefix::new(session);
    let meta = readable(
        read.get(META, &prefix.meta())?
            .map(Meta::decode)
            .transpose(),
    )?;
    let Some(meta) = meta.filter(|meta| meta.incarnation == incarnation) else {
        return Ok(None);
    };
    let row = read.get(SUB, &prefix.subscription(incarnation, filter))?;
    let row = readable(row.map(SubscriptionRow::decode).transpose())?;
    Ok(Some(MemberSession {
        is_marked: row.as_ref().is_some_and(|row| row.is_seated),
        options: row.filter(|row| !row.is_leaving).map(|row| row.options),
        limits: meta.limits,
        expiry: meta.expires_ms.map(|at_ms| (meta.expiry_seconds, at_ms)),
    }))
}

/// Adds the messages of groups to what their tenants have stored. No message is read.
pub(crate) fn count(rows: &RangeRows, counts: &mut Counts) -> Result<(), StorageError> {
    rows.each(GROUP, |tenant, key, value| {
        if GroupPrefix::is_head(&key)
            && let Ok(head) = HeadRow::from_row(value)
        {
            let levels = counts.entry(tenant).or_default();
            let (messages, bytes) = head.stored();
            levels[Level::QueuedMessages] += messages.cast_signed();
            levels[Level::QueuedBytes] += bytes.cast_signed();
        }
        Ok(())
    })
}
