//! The encodings of the rows, commands and queries of groups' queues, and of the loans that leaders push.

mod safeguards;

use bifrust_dist::Order;
use bifrust_model::Qos;
use bifrust_model::record::RecordError;
use bytes::{Bytes, BytesMut};

use super::field::{Field, by_kind, in_order};
use super::{decode, encode};
use crate::schema::{EntryId, Reader, message_len, put_byte, varint_len};
use crate::store::AtEnd;
use crate::store::group::{
    Action, Checkpoint, Declared, EntryValue, GroupAnswer, GroupInsert, GroupQuery, GroupReply,
    HeadRow, ImportRow, LaneRow, LoanPage, LoanRow, MemberRow, MemberSession, MemberTotals,
    Membership, Origin, PartitionState, ReturnedRow, SeatRow, SeatState,
};
use crate::{
    AsideMessage, AsidePosition, EarlierLoan, GroupSize, IdBlock, Leave, LoanPush, Offer, Outcomes,
    PartitionKey, Purged, Report, SeatKey, SeatRef, SeatReply, Turn,
};

const ROW_VERSION: u8 = 1;

/// A frame with the pushes of sessions has version 1.
const LOANS_VERSION: u8 = 2;

/// Estimated size of a row or a loan without its message, in bytes.
const FIELDS_BYTES: usize = 64;

/// A row of a partition.
pub(crate) trait Row: Sized {
    fn to_row(&self) -> Bytes;
    fn from_row(row: Bytes) -> Result<Self, RecordError>;
}

macro_rules! rows {
    ($($name:ty => $size:expr,)+) => {$(
        impl Row for $name {
            fn to_row(&self) -> Bytes {
                let size: fn(&Self) -> usize = $size;
                encode(ROW_VERSION, self, size(self))
            }

            fn from_row(row: Bytes) -> Result<Self, RecordError> {
                decode(ROW_VERSION, row)
            }
        }
    )+};
}

rows! {
    HeadRow => |_| 2 * FIELDS_BYTES,
    LaneRow => |_| FIELDS_BYTES,
    SeatRow => |_| 2 * FIELDS_BYTES,
    LoanPage => |it| it.len() * FIELDS_BYTES / 2,
    MemberRow => |_| FIELDS_BYTES,
    ReturnedRow => |_| FIELDS_BYTES / 4,
    EntryValue => entry_len,
    ImportRow => |_| FIELDS_BYTES,
    Vec<Checkpoint> => |it| it.len() * FIELDS_BYTES / 4,
    u64 => |_| FIELDS_BYTES / 4,
}

/// The length of an entry's row, which is exact for a new entry. `Bytes` allocates once more if a buffer has spare room.
fn entry_len(entry: &EntryValue) -> usize {
    let message = message_len(&entry.message);
    let numbers = [entry.home.into(), entry.returns.0.into(), message as u64];
    let withheld = 1 + entry.withheld_from.len() * FIELDS_BYTES / 4;
    let note = entry
        .kept_place()
        .map_or(0, |it| 2 + varint_len(it.offset) + varint_len(it.at_ms));
    1 + numbers.into_iter().map(varint_len).sum::<usize>() + withheld + message + note
}

/// Encodes loans for the connections of another node.
pub(crate) fn encode_loans(pushes: &Vec<LoanPush>) -> Bytes {
    let loans = pushes.iter().flat_map(|push| &push.loans);
    let bytes: usize = loans
        .map(|loan| FIELDS_BYTES + message_len(&loan.message))
        .sum();
    encode(
        LOANS_VERSION,
        pushes,
        bytes + 2 * FIELDS_BYTES * pushes.len(),
    )
}

/// Decodes the result of [`encode_loans`]; `None` for a frame of another kind.
pub(crate) fn decode_loans(frame: &Bytes) -> Option<Result<Vec<LoanPush>, RecordError>> {
    (frame.first() == Some(&LOANS_VERSION)).then(|| decode(LOANS_VERSION, frame.clone()))
}

in_order! {
    PartitionKey { tenant, filter, number }
    Declared { declaration, created, changed, is_deleted, is_closed }
    MemberRow { options, messages, bytes, refuses_publishers, left_at }
    MemberTotals { rows, subscribed, refusing, messages, bytes }
    MemberSession { options, is_marked, limits, expiry }
    LaneRow { first, next, messages, bytes, published_ms, expires_ms, last_loan, preferred, garbage, extension }
    SeatRow { key, turn, connection, is_persistent, offer, first_own_loan, withheld_from, lapses_ms }
    LoanRow { seat, entry, packet_id, qos, bytes, returns, is_received, holds_lane }
    ReturnedRow { bytes, returns }
    EntryId { lane, number }
    Origin { number, place }
    SeatKey { incarnation, client }
    Turn { epoch, serial }
    SeatRef { key, turn }
    IdBlock { first, len }
    Offer { credit, bytes, ids, qos, rights }
    Outcomes { received, done, withheld; refused }
    Report { outcomes, offer, recall_from, push_after }
    Leave { outcomes, recall_from, ends_session; failure }
    EarlierLoan { number, packet_id, is_received }
    LoanPush { partition, to, epoch, loans, has_backlog }
    GroupInsert { message, key, hash, is_beyond_quota; room }
    GroupSize { waiting, lent, withheld, set_aside, bytes, oldest_ms }
    PartitionState { head, size, seats, due_ms, set_aside_end, extension }
    SeatState { row, loans }
    AsidePosition { partition, number }
    AsideMessage { position, returns, message; note }
}

by_kind! {
    Action, "action on a group" {
        1 => Declare { declaration, stamp }
        2 => Delete { created, partitions, stamp }
        3 => Follow(declared)
        4 => Insert(insert)
        5 => Join { seat, connection, is_persistent }
        6 => Report { seat, report }
        7 => Leave { seat, leave }
        8 => Tend { lost, ended }
        9 => Purge(which)
        10 => Requeue { from, before }
        11 => Forget(records)
        12 => Enroll { member, membership, partitions, stamp }
        13 => Adopt(messages)
        14 => Close { stamp }
        15 => End { stamp }
        16 => Restore { declaration, stamp, from, kept_until_ms }
        17 => SetAside { hash, returns, message }
        18 => Import(import)
        19 => Rewind { to_ms, stamp }
        20 => Trim(trim)
        21 => PurgeBefore { before_ms, from_lane }
        22 => MembersMarked(count)
        23 => Missed
        24 => Upgrade { stamp }
        25 => LeftOut { until_ms }
    }
    Membership, "kind of membership" {
        1 => Subscribed(row)
        2 => Unsubscribed
        3 => Ended
        4 => Finished(left_at)
    }
    Purged, "kind of purge" {
        1 => Waiting
        2 => SetAside
    }
    GroupReply, "reply of a group" {
        1 => Done
        2 => Missing
        3 => Refused
        4 => Full
        5 => Seat(reply)
        6 => Counted { messages, more }
        7 => Enrolled { declaration, is_changed }
        8 => Advanced { messages, next_lane }
    }
    SeatReply, "reply for a seat" {
        1 => Joined { earlier, next_loan }
        2 => Reported { last_loan, next_loan }
        3 => Gone
        4 => Fenced
    }
    GroupQuery, "query about a group" {
        1 => Head(key)
        2 => State { key, counts_loans }
        3 => Partitions { from, until }
        4 => SetAside { key, from, limit }
        5 => Records { key, after }
        6 => Member { key, member }
        7 => Members { key, after }
        8 => Session { session, incarnation, filter }
        9 => Peek { key, only, limit }
        10 => KeptSince { key, since_ms }
        11 => KeptBefore { key, bytes }
        20 => Unrepeatable { key, since_ms, now_ms, from }
    }
    GroupAnswer, "answer about a group" {
        1 => Head(head)
        2 => State(state)
        3 => Partitions { found, next }
        4 => SetAside { messages, notes }
        5 => Records(records)
        6 => Member { head, row }
        7 => Members(rows)
        8 => Session(session)
        9 => Peeked(messages)
        10 => Amount(amount)
        11 => Time(ms)
        20 => Unrepeatable { messages, next }
    }
}

/// An entry without an origin has the same bytes as before cluster version 8.
impl Field for EntryValue {
    fn put(&self, out: &mut BytesMut) {
        self.home.put(out);
        self.returns.put(out);
        self.withheld_from.put(out);
        self.message.put(out);
        if self.origin.is_none() {
            return self.note.put(out);
        }
        self.note.0.put(out);
        self.origin.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok(Self {
            home: Field::take(from)?,
            returns: Field::take(from)?,
            withheld_from: Field::take(from)?,
            message: Field::take(from)?,
            note: Field::take(from)?,
            origin: AtEnd::<Option<Box<Origin>>>::take(from)?.0,
        })
    }
}

impl Field for Qos {
    fn put(&self, out: &mut BytesMut) {
        put_byte(out, self.level());
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Self::from_level(from.u8()?).ok_or(RecordError::Invalid("QoS"))
    }
}

impl Field for Order {
    fn put(&self, out: &mut BytesMut) {
        put_byte(out, self.number());
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Self::of_number(from.u8()?).ok_or(RecordError::Invalid("order"))
    }
}
