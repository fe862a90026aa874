//! Takes this node's audit records to the registry, which stores the logs of the cluster and of each tenant.
//!
//! Records wait in memory until they are stored, which takes long while the cluster has no majority.
//! So a reader asks both the nodes and the registry.

mod waiting;

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bifrust_formats::types::AuditRecord;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::{AuditSection, Registry};
use bifrust_threads::JobStatus;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::waiting::Waiting;
use crate::nodes::{NodeRequest, Nodes};
use crate::outage::{self, answer};

/// Pause after a failed write, and between writes of records that are no changes. Any caller can cause many of those.
const PAUSE: Duration = Duration::from_secs(1);

/// Maximum time for a write.
const WRITE_WITHIN: Duration = Duration::from_secs(10);

/// Maximum time for which the response to a change waits until its record is stored.
const RESPOND_WITHIN: Duration = Duration::from_secs(2);

/// Asks a node for the waiting records of the cluster's log.
#[derive(Serialize, Deserialize)]
pub struct ReadAudit;

impl NodeRequest for ReadAudit {
    const NAME: &'static str = "audit.read";
    type Answer = Vec<AuditRecord>;
}

/// Asks a node for the waiting records of the tenant with this number.
#[derive(Serialize, Deserialize)]
pub struct ReadTenantAudit(pub u64);

impl NodeRequest for ReadTenantAudit {
    const NAME: &'static str = "audit.read_tenant";
    type Answer = Vec<AuditRecord>;
}

/// The tenant whose log gets a record; `None` for the cluster's log.
pub type LogOwner = Option<(TenantName, TenantNumber)>;

/// Resolves when the records of a request no longer wait.
pub struct Receipt(oneshot::Receiver<()>);

/// The records of this node that are not stored yet. Clones share them.
#[derive(Clone, Default)]
pub struct AuditRecords(Arc<Inner>);

#[derive(Default)]
struct Inner {
    waiting: Mutex<Waiting>,
    added: Notify,
    /// Whether records cannot be stored at present, so that no response should wait for that.
    is_stalled: AtomicBool,
}

impl AuditRecords {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.0.waiting.lock()
    }

    /// Adds the records of one request.
    pub fn add(&self, section: AuditSection, records: Vec<(LogOwner, AuditRecord)>) -> Receipt {
        let (held, receipt) = oneshot::channel();
        let (held, mut waiting) = (Arc::new(held), self.waiting());
        if section.has_changes() || waiting.is_empty() {
            self.0.added.notify_one();
        }
        for (owner, record) in records {
            if let Ok(json) = serde_json::to_vec(&record) {
                waiting.add((owner, section), json.into(), held.clone());
            }
        }
        Receipt(receipt)
    }

    /// Waits a short time for the records of a request to be stored.
    pub async fn until_stored(&self, receipt: Receipt) {
        let is_stalled = &self.0.is_stalled;
        if !is_stalled.load(Ordering::Relaxed) && timeout(RESPOND_WITHIN, receipt.0).await.is_err()
        {
            is_stalled.store(true, Ordering::Relaxed);
        }
    }

    /// Stores the records as they come, one batch at a time, for ever. `registry` gives `None` while the node starts.
    pub async fn store_all(self, registry: impl Fn() -> Option<Registry>) {
        let status = JobStatus::new("storing the audit log");
        let mut all_due = Instant::now();
        loop {
            if self.waiting().is_empty() {
                self.0.added.notified().await;
                continue;
            }
            let takes_all = Instant::now() >= all_due;
            match self.store_batch(registry(), takes_all).await {
                // Only records that are no changes wait.
                None => drop(timeout_at(all_due, self.0.added.notified()).await),
                Some(is_stored) => {
                    self.0.is_stalled.store(!is_stored, Ordering::Relaxed);
                    if is_stored {
                        status.succeed();
                    } else {
                        status.fail("the registry does not store the records");
                        sleep(PAUSE).await;
                    }
                }
            }
            if takes_all {
                all_due = Instant::now() + PAUSE;
            }
        }
    }

    /// Returns whether the batch is stored; `None` if it would be empty.
    async fn store_batch(&self, registry: Option<Registry>, takes_all: bool) -> Option<bool> {
        let Some(registry) = registry else {
            return Some(false);
        };
        let (appends, taken) = self.waiting().batch(takes_all)?;
        let stored = answer(outage::REGISTRY, WRITE_WITHIN, |done| {
            registry.append_audit_records(appends, done);
        });
        let is_stored = stored.await == Some(true);
        if is_stored {
            self.waiting().remove(taken);
        }
        Some(is_stored)
    }

    fn read(&self, tenant: Option<TenantNumber>) -> Vec<AuditRecord> {
        let all = self.waiting().of(tenant);
        let parsed = all.iter().map(|json| serde_json::from_slice(json));
        parsed.flatten().collect()
    }

    /// Lets all nodes read the records that wait on this one.
    pub fn serve(&self, nodes: &Nodes) {
        let own = self.clone();
        nodes.serve(move |ReadTenantAudit(tenant)| ready(own.read(Some(TenantNumber(tenant)))));
        let own = self.clone();
        nodes.serve(move |ReadAudit| ready(own.read(None)));
    }
}
