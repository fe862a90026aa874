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
//! before it. Bit 6 says that a key follows; release a8edb4e cannot read that. Bit 7 is 0.

mod read;
#[cfg(test)]
mod tests;

use bifrust_model::{ClientId, Message, TenantNumber};
use bytes::{BufMut as _, BytesMut};

use crate::parcel::Parcel;

pub use read::{Publishes, read};

const RETAIN: u8 = 1 << 2;
const HAS_PROPERTIES: u8 = 1 << 3;
const HAS_EXPIRY: u8 = 1 << 4;
const HAS_PUBLISHER: u8 = 1 << 5;
const HAS_KEY: u8 = 1 << 6;
const UNUSED: u8 = 1 << 7;

/// Bytes of a message before its texts, if it has all fields.
const HEAD_MAX: usize = 51;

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

#[derive(Debug)]
struct Writer {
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
        let is_open = |writer: &Writer| writer.tenant == tenant && writer.body.len() < PARCEL_BYTES;
        if !self.parcels.get(self.last).is_some_and(is_open) {
            // A full parcel is never open again, so messages stay in order.
            self.last = match self.parcels.iter().rposition(is_open) {
                Some(at) => at,
                None => {
                    self.parcels.push(Writer {
                        tenant,
                        messages: 0,
                        body: BytesMut::new(),
                        publisher: None,
                        has_qos: false,
                    });
                    self.parcels.len() - 1
                }
            };
        }
        if let Some(writer) = self.parcels.get_mut(self.last) {
            writer.add(shards, message, key);
        }
    }

    /// Removes all messages, as parcels for [`Lane::Publishes`](crate::Lane::Publishes).
    pub fn take(&mut self) -> impl ExactSizeIterator<Item = Packed> + '_ {
        self.last = 0;
        self.parcels.drain(..).map(|writer| Packed {
            parcel: Parcel {
                tenant: writer.tenant.0,
                messages: writer.messages,
                body: writer.body.freeze(),
                waits: true,
            },
            has_qos: writer.has_qos,
        })
    }
}

impl Writer {
    fn add(&mut self, shards: u64, message: &Message, key: Option<Key>) {
        let (topic, publisher) = (message.topic.as_str(), message.publisher.as_str());
        let (properties, payload) = (&message.properties, &message.payload);
        let is_same = self.publisher.as_ref() == Some(&message.publisher);
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags = message.qos.level()
            | flag(RETAIN, message.retain)
            | flag(HAS_PROPERTIES, !properties.is_empty())
            | flag(HAS_EXPIRY, message.expiry_seconds.is_some())
            | flag(HAS_KEY, key.is_some())
            | flag(HAS_PUBLISHER, !is_same);
        self.has_qos |= message.qos.level() > 0;
        let body = &mut self.body;
        body.reserve(HEAD_MAX + publisher.len() + message.weight());
        body.put_u8(flags);
        body.put_u64_le(shards);
        body.put_u64_le(message.stamp.0);
        body.put_u16_le(u16::try_from(topic.len()).unwrap_or(u16::MAX));
        body.put_u32_le(u32::try_from(payload.len()).unwrap_or(u32::MAX));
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
        if !is_same {
            body.put_u16_le(u16::try_from(publisher.len()).unwrap_or(u16::MAX));
            body.put_slice(publisher.as_bytes());
            self.publisher = Some(message.publisher.clone());
        }
        body.put_slice(topic.as_bytes());
        body.put_slice(properties);
        body.put_slice(payload);
        self.messages += 1;
    }
}
