//! Small rows with the time of each pending task. A new leader scans them to set its timers. After
//! a restart they also show which sessions had a connection.

use bifrust_model::record::{self, RecordError};
use bifrust_model::{Hlc, NodeRef};
use bytes::Bytes;

use super::connection::NodeRecord;
use super::{Meta, node_from_record, node_record};

const VERSION: u8 = 1;

/// The pending task of a session: its expiry, the end of its connection, or the repair of its
/// routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionDeadline {
    /// Number of the latest connection.
    pub(crate) epoch: u64,
    /// The session's incarnation, which tells consecutive sessions of the client apart.
    pub(crate) incarnation: u64,
    /// The node that serves the session's connection, if there is one.
    pub(crate) owner: Option<NodeRef>,
    /// When the session expires, in milliseconds since 1970. `None` while it is connected, or if it
    /// never expires.
    pub(crate) due_ms: Option<u64>,
    /// Whether routes may differ from the subscriptions, because a change is not confirmed yet.
    pub(crate) is_unrouted: bool,
    /// Stamp of the latest change of subscriptions. 0 if there was none, or if it is not known.
    pub(crate) changed_at: u64,
}

/// The pending task of a will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WillDeadline {
    /// The node of the connection that set the will, while that is connected. Once the will is due: the node that
    /// sends it, if several nodes share the sessions.
    pub(crate) owner: Option<NodeRef>,
    /// When to send the will, set at the end of its connection. A stamp, so that the will has a
    /// place in the order of messages.
    pub(crate) due: Option<Hlc>,
    /// Will Delay Interval in seconds.
    pub(crate) delay_seconds: u32,
    /// Whether `owner` keeps its claim when the session ends.
    pub(crate) is_claim_lasting: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SessionRecord {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(message, optional, tag = "3")]
    owner: Option<NodeRecord>,
    #[prost(uint64, optional, tag = "4")]
    due_ms: Option<u64>,
    #[prost(bool, tag = "5")]
    is_unrouted: bool,
    #[prost(uint64, tag = "6")]
    changed_at: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WillRecord {
    #[prost(message, optional, tag = "1")]
    owner: Option<NodeRecord>,
    #[prost(uint64, optional, tag = "2")]
    due_ms: Option<u64>,
    #[prost(uint32, tag = "3")]
    delay_seconds: u32,
    /// Older rows have only `due_ms`.
    #[prost(uint64, optional, tag = "4")]
    due: Option<u64>,
    #[prost(bool, tag = "5")]
    is_claim_lasting: bool,
}

impl SessionDeadline {
    /// The deadline that follows from the session's meta row.
    pub(crate) fn of(meta: &Meta) -> Self {
        Self {
            epoch: meta.epoch,
            incarnation: meta.incarnation,
            owner: meta.owner.map(|owner| owner.node),
            due_ms: meta.expires_ms,
            is_unrouted: false,
            changed_at: 0,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let record = SessionRecord {
            epoch: self.epoch,
            incarnation: self.incarnation,
            owner: self.owner.map(node_record),
            due_ms: self.due_ms,
            is_unrouted: self.is_unrouted,
            changed_at: self.changed_at,
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        let record: SessionRecord = record::decode(value, VERSION)?;
        Ok(Self {
            epoch: record.epoch,
            incarnation: record.incarnation,
            owner: record.owner.as_ref().map(node_from_record).transpose()?,
            due_ms: record.due_ms,
            is_unrouted: record.is_unrouted,
            changed_at: record.changed_at,
        })
    }
}

impl WillDeadline {
    pub(crate) fn encode(&self) -> Bytes {
        let record = WillRecord {
            owner: self.owner.map(node_record),
            due_ms: None,
            due: self.due.map(|due| due.0),
            delay_seconds: self.delay_seconds,
            is_claim_lasting: self.is_claim_lasting,
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        let record: WillRecord = record::decode(value, VERSION)?;
        Ok(Self {
            owner: record.owner.as_ref().map(node_from_record).transpose()?,
            due: record
                .due
                .map(Hlc)
                .or_else(|| record.due_ms.map(Hlc::from_millis)),
            delay_seconds: record.delay_seconds,
            is_claim_lasting: record.is_claim_lasting,
        })
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Incarnation, NodeId};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn they_survive_their_rows(
            numbers: [u64; 4], id: u128, due_ms: Option<u64>, delay_seconds: u32, flags: [bool; 2],
        ) {
            let node = NodeRef { id: NodeId(id), incarnation: Incarnation(numbers[0]) };
            let owner = flags[0].then_some(node);
            let session = SessionDeadline {
                epoch: numbers[1],
                incarnation: numbers[2],
                owner,
                due_ms,
                is_unrouted: flags[1],
                changed_at: numbers[3],
            };
            prop_assert_eq!(SessionDeadline::decode(session.encode()).unwrap(), session);
            let will = WillDeadline { owner, due: due_ms.map(Hlc), delay_seconds, is_claim_lasting: flags[1] };
            prop_assert_eq!(WillDeadline::decode(will.encode()).unwrap(), will);
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let _ = SessionDeadline::decode(bytes.clone().into()); // no panic
            let _ = WillDeadline::decode(bytes.into()); // no panic
        }
    }
}
