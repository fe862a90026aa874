//! Converts the folder of an earlier release while it is opened.
//!
//! | Step | When | Module |
//! |---|---|---|
//! | removes a mark that no longer describes the journal | before the manifest counts the start | [`starts`] |
//! | updates the stored options of the keyspaces | before the engine opens | [`options`] |
//! | repairs overlapping tables | before the first compaction | [`overlaps`] |
//!
//! Each step finds its work in the files, not in the folder's format, and commits it with one atomic change. So the next
//! start repeats what a crash has interrupted, and the previous release can open the folder after any step.

mod options;
mod overlaps;
mod starts;

pub(super) use options::{leveled_table_bytes, update_options};
pub(super) use overlaps::{has_overlap, repair_overlaps};
pub(crate) use starts::{announce_start, note_start};
