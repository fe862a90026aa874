//! The free disk space of the nodes that store data. Each node publishes its own in a row of the landscape.

use bifrust_cluster::{HostView, RowKey, RowKind, RowName};
use bifrust_model::record;
use bifrust_storage::Headroom;
use bytes::Bytes;

const VERSION: u8 = 1;
const ROW: &str = "disk";

/// A node publishes a change once it amounts to this part of its disk.
const STEP_PART: u64 = 256;

#[derive(Clone, PartialEq, prost::Message)]
struct DiskRecord {
    #[prost(uint64, tag = "1")]
    free: u64,
    #[prost(uint64, tag = "2")]
    total: u64,
    #[prost(uint64, tag = "3")]
    stored: u64,
    #[prost(uint64, tag = "4")]
    reserve: u64,
}

fn row_key() -> Option<RowKey> {
    Some(RowKey {
        kind: RowKind::Load,
        name: RowName::new(ROW).ok()?,
    })
}

/// The row for a new measurement; `None` if the `published` one is still good enough.
pub(super) fn row(published: Option<Headroom>, now: Headroom) -> Option<(RowKey, Bytes)> {
    let is_close = |before: Headroom| {
        let step = now.total / STEP_PART;
        before.total.abs_diff(now.total) <= step
            && before.free.abs_diff(now.free) <= step
            && before.stored.abs_diff(now.stored) <= step
            && (before.free == 0) == (now.free == 0)
    };
    if published.is_some_and(is_close) {
        return None;
    }
    let disk = DiskRecord {
        free: now.free,
        total: now.total,
        stored: now.stored,
        reserve: now.reserve,
    };
    Some((row_key()?, record::encode(VERSION, &disk)))
}

/// What a node has published.
pub(super) fn of(host: &HostView) -> Option<Headroom> {
    let row = host.rows.get(&row_key()?)?;
    let disk: DiskRecord = record::decode(row.value.clone(), VERSION).ok()?;
    Some(Headroom {
        free: disk.free,
        total: disk.total,
        stored: disk.stored,
        reserve: disk.reserve,
    })
}

/// The disk with the smallest free share.
///
/// A minority of disks without any room is left out. Their nodes lead no range, and the cluster goes on as if they had
/// failed, so they must not make the queues on all other nodes full.
pub(super) fn fullest(disks: &[Headroom]) -> Option<Headroom> {
    let without_room = disks.iter().filter(|it| it.free == 0).count();
    let counts = |it: &&Headroom| it.free > 0 || without_room * 2 >= disks.len();
    let free_share = |it: &&Headroom| (u128::from(it.free) << 32) / u128::from(it.total.max(1));
    disks.iter().filter(counts).min_by_key(free_share).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free: u64, total: u64) -> Headroom {
        Headroom {
            free,
            total,
            stored: total - free,
            reserve: 0,
        }
    }

    #[test]
    fn the_smallest_free_share_counts_but_not_a_minority_without_room() {
        let (small, large, full) = (disk(50, 100), disk(200, 1_000), disk(0, 100));
        assert_eq!(fullest(&[]), None);
        assert_eq!(fullest(&[small, large]), Some(large));
        assert_eq!(fullest(&[small, large, full]), Some(large));
        assert_eq!(fullest(&[small, full, full]), Some(full));
        assert_eq!(fullest(&[full]), Some(full));
    }

    #[test]
    fn only_a_notable_change_is_published() {
        let before = disk(1_000, 25_600);
        assert!(row(None, before).is_some());
        assert!(row(Some(before), disk(900, 25_600)).is_none());
        assert!(row(Some(before), disk(899, 25_600)).is_some());
        assert!(row(Some(disk(1, 25_600)), disk(0, 25_600)).is_some());
    }
}
