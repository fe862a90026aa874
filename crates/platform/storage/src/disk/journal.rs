//! Syncs the journal without holding the engine's journal lock.
//!
//! Why this is sufficient: `fjall` only writes to the journal with the highest number. Before it
//! starts a new one, it syncs the old file, creates the new one and syncs the folder, all under the
//! journal lock. So when `persist(Buffer)` has returned, every earlier byte is either in an older
//! journal, which is synced, or in the newest one, which is synced here. Syncing a file covers all
//! writes, whichever handle they used.

use std::{
    fs::File,
    io::{self, BufReader, Seek as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{
    mark::{Mark, MarkFile},
    numbered::Numbered,
    tail,
};

/// The length with which the engine creates a journal. The first flush after 64,000,000 bytes replaces it.
pub(super) const NEW_JOURNAL_BYTES: u64 = 64 * 1024 * 1024;

pub(super) struct JournalSync {
    journals: Numbered,
    active: Mutex<Option<Active>>,
    mark: Arc<MarkFile>,
}

/// The newest journal.
struct Active {
    number: u64,
    /// Kept open while it is the newest: the system reports a failed write only to handles that
    /// were open at that time.
    file: File,
    /// Until it has a batch, the last batch is in an older journal, which the engine may remove.
    has_batch: bool,
}

impl JournalSync {
    /// For the engine in `folder`.
    pub(super) fn new(folder: &Path, mark: Arc<MarkFile>) -> Self {
        Self {
            journals: Numbered::journals(folder),
            active: Mutex::new(None),
            mark,
        }
    }

    /// Syncs the journal and moves the mark. The engine must have written a batch to the file whose
    /// sequence number is at least `next_seqno - 1`, unless `next_seqno` is 0.
    pub(super) fn sync(&self, next_seqno: u64) -> io::Result<()> {
        let mut kept = self.active.lock();
        let mut active = match kept.take() {
            Some(active) if self.is_newest(active.number, &active.file)? => active,
            _ => {
                let (number, path) = newest(&self.journals)?.ok_or_else(|| {
                    io::Error::new(io::ErrorKind::NotFound, "there is no journal file")
                })?;
                Active {
                    number,
                    file: File::open(path)?,
                    has_batch: false,
                }
            }
        };
        if !active.has_batch {
            active.file.rewind()?;
            active.has_batch = tail::batch(&mut BufReader::new(&active.file), &mut 0)?.is_some();
        }
        active.file.sync_data()?;
        self.mark.write(Mark {
            journal: active.number,
            next_seqno: if active.has_batch { next_seqno } else { 0 },
        })?;
        *kept = Some(active);
        Ok(())
    }

    /// Closes the journal if the engine has removed it, which frees its space. The next sync would do that too, but
    /// none may come while a full disk stops all writes.
    pub(super) fn close_removed(&self) {
        let is_removed =
            |active: &mut Active| active.file.metadata().is_ok_and(|it| it.nlink() == 0);
        let mut kept = self.active.lock();
        kept.take_if(is_removed);
    }

    /// Whether no newer journal exists. Journals are removed oldest first, so if this one still has
    /// a name and a newer one exists, the next number exists.
    fn is_newest(&self, number: u64, file: &File) -> io::Result<bool> {
        let next = self.journals.path(number + 1);
        Ok(!next.try_exists()? && file.metadata()?.nlink() > 0)
    }
}

/// The journal with the highest number in `folder`, which is the one being written.
pub(super) fn active_journal(folder: &Path) -> io::Result<Option<(u64, PathBuf)>> {
    newest(&Numbered::journals(folder))
}

fn newest(journals: &Numbered) -> io::Result<Option<(u64, PathBuf)>> {
    let numbers = journals.numbers()?;
    Ok(numbers
        .last()
        .map(|number| (*number, journals.path(*number))))
}
