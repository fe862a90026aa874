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

/// A node ends a backup after a minute without a request.
const PING_EVERY: Duration = Duration::from_secs(10);

/// The time that a dropped upload has to abort itself. A node that stops waits for that.
const ABORT_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct MultipartUpload {
    bucket: Bucket,
    key: Path,
    id: String,
    /// The next part. All parts but the last have one size, which R2 requires.
    part: Vec<u8>,
    parts: Vec<PartId>,
    bytes: u64,
    ping: Box<dyn Fn()>,
    pinged_at: Cell<Instant>,
    is_complete: bool,
}

impl Bucket {
    /// Sends a part of the real size, which a proxy or a quota may refuse, and aborts the upload.
    pub(crate) fn try_upload(&self, name: &str) -> Result<(), Error> {
        let (upload, bytes) = (self.upload(name)?, self.0.part_bytes);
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
        let id = self.call(SHORT, &|| {}, || self.0.client.create_multipart(&key));
        Ok(MultipartUpload {
            id: id.map_err(|error| error.during(format_args!("begin the upload of {name}")))?,
            bucket: self.clone(),
            key,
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
        let part_bytes = self.bucket.0.part_bytes;
        if self.part.len() == part_bytes {
            self.send_part()?;
        }
        let room = part_bytes - self.part.len();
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
