//! The main row of a session: its user, its connection and its expiry.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;

use bifrust_model::record::{self, RecordError};
use bifrust_model::{Hlc, NodeRef};
use bifrust_session_dict::ConnectionRef;
use bytes::{Bytes, BytesMut};

use super::connection::{ConnectionRecord, NodeRecord};
use super::{Reader, put_address, put_ended, take_address, take_ended};
use super::{connection_from_record, connection_record, node_from_record, node_record};
use crate::{EndReason, EndedConnection, ReservedId, SessionLimits};

const VERSION: u8 = 1;

/// Room for an address and an ended connection, in bytes.
const CONNECTIONS_BYTES: usize = 80;

/// The state of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The user that the session belongs to (guarantee C4).
    pub(crate) user: Option<Arc<str>>,
    /// The session's incarnation, which tells consecutive sessions of the client apart.
    pub(crate) incarnation: u64,
    /// Number of the latest connection.
    pub(crate) epoch: u64,
    /// The current connection, if there is one.
    pub(crate) owner: Option<ConnectionRef>,
    /// The node of the latest connection.
    pub(crate) node: NodeRef,
    /// Stamp of the latest connect.
    pub(crate) attached_at: Hlc,
    /// Whether the latest connect resumed the session.
    pub(crate) was_resumed: bool,
    /// Whether the client may not know that the session is new. Each CONNACK has Session Present 0 until it does.
    pub(crate) is_untold: bool,
    /// How long the session outlives its connection, in seconds. `u32::MAX` means that it never
    /// expires.
    pub(crate) expiry_seconds: u32,
    /// When the session expires, in milliseconds since 1970. `None` while it is connected, or if it
    /// never expires.
    pub(crate) expires_ms: Option<u64>,
    /// Receive Maximum of the latest connection.
    pub(crate) window: u16,
    /// Entries below this number may have been sent by an earlier connection.
    pub(crate) sent_before: u64,
    /// Whether the latest connection has set a will.
    pub(crate) has_will: bool,
    pub(crate) limits: SessionLimits,
    /// Identifies the certificates of the latest connection.
    pub(crate) certificates: Vec<u128>,
    /// The client's address while it is connected. `None` in old rows.
    pub(crate) address: Option<SocketAddr>,
    /// The latest connection that has ended. `None` in old rows.
    pub(crate) last_end: Option<EndedConnection>,
    pub(crate) loss_mark: LossMark,
    pub(crate) reserved: Option<ReservedId>,
}

/// What a session has lost without anybody's choice. `store/loss_mark.rs` has the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LossMark {
    /// The time of the first loss of which the client may not know, in milliseconds since 1970.
    pub(crate) since_ms: Option<NonZeroU64>,
    /// Whether there was a loss after the client's latest connect, whose CONNACK therefore does not report it.
    pub(crate) is_new: bool,
    /// Whether the client's latest connection has to end.
    pub(crate) closes: bool,
    /// Whether the queue takes no messages until it is below half of its room.
    pub(crate) is_draining: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MetaRecord {
    #[prost(string, optional, tag = "1")]
    user: Option<String>,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    epoch: u64,
    #[prost(message, optional, tag = "4")]
    owner: Option<ConnectionRecord>,
    #[prost(message, optional, tag = "5")]
    node: Option<NodeRecord>,
    #[prost(uint64, tag = "6")]
    attached_at: u64,
    #[prost(bool, tag = "7")]
    was_resumed: bool,
    #[prost(uint32, tag = "8")]
    expiry_seconds: u32,
    #[prost(uint64, optional, tag = "9")]
    expires_ms: Option<u64>,
    #[prost(uint32, tag = "10")]
    window: u32,
    #[prost(uint64, tag = "11")]
    sent_before: u64,
    #[prost(bool, tag = "12")]
    has_will: bool,
    #[prost(uint32, optional, tag = "13")]
    messages_max: Option<u32>,
    #[prost(uint64, optional, tag = "14")]
    bytes_max: Option<u64>,
    #[prost(bool, tag = "15")]
    refuses_publishers: bool,
    /// 16 bytes for each.
    #[prost(bytes = "vec", tag = "16")]
    certificates: Vec<u8>,
    /// The address, followed by the ended connection if there is one. Empty without both.
    #[prost(bytes = "bytes", tag = "17")]
    connections: Bytes,
    #[prost(bool, tag = "18")]
    is_untold: bool,
    /// 0 without a mark.
    #[prost(uint64, tag = "19")]
    marked_ms: u64,
    /// The flags of the [`LossMark`].
    #[prost(uint32, tag = "21")]
    mark_flags: u32,
    #[prost(bool, tag = "22")]
    drops_oldest: bool,
    /// 0 without a [`ReservedId`].
    #[prost(uint64, tag = "23")]
    reserved_seq: u64,
    #[prost(uint32, tag = "24")]
    reserved_id: u32,
}

const IS_NEW: u32 = 1;
const CLOSES: u32 = 1 << 1;
const IS_DRAINING: u32 = 1 << 2;

impl LossMark {
    fn flags(self) -> u32 {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        flag(self.is_new, IS_NEW) | flag(self.closes, CLOSES) | flag(self.is_draining, IS_DRAINING)
    }

    fn of_record(since_ms: u64, flags: u32) -> Self {
        Self {
            since_ms: NonZeroU64::new(since_ms),
            is_new: flags & IS_NEW != 0,
            closes: flags & CLOSES != 0,
            is_draining: flags & IS_DRAINING != 0,
        }
    }
}

impl Meta {
    pub(crate) fn encode(&self) -> Bytes {
        let record = MetaRecord {
            user: self.user.as_deref().map(str::to_owned),
            incarnation: self.incarnation,
            epoch: self.epoch,
            owner: self.owner.map(connection_record),
            node: Some(node_record(self.node)),
            attached_at: self.attached_at.0,
            was_resumed: self.was_resumed,
            is_untold: self.is_untold,
            expiry_seconds: self.expiry_seconds,
            expires_ms: self.expires_ms,
            window: self.window.into(),
            sent_before: self.sent_before,
            has_will: self.has_will,
            messages_max: self.limits.messages,
            bytes_max: self.limits.bytes,
            refuses_publishers: self.limits.refuses_publishers,
            certificates: (self.certificates.iter().flat_map(|it| it.to_be_bytes())).collect(),
            connections: self.encode_connections(),
            marked_ms: self.marked_ms().unwrap_or(0),
            mark_flags: self.loss_mark.flags(),
            drops_oldest: self.limits.drops_oldest,
            reserved_seq: self.reserved.map_or(0, |it| it.seq),
            reserved_id: self.reserved.map_or(0, |it| it.packet_id.into()),
        };
        record::encode(VERSION, &record)
    }

    fn encode_connections(&self) -> Bytes {
        if self.address.is_none() && self.last_end.is_none() {
            return Bytes::new();
        }
        let mut out = BytesMut::with_capacity(CONNECTIONS_BYTES);
        put_address(&mut out, self.address);
        if let Some(ended) = &self.last_end {
            put_ended(&mut out, ended);
        }
        out.freeze()
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        let record: MetaRecord = record::decode(value, VERSION)?;
        let node = record.node.as_ref().ok_or(RecordError::Invalid("node"))?;
        let (certificates, _) = record.certificates.as_chunks();
        let mut rest = Reader::new(record.connections);
        let address = (!rest.is_at_end()).then(|| take_address(&mut rest));
        let last_end = (!rest.is_at_end()).then(|| take_ended(&mut rest));
        Ok(Self {
            user: record.user.map(Into::into),
            incarnation: record.incarnation,
            epoch: record.epoch,
            owner: record
                .owner
                .as_ref()
                .map(connection_from_record)
                .transpose()?,
            node: node_from_record(node)?,
            attached_at: Hlc(record.attached_at),
            was_resumed: record.was_resumed,
            is_untold: record.is_untold,
            expiry_seconds: record.expiry_seconds,
            expires_ms: record.expires_ms,
            window: u16::try_from(record.window).map_err(|_| RecordError::Invalid("window"))?,
            sent_before: record.sent_before,
            has_will: record.has_will,
            limits: SessionLimits {
                messages: record.messages_max,
                bytes: record.bytes_max,
                refuses_publishers: record.refuses_publishers,
                drops_oldest: record.drops_oldest,
            },
            certificates: certificates
                .iter()
                .copied()
                .map(u128::from_be_bytes)
                .collect(),
            address: address.transpose()?.flatten(),
            last_end: last_end.transpose()?,
            loss_mark: LossMark::of_record(record.marked_ms, record.mark_flags),
            reserved: (record.reserved_seq > 0).then_some(ReservedId {
                seq: record.reserved_seq,
                packet_id: u16::try_from(record.reserved_id)
                    .map_err(|_| RecordError::Invalid("packet identifier"))?,
            }),
        })
    }

    /// See [`LossMark::since_ms`].
    pub(crate) fn marked_ms(&self) -> Option<u64> {
        self.loss_mark.since_ms.map(NonZeroU64::get)
    }

    /// The record of the latest connection, if that connection ends at `now`.
    pub(crate) fn ended(
        &self,
        now: Hlc,
        reason: EndReason,
        reason_code: Option<u8>,
    ) -> EndedConnection {
        EndedConnection {
            connected_ms: self.attached_at.millis(),
            ended_ms: now.millis(),
            reason,
            reason_code,
            address: self.address,
            node: self.node.id,
        }
    }

    /// Whether the session has expired at `now_ms`.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.owner.is_none() && self.expires_ms.is_some_and(|at| at <= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Incarnation, NodeId};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_survives_its_row(
            user in proptest::option::of("[a-z]{0,5}"), numbers: [u64; 6], id: u128,
            expires_ms: Option<u64>, expiry_seconds: u32, window: u16, shard: u16, slot: u32,
            flags: [bool; 3], limits: (Option<u32>, Option<u64>, bool),
            address in crate::schema::any_address(), last_end in proptest::option::of(crate::schema::any_ended()),
        ) {
            let node = NodeRef { id: NodeId(id), incarnation: Incarnation(numbers[0]) };
            let owner = ConnectionRef { node, shard, slot, generation: expiry_seconds };
            let meta = Meta {
                user: user.map(Into::into),
                incarnation: numbers[1],
                epoch: numbers[2],
                owner: flags[0].then_some(owner),
                node,
                attached_at: Hlc(numbers[3]),
                was_resumed: flags[1],
                is_untold: slot.is_multiple_of(2),
                expiry_seconds,
                expires_ms,
                window,
                sent_before: numbers[4],
                has_will: flags[2],
                limits: SessionLimits { messages: limits.0, bytes: limits.1, refuses_publishers: limits.2, drops_oldest: !limits.2 },
                certificates: vec![id; usize::from(shard % 3)],
                address,
                last_end,
                loss_mark: LossMark::of_record(numbers[5], slot),
                reserved: expires_ms.filter(|it| *it > 0).map(|seq| ReservedId { seq, packet_id: window }),
            };
            prop_assert_eq!(Meta::decode(meta.encode()).unwrap(), meta);
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let _ = Meta::decode(bytes.into()); // no panic
        }
    }
}
