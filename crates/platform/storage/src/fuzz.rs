//! Checks for the fuzz targets: properties that must hold for any input.

use crate::Manifest;
use crate::disk::whole_batches;

/// Checks that a manifest which can be read is the same after writing it.
pub fn check_manifest(text: &[u8]) {
    if let Ok(manifest) = Manifest::parse(text) {
        let again = serde_json::to_vec(&manifest).expect("a manifest can be serialized");
        assert_eq!(
            Manifest::parse(&again).expect("a written manifest can be read"),
            manifest
        );
    }
}

/// Checks that the valid part of a journal is valid as a whole.
pub fn check_journal(journal: &[u8]) {
    let kept = whole_batches(journal).expect("reading memory does not fail");
    let again = whole_batches(&journal[..kept.len as usize]).expect("reading memory does not fail");
    assert_eq!(again.len, kept.len);
}
