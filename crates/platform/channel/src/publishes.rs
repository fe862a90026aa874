//! The format of live publishes. A shard collects what it publishes in one turn for another node, and hands it
//! to the channel at once: one parcel per tenant, each message once.
//!
//! ```text
//! flags u8 | shards u64 | stamp u64 | topic length u16 | payload length u32
//!     | [properties length u32] | [expiry u32] | [key: u64, u16, u64] | [publisher length u16 | publisher]
//!     | topic | properties | payload
//! ```
//!
//! Integers are little-endian. Bits 0 and 1 of the flags are the QoS and bit 2 is RETAIN. Bits 3 to 5 say that
//! properties, an expiry interval and a publisher follow. A message without publisher has that of the message
//! before it. Bit 6 says that a key follows. Bit 7 is 0.

mod read;
#[cfg(test)]
mod tests;

use bifrust_model::{ClientId, Hlc, Message, TenantNumber};
use bytes::{BufMut as _, BytesMut};

use crate::parcel::Parcel;

pub(crate) use read::topics_with_qos;
pub use read::{Publishes, read};

const RETAIN: u8 = 1 << 2;
const HAS_PROPERTIES: u8 = 1 << 3;
const HAS_EXPIRY: u8 = 1 << 4;
const HAS_PUBLISHER: u8 = 1 << 5;
const HAS_KEY: u8 = 1 << 6;
const UNUSED: u8 = 1 << 7;

/// Bytes of a message before its texts, if it has all fields.
pub const HEAD_MAX: usize = 51;

/// Size in bytes from which a parcel takes no more messages. Tenants with more take turns.
const PARCEL_BYTES: usize = 32 << 10;

/// The routing key by which a receiver recognises a repeated message: session, packet identifier and generation.
pub type Key = (u64, u16, u64);

/// A parcel of publishes.
#[derive(Clone, Debug)]
pub struct Packed {
    /// The parcel.
    pub parcel: Parcel,
    /// Whether one of its messages has QoS 1 or 2.
    pub has_qos: bool,
}

/// A live publish for another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// One bit for each shard of the receiving node that has matching subscribers.
    pub shards: u64,
    /// The message.
    pub message: Message,
    /// Set if the message may be repeated.
    pub key: Option<Key>,
}

/// What a shard publishes in one turn for one other node.
#[derive(Debug, Default)]
pub struct Batch {
    parcels: Vec<Writer>,
    /// Position of the last message's tenant.
    last: usize,
}

/// A message of QoS 0 without RETAIN, expiry and properties, where it was read.
#[derive(Clone, Copy, Debug)]
pub struct Plain<'a> {
    /// Its stamp.
    pub stamp: Hlc,
    /// Its publisher.
    pub publisher: &'a ClientId,
    /// Its topic.
    pub topic: &'a str,
    /// Its payload.
    pub payload: &'a [u8],
}

/// Writes the messages of one parcel.
#[derive(Debug)]
pub struct Writer {
    tenant: TenantNumber,
    messages: u32,
    body: BytesMut,
    publisher: Option<ClientId>,
    has_qos: bool,
}

impl Batch {
    /// Whether nothing was added.
    pub fn is_empty(&self) -> bool {
        self.parcels.is_empty()
    }

    /// Adds a message for the shards in the mask.
    pub fn add(&mut self, tenant: TenantNumber, shards: u64, message: &Message, key: Option<Key>) {
        self.writer_of(tenant).add(shards, message, key);
    }

    /// The same for a message that was not decoded.
    #[inline]
    pub fn add_plain(&mut self, tenant: TenantNumber, shards: u64, plain: &Plain<'_>) {
        let writer = self.writer_of(tenant);
        writer.begin(0, shards, plain, 0);
        writer.end(plain, &[]);
    }

    /// The parcel that takes the tenant's next message.
    #[inline]
    fn writer_of(&mut self, tenant: TenantNumber) -> &mut Writer {
        let is_open = |writer: &Writer| writer.tenant == tenant && writer.body.len() < PARCEL_BYTES;
        if !self.parcels.get(self.last).is_some_and(is_open) {
            // A full parcel is never open again, so messages stay in order.
            self.last = self.parcels.iter().rposition(is_open).unwrap_or_else(|| {
                self.parcels.push(Writer::behind(tenant, BytesMut::new()));
                self.parcels.len() - 1
            });
        }
        &mut self.parcels[self.last]
    }

    /// Removes all messages, as parcels for [`Lane::Publishes`](crate::Lane::Publishes).
    pub fn take(&mut self) -> impl ExactSizeIterator<Item = Packed> + '_ {
        self.last = 0;
        self.parcels.drain(..).map(Writer::finish)
    }
}

impl Writer {
    /// A parcel that begins with these bytes.
    pub fn behind(tenant: TenantNumber, head: BytesMut) -> Self {
        Self {
            tenant,
            messages: 0,
            body: head,
            publisher: None,
            has_qos: false,
        }
    }

    /// Adds a message for the shards in the mask.
    pub fn add(&mut self, shards: u64, message: &Message, key: Option<Key>) {
        let properties = &message.properties;
        let plain = Plain {
            stamp: message.stamp,
            publisher: &message.publisher,
            topic: message.topic.as_str(),
            payload: &message.payload,
        };
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags = message.qos.level()
            | flag(RETAIN, message.retain)
            | flag(HAS_PROPERTIES, !properties.is_empty())
            | flag(HAS_EXPIRY, message.expiry_seconds.is_some())
            | flag(HAS_KEY, key.is_some());
        self.has_qos |= message.qos.level() > 0;
        self.begin(flags, shards, &plain, properties.len());
        let body = &mut self.body;
        if !properties.is_empty() {
            body.put_u32_le(u32::try_from(properties.len()).unwrap_or(u32::MAX));
        }
        if let Some(seconds) = message.expiry_seconds {
            body.put_u32_le(seconds);
        }
        if let Some((session, packet_id, generation)) = key {
            body.put_u64_le(session);
            body.put_u16_le(packet_id);
            body.put_u64_le(generation);
        }
        self.end(&plain, properties);
    }

    /// The parcel, which may wait for a node that stands still.
    pub fn finish(self) -> Packed {
        Packed {
            parcel: Parcel {
                tenant: self.tenant.0,
                messages: self.messages,
                body: self.body.freeze(),
                waits: true,
            },
            has_qos: self.has_qos,
        }
    }

    /// Writes the fields that every message has.
    #[inline]
    fn begin(&mut self, flags: u8, shards: u64, plain: &Plain<'_>, properties_len: usize) {
        let is_same = self.publisher.as_ref() == Some(plain.publisher);
        let (topic_len, payload_len) = (plain.topic.len(), plain.payload.len());
        let texts_len = plain.publisher.as_str().len() + topic_len + properties_len + payload_len;
        let mut head = [0; 23];
        head[0] = if is_same {
            flags
        } else {
            flags | HAS_PUBLISHER
        };
        head[1..9].copy_from_slice(&shards.to_le_bytes());
        head[9..17].copy_from_slice(&plain.stamp.0.to_le_bytes());
        head[17..19].copy_from_slice(&u16::try_from(topic_len).unwrap_or(u16::MAX).to_le_bytes());
        head[19..].copy_from_slice(&u32::try_from(payload_len).unwrap_or(u32::MAX).to_le_bytes());
        self.body.reserve(HEAD_MAX + texts_len);
        self.body.extend_from_slice(&head);
    }

    /// Writes the texts.
    #[inline]
    fn end(&mut self, plain: &Plain<'_>, properties: &[u8]) {
        let body = &mut self.body;
        if self.publisher.as_ref() != Some(plain.publisher) {
            let publisher = plain.publisher.as_str();
            body.put_u16_le(u16::try_from(publisher.len()).unwrap_or(u16::MAX));
            body.extend_from_slice(publisher.as_bytes());
            self.publisher = Some(plain.publisher.clone());
        }
        body.extend_from_slice(plain.topic.as_bytes());
        body.extend_from_slice(properties);
        body.extend_from_slice(plain.payload);
        self.messages += 1;
    }
}
