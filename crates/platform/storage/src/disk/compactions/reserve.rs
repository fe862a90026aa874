//! Stops a compaction before it has taken the last free bytes of the disk.
//!
//! A compaction that fails can be repeated, but a write of the journal or a flush that finds no space ends the process.
//! The size of a compaction is not known beforehand, and other programs may use the disk meanwhile. The engine's only
//! way to stop a compaction without installing its result is an error of a filter, so this module is such a filter.

use std::io;
use std::panic::RefUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use crate::space;

/// Free bytes that a compaction leaves for the journal and for flushes.
const RESERVE_BYTES: u64 = 64 << 20;

/// On a fuller disk, a compaction leaves 1/4 of the space that was free at its start. Otherwise no space could be freed.
const RESERVE_SHARE: u64 = 4;

/// Bytes of rows between two measurements.
const STEP_BYTES: u64 = 1 << 20;

/// The filter for the compactions of the engine in `folder`. Nothing is stopped if the free space cannot be measured.
pub(in crate::disk) fn reserve_in(folder: &Path) -> Arc<dyn Factory> {
    let folder = folder.to_owned();
    Arc::new(Reserve(move || {
        space::measure(&folder).map_or(u64::MAX, |space| space.free)
    }))
}

/// Has the function that measures the free bytes.
struct Reserve<F>(F);

impl<F> Factory for Reserve<F>
where
    F: Fn() -> u64 + Clone + Send + Sync + RefUnwindSafe + 'static,
{
    fn name(&self) -> &'static str {
        "reserve"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Watch {
            reserve: RESERVE_BYTES.min((self.0)() / RESERVE_SHARE),
            unmeasured: 0,
            free_bytes: self.0.clone(),
        })
    }
}

/// Watches one compaction.
struct Watch<F> {
    free_bytes: F,
    reserve: u64,
    /// Bytes of rows since the last measurement.
    unmeasured: u64,
}

impl<F: Fn() -> u64 + Send> CompactionFilter for Watch<F> {
    fn filter_item(&mut self, row: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.unmeasured += (row.key().len() + row.value()?.len()) as u64;
        if self.unmeasured >= STEP_BYTES {
            let needed = self.reserve + std::mem::take(&mut self.unmeasured);
            if (self.free_bytes)() < needed {
                let why = "the disk has no room for the new tables of a compaction; free some space or enlarge the disk";
                return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
            }
        }
        Ok(Verdict::Keep)
    }
}

#[cfg(test)]
mod tests {
    use lsm_tree::{AbstractTree as _, Config, SeqNo, SequenceNumberCounter};

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_compaction_stops_before_the_disk_is_full_and_changes_no_row() {
        for (disk_mib, fits) in [(14, false), (30, true)] {
            let folder = tempfile::tempdir().unwrap();
            let tables = folder.path().join("tables");
            let free_bytes = move || {
                let files = std::fs::read_dir(&tables).unwrap().flatten();
                let used: u64 = files.map(|it| it.metadata().unwrap().len()).sum();
                (disk_mib * MIB).saturating_sub(used)
            };
            let seqnos = SequenceNumberCounter::default();
            let tree = Config::new(folder.path(), seqnos.clone(), seqnos.clone())
                .with_compaction_filter_factory(Some(Arc::new(Reserve(free_bytes.clone()))))
                .open()
                .unwrap();
            let noise = (0_u64..1 << 13).map(|n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()));
            let value: Vec<u8> = noise.flat_map(u64::to_le_bytes).collect();
            for row in 0..128_u8 {
                tree.insert([row], value.clone(), seqnos.next());
            }
            tree.flush_active_memtable(0).unwrap();

            assert_eq!(tree.major_compact(MIB, 0).is_ok(), fits);
            assert!(free_bytes() >= MIB, "{} bytes are free", free_bytes());
            assert_eq!(tree.len(SeqNo::MAX, None).unwrap(), 128);
        }
    }
}
