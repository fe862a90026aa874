//! Repairs levels other than 0 whose tables overlap.
//!
//! Such a level has two runs of tables. The leveled strategy reads only the first one, so it can drop a tombstone and
//! keep its row. Only the engine's own compactions cause an overlap. They may have run in a folder of any format up to 8,
//! so each start looks for one, which reads no table.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use fjall::{AbstractTree as _, Database};

use crate::OpenError;
use crate::disk::open::open_error;

/// Whether the tables of a level other than 0 overlap.
pub(in crate::disk) fn has_overlap(rows: &fjall::Keyspace) -> bool {
    let version = rows.tree.current_version();
    (version.iter_levels().skip(1)).any(|level| level.run_count() > 1)
}

/// Rewrites a keyspace into tables of `table_bytes` if it [has an overlap](has_overlap). No read may be open.
///
/// All levels are merged at once, because newer rows may have passed the second run. The old tables stay in use until
/// the engine replaces its list of tables, so the disk needs room for both.
pub(in crate::disk) fn repair_overlaps(
    folder: &Path,
    db: &Database,
    rows: &fjall::Keyspace,
    table_bytes: u64,
    free_bytes: impl FnOnce() -> u64,
) -> Result<(), OpenError> {
    if !has_overlap(rows) {
        return Ok(());
    }
    let bytes = rows.disk_space();
    let missing_mib = bytes.saturating_sub(free_bytes()).div_ceil(1 << 20);
    if missing_mib > 0 {
        let why = format!(
            "the disk needs {missing_mib} MiB more free space to repair overlapping tables, through which deleted \
             data could return; free some space or enlarge the disk, and start again"
        );
        let error = io::Error::new(io::ErrorKind::StorageFull, why);
        return Err(OpenError::from_io(folder, error));
    }
    tracing::info!(
        keyspace = %rows.name(),
        bytes,
        "rewriting a keyspace to repair its overlapping tables; the start continues afterwards"
    );
    let visible = || db.snapshot().seqno();
    let rewrite = || -> fjall::Result<()> {
        rows.tree.major_compact(table_bytes, visible())?;
        // The next keyspace may need the space of the old tables.
        let oldest_read = visible();
        let mut versions = rows.tree.get_version_history_lock();
        Ok(versions.maintenance(rows.path(), oldest_read)?)
    };
    // Damaged tables can make the engine panic.
    let rewritten = catch_unwind(AssertUnwindSafe(rewrite));
    (rewritten.unwrap_or(Err(fjall::Error::Unrecoverable)))
        .map_err(|error| open_error(folder, error))
}

#[cfg(test)]
mod tests;
