//! Makes an engine that opens out of a damaged one, after an operator has accepted the loss.
//!
//! | Damage | What is lost |
//! |---|---|
//! | a journal, and no table has later rows | all batches from there on: the rows are as they were at that moment |
//! | a journal, and tables have later rows | only the broken batches, because a cut would set some keyspaces back and not others |
//! | a table | the rows between the last readable key before the damage and the first one after it |

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    ops::Bound,
    path::{Path, PathBuf},
};

use fjall::{AbstractTree as _, KvPair, UserKey};

use super::{
    Disk, OpenedTables,
    checksums::{REQUEST_FILE, check_table_lists, damaged_tables, is_damage},
    engine_error,
    mark::{Mark, MarkFile},
    open::{open_database, open_error},
    scan::{Scanned, note_short, scan},
    tail::{TRAILER, batch, whole_batches},
};
use crate::{
    Engine as _, FjallConfig, Keyspace, OpenError, StorageError, WriteBatch,
    folder::{read_if_present, remove_if_present, sync_folder, write_durably},
};

/// Bytes of rows that are copied in one batch.
const BATCH_BYTES: usize = 1 << 20;

/// Says where the damage in the newest journal was, from before its removal until the cut is
/// decided: the length of the batches before it, u64, and the sequence number after them, u64.
const CUT_FILE: &str = "cut-at";

/// Drops what is damaged in the engine in `folder`. Returns the folder of the result: the same one,
/// or one beside it. Can be repeated after a crash.
pub(crate) fn salvage(
    folder: &Path,
    keyspaces: &[Keyspace],
    config: &FjallConfig,
) -> Result<PathBuf, OpenError> {
    let io_error = |error| OpenError::from_io(folder, error);
    let open = || open_database(folder, keyspaces, config).map_err(|it| open_error(folder, it));
    check_table_lists(folder)?;
    if let Some(newest) = mend_journals(folder).map_err(io_error)? {
        let (db, opened) = open()?;
        let flushed = (opened.iter()).filter_map(|(_, it)| it.tree.get_highest_persisted_seqno());
        let can_cut = flushed.max() < Some(newest.whole.next_seqno);
        drop((opened, db));
        if can_cut {
            cut(&newest).map_err(io_error)?;
        }
    }
    remove_if_present(&folder.join(CUT_FILE))
        .and_then(|()| sync_folder(folder))
        .map_err(io_error)?;
    let (_db, opened) = open()?;
    let mut last_keys = Vec::new();
    for (_, rows) in &opened {
        let damaged = damaged_tables(rows).map_err(io_error)?.into_iter();
        let mut keys: Vec<_> = damaged
            .inspect(|it| tracing::warn!(table = %it.path.display(), "dropping the unreadable rows of a table"))
            .map(|table| table.last_key)
            .collect();
        keys.sort();
        keys.dedup();
        last_keys.push(keys);
    }
    if last_keys.iter().all(Vec::is_empty) {
        remove_if_present(&folder.join(REQUEST_FILE)).map_err(io_error)?;
        return Ok(folder.to_owned());
    }
    let copy = folder.with_extension("copy");
    remove_if_present(&copy).map_err(io_error)?;
    let target = Disk::open(&copy, keyspaces, config)?;
    copy_readable(&opened, &last_keys, &target)
        .map_err(|error| OpenError::from_io(&copy, io::Error::other(error)))?;
    Ok(copy)
}

/// Removes the broken batches of all journals. If only the newest journal was damaged, returns it
/// as it was found at the first attempt.
pub(super) fn mend_journals(folder: &Path) -> io::Result<Option<Scanned>> {
    let mut journals = scan(folder, Mark::read(folder)?)?;
    let cut_file = folder.join(CUT_FILE);
    if let Some((newest, older)) = journals.split_last()
        && newest.is_damaged
        && older.iter().all(|one| !one.is_damaged)
        && !cut_file.try_exists()?
    {
        let place = [newest.whole.len, newest.whole.next_seqno].map(u64::to_le_bytes);
        write_durably(&cut_file, place.as_flattened())?;
    }
    note_short(&journals)?;
    for journal in &journals {
        if journal.is_damaged {
            remove_broken_batches(journal)?;
        } else {
            truncate(journal)?;
        }
    }
    let mark = MarkFile::open(folder)?;
    mark.write(Mark::default())?;
    mark.sync();
    let place = read_if_present(&cut_file)?.unwrap_or_default();
    Ok(journals.pop().and_then(|mut newest| {
        let (len, next_seqno) = place.split_first_chunk()?;
        newest.whole.len = u64::from_le_bytes(*len);
        newest.whole.next_seqno = u64::from_le_bytes(*next_seqno.first_chunk()?);
        Some(newest)
    }))
}

fn remove_broken_batches(journal: &Scanned) -> io::Result<()> {
    let bytes = read_if_present(&journal.path)?.unwrap_or_default();
    let (before, rest) = bytes.split_at(bytes.len().min(journal.whole.len as usize));
    let after = longest_run(rest, journal.whole.next_seqno)?;
    let new = journal.path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(before)?;
    file.write_all(after)?;
    file.sync_all()?;
    fs::rename(new, &journal.path)?;
    tracing::warn!(
        journal = %journal.path.display(),
        at_byte = before.len(),
        "dropped the damaged writes of a journal"
    );
    journal.path.parent().map_or(Ok(()), sync_folder)
}

/// The longest sequence of whole batches in `bytes` whose numbers are at least `seqno_min`. Shorter
/// ones are dropped, because the payload of a message can look like a batch.
fn longest_run(mut bytes: &[u8], seqno_min: u64) -> io::Result<&[u8]> {
    let mut longest: &[u8] = &[];
    while let Some(end) = bytes.windows(TRAILER.len()).position(|it| it == TRAILER) {
        bytes = &bytes[end + TRAILER.len()..];
        if batch(&mut &*bytes, &mut 0)?.is_some_and(|seqno| seqno >= seqno_min) {
            let (run, rest) = bytes.split_at(whole_batches(bytes)?.len as usize);
            if run.len() > longest.len() {
                longest = run;
            }
            bytes = rest;
        }
    }
    Ok(longest)
}

fn cut(journal: &Scanned) -> io::Result<()> {
    tracing::warn!(
        journal = %journal.path.display(),
        "dropped all later writes as well, so that the data is as it was before the damaged write"
    );
    truncate(journal)
}

fn truncate(journal: &Scanned) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(&journal.path)?;
    file.set_len(journal.whole.len)?;
    file.sync_all()
}

/// Copies all readable rows. `last_keys` has the last key of each damaged table, by keyspace.
fn copy_readable(
    from: &OpenedTables,
    last_keys: &[Vec<UserKey>],
    to: &Disk,
) -> Result<(), StorageError> {
    for ((keyspace, rows), last_keys) in from.iter().zip(last_keys) {
        let mut start = Bound::Unbounded;
        let ends = last_keys.iter().cloned().map(Bound::Included);
        for end in ends.chain([Bound::Unbounded]) {
            let part = || {
                rows.range::<UserKey, _>((start.clone(), end.clone()))
                    .map(fjall::Guard::into_inner)
            };
            // A read cannot pass a damaged block, so the rows after it are read backwards.
            if !copy_until_damage(part(), *keyspace, to)? {
                copy_until_damage(part().rev(), *keyspace, to)?;
            }
            if let Bound::Included(key) = end {
                start = Bound::Excluded(key);
            }
        }
    }
    to.sync()
}

/// Returns whether all rows could be read. Fails on an error that is no damage, because the rows
/// may be readable at the next attempt.
pub(super) fn copy_until_damage(
    rows: impl Iterator<Item = fjall::Result<KvPair>>,
    keyspace: Keyspace,
    to: &Disk,
) -> Result<bool, StorageError> {
    let mut batch = WriteBatch::new();
    for row in rows {
        let (key, value) = match row {
            Ok(row) => row,
            Err(error) if is_damage(&error) => return to.write(batch).map(|()| false),
            Err(error) => return Err(engine_error(error)),
        };
        batch.put(keyspace, key, value);
        if batch.bytes() >= BATCH_BYTES {
            to.write(std::mem::take(&mut batch))?;
        }
    }
    to.write(batch).map(|()| true)
}
