//! The audit log: a record of each change, and of denied requests up to a limit, in the node's log and optionally in a
//! file.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use bifrust_model::TenantNumber;
use serde::Serialize;
use tokio::sync::mpsc;

use super::denials::Denials;
use super::identity::LOGIN_PATH;
use crate::audit_records::AuditRecords;
use crate::caller::Caller;
use crate::holder::{Account, Holder};
use crate::listener::Peer;
use crate::problem::Problem;
use crate::types::{AuditRecord, Role};

/// Maximum number of records that wait for the file. While the queue is full, changes are refused.
const QUEUE: usize = 1024;

/// Maximum number of characters of a text in a record.
const TEXT_MAX: usize = 2048;

/// The same for the records that are kept in memory.
const SUMMARY_TEXT_MAX: usize = 256;

/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);

/// The time for which the limits of [`Denials`] apply.
const PERIOD: Duration = Duration::from_secs(10);

/// One request. It has no body, because bodies contain passwords and payloads.
#[derive(Serialize)]
pub(super) struct Record {
    #[serde(skip)]
    holder: Holder,
    /// The tenant that may read the record.
    #[serde(skip)]
    pub(super) reader: Option<TenantNumber>,
    time: String,
    caller: Option<String>,
    role: Option<Role>,
    /// The caller's address, or `socket` for the Unix socket.
    from: String,
    method: String,
    /// With the query.
    path: String,
    /// The header `tenant_id` of BifroMQ's operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant_id: Option<String>,
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

fn now() -> String {
    humantime::format_rfc3339_millis(SystemTime::now()).to_string()
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

impl Record {
    pub(super) fn of(peer: Peer, request: &Parts) -> Self {
        let tenant = request.headers.get("tenant_id");
        Self {
            holder: peer.stranger(),
            reader: None,
            time: now(),
            caller: None,
            role: None,
            from: peer
                .ip()
                .map_or_else(|| "socket".into(), |ip| ip.to_string()),
            method: shortened(request.method.as_str()),
            path: shortened(&request.uri.to_string()),
            tenant_id: tenant.and_then(|name| name.to_str().ok()).map(shortened),
            status: 0,
            error: None,
        }
    }

    pub(super) fn set_caller(&mut self, caller: &Caller) {
        // With its tenant, because a tenant's admin can give a key the name of any other key.
        self.caller = Some(match &caller.tenant {
            Some(tenant) => format!("{tenant}/{}", caller.name),
            None => caller.name.clone(),
        });
        self.role = Some(caller.role);
        self.holder = Holder::of(caller);
    }

    fn summary(&self) -> AuditRecord {
        let cut = |text: &str| text.chars().take(SUMMARY_TEXT_MAX).collect();
        AuditRecord {
            time: self.time.clone(),
            caller: self.caller.clone(),
            from: self.from.clone(),
            method: cut(&self.method),
            path: cut(&self.path),
            status: self.status,
            error: self.error.as_deref().map(cut),
        }
    }

    /// A tenant learns neither the names nor the addresses of the operator's keys.
    fn summary_for_tenant(&self) -> AuditRecord {
        if matches!(self.holder, Holder::Account(Account::Tenant(_))) {
            return self.summary();
        }
        AuditRecord {
            caller: Some("operator".to_owned()),
            from: String::new(),
            error: None,
            ..self.summary()
        }
    }

    /// Keeps the reason only of a denial: other errors may quote the body.
    pub(super) fn set_response(&mut self, response: &Response) {
        self.status = response.status().as_u16();
        let problem = response.extensions().get::<Problem>();
        let denial = problem.filter(|problem| is_denial(problem.status));
        self.error = denial.map(|problem| shortened(&problem.detail));
    }
}

/// Room for one record in the queue of the file.
type Place = mpsc::OwnedPermit<Vec<u8>>;

/// The audit log. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Audit {
    /// The queue of the file, if there is a file.
    file: Option<mpsc::Sender<Vec<u8>>>,
    denials: Arc<Mutex<Denials>>,
    newest: AuditRecords,
}

impl Audit {
    /// Checks that the file can be written, and starts the thread that appends to it. The thread ends with the last clone.
    pub(crate) fn start(file: Option<&Path>, newest: AuditRecords) -> io::Result<Self> {
        let without_file = Self {
            newest,
            ..Self::default()
        };
        let Some(path) = file.map(PathBuf::from) else {
            return Ok(without_file);
        };
        open(&path)?;
        let (send, records) = mpsc::channel(QUEUE);
        let thread = std::thread::Builder::new().name("audit".to_owned());
        thread.spawn(move || append_all(&path, records))?;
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
        self.denials.lock().unwrap_or_else(PoisonError::into_inner)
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
                let line = serde_json::json!({"time": now(), "of": of, "left_out": left_out});
                let _ = file.try_send(format!("{line}\n").into_bytes()); // the node's log has it in any case
            }
        }
    }

    /// Only denials and logins may be left out. They change no data, and every caller can cause them.
    pub(super) fn write(&self, record: Record, place: Option<Place>) {
        let is_denied = StatusCode::from_u16(record.status).is_ok_and(is_denial);
        let is_change = !is_denied && !record.path.starts_with(LOGIN_PATH);
        if !is_change && !self.denials().admit(record.holder.clone()) {
            return;
        }
        tracing::info!(
            target: "bifrust::audit",
            caller = record.caller,
            from = record.from,
            method = record.method,
            path = record.path,
            tenant_id = record.tenant_id,
            status = record.status,
            error = record.error,
            "API request"
        );
        self.newest
            .add(is_change.then_some(&record.holder), record.summary());
        if let Some(tenant) = record.reader {
            self.newest
                .add_for(tenant, is_change, record.summary_for_tenant());
        }
        if let (Some(place), Ok(mut line)) = (place, serde_json::to_vec(&record)) {
            line.push(b'\n');
            place.send(line);
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600).open(path)
}

/// Opens the file for each batch of lines, so that it can be rotated by renaming it.
fn append_all(path: &Path, mut records: mpsc::Receiver<Vec<u8>>) {
    let mut lines = Vec::new();
    while records.blocking_recv_many(&mut lines, QUEUE) > 0 {
        let batch = std::mem::take(&mut lines).concat();
        let mut has_failed = false;
        while let Err(error) = append(path, &batch) {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::error!(path = %path.display(), %error, "could not write the audit log; trying again each second");
            }
            if records.is_closed() {
                return;
            }
            std::thread::sleep(RETRY);
        }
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
    use serde_json::{Value, json};

    use super::*;
    use crate::guard::denials::OF_HOLDER_MAX;
    use crate::holder::Account;

    #[test]
    fn denials_are_limited_for_each_holder_and_changes_are_not() {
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
            let record = Record {
                reader: None,
                holder: Holder::Account(Account::Key(key.to_owned())),
                time: now(),
                caller: None,
                role: None,
                from: String::new(),
                method: String::new(),
                path: String::new(),
                tenant_id: None,
                status,
                error: None,
            };
            audit.write(record, audit.reserve().unwrap());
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
