//! Reads the batches of a journal, up to the first one that is not whole.
//!
//! ```text
//! start  1, item count u32, sequence number u64
//! item   2, value type u8, compression u8, keyspace u64, key length u16, value length u32,
//!        length on disk u32, key, value on disk
//! end    3, xxh3 of all items and clears u64, "FJL" 3
//! clear  4, keyspace u64
//! ```
//!
//! The checksum does not cover the sequence number, and the engine ignores a batch whose number is
//! too low. Numbers ascend within a journal, so a batch that is out of order is not whole either.

use std::io::{self, Read};

use xxhash_rust::xxh3::Xxh3;

/// The last bytes of each batch.
pub(super) const TRAILER: [u8; 4] = *b"FJL\x03";

/// Bytes of an item before its key, without the tag.
const ITEM_HEAD_BYTES: usize = 20;

/// The whole batches at the start of a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Whole {
    /// Their length in bytes.
    pub(crate) len: u64,
    /// The sequence number after that of the last one; 0 if there is none.
    pub(super) next_seqno: u64,
    /// Bytes after them that were read until an error showed.
    pub(super) examined: u64,
}

/// Reads all batches before the first one that is not whole.
pub(crate) fn whole_batches(mut journal: impl Read) -> io::Result<Whole> {
    let (mut whole, mut without_last) = (Whole::default(), Whole::default());
    let mut read = 0;
    while let Some(seqno) = batch(&mut journal, &mut read)? {
        if seqno < whole.next_seqno {
            if seqno >= without_last.next_seqno.max(1) {
                whole = without_last; // this number is in order, so the one before it is too high
            }
            break;
        }
        without_last = whole;
        (whole.len, whole.next_seqno) = (read, seqno.saturating_add(1));
    }
    whole.examined = read - whole.len;
    Ok(whole)
}

/// Reads a batch and returns its sequence number; `None` if it is invalid or incomplete. Adds the
/// number of bytes that it asked for to `bytes`.
pub(super) fn batch(journal: &mut impl Read, bytes: &mut u64) -> io::Result<Option<u64>> {
    match entries(journal, bytes) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read,
    }
}

fn entries(journal: &mut impl Read, bytes: &mut u64) -> io::Result<Option<u64>> {
    if array(journal, bytes)? != [1] {
        return Ok(None);
    }
    let items = u32::from_le_bytes(array(journal, bytes)?);
    let seqno = u64::from_le_bytes(array(journal, bytes)?);
    let mut checksum = Xxh3::new();
    for _ in 0..items {
        let tag: [u8; 1] = array(journal, bytes)?;
        checksum.update(&tag);
        let body_len = match tag[0] {
            2 => {
                let head: [u8; ITEM_HEAD_BYTES] = array(journal, bytes)?;
                checksum.update(&head);
                let key_len = u16::from_le_bytes([head[10], head[11]]);
                let value_len = u32::from_le_bytes([head[16], head[17], head[18], head[19]]);
                u64::from(key_len) + u64::from(value_len)
            }
            4 => 8,
            _ => return Ok(None),
        };
        *bytes += body_len;
        skim(journal, body_len, &mut checksum)?;
    }
    if array(journal, bytes)? != [3] {
        return Ok(None);
    }
    let stored = u64::from_le_bytes(array(journal, bytes)?);
    let is_whole = array(journal, bytes)? == TRAILER && stored == checksum.digest();
    Ok(is_whole.then_some(seqno))
}

fn array<const N: usize>(journal: &mut impl Read, bytes: &mut u64) -> io::Result<[u8; N]> {
    let mut array = [0; N];
    *bytes += N as u64;
    journal.read_exact(&mut array)?;
    Ok(array)
}

/// Reads `len` bytes in small pieces, because a damaged length may have any value.
fn skim(journal: &mut impl Read, mut len: u64, checksum: &mut Xxh3) -> io::Result<()> {
    let mut piece = [0; 4096];
    while len > 0 {
        let piece = &mut piece[..len.min(4096) as usize];
        journal.read_exact(piece)?;
        checksum.update(piece);
        len -= piece.len() as u64;
    }
    Ok(())
}
