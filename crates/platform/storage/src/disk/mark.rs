//! The mark: a small file that says how much of the newest journal was synced.
//!
//! It is written after each sync of the journal and before that sync is reported, so it never claims
//! too much, and after `kill -9` it covers what was acknowledged. It is synced about once a second,
//! so after a power cut it may claim less. Because it is not in the journal, it also reveals a
//! journal that was truncated, overwritten with zeros or removed.
//!
//! ```text
//! journal number u64, sequence number u64, xxh3 of both u64
//! ```

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use xxhash_rust::xxh3::xxh3_64;

use crate::folder::{read_if_present, sync_folder};

pub(super) const MARK_FILE: &str = "synced";

/// A position up to which the journal was synced. The default claims nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    /// Number of the journal.
    pub(super) journal: u64,
    /// That journal has a synced batch with at least the sequence number before this one; 0 if no
    /// such batch is known.
    pub(super) next_seqno: u64,
}

impl Mark {
    /// The mark of the engine in `folder`; `None` if a program without marks wrote the engine, or
    /// if the mark itself is torn or damaged.
    pub(super) fn read(folder: &Path) -> io::Result<Option<Self>> {
        let bytes = read_if_present(&folder.join(MARK_FILE))?;
        Ok(bytes.and_then(|bytes| Self::decode(&bytes)))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (journal, rest) = bytes.split_first_chunk()?;
        let mark = Self {
            journal: u64::from_le_bytes(*journal),
            next_seqno: u64::from_le_bytes(*rest.first_chunk()?),
        };
        bytes.starts_with(&mark.encode()).then_some(mark)
    }

    fn encode(self) -> [u8; 24] {
        let mut bytes = [0; 24];
        bytes[..8].copy_from_slice(&self.journal.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.next_seqno.to_le_bytes());
        let checksum = xxh3_64(&bytes[..16]);
        bytes[16..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }
}

/// The open file of the mark.
pub(super) struct MarkFile {
    file: File,
    is_unsynced: AtomicBool,
}

impl MarkFile {
    /// Opens the mark of the engine in `folder`, or creates it durably.
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        let path = folder.join(MARK_FILE);
        let mut options = OpenOptions::new();
        let file = options
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        sync_folder(folder)?;
        Ok(Self {
            file,
            is_unsynced: AtomicBool::new(false),
        })
    }

    /// Replaces the mark, without waiting for the disk.
    pub(super) fn write(&self, mark: Mark) -> io::Result<()> {
        self.file.write_all_at(&mark.encode(), 0)?;
        self.is_unsynced.store(true, Ordering::Release);
        Ok(())
    }

    /// Makes the mark durable if it has changed. After a failure, an older mark stays valid.
    pub(super) fn sync(&self) {
        if self.is_unsynced.swap(false, Ordering::AcqRel)
            && let Err(error) = self.file.sync_data()
        {
            tracing::warn!(%error, "could not sync the file that says how much of the journal is on disk");
        }
    }
}
