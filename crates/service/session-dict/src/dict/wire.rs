//! Claims and releases on their way to the node that decides about a session.

use std::sync::Arc;

use bifrust_model::record::{self, RecordError};
use bifrust_model::{ClientId, Hlc, Incarnation, NodeId, NodeRef, SessionKey, TenantNumber};
use bytes::{Buf as _, Bytes};

use crate::{Claim, ConnectTime, ConnectionRef};

const VERSION: u8 = 1;

/// A question to the node that decides about a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// The connection claims the session.
    Claim {
        /// The session.
        key: SessionKey,
        /// The user of the client.
        user: Option<Arc<str>>,
        /// The connection.
        connection: ConnectionRef,
        /// When it claimed the session.
        stamp: Hlc,
        /// When its CONNECT was read.
        connect_time: Option<ConnectTime>,
        /// Whether the claim kicks no other connection.
        only_if_free: bool,
        /// Whether the claimant wants to know that its client has no rows.
        asks_for_rows: bool,
    },
    /// The connection releases the session, or withdraws its claim.
    Release {
        /// The session.
        key: SessionKey,
        /// The connection.
        connection: ConnectionRef,
    },
}

#[derive(Clone, PartialEq, prost::Message)]
struct QuestionRecord {
    #[prost(uint64, tag = "1")]
    tenant: u64,
    #[prost(string, tag = "2")]
    client: String,
    #[prost(message, required, tag = "3")]
    connection: ConnectionRecord,
    /// Missing in a release.
    #[prost(uint64, optional, tag = "4")]
    stamp: Option<u64>,
    #[prost(string, optional, tag = "5")]
    user: Option<String>,
    #[prost(bool, tag = "6")]
    only_if_free: bool,
    #[prost(bool, tag = "7")]
    asks_for_rows: bool,
    /// Missing in the claim of an operator's command, which never gets [`Claim::Outdated`].
    #[prost(uint64, optional, tag = "8")]
    connect_stamp: Option<u64>,
    #[prost(uint64, tag = "9")]
    connect_age_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ConnectionRecord {
    #[prost(bytes = "bytes", tag = "1")]
    node: Bytes,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint32, tag = "3")]
    shard: u32,
    #[prost(uint32, tag = "4")]
    slot: u32,
    #[prost(uint32, tag = "5")]
    generation: u32,
}

impl From<&ConnectionRef> for ConnectionRecord {
    fn from(connection: &ConnectionRef) -> Self {
        Self {
            node: Bytes::copy_from_slice(&connection.node.id.0.to_be_bytes()),
            incarnation: connection.node.incarnation.0,
            shard: connection.shard.into(),
            slot: connection.slot,
            generation: connection.generation,
        }
    }
}

impl TryFrom<ConnectionRecord> for ConnectionRef {
    type Error = RecordError;

    fn try_from(record: ConnectionRecord) -> Result<Self, RecordError> {
        Ok(Self {
            node: NodeRef {
                id: NodeId::read(&record.node)?,
                incarnation: Incarnation(record.incarnation),
            },
            shard: u16::try_from(record.shard).map_err(|_| RecordError::Invalid("shard"))?,
            slot: record.slot,
            generation: record.generation,
        })
    }
}

impl Question {
    /// Encodes the question.
    pub fn encode(&self) -> Bytes {
        let (Self::Claim {
            key, connection, ..
        }
        | Self::Release { key, connection }) = self;
        let mut record = QuestionRecord {
            tenant: key.tenant.0,
            client: key.client.to_string(),
            connection: connection.into(),
            ..QuestionRecord::default()
        };
        if let Self::Claim {
            user,
            stamp,
            connect_time,
            only_if_free,
            asks_for_rows,
            ..
        } = self
        {
            record.stamp = Some(stamp.0);
            record.connect_stamp = connect_time.map(|time| time.stamp.0);
            record.connect_age_ms = connect_time.map_or(0, |time| time.age_ms);
            record.user = user.as_ref().map(ToString::to_string);
            (record.only_if_free, record.asks_for_rows) = (*only_if_free, *asks_for_rows);
        }
        record::encode(VERSION, &record)
    }

    /// Decodes the result of [`Self::encode`].
    pub fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: QuestionRecord = record::decode(bytes, VERSION)?;
        let client = ClientId::new(&record.client);
        let key = SessionKey {
            tenant: TenantNumber(record.tenant),
            client: client.map_err(|_| RecordError::Invalid("client"))?,
        };
        let connection = record.connection.try_into()?;
        let Some(stamp) = record.stamp else {
            return Ok(Self::Release { key, connection });
        };
        Ok(Self::Claim {
            key,
            user: record.user.map(Into::into),
            connection,
            stamp: Hlc(stamp),
            connect_time: record.connect_stamp.map(|stamp| ConnectTime {
                stamp: Hlc(stamp),
                age_ms: record.connect_age_ms,
            }),
            only_if_free: record.only_if_free,
            asks_for_rows: record.asks_for_rows,
        })
    }
}

impl Claim {
    /// Encodes the result for another node.
    pub fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Granted { took_over: false } => &[VERSION, 1],
            Self::Granted { took_over: true } => &[VERSION, 2],
            Self::OtherUser => &[VERSION, 3],
            Self::Superseded => &[VERSION, 4],
            Self::Undecided => &[VERSION, 5],
            Self::GrantedWithoutRows => &[VERSION, 6],
            Self::Outdated(time) => {
                let (stamp, age) = (time.stamp.0.to_be_bytes(), time.age_ms.to_be_bytes());
                return [&[VERSION, 7][..], &stamp, &age].concat().into();
            }
        })
    }

    /// Decodes the result of [`Self::encode`].
    pub fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let (_, body) = record::open(bytes, VERSION)?;
        Ok(match body[..] {
            [1] => Self::Granted { took_over: false },
            [2] => Self::Granted { took_over: true },
            [3] => Self::OtherUser,
            [4] => Self::Superseded,
            [5] => Self::Undecided,
            [6] => Self::GrantedWithoutRows,
            [7, ref time @ ..] if time.len() == 16 => {
                let mut time = time;
                let (stamp, age_ms) = (Hlc(time.get_u64()), time.get_u64());
                Self::Outdated(ConnectTime { stamp, age_ms })
            }
            _ => return Err(RecordError::Invalid("result of a claim")),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn questions_round_trip(
            tenant: u64, client in "[a-z]{1,9}", user in proptest::option::of("[a-z]{0,9}"),
            stamp: u64, id: u128, incarnation: u64, shard: u16, slot: u32, generation: u32,
            only_if_free: bool, asks_for_rows: bool, connect: Option<(u64, u64)>,
        ) {
            let connect_time = connect.map(|(stamp, age_ms)| ConnectTime { stamp: Hlc(stamp), age_ms });
            let key = SessionKey { tenant: TenantNumber(tenant), client: ClientId::new(&client).unwrap() };
            let node = NodeRef { id: NodeId(id), incarnation: Incarnation(incarnation) };
            let connection = ConnectionRef { node, shard, slot, generation };
            let claim = Question::Claim { key: key.clone(), user: user.map(Into::into), connection, stamp: Hlc(stamp), connect_time, only_if_free, asks_for_rows };
            for question in [claim, Question::Release { key, connection }] {
                prop_assert_eq!(Question::decode(question.encode()).unwrap(), question);
            }
        }

        #[test]
        fn any_bytes_decode_or_give_an_error(bytes: Vec<u8>) {
            let bytes = Bytes::from([&[VERSION], &bytes[..]].concat());
            let _ = Question::decode(bytes.clone());
            let _ = Claim::decode(bytes);
        }
    }

    #[test]
    fn results_round_trip() {
        for claim in [
            Claim::Granted { took_over: false },
            Claim::Granted { took_over: true },
            Claim::OtherUser,
            Claim::Superseded,
            Claim::Undecided,
            Claim::GrantedWithoutRows,
            Claim::Outdated(ConnectTime {
                stamp: Hlc(1 << 60),
                age_ms: 1_600,
            }),
        ] {
            assert_eq!(Claim::decode(claim.encode()).unwrap(), claim);
        }
    }
}
