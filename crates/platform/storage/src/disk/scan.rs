//! Examines the journals before the engine opens, and tells a torn end from damage.
//!
//! After a power cut, any part of the writes since the last sync may be missing. They were never
//! reported as durable, so the journal is cut before the first batch that is not whole. The same
//! cut in synced batches would lose acknowledged writes. These batches are known to be synced:
//!
//! | Journal | Synced |
//! |---|---|
//! | an older one | all of it: the engine syncs a journal before it creates the next one |
//! | an older one that a failed write ends | all before that write, which was the engine's last |
//! | the newest one | up to the [`Mark`] |
//! | the newest one, of a program without marks | a batch whose error no lost write explains |

use std::{
    fs::{File, OpenOptions},
    io::{self, BufReader, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use super::{
    mark::Mark,
    numbered::Numbered,
    tail::{TRAILER, Whole, whole_batches},
};
use crate::{OpenError, damage, folder::write_durably};

/// The engine begins the next journal only after it has written more bytes than this to a journal.
pub(super) const FULL_BYTES: u64 = 64_000_000;

/// A file with this extension beside an older journal says that it is short for a known reason.
const SHORT_EXTENSION: &str = "short";

/// The smallest unit that a disk writes as a whole.
const SECTOR_BYTES: u64 = 512;

/// Zeros at the end of a sector from which they are taken for a lost write, not for data.
const LOST_BYTES_MIN: usize = 32;

/// Bytes of a broken batch that are loaded to judge it. A longer one counts as torn.
const EXAMINED_BYTES_MAX: u64 = 32 << 20;

/// Bytes after the error in a broken batch in which the end of a batch is looked for.
const FOLLOWING_BYTES: u64 = 1 << 20;

/// Bytes that are read at once.
const READ_BYTES: usize = 64 << 10;

/// The state of a journal.
pub(super) struct Scanned {
    pub(super) path: PathBuf,
    pub(super) whole: Whole,
    /// Whether synced batches follow the whole ones, or should.
    pub(super) is_damaged: bool,
}

/// Removes the torn ends of the journals of the engine in `folder`, and returns the sequence number
/// after the last batch of the newest one. If a journal is damaged, fails and changes nothing.
pub(super) fn prepare(folder: &Path) -> Result<u64, OpenError> {
    let io_error = |error| OpenError::from_io(folder, error);
    let mark = Mark::read(folder).map_err(io_error)?;
    let journals = scan(folder, mark).map_err(io_error)?;
    if let Some(Scanned { path, whole, .. }) = journals.iter().find(|one| one.is_damaged) {
        return Err(damage::error(format!(
            "the journal {} cannot be read from byte {} on, although that part was synced to disk",
            path.display(),
            whole.len
        )));
    }
    note_short(&journals).map_err(io_error)?;
    for journal in &journals {
        remove_torn_end(journal, mark.is_some())
            .map_err(|error| OpenError::from_io(&journal.path, error))?;
    }
    Ok(journals.last().map_or(0, |newest| newest.whole.next_seqno))
}

/// Notes the older journals whose whole batches do not fill them, so that later scans accept that.
pub(super) fn note_short(journals: &[Scanned]) -> io::Result<()> {
    let older = journals.iter().rev().skip(1);
    for journal in older.filter(|one| one.whole.len <= FULL_BYTES) {
        write_durably(&journal.path.with_extension(SHORT_EXTENSION), &[])?;
    }
    Ok(())
}

/// Examines all journals, the oldest first. Changes nothing.
pub(super) fn scan(folder: &Path, mark: Option<Mark>) -> io::Result<Vec<Scanned>> {
    let journals = Numbered::journals(folder);
    let numbers = match journals.numbers() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        numbers => numbers?,
    };
    let newest = numbers.last().copied();
    let mut scanned = Vec::new();
    let mut has_later_batch = false;
    for number in numbers.into_iter().rev() {
        let path = journals.path(number);
        let file = File::open(&path)?;
        let whole = whole_batches(BufReader::with_capacity(READ_BYTES, &file))?;
        let is_damaged = match mark {
            Some(mark) if mark.journal == number && whole.next_seqno < mark.next_seqno => true,
            Some(_) if Some(number) == newest => false,
            None if Some(number) == newest => !may_be_torn(&file, whole)?,
            // The engine may begin the next journal after a write has failed, as on a full disk.
            _ if !has_later_batch && whole.len + whole.examined > FULL_BYTES => {
                !may_be_torn(&file, whole)?
            }
            _ if has_data_after(&file, whole.len)? => true,
            // A program without marks removed such a failed write without a note.
            None => false,
            Some(_) => {
                whole.len <= FULL_BYTES && !path.with_extension(SHORT_EXTENSION).try_exists()?
            }
        };
        has_later_batch |= whole.len > 0;
        scanned.push(Scanned {
            path,
            whole,
            is_damaged,
        });
    }
    scanned.reverse();
    // The engine removes a journal only after it has created the next one.
    let missing = mark.filter(|mark| mark.next_seqno > 0 && Some(mark.journal) > newest);
    scanned.extend(missing.map(|mark| Scanned {
        path: journals.path(mark.journal),
        whole: Whole::default(),
        is_damaged: true,
    }));
    Ok(scanned)
}

fn remove_torn_end(journal: &Scanned, has_mark: bool) -> io::Result<()> {
    let Scanned { path, whole, .. } = journal;
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    if file.metadata()?.len() == whole.len {
        return Ok(());
    }
    if has_data_after(&file, whole.len)? {
        let (journal, kept_bytes) = (path.display(), whole.len);
        if has_mark {
            tracing::info!(%journal, kept_bytes, "removed the end of the journal, which a crash interrupted before it was synced");
        } else {
            tracing::warn!(
                %journal,
                kept_bytes,
                "removed the end of the journal, which looks like a write that a crash interrupted; the earlier \
                 version that wrote it did not record its syncs, so if there was no crash, the disk has lost data"
            );
        }
    }
    file.set_len(whole.len)?;
    file.sync_all()
}

/// Whether any byte from `offset` on is not zero. A new journal is a hole of 64 MiB, which is skipped: reading it would
/// take more processor time than the rest of a start.
fn has_data_after(mut file: &File, mut offset: u64) -> io::Result<bool> {
    let (zeros, mut piece) = (vec![0; READ_BYTES], vec![0; READ_BYTES]);
    loop {
        offset = match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(offset)) {
            Ok(data) => data,
            Err(rustix::io::Errno::NXIO) => return Ok(false),
            // Not every file system can find holes.
            Err(_) => file.seek(SeekFrom::Start(offset))?,
        };
        match file.read(&mut piece)? {
            0 => return Ok(false),
            len if piece[..len] != zeros[..len] => return Ok(true),
            len => offset += len as u64,
        }
    }
}

/// Whether a lost write can explain the error after the whole batches. Lost writes leave a short
/// file, or zeros up to the end of a sector. In doubt, the batch counts as torn.
fn may_be_torn(mut file: &File, whole: Whole) -> io::Result<bool> {
    if whole.examined > EXAMINED_BYTES_MAX {
        return Ok(true);
    }
    let mut rest = Vec::new();
    file.seek(SeekFrom::Start(whole.len))?;
    (file.take(whole.examined + FOLLOWING_BYTES)).read_to_end(&mut rest)?;
    let examined = whole.examined as usize;
    let last_examined = rest.get(examined.saturating_sub(1));
    if last_examined.is_none_or(|byte| *byte == 0) {
        return Ok(true);
    }
    let first_end = (SECTOR_BYTES - whole.len % SECTOR_BYTES) as usize;
    let ends = (first_end..=rest.len()).step_by(SECTOR_BYTES as usize);
    let has_lost_sector = ends
        .filter_map(|end| Some(end.checked_sub(LOST_BYTES_MIN)?..end))
        .take_while(|tail| tail.start < examined)
        .any(|tail| rest[tail].iter().all(|byte| *byte == 0));
    // Bytes in which no batch ends were never a complete write.
    let has_end = rest.windows(TRAILER.len()).any(|bytes| bytes == TRAILER);
    Ok(has_lost_sector || !has_end)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn data_is_seen_behind_holes_and_written_zeros() {
        const MIB: u64 = 1 << 20;
        let file = tempfile::tempfile().unwrap();
        file.set_len(8 * MIB).unwrap();
        let has_data = |offset| has_data_after(&file, offset).unwrap();
        assert!(!has_data(0));
        file.write_all_at(&vec![0; 3 * READ_BYTES], MIB).unwrap();
        assert!(!has_data(0));
        let at = 5 * MIB + 7;
        file.write_all_at(&[1], at).unwrap();
        assert!(has_data(0) && has_data(MIB + 1) && has_data(at));
        assert!(!has_data(at + 1) && !has_data(8 * MIB));
    }
}
