//! The audit log: a record of each change and each denied request, in the node's log and optionally in a file.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use serde::Serialize;
use tokio::sync::mpsc;

use crate::caller::{Caller, Role};
use crate::listener::Peer;
use crate::problem::Problem;

/// Maximum number of records that wait for the file. While the queue is full, changes are refused.
const QUEUE: usize = 1024;

/// Maximum number of characters of a text in a record.
const TEXT_MAX: usize = 2048;

/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);

/// One request. It has no body, because bodies contain passwords and payloads.
#[derive(Serialize)]
pub(super) struct Record {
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

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

impl Record {
    pub(super) fn of(peer: Peer, request: &Parts) -> Self {
        let tenant = request.headers.get("tenant_id");
        Self {
            time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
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

/// The queue of the file, if there is a file.
pub(crate) struct Audit(Option<mpsc::Sender<Vec<u8>>>);

impl Audit {
    /// Checks that the file can be written, and starts the thread that appends to it. The thread ends with `self`.
    pub(crate) fn start(file: Option<&Path>) -> io::Result<Self> {
        let Some(path) = file.map(PathBuf::from) else {
            return Ok(Self(None));
        };
        open(&path)?;
        let (send, records) = mpsc::channel(QUEUE);
        let thread = std::thread::Builder::new().name("audit".to_owned());
        thread.spawn(move || append_all(&path, records))?;
        Ok(Self(Some(send)))
    }

    pub(super) fn reserve(&self) -> Result<Option<Place>, Problem> {
        let place = self.0.clone().map(mpsc::Sender::try_reserve_owned);
        place.transpose().map_err(|_| {
            Problem::unavailable(
                "changes are refused until api.audit_file can be written again; the node's log has the reason",
            )
        })
    }

    pub(super) fn write(record: Record, place: Option<Place>) {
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
