//! The format of a message in entries and commands.

use std::sync::Arc;

use bifrust_model::record::{self, RecordError};
use bifrust_model::{Hlc, Message, Qos, Topic};
use bytes::{BufMut, Bytes, BytesMut};

use super::field::varint_len;
use super::{Reader, put_bytes, put_varint};

const VERSION: u8 = 1;
const RETAIN: u8 = 1 << 2;
const EXPIRES: u8 = 1 << 3;

/// Decodes a message without copying its payload.
pub(crate) fn decode_message(bytes: Bytes) -> Result<Arc<Message>, RecordError> {
    let (_, body) = record::open(bytes, VERSION)?;
    read(Reader::new(body)).map(Arc::new)
}

/// Length of the encoded message in bytes.
#[inline]
pub(crate) fn message_len(message: &Message) -> usize {
    /// The version, the flags, the stamp, and the first byte of three lengths.
    const FIXED: usize = 1 + 1 + size_of::<Hlc>() + 3;
    let lens = [
        message.topic.as_str().len(),
        message.publisher.as_str().len(),
        message.properties.len(),
    ];
    // Lengths of what is in memory cannot overflow, and a message on its way is measured a dozen times.
    let short = lens.into_iter().fold(
        message.payload.len().wrapping_add(FIXED),
        usize::wrapping_add,
    );
    if (lens[0] | lens[1] | lens[2]) < 0x80 && message.expiry_seconds.is_none() {
        return short;
    }
    short + further_len(lens, message.expiry_seconds)
}

/// The bytes of the expiry, and of lengths that need more than one.
#[inline(never)]
fn further_len(lens: [usize; 3], expiry_seconds: Option<u32>) -> usize {
    let of_lengths: usize = lens.iter().map(|len| varint_len(*len as u64) - 1).sum();
    of_lengths + expiry_seconds.map_or(0, |seconds| varint_len(seconds.into()))
}

/// Appends the encoded message. It has no end of its own, because the payload is the last field.
pub(crate) fn put_message(out: &mut BytesMut, message: &Message) {
    let mut flags = message.qos.level();
    if message.retain {
        flags |= RETAIN;
    }
    if message.expiry_seconds.is_some() {
        flags |= EXPIRES;
    }
    let mut head = [VERSION, flags, 0, 0, 0, 0, 0, 0, 0, 0];
    head[2..].copy_from_slice(&message.stamp.0.to_be_bytes());
    out.put_slice(&head);
    if let Some(seconds) = message.expiry_seconds {
        put_varint(out, seconds.into());
    }
    put_bytes(out, message.topic.as_str().as_bytes());
    put_bytes(out, message.publisher.as_str().as_bytes());
    put_bytes(out, &message.properties);
    out.put_slice(&message.payload);
}

fn read(mut reader: Reader) -> Result<Message, RecordError> {
    let flags = reader.u8()?;
    let stamp = Hlc(reader.u64()?);
    let expiry_seconds = match flags & EXPIRES {
        0 => None,
        _ => Some(reader.number()?),
    };
    let topic = Topic::new(reader.text()?).map_err(|_| RecordError::Invalid("topic"))?;
    let publisher = reader.client_id("publisher")?;
    let properties = reader.bytes()?;
    Ok(Message {
        topic,
        payload: reader.rest(),
        qos: Qos::from_level(flags & 3).ok_or(RecordError::Invalid("QoS"))?,
        retain: flags & RETAIN != 0,
        stamp,
        expiry_seconds,
        properties,
        publisher,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use bifrust_model::ClientId;
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn any_message() -> impl Strategy<Value = Message> {
        (
            "[a-z/]{1,20}",
            proptest::collection::vec(any::<u8>(), 0..40),
            0u8..3,
            any::<bool>(),
            any::<u64>(),
            any::<Option<u32>>(),
            proptest::collection::vec(any::<u8>(), 0..20),
            "[a-z]{1,9}",
        )
            .prop_map(
                |(topic, payload, level, retain, stamp, expiry_seconds, properties, publisher)| {
                    Message {
                        topic: Topic::new(topic.into()).unwrap(),
                        payload: payload.into(),
                        qos: Qos::from_level(level).unwrap(),
                        retain,
                        stamp: Hlc(stamp),
                        expiry_seconds,
                        properties: properties.into(),
                        publisher: ClientId::new(&publisher).unwrap(),
                    }
                },
            )
    }

    proptest! {
        #[test]
        fn a_message_survives_its_body(message in any_message()) {
            let mut body = BytesMut::new();
            put_message(&mut body, &message);
            prop_assert_eq!(body.len(), message_len(&message));
            prop_assert_eq!(decode_message(body.freeze()).unwrap(), Arc::new(message));
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let _ = decode_message(bytes.into()); // no panic
        }
    }
}
