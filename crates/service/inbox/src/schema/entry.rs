//! A queued message: a header for this session, followed by the body, which is the same for all
//! receivers. A large payload can be in a [row of its own](super::payload), which the entries of many sessions share.

use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, FilterScope, Message, Qos, SubscriptionOptions, TopicFilter};
use bytes::{BufMut, Bytes, BytesMut};
use smallvec::SmallVec;

use super::field::varint_len;
use super::{Reader, decode_message, message_len, put_bytes, put_message, put_varint};
use crate::Source;

const VERSION: u8 = 1;
/// The version of an entry with a shared payload.
const SHARING: u8 = 2;
const RETAIN: u8 = 1 << 2;
const GROUP: u8 = 1 << 3;
const WAS_RETAINED: u8 = 1 << 4;
const RESERVE: u8 = 1 << 5;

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
    pub(crate) ids: SmallVec<u32, 1>,
    /// The complete filter of the group, if the session was picked as its member.
    pub(crate) group: Option<TopicFilter>,
    /// Whether the queue may use its [reserve](bifrust_dist::Group::has_reserve) for the message. Only commands have
    /// this flag.
    pub(crate) has_reserve: bool,
}

/// A queued message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) header: EntryHeader,
    pub(crate) message: Arc<Message>,
}

/// A row of `inbox_body`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryRow {
    /// The message has an empty payload if `shared` is set.
    pub(crate) entry: Entry,
    pub(crate) shared: Option<SharedPayload>,
}

/// Where an entry's payload is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedPayload {
    /// The key of its rows.
    pub(crate) key: Bytes,
    /// The length that the entry's row would have with the payload. Limits, quotas and metering count this length.
    pub(crate) entry_len: u32,
}

impl EntryHeader {
    /// How a session gets a message that matches several of its subscriptions: one copy, with the
    /// highest QoS granted and all subscription identifiers (MQTT-3.3.4-2, -3). `None` if the session
    /// published the message itself and its subscriptions exclude own messages.
    pub(crate) fn of(
        message: &Message,
        client: &ClientId,
        subscriptions: &[SubscriptionOptions],
    ) -> Option<Self> {
        let is_own = message.publisher == *client;
        let mut granted = None;
        let mut keeps_retain = false;
        let mut ids = SmallVec::new();
        for options in subscriptions {
            if options.no_local && is_own {
                continue; // MQTT-3.8.3-3
            }
            granted = granted.max(Some(options.qos));
            keeps_retain |= options.retain_as_published;
            ids.extend(options.id.map(u32::from));
        }
        Some(Self {
            qos: message.qos.min(granted?),
            retain: message.retain && keeps_retain,
            was_retained: false,
            ids,
            group: None,
            has_reserve: false,
        })
    }

    /// Whether the entry counts in [`Totals::movable`](super::Totals::movable): a QoS 1 message of a `$share` group.
    pub(crate) fn is_movable(&self) -> bool {
        let is_unordered = |group: &TopicFilter| matches!(group.scope(), FilterScope::Share(_));
        self.qos == Qos::AtLeastOnce && self.group.as_ref().is_some_and(is_unordered)
    }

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
        let reserve = if self.has_reserve { RESERVE } else { 0 };
        out.put_u8(self.qos.level() | retain | was_retained | group | reserve);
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
            has_reserve: flags & RESERVE != 0,
            group: group
                .transpose()
                .map_err(|_| RecordError::Invalid("group"))?,
        })
    }
}

impl EntryRow {
    /// Encodes the row of an entry with a shared payload. `message` has an empty payload.
    pub(crate) fn sharing(
        header: &EntryHeader,
        message: &Message,
        shared: &SharedPayload,
    ) -> Bytes {
        let key = varint_len(shared.key.len() as u64) + shared.key.len();
        let mut out = BytesMut::with_capacity(header.value_len(message) + key + size_of::<u32>());
        out.put_u8(SHARING);
        header.put(&mut out);
        put_bytes(&mut out, &shared.key);
        put_message(&mut out, message);
        out.put_u32(shared.entry_len);
        out.freeze()
    }

    /// Decodes a row's value.
    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        let Some(entry_len) = Self::peek_shared(&value) else {
            let entry = Entry::decode(value)?;
            return Ok(Self {
                entry,
                shared: None,
            });
        };
        let mut reader = Reader::new(value.slice(1..value.len() - size_of::<u32>()));
        let header = EntryHeader::take(&mut reader)?;
        let key = reader.bytes()?;
        let message = decode_message(reader.rest())?;
        Ok(Self {
            entry: Entry { header, message },
            shared: Some(SharedPayload { key, entry_len }),
        })
    }

    /// [`SharedPayload::entry_len`], if the row's payload is shared.
    pub(crate) fn peek_shared(value: &[u8]) -> Option<u32> {
        let rest = value.strip_prefix(&[SHARING])?;
        Some(u32::from_be_bytes(*rest.last_chunk()?))
    }

    /// The bytes that the entry counts for, whether its payload is shared or not.
    pub(crate) fn peek_len(value: &[u8]) -> usize {
        Self::peek_shared(value).map_or(value.len(), |len| len as usize)
    }

    /// The whole entry. `read` gets the key of a shared payload, and returns the value of its row. `None` if that row
    /// is missing, which only the salvage of damaged data can cause.
    pub(crate) fn complete<E>(
        self,
        read: impl FnOnce(&Bytes) -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Entry>, E> {
        let Self { mut entry, shared } = self;
        let Some(shared) = shared else {
            return Ok(Some(entry));
        };
        let payload = read(&shared.key)?.and_then(|row| super::decode_payload(row).ok());
        Ok(payload.map(|payload| {
            Arc::make_mut(&mut entry.message).payload = payload;
            entry
        }))
    }
}

impl Entry {
    /// Decodes the value of a row that contains its payload.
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

    /// See [`EntryHeader::is_movable`]. Decodes at most the header.
    pub(crate) fn peek_movable(value: &Bytes) -> bool {
        Self::peek_group(value)
            && EntryHeader::take(&mut Reader::new(value.slice(1..))).is_ok_and(|it| it.is_movable())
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
                has_reserve: false,
            };
            let value = header.value(&message);
            prop_assert_eq!(value.len(), header.value_len(&message));
            prop_assert_eq!(Entry::peek_qos(&value), Some(header.qos));
            prop_assert_eq!(Entry::peek_group(&value), header.group.is_some());
            prop_assert_eq!(Entry::peek_movable(&value), header.is_movable());
            let shared = SharedPayload { key: "key".into(), entry_len: value.len() as u32 };
            let bare = Message { payload: Bytes::new(), ..message.clone() };
            let sharing = EntryRow::sharing(&header, &bare, &shared);
            prop_assert_eq!(EntryRow::peek_len(&sharing), EntryRow::peek_len(&value));
            prop_assert_eq!(Entry::peek_qos(&sharing), Some(header.qos));
            let row = crate::schema::encode_payload(&message.payload);
            let read = |key: &Bytes| Ok::<_, ()>((*key == shared.key).then_some(row));
            let whole = EntryRow::decode(sharing).unwrap().complete(read).unwrap().unwrap();
            let entry = Entry { header, message: Arc::new(message) };
            prop_assert_eq!(&whole, &entry);
            prop_assert_eq!(Entry::decode(value).unwrap(), entry);
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let _ = Entry::peek_qos(&bytes); // no panic
            let _ = EntryRow::decode(bytes.into()); // no panic
        }
    }
}
