//! Headers of the requests that routers send to nodes with replicas, and of the answers.

#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{NodeId, TenantNumber};
use bifrust_rpc::Status;
use bytes::Bytes;

use crate::{Bounds, ExecuteError, QueryError};

const VERSION: u8 = 1;

/// Kinds of requests, with their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    /// The payload is a frame of commands.
    Execute,
    /// The payload is a query.
    Query,
    /// Asks for the range of a key. The payload of the answer is its id.
    Find,
    /// The payload is a question to the service itself on the node that leads the range.
    Call,
    /// Asks how far the range of a key has come. The payload of the answer is the range's id and the index of the last
    /// entry that its leader has applied.
    Position,
    /// Asks the leader of a key's range to keep a snapshot of it for a backup (`backup/exports.rs`).
    Export,
    /// Asks the node that keeps such a snapshot for a page of it.
    ExportedPage,
}

impl Method {
    pub(crate) fn number(self) -> u16 {
        match self {
            Self::Execute => 1,
            Self::Query => 2,
            Self::Find => 3,
            Self::Call => 4,
            Self::Position => 5,
            Self::Export => 6,
            Self::ExportedPage => 7,
        }
    }

    pub(crate) fn of(number: u16) -> Option<Self> {
        let all = [
            Self::Execute,
            Self::Query,
            Self::Find,
            Self::Call,
            Self::Position,
            Self::Export,
            Self::ExportedPage,
        ];
        all.into_iter().find(|method| method.number() == number)
    }
}

/// Header of a request that is no frame: the tenant whose turn it takes, and the key whose range is
/// meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestHeader {
    pub(crate) lane: TenantNumber,
    pub(crate) key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RequestRecord {
    #[prost(uint64, tag = "1")]
    lane: u64,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
}

impl RequestHeader {
    pub(crate) fn encode(&self) -> Bytes {
        let record = RequestRecord {
            lane: self.lane.0,
            key: self.key.clone(),
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let RequestRecord { lane, key } = record::decode(bytes, VERSION)?;
        Ok(Self {
            lane: TenantNumber(lane),
            key,
        })
    }
}

/// Header of an answer: the bounds of the range, and its leader as far as the answering node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AnswerHeader {
    pub(crate) bounds: Bounds,
    pub(crate) leader: Option<NodeId>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AnswerRecord {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    end: Option<Bytes>,
    /// 16 bytes.
    #[prost(bytes = "bytes", optional, tag = "3")]
    leader: Option<Bytes>,
}

impl AnswerHeader {
    pub(crate) fn encode(&self) -> Bytes {
        let leader = self.leader.map(|node| node.0.to_be_bytes());
        let record = AnswerRecord {
            start: self.bounds.start.clone(),
            end: self.bounds.end.clone(),
            leader: leader.map(|id| Bytes::copy_from_slice(&id)),
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let AnswerRecord { start, end, leader } = record::decode(bytes, VERSION)?;
        if end.as_ref().is_some_and(|end| *end <= start) {
            return Err(RecordError::Invalid("range ends before it starts"));
        }
        let leader = leader.map(|id| <[u8; 16]>::try_from(&id[..]));
        let leader = leader.transpose();
        let leader = leader.map_err(|_| RecordError::Invalid("node id"))?;
        Ok(Self {
            bounds: Bounds { start, end },
            leader: leader.map(|id| NodeId(u128::from_be_bytes(id))),
        })
    }
}

/// Why a request failed, or may have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Another node leads the range.
    NotLeader,
    /// The range was split after the request was sent.
    Elsewhere,
    /// The range has too much to do.
    Busy,
    /// The disk is nearly full.
    Full,
    /// No node accepts a request of this size.
    TooLarge,
    /// The node is unreachable, is stopping, or does not have the range. Another one may.
    Unavailable,
    /// The request may or may not have been carried out.
    Unknown,
    /// The service cannot answer the request, on any node.
    Failed,
}

/// Numbers on the wire; they must not change.
const STATUSES: [(Failure, u16); 8] = [
    (Failure::NotLeader, Status::FIRST_OF_SERVICES),
    (Failure::Busy, Status::FIRST_OF_SERVICES + 1),
    (Failure::Full, Status::FIRST_OF_SERVICES + 2),
    (Failure::TooLarge, Status::FIRST_OF_SERVICES + 3),
    (Failure::Unavailable, Status::FIRST_OF_SERVICES + 4),
    (Failure::Unknown, Status::FIRST_OF_SERVICES + 5),
    (Failure::Failed, Status::FIRST_OF_SERVICES + 6),
    (Failure::Elsewhere, Status::FIRST_OF_SERVICES + 7),
];

impl Failure {
    pub(crate) fn status(self) -> Status {
        let found = STATUSES.iter().find(|(why, _)| *why == self);
        found.map_or(Status::DROPPED, |(_, number)| Status(*number))
    }

    pub(crate) fn of(status: Status) -> Option<Self> {
        let found = STATUSES.iter().find(|(_, number)| *number == status.0);
        found.map(|(why, _)| *why)
    }
}

impl From<ExecuteError> for Failure {
    fn from(error: ExecuteError) -> Self {
        match error {
            ExecuteError::Busy => Self::Busy,
            ExecuteError::Full => Self::Full,
            ExecuteError::NotLeader => Self::NotLeader,
            ExecuteError::Elsewhere => Self::Elsewhere,
            ExecuteError::TooLarge => Self::TooLarge,
            ExecuteError::Stopping => Self::Unavailable,
            ExecuteError::OutOfOrder => Self::Elsewhere,
            ExecuteError::AppliedBefore | ExecuteError::Unknown => Self::Unknown,
        }
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Busy => Self::Busy,
            QueryError::NoLeader => Self::NotLeader,
            QueryError::Stopping => Self::Unavailable,
            QueryError::Failed | QueryError::Storage(_) => Self::Failed,
        }
    }
}

/// Fuzz check of both headers.
#[cfg(feature = "testing")]
pub(crate) fn check_headers(bytes: &Bytes) {
    check_record(bytes, RequestHeader::decode, RequestHeader::encode);
    check_record(bytes, AnswerHeader::decode, AnswerHeader::encode);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn headers_round_trip(lane: u64, key: Vec<u8>, more: Option<u8>, leader: Option<u128>) {
            let request = RequestHeader { lane: TenantNumber(lane), key: key.clone().into() };
            prop_assert_eq!(RequestHeader::decode(request.encode()).unwrap(), request);
            let end = more.map(|more| [&key[..], &[more]].concat().into());
            let bounds = Bounds { start: key.into(), end };
            let answer = AnswerHeader { bounds, leader: leader.map(NodeId) };
            prop_assert_eq!(AnswerHeader::decode(answer.encode()).unwrap(), answer);
        }

        #[test]
        fn any_bytes_decode_or_give_an_error(bytes: Vec<u8>) {
            check_headers(&Bytes::from([&[VERSION], &bytes[..]].concat()));
        }
    }

    #[test]
    fn each_reason_has_a_status_of_its_own() {
        for (why, _) in STATUSES {
            assert_eq!(Failure::of(why.status()), Some(why));
        }
        assert_eq!(Failure::of(Status::DROPPED), None);
    }
}
