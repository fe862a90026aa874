//! Answers to queries, as the leader of a range sends them to other nodes.

use bifrust_kv::{Stamped, Wire};
use bifrust_model::Hlc;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::body;
use crate::store::Found;

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    /// Messages as [`body`] encodes them.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    messages: Vec<Bytes>,
    #[prost(message, repeated, tag = "2")]
    expired: Vec<ExpiredRecord>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    next: Option<Bytes>,
    #[prost(uint32, repeated, tag = "4")]
    occupied: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ExpiredRecord {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(fixed64, tag = "2")]
    stamp: u64,
}

impl Wire for Found {
    fn encode(&self) -> Bytes {
        let expired = self.expired.iter().map(|topic| ExpiredRecord {
            key: topic.key.clone(),
            stamp: topic.stamp.0,
        });
        let record = Record {
            messages: self.messages.iter().map(body::encode).collect(),
            expired: expired.collect(),
            next: self.next.clone(),
            occupied: self.occupied.clone(),
        };
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        // Slices would keep the whole answer in memory while one of its messages waits in a queue,
        // or `next` is stored until the caller reads on.
        let copy = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
        let messages = record.messages.into_iter().map(copy).map(body::decode);
        let expired = record.expired.into_iter().map(|topic| Stamped {
            key: topic.key,
            stamp: Hlc(topic.stamp),
        });
        Ok(Self {
            messages: messages.collect::<Result<Vec<_>, _>>()?,
            expired: expired.collect(),
            next: record.next.map(copy),
            occupied: record.occupied,
        })
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Message, Qos, Topic};
    use proptest::prelude::*;

    use super::*;

    fn messages() -> impl Strategy<Value = Message> {
        let fields = (
            "[a-z/]{1,9}",
            any::<Vec<u8>>(),
            0u8..3,
            any::<u64>(),
            any::<Option<u32>>(),
        );
        fields.prop_map(|(topic, payload, level, stamp, expiry_seconds)| Message {
            topic: Topic::new(topic.into()).unwrap(),
            payload: payload.into(),
            qos: Qos::from_level(level).unwrap(),
            retain: true,
            stamp: Hlc(stamp),
            expiry_seconds,
            properties: Bytes::new(),
            publisher: ClientId::new("p").unwrap(),
        })
    }

    proptest! {
        #[test]
        fn answers_read_back(
            messages in prop::collection::vec(messages(), 0..4),
            expired in prop::collection::vec(any::<(Vec<u8>, u64)>(), 0..4),
            next in any::<Option<Vec<u8>>>(),
            occupied in any::<Vec<u32>>(),
        ) {
            let expired = expired.into_iter().map(|(key, stamp)| Stamped {
                key: key.into(),
                stamp: Hlc(stamp),
            });
            let found = Found {
                messages,
                expired: expired.collect(),
                next: next.map(Bytes::from),
                occupied,
            };
            prop_assert_eq!(Found::decode(found.encode()).unwrap(), found);
        }

        #[test]
        fn any_bytes_are_an_answer_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Found::decode(bytes.into());
        }
    }
}
