//! Pushes from the node that leads a session's range to the node that has the connection. A frame
//! begins with a table of its messages, and the deliveries refer to places in this table. So a
//! message for many sessions is sent once.

use std::sync::Arc;

use ahash::RandomState;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{Message, SessionKey};
use bifrust_session_dict::ConnectionRef;
use bytes::{BufMut, Bytes, BytesMut};
use hashbrown::HashMap;

use super::delivery::{put_head, take_delivery};
use super::field::Field;
use crate::Delivery;
use crate::schema::{Reader, message_len, put_varint};

const VERSION: u8 = 1;

/// Maximum size of a length or a number of items, in bytes.
const LENGTH_BYTES: usize = 10;

/// Entries of a session for its connection on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pushed {
    pub(crate) session: SessionKey,
    /// The connection that owns the session.
    pub(crate) to: ConnectionRef,
    /// The epoch of this connection, which tells consecutive connections of the session apart.
    pub(crate) epoch: u64,
    pub(crate) deliveries: Vec<Delivery>,
}

/// Encodes a frame of pushes. Deliveries that share a message refer to one copy of it.
pub(crate) fn encode_pushes(pushes: &[Pushed]) -> Bytes {
    let mut table = Table::default();
    let mut list = BytesMut::new();
    put_varint(&mut list, pushes.len() as u64);
    for push in pushes {
        push.session.put(&mut list);
        push.to.put(&mut list);
        push.epoch.put(&mut list);
        put_varint(&mut list, push.deliveries.len() as u64);
        for delivery in &push.deliveries {
            put_head(&mut list, delivery);
            table.place(&delivery.message).put(&mut list);
        }
    }
    let messages = table.messages.iter().map(|message| message_len(message));
    let messages: usize = messages.map(|len| LENGTH_BYTES + len).sum();
    let mut out = BytesMut::with_capacity(1 + LENGTH_BYTES + messages + list.len());
    out.put_u8(VERSION);
    put_varint(&mut out, table.messages.len() as u64);
    for message in table.messages {
        message.put(&mut out);
    }
    out.put_slice(&list);
    out.freeze()
}

/// Decodes the result of [`encode_pushes`]. Deliveries share messages as they did before.
pub(crate) fn decode_pushes(bytes: Bytes) -> Result<Vec<Pushed>, RecordError> {
    let (_, body) = record::open(bytes, VERSION)?;
    let mut reader = Reader::new(body);
    let messages: Vec<Arc<Message>> = Field::take(&mut reader)?;
    let count = reader.count()?;
    // Do not reserve memory, because `count` is not trustworthy.
    (0..count)
        .map(|_| take_push(&mut reader, &messages))
        .collect()
}

fn take_push(from: &mut Reader, messages: &[Arc<Message>]) -> Result<Pushed, RecordError> {
    let mut push = Pushed {
        session: Field::take(from)?,
        to: Field::take(from)?,
        epoch: Field::take(from)?,
        deliveries: Vec::new(),
    };
    for _ in 0..from.count()? {
        let delivery = take_delivery(from, |from| {
            let message = messages.get(usize::take(from)?);
            message.cloned().ok_or(RecordError::Invalid("message"))
        })?;
        push.deliveries.push(delivery);
    }
    Ok(push)
}

/// The messages of a frame, each once.
#[derive(Default)]
struct Table<'a> {
    messages: Vec<&'a Arc<Message>>,
    /// The place of each message by its address, because comparing whole messages takes long.
    places: HashMap<*const Message, usize, RandomState>,
}

impl<'a> Table<'a> {
    /// The place of the message. Adds the message if the table does not have it.
    fn place(&mut self, message: &'a Arc<Message>) -> usize {
        let next = self.messages.len();
        let place = *self.places.entry(Arc::as_ptr(message)).or_insert(next);
        if place == next {
            self.messages.push(message);
        }
        place
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::store::wire::tests::{any_connection, any_delivery, any_session};

    fn any_push() -> impl Strategy<Value = Pushed> {
        let deliveries = vec(any_delivery(), 0..4);
        let push = (any_session(), any_connection(), any::<u64>(), deliveries);
        push.prop_map(|(session, to, epoch, deliveries)| Pushed {
            session,
            to,
            epoch,
            deliveries,
        })
    }

    proptest! {
        #[test]
        fn pushes_read_back(mut pushes in vec(any_push(), 0..4), common in any_delivery()) {
            for push in &mut pushes {
                push.deliveries.push(common.clone());
            }
            prop_assert_eq!(decode_pushes(encode_pushes(&pushes)).unwrap(), pushes);
        }

        #[test]
        fn a_message_for_two_sessions_is_sent_once(push in any_push(), delivery in any_delivery()) {
            let push = Pushed { deliveries: vec![delivery], ..push };
            let pushes = decode_pushes(encode_pushes(&[push.clone(), push])).unwrap();
            let [one, two] = [0, 1].map(|at: usize| &pushes[at].deliveries[0].message);
            prop_assert!(Arc::ptr_eq(one, two));
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let bytes = [&[VERSION][..], &bytes].concat();
            let _ = decode_pushes(bytes.into()); // no panic
        }
    }
}
