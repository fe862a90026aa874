//! Exports: snapshots of ranges that their leader keeps for the backup of a node that lacks them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_model::NodeId;
#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::part::Place;
use super::{LocalPart, RangeHeader};

const VERSION: u8 = 1;

/// Time between two requests to keep the exports of a backup.
pub(crate) const KEEP_EVERY: Duration = Duration::from_secs(5);

/// Time without requests after which they are dropped. Until then they keep the disk space of deleted rows in use.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// A request of the node that makes a backup.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Wanted {
    /// Tells this backup from earlier ones of the node.
    #[prost(fixed64, tag = "1")]
    pub(crate) backup: u64,
    /// The range of which a page is wanted. `None`: the exports are only to be kept.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) range: Option<u64>,
    #[prost(message, required, tag = "3")]
    pub(crate) from: Place,
}

/// The answer of a leader that keeps a range from now on.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Exported {
    /// Id of the leader's node, 16 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) node: Vec<u8>,
    #[prost(message, required, tag = "2")]
    pub(crate) range: RangeHeader,
}

pub(crate) fn encode(message: &impl prost::Message) -> Bytes {
    record::encode(VERSION, message)
}

pub(crate) fn decode<M: prost::Message + Default>(bytes: Bytes) -> Result<M, RecordError> {
    record::decode(bytes, VERSION)
}

/// Fuzz check of all messages.
#[cfg(feature = "testing")]
pub(crate) fn check(bytes: &Bytes) {
    check_record(bytes, decode::<Wanted>, encode);
    check_record(bytes, decode::<Exported>, encode);
    check_record(bytes, decode::<super::part::Page>, encode);
}

/// The exports of one service, for the latest backup of each node.
pub(crate) struct Exports<P = Arc<LocalPart>>(BTreeMap<NodeId, OfBackup<P>>);

struct OfBackup<P> {
    backup: u64,
    used: Instant,
    ranges: BTreeMap<u64, P>,
}

impl<P: Clone> Exports<P> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Keeps a range. Returns what is kept: a repeated request must not replace rows of which pages were read.
    pub(crate) fn add(
        &mut self,
        now: Instant,
        node: NodeId,
        backup: u64,
        (range, part): (u64, P),
    ) -> P {
        (self.0).retain(|other, kept| *other != node || kept.backup == backup);
        let kept = self.0.entry(node).or_insert_with(|| OfBackup {
            backup,
            used: now,
            ranges: BTreeMap::new(),
        });
        kept.ranges.entry(range).or_insert(part).clone()
    }

    /// Keeps all ranges of a backup for longer, and returns the wanted one.
    pub(crate) fn find(&mut self, now: Instant, node: NodeId, wanted: &Wanted) -> Option<P> {
        let kept = self.0.get_mut(&node);
        let kept = kept.filter(|kept| kept.backup == wanted.backup)?;
        kept.used = now;
        kept.ranges.get(&wanted.range?).cloned()
    }

    /// Drops the ranges of backups that have ended.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, kept| now < kept.used + KEPT_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn wanted(backup: u64, range: Option<u64>) -> Wanted {
        let from = Place::default();
        Wanted {
            backup,
            range,
            from,
        }
    }

    #[test]
    fn a_range_stays_the_same_until_the_next_backup_of_its_node() {
        let (mut exports, now) = (Exports::new(), Instant::now());
        assert_eq!(exports.add(now, NODE, 1, (7, "first")), "first");
        assert_eq!(exports.add(now, NODE, 1, (7, "repeated")), "first");
        exports.add(now, NodeId(2), 5, (7, "of another node"));
        assert_eq!(exports.find(now, NODE, &wanted(1, Some(7))), Some("first"));
        assert_eq!(exports.add(now, NODE, 2, (7, "next")), "next");
        assert_eq!(exports.find(now, NODE, &wanted(1, Some(7))), None);
    }

    #[test]
    fn ranges_are_kept_while_their_node_asks_for_that() {
        let (mut exports, mut now) = (Exports::new(), Instant::now());
        exports.add(now, NODE, 1, (7, "rows"));
        for _ in 0..20 {
            now += KEEP_EVERY;
            exports.expire(now);
            exports.find(now, NODE, &wanted(1, None));
        }
        assert_eq!(exports.find(now, NODE, &wanted(1, Some(7))), Some("rows"));
        exports.expire(now + KEPT_FOR);
        assert_eq!(exports.find(now, NODE, &wanted(1, Some(7))), None);
    }
}
