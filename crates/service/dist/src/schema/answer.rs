//! Answers to queries, as the leader of a range sends them to other nodes.

use bifrust_kv::Wire;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use crate::store::{Answer, Page};

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    // Tags 2 and 3 are retired.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    keys: Vec<Bytes>,
    /// The values of the rows under `keys`.
    #[prost(bytes = "bytes", repeated, tag = "5")]
    values: Vec<Bytes>,
    /// The key at which to continue.
    #[prost(bytes = "bytes", optional, tag = "6")]
    next: Option<Bytes>,
    #[prost(bool, tag = "7")]
    has_room: bool,
}

// These numbers must not change. 1 is retired.
const ENDED: u32 = 2;
const ROOM: u32 = 3;
const PAGE: u32 = 4;

impl Wire for Answer {
    fn encode(&self) -> Bytes {
        let mut record = Record::default();
        match self {
            Self::Ended { keys, next } => {
                record.kind = ENDED;
                record.keys.clone_from(keys);
                record.next.clone_from(next);
            }
            Self::Room(has_room) => {
                record.kind = ROOM;
                record.has_room = *has_room;
            }
            Self::Page(page) => {
                record.kind = PAGE;
                (record.keys, record.values) = page.rows.iter().cloned().unzip();
                record.next.clone_from(&page.next);
            }
        }
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        // The index keeps this key until it gets the next page. Copy it, because a slice would keep
        // the whole answer in memory.
        let next = record.next.map(|key| Bytes::copy_from_slice(&key));
        Ok(match record.kind {
            ENDED => Self::Ended {
                keys: record.keys,
                next,
            },
            ROOM => Self::Room(record.has_room),
            PAGE if record.keys.len() == record.values.len() => {
                let rows = record.keys.into_iter().zip(record.values);
                let rows = rows.collect();
                Self::Page(Page { rows, next })
            }
            PAGE => return Err(RecordError::Invalid("rows without values")),
            _ => return Err(RecordError::Invalid("kind of answer")),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn answers() -> impl Strategy<Value = Answer> {
        let key = || any::<Vec<u8>>().prop_map(Bytes::from);
        let next = || prop::option::of(key());
        let ended = (prop::collection::vec(key(), 0..4), next());
        let ended = ended.prop_map(|(keys, next)| Answer::Ended { keys, next });
        let room = any::<bool>().prop_map(Answer::Room);
        let page = (prop::collection::vec((key(), key()), 0..4), next());
        let page = page.prop_map(|(rows, next)| Answer::Page(Page { rows, next }));
        prop_oneof![ended, room, page]
    }

    proptest! {
        #[test]
        fn answers_read_back(answer in answers()) {
            prop_assert_eq!(Answer::decode(answer.encode()).unwrap(), answer);
        }

        #[test]
        fn any_bytes_are_an_answer_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Answer::decode([&[VERSION], &bytes[..]].concat().into());
        }
    }
}
