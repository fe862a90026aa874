//! Keeps a node out of its cluster if its data folder is a copy of a running node's, or has gone back in time.
//!
//! Only other nodes can know that. So until one has answered, the node stays muted: it runs, but is no member.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bifrust_kv::fitness::{IdentityError, check_identity};
use bifrust_rpc::Rpc;
use bifrust_rpc::hello::Reason;
use bifrust_storage::Store;
use bifrust_threads::supervised;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::lookup_host;
use tokio::task::JoinSet;

use super::{Around, WhenEnded};
use crate::error::StartError;

/// Time for resolving the names of the seeds, and for closing the links after a refusal.
const STEP_WITHIN: Duration = Duration::from_secs(1);

/// Pause between two rounds of questions.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Maximum number of seeds that are asked in a round, and of senders of packets.
const SEEDS_MAX: usize = 64;
const SENDERS_MAX: usize = 4;

/// Whether the node still waits for an answer.
#[derive(Default)]
pub(super) struct Gate {
    is_closed: AtomicBool,
    /// Who has sent packets since the last round. A new node may have an address that no seed names.
    senders: Mutex<BTreeSet<SocketAddr>>,
}

impl Gate {
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(super) fn note_sender(&self, address: SocketAddr) {
        let mut senders = self.senders();
        if senders.len() < SENDERS_MAX {
            senders.insert(address);
        }
    }

    fn senders(&self) -> MutexGuard<'_, BTreeSet<SocketAddr>> {
        self.senders.lock()
    }
}

/// Asks the other nodes what they remember of this one.
struct Inquiry {
    rpc: Rpc,
    store: Store,
    seeds: Vec<String>,
    own: [SocketAddr; 2],
    accepts_loss: bool,
    gate: Arc<Gate>,
}

/// Fails if another node refuses this one at once. Closes `gate` for as long as none answers. `own` has the addresses of
/// this node.
pub(super) async fn check(
    rpc: &Rpc,
    seeds: &[String],
    own: [SocketAddr; 2],
    gate: &Arc<Gate>,
    around: &Around<'_>,
) -> Result<(), StartError> {
    let inquiry = Inquiry {
        rpc: rpc.clone(),
        store: around.store.clone(),
        seeds: seeds.to_vec(),
        own,
        accepts_loss: around.accepts_loss,
        gate: gate.clone(),
    };
    match inquiry.ask().await {
        Ok(true) => {}
        Ok(false) => {
            gate.is_closed.store(true, Ordering::Relaxed);
            tokio::spawn(supervised(
                "identity",
                inquiry.repeat(around.when_ended.clone()),
            ));
        }
        Err(refusal) => {
            rpc.stop(STEP_WITHIN).await;
            // Otherwise a service manager would start the node until its number of starts is beyond the one that others know.
            (around.store.take_back_start()).map_err(StartError::service("storage"))?;
            return Err(StartError::service("this node")(refusal));
        }
    }
    Ok(())
}

impl Inquiry {
    /// Returns whether any node has answered.
    async fn ask(&self) -> Result<bool, IdentityError> {
        let mut addresses = resolve(&self.seeds).await;
        addresses.append(&mut self.gate.senders());
        let others = addresses.into_iter().filter(|it| !self.own.contains(it));
        let others: Vec<_> = others.collect();
        let has_answer = check_identity(&self.rpc, &self.store, &others, self.accepts_loss).await?;
        Ok(has_answer || (self.gate.is_closed() && self.meets_foreign_node(others).await))
    }

    /// Whether one of these nodes has another cluster, key or version. The membership must then run, to report that on
    /// both sides.
    async fn meets_foreign_node(&self, addresses: Vec<SocketAddr>) -> bool {
        let mut greetings = JoinSet::new();
        for address in addresses {
            let rpc = self.rpc.clone();
            greetings.spawn(async move {
                let greeted = tokio::time::timeout(STEP_WITHIN, rpc.identify(address)).await;
                Some(greeted.ok()?.err()?.reason())
            });
        }
        let mut reasons = greetings.join_all().await.into_iter().flatten();
        reasons.any(|it| matches!(it, Reason::Cluster | Reason::Key | Reason::Version))
    }

    async fn repeat(self, when_ended: Arc<WhenEnded>) {
        loop {
            tokio::time::sleep(ASK_EVERY).await;
            match self.ask().await {
                Ok(false) => {}
                Ok(true) => return self.gate.is_closed.store(false, Ordering::Relaxed),
                Err(refusal) => {
                    tracing::error!("this node stops: {refusal}");
                    return when_ended.tell(super::Ended::Failed);
                }
            }
        }
    }
}

async fn resolve(seeds: &[String]) -> BTreeSet<SocketAddr> {
    let mut lookups = JoinSet::new();
    for seed in seeds.iter().cloned() {
        lookups.spawn(async move {
            let found = tokio::time::timeout(STEP_WITHIN, lookup_host(seed)).await;
            found.into_iter().flatten().flatten().collect::<Vec<_>>()
        });
    }
    let addresses: BTreeSet<_> = lookups.join_all().await.into_iter().flatten().collect();
    addresses.into_iter().take(SEEDS_MAX).collect()
}
