//! Reads live publishes of another node.

use bifrust_model::{ClientId, Hlc, Message, Qos, Topic};
use bifrust_mqtt_codec::{origin, validate_forward};
use bytes::Bytes;
use bytestring::ByteString;

use super::{HAS_EXPIRY, HAS_KEY, HAS_PROPERTIES, HAS_PUBLISHER, Key, Publish, RETAIN, UNUSED};
use crate::parcel::LARGE_BYTES;
use crate::wire::Malformed;

/// The messages of a parcel, up to the first that cannot be read.
///
/// Each message has memory of its own, because one that waits for a slow subscriber must not keep the whole
/// batch in memory. Only a large message that is nearly all of its batch stays where it is.
#[derive(Clone, Debug)]
pub struct Publishes<'a> {
    body: &'a Bytes,
    rest: &'a [u8],
    publisher: Option<ClientId>,
}

/// Reads the body of a parcel.
pub fn read(body: &Bytes) -> Publishes<'_> {
    Publishes {
        body,
        rest: body,
        publisher: None,
    }
}

/// The topics of a parcel's messages of QoS 1 and 2. Unlike [`read`], this copies nothing.
pub(crate) fn topics_with_qos(body: &Bytes) -> impl Iterator<Item = Result<&str, Malformed>> {
    let mut publishes = read(body);
    std::iter::from_fn(move || {
        while !publishes.rest.is_empty() {
            let Some(fields) = publishes.fields() else {
                publishes.rest = &[];
                return Some(Err(Malformed));
            };
            if fields.qos != Qos::AtMostOnce {
                let topic = fields.texts.get(..fields.topic_len);
                let topic = topic.and_then(|it| std::str::from_utf8(it).ok());
                return Some(topic.ok_or(Malformed));
            }
        }
        None
    })
}

/// A message whose texts are neither checked nor copied yet.
struct Fields<'a> {
    qos: Qos,
    retain: bool,
    shards: u64,
    stamp: Hlc,
    expiry_seconds: Option<u32>,
    key: Option<Key>,
    publisher: Option<&'a [u8]>,
    topic_len: usize,
    properties_len: usize,
    /// Topic, properties and payload.
    texts: &'a [u8],
}

impl Iterator for Publishes<'_> {
    type Item = Result<Publish, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let publish = self.publish();
        if publish.is_none() {
            self.rest = &[];
        }
        Some(publish.ok_or(Malformed))
    }
}

impl<'a> Publishes<'a> {
    #[inline]
    fn fields(&mut self) -> Option<Fields<'a>> {
        let [flags] = self.array()?;
        if flags & UNUSED != 0 {
            return None;
        }
        let shards = u64::from_le_bytes(self.array()?);
        let stamp = Hlc(u64::from_le_bytes(self.array()?));
        let topic_len = usize::from(u16::from_le_bytes(self.array()?));
        let payload_len = self.length()?;
        let properties_len = match flags & HAS_PROPERTIES {
            0 => 0,
            _ => self.length()?,
        };
        let expiry_seconds = match flags & HAS_EXPIRY {
            0 => None,
            _ => Some(u32::from_le_bytes(self.array()?)),
        };
        let key = match flags & HAS_KEY {
            0 => None,
            _ => Some((
                u64::from_le_bytes(self.array()?),
                u16::from_le_bytes(self.array()?),
                u64::from_le_bytes(self.array()?),
            )),
        };
        let publisher = if flags & HAS_PUBLISHER == 0 {
            None
        } else {
            let len = usize::from(u16::from_le_bytes(self.array()?));
            Some(self.take(len)?)
        };
        let texts_len = topic_len.checked_add(properties_len)?;
        Some(Fields {
            qos: Qos::from_level(flags & 0b11)?,
            retain: flags & RETAIN != 0,
            shards,
            stamp,
            expiry_seconds,
            key,
            publisher,
            topic_len,
            properties_len,
            texts: self.take(texts_len.checked_add(payload_len)?)?,
        })
    }

    fn publish(&mut self) -> Option<Publish> {
        let fields = self.fields()?;
        if let Some(publisher) = fields.publisher {
            self.publisher = Some(ClientId::new(std::str::from_utf8(publisher).ok()?).ok()?);
        }
        let len = fields.texts.len();
        let mut rest = if len > LARGE_BYTES && self.body.len() - len < len / 8 {
            self.body.slice_ref(fields.texts)
        } else {
            Bytes::copy_from_slice(fields.texts)
        };
        let topic = ByteString::try_from(rest.split_to(fields.topic_len)).ok()?;
        let properties = match fields.properties_len {
            0 => Bytes::new(),
            len => rest.split_to(len),
        };
        validate_forward(origin::split(&properties).1).ok()?;
        Some(Publish {
            shards: fields.shards,
            key: fields.key,
            message: Message {
                topic: Topic::new(topic).ok()?,
                payload: rest,
                qos: fields.qos,
                retain: fields.retain,
                stamp: fields.stamp,
                expiry_seconds: fields.expiry_seconds,
                properties,
                publisher: self.publisher.clone()?,
            },
        })
    }

    fn length(&mut self) -> Option<usize> {
        usize::try_from(u32::from_le_bytes(self.array()?)).ok()
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*array)
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }
}
