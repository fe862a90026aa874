//! What a replica knows of the digests of its range, and the row in which it keeps that.

#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::{NodeId, record};
use bifrust_storage::{Read, WriteBatch};
use bytes::Bytes;

use super::{Check, Digest};
use crate::{KV_META, OpenError, RangeId, Replica};

const VERSION: u8 = 1;

/// The comparisons of a range that a replica remembers.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Comparisons {
    /// The one that began last.
    #[prost(message, optional, tag = "1")]
    pub latest: Option<Comparison>,
    /// The last one that found a difference, until one finds all replicas equal. So a difference stays known while
    /// the replica that has it is away.
    #[prost(message, optional, tag = "2")]
    pub difference: Option<Comparison>,
}

/// The digests of all replicas at one check entry.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Comparison {
    /// Index of the entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The leader's time when it proposed the entry, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The replicas as of the entry.
    #[prost(message, repeated, tag = "3")]
    pub replicas: Vec<Compared>,
}

/// A replica in a comparison.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Compared {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(fixed64, tag = "2")]
    node_high: u64,
    #[prost(fixed64, tag = "3")]
    node_low: u64,
    /// Its digest, if that is known.
    #[prost(message, optional, tag = "4")]
    pub digest: Option<Digest>,
    /// Whether its digest is still expected.
    #[prost(bool, tag = "5")]
    pub(crate) is_pending: bool,
}

/// Node to node: how far the sender's replica is with a check.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct DigestReport {
    /// Index of the check entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Time in that entry. After a recovery, another entry can have the same index.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The digest, if the sender has one.
    #[prost(message, optional, tag = "3")]
    pub digest: Option<Digest>,
    /// Whether the sender is still hashing. With neither this nor a digest, it has missed the check.
    #[prost(bool, tag = "4")]
    pub is_pending: bool,
    /// Whether the sender wants the receiver's report.
    #[prost(bool, tag = "5")]
    pub is_question: bool,
}

impl Compared {
    /// The node that has the replica.
    pub fn node(&self) -> NodeId {
        NodeId(u128::from(self.node_high) << 64 | u128::from(self.node_low))
    }
}

impl Comparison {
    pub(crate) fn begin(index: u64, check: Check, replicas: &[Replica]) -> Self {
        let pending = |replica: &Replica| Compared {
            id: replica.id,
            node_high: (replica.node.0 >> 64) as u64,
            node_low: replica.node.0 as u64,
            digest: None,
            is_pending: true,
        };
        Self {
            index,
            time_ms: check.time_ms,
            replicas: replicas.iter().map(pending).collect(),
        }
    }

    /// Whether a digest is still expected.
    pub fn is_running(&self) -> bool {
        self.replicas.iter().any(|one| one.is_pending)
    }

    /// Whether the digests of all replicas are known.
    pub fn is_complete(&self) -> bool {
        self.replicas.iter().all(|one| one.digest.is_some())
    }

    /// Whether two of the known digests differ.
    pub fn differs(&self) -> bool {
        let mut digests = self.replicas.iter().filter_map(|one| one.digest);
        let first = digests.next();
        digests.any(|other| Some(other) != first)
    }

    /// The replica on a node.
    pub(crate) fn on(&self, node: NodeId) -> Option<&Compared> {
        self.replicas.iter().find(|one| one.node() == node)
    }

    /// Whether a report belongs to this comparison.
    pub(crate) fn is_meant_by(&self, report: &DigestReport) -> bool {
        (self.index, self.time_ms) == (report.index, report.time_ms)
    }

    /// What this comparison knows of the replica on a node.
    pub(crate) fn report_of(&self, node: NodeId) -> DigestReport {
        let replica = self.on(node).copied().unwrap_or_default();
        DigestReport {
            index: self.index,
            time_ms: self.time_ms,
            digest: replica.digest,
            is_pending: replica.is_pending,
            is_question: false,
        }
    }
}

impl Comparisons {
    /// Ends the wait for the replica on a node. A digest that comes after that still counts. Returns whether anything
    /// has changed.
    pub(crate) fn settle(&mut self, node: NodeId, digest: Option<Digest>) -> bool {
        let Some(latest) = &mut self.latest else {
            return false;
        };
        let is_news = |one: &&mut Compared| {
            one.node() == node && one.digest.is_none() && (one.is_pending || digest.is_some())
        };
        let Some(replica) = latest.replicas.iter_mut().find(is_news) else {
            return false;
        };
        (replica.digest, replica.is_pending) = (digest, false);
        if latest.differs() {
            self.difference = Some(latest.clone());
        } else if latest.is_complete() {
            self.difference = None;
        }
        true
    }

    /// The comparisons of a range at a start. The snapshot of a running one is gone by then.
    pub(crate) fn load(read: &dyn Read, range: RangeId) -> Result<Self, OpenError> {
        let Some(row) = read.get(KV_META, &key(range))? else {
            return Ok(Self::default());
        };
        let mut found: Self = record::decode(row, VERSION).map_err(|source| OpenError::Record {
            what: format!("the last check of range {}", range.0),
            source,
        })?;
        let replicas = found.latest.iter_mut().flat_map(|one| &mut one.replicas);
        replicas.for_each(|one| one.is_pending = false);
        Ok(found)
    }

    pub(crate) fn put(&self, batch: &mut WriteBatch, range: RangeId) {
        batch.put(KV_META, key(range), record::encode(VERSION, self));
    }

    pub(crate) fn delete(batch: &mut WriteBatch, range: RangeId) {
        batch.delete(KV_META, key(range));
    }
}

fn key(range: RangeId) -> Bytes {
    [&b"check/"[..], &range.0.to_be_bytes()].concat().into()
}

/// Fuzz check of the stored row.
#[cfg(feature = "testing")]
pub(crate) fn check_records(bytes: &Bytes) {
    check_record(
        bytes,
        |bytes| record::decode::<Comparisons>(bytes, VERSION),
        |row| record::encode(VERSION, row),
    );
}
