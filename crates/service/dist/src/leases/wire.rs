//! The messages about leases between nodes.

use bifrust_kv::{Bounds, RangeId};
use bifrust_lease::{Changes, Grant, Notice, Renewal};
#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{Incarnation, NodeId, NodeRef};
use bytes::Bytes;

use super::Keys;
use crate::route_index::Change;

const VERSION: u8 = 1;

/// A question to the leader of a range of routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Answer when every node with a lease has all changes so far.
    AreAllInformed,
    /// Which range is it?
    WhichRange,
    /// Grant a lease.
    Lease(Renewal),
}

/// An answer of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answered {
    /// To [`Question::WhichRange`].
    Range { range: RangeId, keys: Bounds },
    /// To [`Question::Lease`].
    Lease {
        range: RangeId,
        leader: NodeRef,
        grant: Grant<Keys>,
    },
    /// To [`Question::Lease`]: the asking node is off the roster, and its routes are removed.
    GivenUp { range: RangeId, keys: Bounds },
}

/// A message without an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// The leader of a range tells what has changed.
    Notice(RangeId, Notice<Keys>),
    /// A node has the changes of a range up to this log position.
    Acknowledged(RangeId, u64),
}

#[derive(Clone, PartialEq, prost::Message)]
struct QuestionRecord {
    /// 0: [`Question::AreAllInformed`], 1: [`Question::WhichRange`], 2: [`Question::Lease`].
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    renewal: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AnsweredRecord {
    #[prost(uint64, tag = "1")]
    range: u64,
    #[prost(message, required, tag = "2")]
    keys: KeysRecord,
    #[prost(message, optional, tag = "3")]
    lease: Option<LeaseRecord>,
    #[prost(bool, tag = "4")]
    is_given_up: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseRecord {
    #[prost(uint64, tag = "1")]
    renewal: u64,
    #[prost(uint64, tag = "2")]
    position: u64,
    #[prost(bytes = "bytes", tag = "3")]
    leader: Bytes,
    #[prost(fixed64, tag = "4")]
    incarnation: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeysRecord {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    end: Option<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ToldRecord {
    #[prost(uint64, tag = "1")]
    range: u64,
    /// Of [`Told::Acknowledged`], which has no further field.
    #[prost(uint64, optional, tag = "2")]
    acknowledged: Option<u64>,
    #[prost(message, required, tag = "3")]
    keys: KeysRecord,
    #[prost(uint64, optional, tag = "4")]
    after: Option<u64>,
    #[prost(uint64, tag = "5")]
    through: u64,
    #[prost(message, repeated, tag = "6")]
    changes: Vec<ChangesRecord>,
}

impl KeysRecord {
    /// Copies the keys: a slice would keep the whole message in memory.
    fn new(keys: &Bounds) -> Self {
        Self {
            start: Bytes::copy_from_slice(&keys.start),
            end: keys.end.as_deref().map(Bytes::copy_from_slice),
        }
    }

    fn keys(&self) -> Bounds {
        let Self { start, end } = self.clone();
        Bounds { start, end }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChangesRecord {
    #[prost(uint64, tag = "1")]
    position: u64,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    changed: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChangeRecord {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    row: Option<Bytes>,
}

impl Question {
    pub(crate) fn encode(self) -> Bytes {
        let (kind, renewal) = match self {
            Self::AreAllInformed => (0, 0),
            Self::WhichRange => (1, 0),
            Self::Lease(Renewal(number)) => (2, number),
        };
        record::encode(VERSION, &QuestionRecord { kind, renewal })
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: QuestionRecord = record::decode(bytes, VERSION)?;
        match record.kind {
            0 => Ok(Self::AreAllInformed),
            1 => Ok(Self::WhichRange),
            2 => Ok(Self::Lease(Renewal(record.renewal))),
            _ => Err(RecordError::Invalid("question")),
        }
    }
}

impl Answered {
    pub(crate) fn encode(&self) -> Bytes {
        let record = match self {
            Self::Range { range, keys } | Self::GivenUp { range, keys } => AnsweredRecord {
                range: range.0,
                keys: KeysRecord::new(keys),
                lease: None,
                is_given_up: matches!(self, Self::GivenUp { .. }),
            },
            Self::Lease {
                range,
                leader,
                grant,
            } => AnsweredRecord {
                range: range.0,
                keys: KeysRecord::new(&grant.span.0),
                lease: Some(LeaseRecord {
                    renewal: grant.renewal.0,
                    position: grant.position,
                    leader: Bytes::copy_from_slice(&leader.id.0.to_be_bytes()),
                    incarnation: leader.incarnation.0,
                }),
                is_given_up: false,
            },
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: AnsweredRecord = record::decode(bytes, VERSION)?;
        let (range, keys) = (RangeId(record.range), record.keys.keys());
        if record.is_given_up {
            return Ok(Self::GivenUp { range, keys });
        }
        let Some(lease) = record.lease else {
            return Ok(Self::Range { range, keys });
        };
        Ok(Self::Lease {
            range,
            leader: NodeRef {
                id: NodeId::read(&lease.leader)?,
                incarnation: Incarnation(lease.incarnation),
            },
            grant: Grant {
                renewal: Renewal(lease.renewal),
                span: Keys(keys),
                position: lease.position,
            },
        })
    }
}

impl Told {
    pub(crate) fn encode(self) -> Bytes {
        let record = match self {
            Self::Acknowledged(range, position) => ToldRecord {
                range: range.0,
                acknowledged: Some(position),
                ..ToldRecord::default()
            },
            Self::Notice(range, notice) => {
                let changes = notice.changes.into_iter().map(|one| ChangesRecord {
                    position: one.position,
                    changed: one.changed,
                });
                ToldRecord {
                    range: range.0,
                    acknowledged: None,
                    keys: KeysRecord::new(&notice.span.0),
                    after: notice.after,
                    through: notice.through,
                    changes: changes.collect(),
                }
            }
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: ToldRecord = record::decode(bytes, VERSION)?;
        let range = RangeId(record.range);
        if let Some(position) = record.acknowledged {
            return Ok(Self::Acknowledged(range, position));
        }
        let changes = record.changes.into_iter().map(|one| Changes {
            position: one.position,
            changed: one.changed,
        });
        let notice = Notice {
            span: Keys(record.keys.keys()),
            after: record.after,
            through: record.through,
            changes: changes.collect(),
        };
        Ok(Self::Notice(range, notice))
    }
}

/// Encodes what a command has made of a route.
pub(crate) fn encode_change(key: Bytes, row: Option<Bytes>) -> Bytes {
    record::encode(VERSION, &ChangeRecord { key, row })
}

pub(crate) fn decode_change(bytes: Bytes) -> Result<Change, RecordError> {
    let record: ChangeRecord = record::decode(bytes, VERSION)?;
    Ok(Change::new(record.key, record.row))
}

/// Fuzz check of all messages.
#[cfg(feature = "testing")]
pub(crate) fn check(bytes: &Bytes) {
    check_record(bytes, Question::decode, |question| question.encode());
    check_record(bytes, Told::decode, |told| told.clone().encode());
    check_record(bytes, Answered::decode, Answered::encode);
    check_record(bytes, decode_change, |change| {
        encode_change(change.key.clone(), change.row.clone())
    });
}
