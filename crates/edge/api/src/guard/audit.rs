//! The audit log: a record of each change, and of denied requests up to a limit, in the node's log, in the registry and
//! optionally in a file.

mod record;

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use bifrust_management::audit::records::AuditRecords;
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use tokio::sync::mpsc;

pub(super) use self::record::Record;
use self::record::{Kept, now};
use super::denials::Denials;
use super::identity::LOGIN_PATH;
use crate::problem::Problem;

/// Maximum number of records that wait for the file. While the queue is full, changes are refused.
const QUEUE: usize = 1024;

/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);

/// The time for which the limits of [`Denials`] apply.
const PERIOD: Duration = Duration::from_secs(10);

/// Room for one record in the queue of the file.
type Place = mpsc::OwnedPermit<Vec<u8>>;

/// The audit log. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Audit {
    /// The queue of the file, if there is a file.
    file: Option<mpsc::Sender<Vec<u8>>>,
    denials: Arc<Mutex<Denials>>,
    records: AuditRecords,
}

impl Audit {
    /// Checks that the file can be written, and starts the thread that appends to it. The thread ends with the last clone.
    pub(crate) fn start(file: Option<&Path>, records: AuditRecords) -> io::Result<Self> {
        let without_file = Self {
            records,
            ..Self::default()
        };
        let Some(path) = file.map(PathBuf::from) else {
            return Ok(without_file);
        };
        open(&path)?;
        let (send, records) = mpsc::channel(QUEUE);
        bifrust_threads::Thread::job("audit", move |_| append_all(&path, records))?.detach();
        Ok(Self {
            file: Some(send),
            ..without_file
        })
    }

    pub(super) fn reserve(&self) -> Result<Option<Place>, Problem> {
        let place = self.file.clone().map(mpsc::Sender::try_reserve_owned);
        place.transpose().map_err(|_| {
            Problem::unavailable(
                "changes are refused until api.audit_file can be written again; the node's log has the reason",
            )
        })
    }

    fn denials(&self) -> MutexGuard<'_, Denials> {
        self.denials.lock()
    }

    /// Ends one period after the other, for ever.
    pub(crate) async fn keep_periods(self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            self.end_period();
        }
    }

    /// Says how many denied requests were left out, and lets their holders have lines again.
    pub(crate) fn end_period(&self) {
        let denials = std::mem::take(&mut *self.denials());
        for (of, left_out) in denials.left_out() {
            tracing::info!(target: "bifrust::audit", of, left_out, "logins or denied API requests were left out of the log");
            // The rest of the queue is for changes, which would be refused without it.
            if let Some(file) = self.file.as_ref().filter(|it| it.capacity() > QUEUE / 4) {
                let line = json!({"time": now(), "of": of, "left_out": left_out});
                let _ = file.try_send(format!("{line}\n").into_bytes()); // the node's log has it in any case
            }
        }
    }

    /// Only denials and logins may be left out. They change no data, and every caller can cause them. After a change has
    /// succeeded, this waits until its record is stored, so that no crash can lose the record of an acknowledged change.
    pub(super) async fn write(&self, record: Record, place: Option<Place>) {
        let is_denied = StatusCode::from_u16(record.status).is_ok_and(is_denial);
        let is_change = !is_denied && !record.path.starts_with(LOGIN_PATH);
        let kept = record.kept();
        if kept == Kept::Nowhere || (!is_change && !self.denials().admit(record.holder.clone())) {
            return;
        }
        record.log();
        if let (Some(place), Ok(mut line)) = (place, serde_json::to_vec(&record)) {
            line.push(b'\n');
            place.send(line);
        }
        if kept == Kept::AsLine {
            return;
        }
        // An operation on the cluster may stop this node, and must be answered before the port closes.
        let may_wait = record.status < 400 && !record.path.starts_with("/v1/cluster/");
        let section = record.section(is_change);
        let receipt = self.records.add(section, record.into_summaries());
        if section.has_changes() && may_wait {
            self.records.until_stored(receipt).await;
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600).open(path)
}

/// Opens the file for each batch of lines, so that it can be rotated by renaming it.
fn append_all(path: &Path, mut records: mpsc::Receiver<Vec<u8>>) {
    let status = bifrust_threads::JobStatus::new("writing api.audit_file");
    let mut lines = Vec::new();
    while records.blocking_recv_many(&mut lines, QUEUE) > 0 {
        let batch = std::mem::take(&mut lines).concat();
        status.begin();
        while let Err(error) = append(path, &batch) {
            if status.fail(&error) {
                tracing::error!(path = %path.display(), %error, "could not write the audit log; trying again each second");
            }
            if records.is_closed() {
                return;
            }
            std::thread::sleep(RETRY);
        }
        status.succeed();
    }
}

/// Appends all lines or none.
fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    let mut file = open(path)?;
    let before = file.metadata()?;
    file.write_all(lines).inspect_err(|_| {
        let _ = file.set_len(before.len()); // impossible for a pipe or device
    })?;
    if before.is_file() {
        file.sync_data()?;
    }
    Ok(())
}

pub(super) fn is_denial(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::MISDIRECTED_REQUEST
    )
}

#[cfg(test)]
mod tests {
    use bifrust_management::access::holder::{Account, Holder};
    use futures_util::FutureExt as _;
    use serde_json::Value;

    use super::*;
    use crate::guard::denials::OF_HOLDER_MAX;

    #[tokio::test]
    async fn denials_are_limited_for_each_holder_and_changes_are_not() {
        let (send, mut lines) = mpsc::channel(QUEUE);
        let audit = Audit {
            file: Some(send),
            ..Audit::default()
        };
        let mut lines = || -> Vec<Value> {
            let all = std::iter::from_fn(|| lines.try_recv().ok());
            all.map(|it| serde_json::from_slice(&it).unwrap()).collect()
        };
        let write = |key: &str, status| {
            let (request, ()) = axum::http::Request::new(()).into_parts();
            let mut record = Record::of(
                Holder::Account(Account::Key(key.to_owned())),
                None,
                &request,
            );
            record.status = status;
            // The line is written before the wait for the registry begins.
            audit.write(record, audit.reserve().unwrap()).now_or_never();
        };
        (0..OF_HOLDER_MAX + 70).for_each(|_| write("loud", 403));
        assert_eq!(lines().len() as u64, OF_HOLDER_MAX);
        write("quiet", 403);
        (0..200).for_each(|_| write("loud", 204));
        assert_eq!(lines().len(), 201);

        audit.end_period();
        let said = |line: &Value| json!([line["of"], line["left_out"]]);
        let said: Value = lines().iter().map(said).collect();
        assert_eq!(said, json!([["key loud", 70]]));
        write("loud", 403);
        audit.end_period();
        assert_eq!(lines().len(), 1);
    }
}
