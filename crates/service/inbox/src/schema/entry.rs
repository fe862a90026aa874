//! A queued message: a header for this session, followed by the body, which is the same for all
//! receivers.

use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{Message, Qos, TopicFilter};
use bytes::{BufMut, Bytes, BytesMut};
use smallvec::SmallVec;

use super::field::varint_len;
use super::{Reader, decode_message, message_len, put_bytes, put_message, put_varint};
use crate::Source;

const VERSION: u8 = 1;
const RETAIN: u8 = 1 << 2;
const GROUP: u8 = 1 << 3;
const WAS_RETAINED: u8 = 1 << 4;

/// How a session gets a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryHeader {
    /// QoS of the delivery.
    pub(crate) qos: Qos,
    /// The RETAIN flag of the delivery.
    pub(crate) retain: bool,
    /// Whether the message was retained when the session subscribed.
    pub(crate) was_retained: bool,
    /// Identifiers of the subscriptions that matched.
    pub(crate) ids: SmallVec<[u32; 1]>,
    /// The complete filter of the group, if the session was picked as its member.
    pub(crate) group: Option<TopicFilter>,
}

/// A queued message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) header: EntryHeader,
    pub(crate) message: Arc<Message>,
}

impl EntryHeader {
    /// Why the session gets the message.
    pub(crate) fn source(&self) -> Source {
        match &self.group {
            Some(_) => Source::Group,
            None if self.was_retained => Source::Retained,
            None => Source::Published,
        }
    }

    /// Length of the row's value in bytes.
    pub(crate) fn value_len(&self, message: &Message) -> usize {
        let ids: usize = self.ids.iter().map(|id| varint_len((*id).into())).sum();
        let group = self.group.as_ref().map(|group| group.as_str().len());
        let group = group.map_or(0, |len| varint_len(len as u64) + len);
        let fixed = 1 + 1; // version, flags
        fixed + varint_len(self.ids.len() as u64) + ids + group + message_len(message)
    }

    /// Encodes the row's value.
    pub(crate) fn value(&self, message: &Message) -> Bytes {
        // With spare capacity, `freeze` would allocate again.
        let mut out = BytesMut::with_capacity(self.value_len(message));
        out.put_u8(VERSION);
        self.put(&mut out);
        put_message(&mut out, message);
        out.freeze()
    }

    /// Appends the encoded header, as used in rows and commands: flags, identifiers, group.
    pub(crate) fn put(&self, out: &mut BytesMut) {
        let retain = if self.retain { RETAIN } else { 0 };
        let was_retained = if self.was_retained { WAS_RETAINED } else { 0 };
        let group = if self.group.is_some() { GROUP } else { 0 };
        out.put_u8(self.qos.level() | retain | was_retained | group);
        put_varint(out, self.ids.len() as u64);
        for id in &self.ids {
            put_varint(out, (*id).into());
        }
        if let Some(group) = &self.group {
            put_bytes(out, group.as_str().as_bytes());
        }
    }

    /// Decodes the result of [`Self::put`].
    pub(crate) fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let flags = from.u8()?;
        let count = from.count()?;
        // Do not reserve memory, because `count` is not trustworthy.
        let mut ids = SmallVec::new();
        for _ in 0..count {
            ids.push(from.number()?);
        }
        let group = match flags & GROUP {
            0 => None,
            // Copy the text, because a slice would keep the whole row in memory.
            _ => Some(TopicFilter::new((*from.text()?).into())),
        };
        Ok(Self {
            qos: Qos::from_level(flags & 3).ok_or(RecordError::Invalid("QoS"))?,
            retain: flags & RETAIN != 0,
            was_retained: flags & WAS_RETAINED != 0,
            ids,
            group: group
                .transpose()
                .map_err(|_| RecordError::Invalid("group"))?,
        })
    }
}

impl Entry {
    /// Decodes a row's value.
    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        let (_, rest) = bifrust_model::record::open(value, VERSION)?;
        let mut reader = Reader::new(rest);
        let header = EntryHeader::take(&mut reader)?;
        let message = decode_message(reader.rest())?;
        Ok(Self { header, message })
    }

    /// Whether the session was picked as a member of a group. Decodes only the flags.
    pub(crate) fn peek_group(value: &[u8]) -> bool {
        value.get(1).is_some_and(|flags| flags & GROUP != 0)
    }

    /// QoS of the delivery. Decodes only the flags.
    pub(crate) fn peek_qos(value: &[u8]) -> Option<Qos> {
        Qos::from_level(value.get(1)? & 3)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::schema::any_message;

    proptest! {
        #[test]
        fn an_entry_survives_its_row(
            message in any_message(), level in 0u8..3, retain: bool, was_retained: bool,
            ids: Vec<u32>,
            group in proptest::option::of("\\$(share|oshare)/[a-z]{1,4}/[a-z]{1,4}"),
        ) {
            let group = group.map(|group| TopicFilter::new(group.into()).unwrap());
            let header = EntryHeader {
                qos: Qos::from_level(level).unwrap(),
                retain,
                was_retained,
                ids: ids.into(),
                group,
            };
            let value = header.value(&message);
            prop_assert_eq!(value.len(), header.value_len(&message));
            prop_assert_eq!(Entry::peek_qos(&value), Some(header.qos));
            prop_assert_eq!(Entry::peek_group(&value), header.group.is_some());
            let entry = Entry { header, message: Arc::new(message) };
            prop_assert_eq!(Entry::decode(value).unwrap(), entry);
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let _ = Entry::peek_qos(&bytes); // no panic
            let _ = Entry::decode(bytes.into()); // no panic
        }
    }
}
