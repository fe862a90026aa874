//! The encoding of deliveries: flags, position in the queue, identifiers of subscriptions, and the
//! message.

use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{Message, Qos};
use bytes::{BufMut, BytesMut};
use smallvec::SmallVec;

use super::field::Field;
use crate::schema::{Reader, decode_message, message_len, put_message, put_varint};
use crate::{Delivery, Source};

const RETAIN: u8 = 1 << 2;
const GROUP: u8 = 1 << 3;
const WAS_RETAINED: u8 = 1 << 4;
/// An earlier connection may have sent the message.
const SENT: u8 = 1 << 5;
const OWN_LIMITS: u8 = 1 << 6;
const HELD: u8 = 1 << 7;

impl Field for Delivery {
    fn put(&self, out: &mut BytesMut) {
        put_head(out, self);
        self.message.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        take_delivery(from, Arc::<Message>::take)
    }
}

/// Appends all fields of a delivery except for the message.
pub(super) fn put_head(out: &mut BytesMut, delivery: &Delivery) {
    let retain = if delivery.retain { RETAIN } else { 0 };
    let source = match delivery.source {
        Source::Published => 0,
        Source::Group => GROUP,
        Source::Retained => WAS_RETAINED,
    };
    let sent = if delivery.possibly_sent { SENT } else { 0 };
    let limits = if delivery.has_own_limits {
        OWN_LIMITS
    } else {
        0
    };
    let held = if delivery.is_held { HELD } else { 0 };
    out.put_u8(delivery.qos.level() | retain | source | sent | limits | held);
    delivery.seq.put(out);
    delivery.subscription_ids.put(out);
}

/// Decodes the result of [`put_head`], and then the message with `take_message`.
pub(super) fn take_delivery(
    from: &mut Reader,
    take_message: impl FnOnce(&mut Reader) -> Result<Arc<Message>, RecordError>,
) -> Result<Delivery, RecordError> {
    let flags = from.u8()?;
    Ok(Delivery {
        seq: Field::take(from)?,
        qos: Qos::from_level(flags & 3).ok_or(RecordError::Invalid("QoS"))?,
        retain: flags & RETAIN != 0,
        source: match flags & (GROUP | WAS_RETAINED) {
            0 => Source::Published,
            GROUP => Source::Group,
            WAS_RETAINED => Source::Retained,
            _ => return Err(RecordError::Invalid("source")),
        },
        subscription_ids: Field::take(from)?,
        message: take_message(from)?,
        possibly_sent: flags & SENT != 0,
        has_own_limits: flags & OWN_LIMITS != 0,
        is_held: flags & HELD != 0,
    })
}

impl Field for Arc<Message> {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, message_len(self) as u64);
        put_message(out, self);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        // Copy the message, because a slice would keep all messages of the answer, frame or log entry in
        // memory until the client has acknowledged this one.
        decode_message(from.copied_bytes()?)
    }
}

impl Field for SmallVec<u32, 1> {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.len() as u64);
        u32::put_list(self, out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let count = from.count()?;
        // Do not reserve memory, because `count` is not trustworthy.
        (0..count).map(|_| u32::take(from)).collect()
    }
}
