//! The encoding of commands in the log: a version, a [kind](kinds), and the fields.

mod kinds;

use bifrust_kv::Wire;
use bifrust_model::record::RecordError;
use bytes::{Bytes, BytesMut};

use super::field::{Field, in_order};
use super::{decode, encode};
use crate::schema::{
    Reader, message_len, put_address, put_byte, put_reason, take_address, take_reason,
};
use crate::store::command::{
    Attach, AttachMode, BeginInbound, Bounds, CheckRoom, ClaimWill, Command, ConfirmRoutes, Detach,
    End, EndRetained, Expire, Extend, Forget, Hold, InboundContent, IndexQueue, Insert,
    InsertMoved, InsertRetained, Keyed, MarkLoss, MarkMember, MarkSeated, PublisherRecord, Purge,
    Reconcile, ReleaseInbound, ReleaseWill, ReserveId, SetDormant, SetLimits, Settle, StorePicks,
    Subscribe, Sweep, Target, Tidy, Told, Unsubscribe, WillFate, WillSent,
};
use crate::store::{PackedRoom, Room};
use crate::{DormantMark, EndReport, ReservedId, SessionLimits};

const VERSION: u8 = 1;

/// Estimated size of a command's fixed fields and length prefixes, in bytes.
const HEAD_BYTES: usize = 96;
/// Estimated size of an insert's target in addition to its client identifier, in bytes.
const TARGET_BYTES: usize = 24;

impl Wire for Command {
    fn encode(&self) -> Bytes {
        encode(VERSION, self, self.size_hint())
    }

    fn size(&self) -> usize {
        match self {
            Self::Insert(_)
            | Self::InsertRetained(_)
            | Self::InsertMoved(_)
            | Self::Settle(_)
            | Self::Group(_) => self.size_hint(),
            _ => self.encode().len(),
        }
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        decode(VERSION, bytes)
    }
}

impl Command {
    fn size_hint(&self) -> usize {
        let payload = match self {
            Self::Insert(insert) => {
                let targets = insert.targets.iter();
                let ids: usize = targets
                    .map(|target| TARGET_BYTES + target.client.as_str().len())
                    .sum();
                message_len(&insert.message) + ids
            }
            Self::InsertRetained(InsertRetained { messages, .. })
            | Self::InsertMoved(InsertMoved { messages, .. }) => (messages.iter())
                .map(|(_, message)| message_len(message) + TARGET_BYTES)
                .sum(),
            Self::Group(command) => command.key.filter.as_str().len() + command.action.size_hint(),
            Self::Settle(settle) => 3 * (settle.received.len() + settle.done.len()),
            _ => 0,
        };
        HEAD_BYTES + payload
    }
}

// The kind of the command stands for the fields after a semicolon.
in_order! {
    Keyed { key, floor }
    Target { client, incarnation, header }
    Detach { session, epoch, stamp, will, expiry_seconds, sent_before, routed, report }
    Subscribe { session, epoch, stamp, subscriptions, max_filters; is_connected }
    Unsubscribe { session, epoch, stamp, filters; is_connected }
    ConfirmRoutes { session, incarnation, changed_at, gone }
    EndRetained { session, queued }
    Insert { tenant, message, key, bounds, targets, is_stored_once }
    InsertMoved { session, incarnation, bounds, messages }
    InsertRetained { session, epoch, bounds, messages }
    Settle { session, epoch, received, done; mode }
    BeginInbound { session, epoch, stamp, packet_id; content }
    InboundContent { is_repeated, hash }
    Reconcile { session, rollback, stamp }
    ReleaseInbound { session, epoch, stamp, packet_id }
    StorePicks { session, epoch, packet_id, generation, picks }
    Expire { session, epoch, stamp }
    Extend { session, incarnation, expiry_seconds }
    End { session, epoch, stamp }
    WillSent { session, epoch }
    Told { session, epoch }
    ClaimWill { session, epoch, node, ended; is_lasting }
    ReleaseWill { session, stamp, user, away }
    Sweep { session, incarnation, filters, limit; resumes }
    Tidy { session, incarnation, publishers }
    MarkLoss { session, incarnation, lost_ms, closes }
    SetLimits { session, incarnation, limits }
    CheckRoom { session, incarnation, bounds }
    Purge { session, now_ms }
    MarkSeated { session, epoch, filter, is_seated }
    MarkMember { session, incarnation, filter }
    SetDormant { session, epoch, filters, mark }
    DormantMark { counted_ms, repeats }
    IndexQueue { session, long_from }
    Hold { session, epoch, sent_before, marks }
    ReserveId { session, epoch, reserved }
    ReservedId { seq, packet_id }
    Forget { session, incarnation, records }
    PublisherRecord { publisher, is_of_wills, value }
}

const DROPS_OLDEST_QOS0: u8 = 1;
const DROPS_HELD: u8 = 1 << 1;
const HAS_TIME: u8 = 1 << 2;
const HAS_LONG_FROM: u8 = 1 << 3;
const HAS_ROOM: u8 = 1 << 4;

/// Nearly every insert has ample room, which takes one byte. A size is written plus one, so that "none" takes one too.
impl Field for PackedRoom {
    #[inline]
    fn put(&self, out: &mut BytesMut) {
        let is_limited = self.limited().is_some();
        is_limited.put(out);
        if is_limited {
            (self.standard_messages, self.standard_bytes, self.lots).put(out);
            for size in [
                self.on_disk,
                self.in_quota,
                self.absent,
                self.absent_in_lots,
                self.connected,
            ] {
                size.wrapping_add(1).put(out);
            }
        }
    }

    #[inline]
    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        if !bool::take(from)? {
            return Ok(Self::default());
        }
        let (standard_messages, standard_bytes, lots) = Field::take(from)?;
        let mut size = || from.varint().map(|it| it.wrapping_sub(1));
        Ok(Self::from(Room {
            standard_messages,
            standard_bytes,
            on_disk: size()?,
            in_quota: size()?,
            absent: size()?,
            absent_in_lots: size()?,
            lots,
            connected: size()?,
        }))
    }
}

/// Before cluster version 6, the flags were the truth value `drops_oldest_qos0`.
impl Field for Bounds {
    fn put(&self, out: &mut BytesMut) {
        // With a room, the limits are written plus one, like its sizes.
        let shift = u32::from(self.room.is_some());
        let messages = self.messages.wrapping_add(shift);
        (
            messages,
            self.bytes.wrapping_add(shift.into()),
            self.queues_qos0,
        )
            .put(out);
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        put_byte(
            out,
            flag(self.drops_oldest_qos0, DROPS_OLDEST_QOS0)
                | flag(self.drops_held, DROPS_HELD)
                | flag(self.now_ms.is_some(), HAS_TIME)
                | flag(self.long_from.is_some(), HAS_LONG_FROM)
                | flag(self.room.is_some(), HAS_ROOM),
        );
        if let Some(now_ms) = self.now_ms {
            now_ms.put(out);
        }
        if let Some(long_from) = self.long_from {
            long_from.put(out);
        }
        if let Some(room) = &self.room {
            room.put(out);
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let (messages, bytes, queues_qos0): (u32, u64, bool) = Field::take(from)?;
        let flags = from.u8()?;
        if flags & !(DROPS_OLDEST_QOS0 | DROPS_HELD | HAS_TIME | HAS_LONG_FROM | HAS_ROOM) != 0 {
            return Err(RecordError::Invalid("flags"));
        }
        let has_room = flags & HAS_ROOM != 0;
        Ok(Self {
            messages: messages.wrapping_sub(has_room.into()),
            bytes: bytes.wrapping_sub(has_room.into()),
            queues_qos0,
            drops_oldest_qos0: flags & DROPS_OLDEST_QOS0 != 0,
            drops_held: flags & DROPS_HELD != 0,
            now_ms: (flags & HAS_TIME != 0).then(|| from.varint()).transpose()?,
            long_from: (flags & HAS_LONG_FROM != 0)
                .then(|| u32::take(from))
                .transpose()?,
            room: has_room.then(|| PackedRoom::take(from)).transpose()?,
        })
    }
}

/// The address is left out if there is none, as before cluster version 5, and the flag behind it if it is false, as before
/// version 8. The kind of the command stands for the mode.
impl Field for Attach {
    fn put(&self, out: &mut BytesMut) {
        self.session.put(out);
        self.stamp.put(out);
        self.user.put(out);
        self.owner.put(out);
        self.clean_start.put(out);
        self.expiry_seconds.put(out);
        self.window.put(out);
        self.will.put(out);
        if self.address.is_none() {
            return self.certificates.put(out);
        }
        self.certificates.0.put(out);
        put_address(out, self.address);
        if self.begins_untold {
            self.begins_untold.put(out);
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok(Self {
            mode: AttachMode::Plain,
            session: Field::take(from)?,
            stamp: Field::take(from)?,
            user: Field::take(from)?,
            owner: Field::take(from)?,
            clean_start: Field::take(from)?,
            expiry_seconds: Field::take(from)?,
            window: Field::take(from)?,
            will: Field::take(from)?,
            certificates: Field::take(from)?,
            address: if from.is_at_end() {
                None
            } else {
                take_address(from)?
            },
            begins_untold: !from.is_at_end() && bool::take(from)?,
        })
    }
}

/// Before cluster version 8, the last byte was the truth value `refuses_publishers`.
impl Field for SessionLimits {
    fn put(&self, out: &mut BytesMut) {
        (self.messages, self.bytes).put(out);
        put_byte(
            out,
            u8::from(self.refuses_publishers) | (u8::from(self.drops_oldest) << 1),
        );
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let (messages, bytes) = Field::take(from)?;
        let flags @ 0..4 = from.u8()? else {
            return Err(RecordError::Invalid("flags"));
        };
        Ok(Self {
            messages,
            bytes,
            refuses_publishers: flags & 1 != 0,
            drops_oldest: flags & 2 != 0,
        })
    }
}

impl Field for EndReport {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Now {
                reason,
                reason_code,
            } => {
                out.extend_from_slice(&[0]);
                put_reason(out, *reason, *reason_code);
            }
            Self::Saved(ended) => {
                out.extend_from_slice(&[1]);
                ended.put(out);
            }
            Self::Earlier {
                reason,
                reason_code,
                ended_ms,
            } => {
                out.extend_from_slice(&[2]);
                put_reason(out, *reason, *reason_code);
                ended_ms.put(out);
            }
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        match from.u8()? {
            0 => take_reason(from).map(|(reason, reason_code)| Self::Now {
                reason,
                reason_code,
            }),
            1 => Field::take(from).map(Self::Saved),
            2 => {
                let ((reason, reason_code), ended_ms) = (take_reason(from)?, Field::take(from)?);
                Ok(Self::Earlier {
                    reason,
                    reason_code,
                    ended_ms,
                })
            }
            _ => Err(RecordError::Invalid("end of a connection")),
        }
    }
}

impl Field for WillFate {
    fn put(&self, out: &mut BytesMut) {
        (*self == Self::Due).put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok(if bool::take(from)? {
            Self::Due
        } else {
            Self::Dropped
        })
    }
}

#[cfg(test)]
mod tests;
