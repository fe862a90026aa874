//! Commands as stored in the range's log.

use bifrust_kv::{Stamped, Wire};
use bifrust_model::Hlc;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// A change of retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Stores the topic's message, unless a newer command was applied.
    Keep {
        topic: Stamped,
        /// The row as [`super::body`] encodes it.
        body: Bytes,
        /// When the message expires, in milliseconds since 1970; 0 if it does not expire.
        expires_ms: u64,
        /// Whether the message is stored inside the meta row.
        is_inline: bool,
    },
    /// Removes the topic's message, unless a newer command was applied.
    Clear(Stamped),
    /// `Keep` or `Clear`, for which a stored command with exactly this stamp counts as older.
    Replace(Hlc, Box<Self>),
    /// Removes expired messages whose stamps are exactly these.
    Expire(Vec<Stamped>),
    /// Deletes the records of clears whose stamps are exactly these.
    Forget(Vec<Stamped>),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    keys: Vec<Bytes>,
    #[prost(fixed64, repeated, tag = "3")]
    stamps: Vec<u64>,
    #[prost(bytes = "bytes", tag = "4")]
    body: Bytes,
    #[prost(uint64, tag = "5")]
    expires_ms: u64,
    #[prost(fixed64, tag = "6")]
    replaced: u64,
    #[prost(bool, tag = "7")]
    is_inline: bool,
}

const KEEP: u32 = 1;
const CLEAR: u32 = 2;
const EXPIRE: u32 = 3;
const FORGET: u32 = 4;
const KEEP_INSTEAD: u32 = 5;
const CLEAR_INSTEAD: u32 = 6;

/// Estimated size of a command without its topics and message, in bytes.
const HEAD_BYTES: usize = 32;

impl Command {
    fn record(&self) -> Record {
        let of = |kind, topics: &[Stamped]| Record {
            kind,
            keys: topics.iter().map(|topic| topic.key.clone()).collect(),
            stamps: topics.iter().map(|topic| topic.stamp.0).collect(),
            ..Record::default()
        };
        match self {
            Self::Keep {
                topic,
                body,
                expires_ms,
                is_inline,
            } => Record {
                is_inline: *is_inline,
                body: body.clone(),
                expires_ms: *expires_ms,
                ..of(KEEP, std::slice::from_ref(topic))
            },
            Self::Clear(topic) => of(CLEAR, std::slice::from_ref(topic)),
            Self::Replace(replaced, command) => {
                let record = command.record();
                Record {
                    kind: if record.kind == KEEP {
                        KEEP_INSTEAD
                    } else {
                        CLEAR_INSTEAD
                    },
                    replaced: replaced.0,
                    ..record
                }
            }
            Self::Expire(topics) => of(EXPIRE, topics),
            Self::Forget(topics) => of(FORGET, topics),
        }
    }
}

impl Wire for Command {
    fn size(&self) -> usize {
        match self {
            Self::Keep { topic, body, .. } => HEAD_BYTES + topic.key.len() + body.len(),
            _ => self.encode().len(),
        }
    }

    fn encode(&self) -> Bytes {
        record::encode(VERSION, &self.record())
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        if record.keys.len() != record.stamps.len() {
            return Err(RecordError::Invalid("keys without stamps"));
        }
        let topics = record.keys.into_iter().zip(record.stamps);
        let mut topics: Vec<_> = topics
            .map(|(key, stamp)| Stamped {
                key,
                stamp: Hlc(stamp),
            })
            .collect();
        let mut only = || match (topics.pop(), topics.is_empty()) {
            (Some(topic), true) => Ok(topic),
            _ => Err(RecordError::Invalid("number of topics")),
        };
        let command = match record.kind {
            KEEP | KEEP_INSTEAD => Self::Keep {
                topic: only()?,
                body: if record.is_inline {
                    record.body
                } else {
                    // The body row keeps these bytes, and a slice would keep the whole log entry in memory.
                    Bytes::copy_from_slice(&record.body)
                },
                expires_ms: record.expires_ms,
                is_inline: record.is_inline,
            },
            CLEAR | CLEAR_INSTEAD => Self::Clear(only()?),
            EXPIRE => Self::Expire(topics),
            FORGET => Self::Forget(topics),
            _ => return Err(RecordError::Invalid("command kind")),
        };
        Ok(match record.kind {
            KEEP_INSTEAD | CLEAR_INSTEAD => Self::Replace(Hlc(record.replaced), Box::new(command)),
            _ => command,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stamped() -> impl Strategy<Value = Stamped> {
        (any::<Vec<u8>>(), any::<u64>()).prop_map(|(key, stamp)| Stamped {
            key: key.into(),
            stamp: Hlc(stamp),
        })
    }

    fn commands() -> impl Strategy<Value = Command> {
        let many = || prop::collection::vec(stamped(), 0..4);
        let change = || {
            prop_oneof![
                (stamped(), any::<Vec<u8>>(), any::<(u64, bool)>()).prop_map(
                    |(topic, body, (expires_ms, is_inline))| {
                        let body = body.into();
                        Command::Keep {
                            topic,
                            body,
                            expires_ms,
                            is_inline,
                        }
                    }
                ),
                stamped().prop_map(Command::Clear),
            ]
        };
        prop_oneof![
            change(),
            (any::<u64>(), change())
                .prop_map(|(stamp, change)| Command::Replace(Hlc(stamp), Box::new(change))),
            many().prop_map(Command::Expire),
            many().prop_map(Command::Forget),
        ]
    }

    proptest! {
        #[test]
        fn commands_read_back(command in commands()) {
            prop_assert_eq!(Command::decode(command.encode()).unwrap(), command);
        }

        #[test]
        fn any_bytes_are_a_command_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Command::decode(bytes.into());
        }
    }
}
