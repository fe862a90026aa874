//! The imports of users that this node runs or has run: at most one for each tenant.
//!
//! An import lives only in the memory of the node that got its file. Other nodes ask for its progress. If the node stops,
//! the users that were stored stay, and the same file can be imported again.

use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bifrust_formats::types::{UserImport, UserImportState};
use bifrust_model::TenantNumber;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorKind};
use crate::nodes::{NoAnswer, NodeRequest, Nodes};

/// Maximum number of imports that the keys of tenants run on one node, and the memory of their users. The operator's
/// imports have the same limits of their own, so that tenants cannot keep the operator out.
const RUNNING_MAX: usize = 64;
const BYTES_MAX: usize = 128 << 20;

/// An import of this size needs no free memory, so that large imports do not hold up small ones.
const SMALL_BYTES_MAX: usize = 1 << 20;

/// Maximum number of reports of ended imports. A further report replaces the oldest one.
const ENDED_MAX: usize = 256;

/// The answer to a second import for one tenant.
pub const ALREADY_RUNNING: Error = Error::fixed(
    ErrorKind::Conflict,
    "an import of users is running for this tenant; wait for its end, or cancel it",
);

/// The imports of a node. Clones share them.
#[derive(Clone, Default)]
pub struct UserImports(Arc<Mutex<HashMap<TenantNumber, Entry>>>);

struct Entry {
    report: UserImport,
    /// The memory of its users.
    bytes: usize,
    is_of_tenant: bool,
    is_cancelled: bool,
}

impl Entry {
    fn is_running(&self) -> bool {
        self.report.state == UserImportState::Running
    }
}

/// Asks a node for a tenant's import.
#[derive(Serialize, Deserialize)]
struct FindImport {
    tenant: u64,
    cancels: bool,
}

impl NodeRequest for FindImport {
    const NAME: &'static str = "users.find_import";
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Option<UserImport>;
}

impl UserImports {
    /// Lets this node answer the requests of all nodes.
    pub fn serve(&self, nodes: &Nodes) {
        let imports = self.clone();
        nodes.serve(move |request: FindImport| {
            let mut entries = imports.entries();
            ready(entries.get_mut(&TenantNumber(request.tenant)).map(|entry| {
                entry.is_cancelled |= request.cancels;
                entry.report.clone()
            }))
        });
    }

    /// Registers a running import whose users take `bytes` of memory. `is_of_tenant` says that a tenant's key starts it.
    pub fn begin(
        &self,
        tenant: TenantNumber,
        report: UserImport,
        bytes: usize,
        is_of_tenant: bool,
    ) -> Result<Progress, Error> {
        let mut entries = self.entries();
        if entries.get(&tenant).is_some_and(Entry::is_running) {
            return Err(ALREADY_RUNNING);
        }
        let others =
            (entries.values()).filter(|it| it.is_running() && it.is_of_tenant == is_of_tenant);
        let (count, used) = others.fold((0, 0), |(count, used), it| (count + 1, used + it.bytes));
        if count >= RUNNING_MAX || (bytes > SMALL_BYTES_MAX && used + bytes > BYTES_MAX) {
            return Err(Error::fixed(
                ErrorKind::TooMany,
                "this node is busy with other imports of users; try again later, or split the file",
            ));
        }
        let ended = || entries.iter().filter(|(_, it)| !it.is_running());
        if ended().count() >= ENDED_MAX {
            let oldest = ended().min_by(|a, b| a.1.report.started_at.cmp(&b.1.report.started_at));
            if let Some(oldest) = oldest.map(|(tenant, _)| *tenant) {
                entries.remove(&oldest);
            }
        }
        let entry = Entry {
            report,
            bytes,
            is_of_tenant,
            is_cancelled: false,
        };
        entries.insert(tenant, entry);
        Ok(Progress {
            imports: self.clone(),
            tenant,
            end: (UserImportState::Failed, None),
        })
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<TenantNumber, Entry>> {
        self.0.lock()
    }
}

/// The running import of a tenant on any node, or else its latest one. With `cancels`, a running import is told to stop.
/// Fails if a node that may run the import does not answer; a node that is down runs none.
pub async fn find(
    nodes: &Nodes,
    tenant: TenantNumber,
    cancels: bool,
) -> Result<Option<UserImport>, Error> {
    let tenant = tenant.0;
    let answers = nodes.ask_all(&FindImport { tenant, cancels }).await;
    let is_running = |it: &UserImport| it.state == UserImportState::Running;
    let reports = answers.answered.into_iter().filter_map(|(_, it)| it);
    let latest = reports.max_by_key(|it| (is_running(it), it.started_at.clone()));
    let is_silent = |why: &NoAnswer| matches!(why, NoAnswer::Busy | NoAnswer::TimedOut);
    if latest.is_none() && answers.missing.iter().any(|(_, why)| is_silent(why)) {
        return Err(Error::unavailable(
            "a node that may run the import does not answer; try again",
        ));
    }
    Ok(latest)
}

/// Lets a running import report. The import ends when this is dropped, so one that panics does not block its tenant.
pub struct Progress {
    imports: UserImports,
    tenant: TenantNumber,
    /// The last state, and the reason of a failure.
    end: (UserImportState, Option<String>),
}

impl Progress {
    /// Changes the report of the import.
    pub fn update(&self, change: impl FnOnce(&mut UserImport)) {
        if let Some(entry) = self.imports.entries().get_mut(&self.tenant) {
            change(&mut entry.report);
        }
    }

    /// Whether a caller has cancelled the import.
    pub fn is_cancelled(&self) -> bool {
        (self.imports.entries().get(&self.tenant)).is_none_or(|it| it.is_cancelled)
    }

    /// Records how the import has ended.
    pub fn end(mut self, state: UserImportState, failure: Option<String>) {
        self.end = (state, failure);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let (state, failure) = (self.end.0, self.end.1.take());
        self.update(|report| (report.state, report.failure) = (state, failure));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_imports_of_tenants_hold_up_neither_small_ones_nor_the_operator() {
        let imports = UserImports::default();
        let begin = |tenant, bytes, is_of_tenant| {
            let report = UserImport {
                state: UserImportState::Running,
                ..UserImport::default()
            };
            let begun = imports.begin(TenantNumber(tenant), report, bytes, is_of_tenant);
            begun.map_err(|problem| problem.kind)
        };
        let large = begin(1, BYTES_MAX, true);
        assert_eq!(begin(1, 1, false).err(), Some(ErrorKind::Conflict));
        assert_eq!(
            begin(2, SMALL_BYTES_MAX + 1, true).err(),
            Some(ErrorKind::TooMany)
        );
        assert!(begin(2, SMALL_BYTES_MAX, true).is_ok() && begin(3, BYTES_MAX, false).is_ok());
        drop(large);
        for tenant in 1..1000 {
            assert!(begin(tenant, BYTES_MAX, true).is_ok());
        }
        assert_eq!(imports.entries().len(), ENDED_MAX);
    }
}
