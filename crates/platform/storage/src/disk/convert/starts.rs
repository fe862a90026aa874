//! Finds a [mark](crate::disk::mark) that a program without marks has left behind.

use std::{fs, io, path::Path};

use crate::{
    Manifest,
    disk::mark::MARK_FILE,
    folder::{read_if_present, remove_if_present, sync_folder, write_durably},
    manifest::MANIFEST_FILE,
    store::ENGINE_FOLDER,
};

/// Has the number of the last start at which a program with marks used the engine.
const STARTED_FILE: &str = "started";

/// Notes that this program uses the engine in `folder` at the node's start number `start`.
pub(crate) fn note_start(folder: &Path, start: u64) -> io::Result<()> {
    let (path, start) = (folder.join(STARTED_FILE), start.to_le_bytes());
    if read_if_present(&path)?.is_some_and(|noted| noted == start) {
        return Ok(());
    }
    write_durably(&path, &start)
}

/// Removes the mark unless the node's start number `last` was noted. A program without marks counts its
/// starts too, and leaves the mark behind, so that its synced writes would count as unsynced.
fn drop_outdated_mark(folder: &Path, last: u64) -> io::Result<()> {
    let noted = read_if_present(&folder.join(STARTED_FILE))?.unwrap_or_default();
    if noted.first_chunk().copied().map(u64::from_le_bytes) >= Some(last) {
        return Ok(());
    }
    remove_if_present(&folder.join(MARK_FILE))?;
    sync_folder(folder)
}

/// Notes the next start in the engine of a locked data folder. Call it before the manifest counts
/// that start, so that neither a crash nor a refusal looks like a start of a program without marks.
pub(crate) fn announce_start(folder: &Path) -> io::Result<()> {
    let text = fs::read(folder.join(MANIFEST_FILE)).unwrap_or_default();
    let Ok(manifest) = Manifest::parse(&text) else {
        return Ok(()); // the next step reports the manifest
    };
    let engine = folder.join(ENGINE_FOLDER);
    drop_outdated_mark(&engine, manifest.incarnation)?;
    note_start(&engine, manifest.incarnation.saturating_add(1))
}
