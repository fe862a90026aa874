//! A multipart upload. S3 shows the object only when the upload is completed.

use std::cell::Cell;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use object_store::PutPayload;
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;

use super::{Bucket, LONG, Patience, SHORT};
use crate::error::{Error, ErrorKind};
use crate::names::Entry;
use crate::store::Upload;

/// The limit of S3.
const PARTS_MAX: usize = 10_000;

/// The range from which the size of parts is chosen. One part is in memory.
const PART_BYTES_MIN: u64 = 16 << 20;
const PART_BYTES_MAX: u64 = 1 << 30;

/// The data on disk fills at most this many parts. The others are for what the disk has compressed, or other nodes store.
const PARTS_PLANNED: u64 = 2_500;

/// If these many parts are not enough, the size doubles after every [`PARTS_PER_DOUBLING`] further ones. That is the last
/// resort, because R2 requires one size for all parts but the last.
const PARTS_OF_ONE_SIZE: usize = 9_000;
const PARTS_PER_DOUBLING: usize = 100;

/// A node ends a backup after a minute without a request.
const PING_EVERY: Duration = Duration::from_secs(10);

/// The time that a dropped upload has to abort itself. A node that stops waits for that.
const ABORT_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct MultipartUpload {
    bucket: Bucket,
    key: Path,
    id: String,
    first_part_bytes: u64,
    /// The next part.
    part: Vec<u8>,
    parts: Vec<PartId>,
    bytes: u64,
    ping: Box<dyn Fn()>,
    pinged_at: Cell<Instant>,
    is_complete: bool,
}

fn planned_part_bytes(disk_bytes: u64) -> u64 {
    let bytes = (disk_bytes / PARTS_PLANNED).next_multiple_of(1 << 20);
    bytes.clamp(PART_BYTES_MIN, PART_BYTES_MAX)
}

fn bytes_of_part(index: usize, first_part_bytes: u64) -> usize {
    let beyond = index.checked_sub(PARTS_OF_ONE_SIZE);
    let doublings = beyond.map_or(0, |parts| 1 + parts / PARTS_PER_DOUBLING);
    (first_part_bytes << doublings).min(PART_BYTES_MAX) as usize
}

impl Bucket {
    /// Sends a part of the real size, which a proxy or a quota may refuse, and aborts the upload.
    pub(crate) fn try_upload(&self, name: &str, disk_bytes: u64) -> Result<(), Error> {
        let mut upload = self.upload(name)?;
        upload.prepare_for(disk_bytes);
        let bytes = upload.first_part_bytes as usize;
        let part = PutPayload::from(vec![0_u8; bytes]);
        let request = || {
            self.0
                .client
                .put_part(&upload.key, &upload.id, 0, part.clone())
        };
        let patience = Patience {
            attempt: LONG.attempt,
            ..SHORT
        };
        self.call(patience, &|| {}, request)
            .map_err(|error| error.during(format_args!("upload a part of {} MiB", bytes >> 20)))?;
        self.abort(name, &upload.id)
    }

    pub(crate) fn upload(&self, name: &str) -> Result<MultipartUpload, Error> {
        let key = self.key(name)?;
        let id = self.call(SHORT, &|| {}, || {
            self.0.encrypting_client.create_multipart(&key)
        });
        let id = id.map_err(|mut error| {
            if error.is_denied {
                error.message +=
                    ", and whether the bucket's policy demands backup.server_side_encryption";
            }
            error
        });
        Ok(MultipartUpload {
            id: id.map_err(|error| error.during(format_args!("begin the upload of {name}")))?,
            bucket: self.clone(),
            key,
            first_part_bytes: self.0.part_bytes.unwrap_or(PART_BYTES_MIN),
            part: Vec::new(),
            parts: Vec::new(),
            bytes: 0,
            ping: Box::new(|| {}),
            pinged_at: Cell::new(Instant::now()),
            is_complete: false,
        })
    }
}

impl MultipartUpload {
    fn keep_alive(&self) {
        if self.pinged_at.get().elapsed() >= PING_EVERY {
            (self.ping)();
            self.pinged_at.set(Instant::now());
        }
    }

    fn room(&self) -> usize {
        bytes_of_part(self.parts.len(), self.first_part_bytes) - self.part.len()
    }

    fn send_part(&mut self) -> Result<(), Error> {
        let (client, index) = (&self.bucket.0.client, self.parts.len());
        if index == PARTS_MAX {
            return Err(Error::config(format!(
                "S3 allows only {PARTS_MAX} parts for one object; raise backup.part_bytes"
            )));
        }
        self.bytes += self.part.len() as u64;
        let part = PutPayload::from(std::mem::take(&mut self.part));
        let request = || client.put_part(&self.key, &self.id, index, part.clone());
        let sent = self.bucket.call(LONG, &|| self.keep_alive(), request);
        self.parts
            .push(sent.map_err(|error| error.during(format_args!("upload part {}", index + 1)))?);
        Ok(())
    }
}

impl Write for MultipartUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.room() == 0 {
            self.send_part()?;
        }
        let room = self.room();
        self.part.reserve_exact(room);
        self.part.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for MultipartUpload {
    fn id(&self) -> &str {
        &self.id
    }

    fn prepare_for(&mut self, disk_bytes: u64) {
        let configured = self.bucket.0.part_bytes;
        self.first_part_bytes = configured.unwrap_or_else(|| planned_part_bytes(disk_bytes));
    }

    fn keep_alive_by(&mut self, ping: Box<dyn Fn()>) {
        self.ping = ping;
    }

    fn finish(mut self: Box<Self>) -> Result<(), Error> {
        self.send_part()?;
        let (bucket, on_tick, attempts) = (&self.bucket, || self.keep_alive(), Cell::new(0));
        let client = &bucket.0.client;
        let completed = bucket.call(LONG, &on_tick, || {
            attempts.set(attempts.get() + 1);
            client.complete_multipart(&self.key, &self.id, self.parts.clone())
        });
        if let Err(error) = completed {
            // If the answer to an earlier attempt was lost, the server no longer knows the upload.
            let name = self.key.filename().unwrap_or_default();
            let is_it = |entry: &Entry| entry.name == name && entry.bytes == self.bytes;
            let may_be_done = error.kind == ErrorKind::Missing && attempts.get() > 1;
            if !(may_be_done && bucket.list(name).is_ok_and(|found| found.iter().any(is_it))) {
                return Err(error.during("complete the upload"));
            }
        }
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for MultipartUpload {
    fn drop(&mut self) {
        if !self.is_complete {
            // If this fails, the next scheduled backup or a lifecycle rule deletes the parts.
            let abort = self.bucket.0.client.abort_multipart(&self.key, &self.id);
            let _ = self.bucket.wait(abort, ABORT_WITHIN, &|| true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn bytes_in(parts: usize, disk_bytes: u64) -> u64 {
        let first = planned_part_bytes(disk_bytes);
        (0..parts).map(|it| bytes_of_part(it, first) as u64).sum()
    }

    #[test]
    fn the_parts_hold_a_backup_that_is_far_larger_than_the_data_on_disk() {
        assert_eq!(planned_part_bytes(30 * GIB), PART_BYTES_MIN);
        for disk_bytes in [40 * GIB, 200 * GIB, 2_000 * GIB] {
            assert!(bytes_in(PARTS_OF_ONE_SIZE, disk_bytes) > 3 * disk_bytes);
        }
        // A node of 0.5.0 does not tell the size.
        assert!(bytes_in(PARTS_MAX, 0) > 700 * GIB);
    }
}
