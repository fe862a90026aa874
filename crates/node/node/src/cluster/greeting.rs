//! Diagnosis for a node that sees no other node: it regularly connects to its seeds over TCP, where
//! both sides report why they do not belong to the same cluster. UDP packets from unknown nodes are
//! only counted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_cluster::Status;
use bifrust_rpc::Rpc;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::task::JoinHandle;

/// Time between two rounds, and before the first: most nodes find each other at once.
const REST: Duration = Duration::from_secs(5);

/// A node must answer on TCP for this long before UDP gets the blame. The membership resolves the seeds every 10 s, so it may
/// not have tried a new address yet.
const UDP_WITHIN: Duration = Duration::from_secs(12);

/// Since when each address has answered on TCP, in all rounds.
type Answering = BTreeMap<SocketAddr, Instant>;

/// Maximum number of addresses tried for one seed name.
const PER_NAME_MAX: usize = 8;

pub(super) struct Greeting {
    seeds: Vec<String>,
    /// When this node lost sight of all others, or when the last round began.
    since: Option<Instant>,
    round: Option<JoinHandle<()>>,
    answering: Arc<Mutex<Answering>>,
}

impl Greeting {
    pub(super) fn new(seeds: Vec<String>) -> Self {
        Self {
            seeds,
            since: None,
            round: None,
            answering: Arc::default(),
        }
    }

    /// Starts a round of connections if this node is alone and the last round is long enough ago.
    pub(super) fn look(&mut self, status: &Status, rpc: &Rpc) {
        if !status.members.is_empty() {
            self.since = None;
            self.answering = Arc::default();
            return;
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        let is_under_way = self
            .round
            .as_ref()
            .is_some_and(|round| !round.is_finished());
        if since.elapsed() < REST || is_under_way {
            return;
        }
        self.since = Some(Instant::now());
        let round = greet(
            self.seeds.clone(),
            status.own.rpc,
            rpc.clone(),
            self.answering.clone(),
        );
        self.round = Some(tokio::spawn(round));
    }
}

async fn greet(seeds: Vec<String>, own: SocketAddr, rpc: Rpc, answering: Arc<Mutex<Answering>>) {
    let before = std::mem::take(&mut *answering.lock());
    for seed in seeds {
        let addresses = match lookup_host(&seed).await {
            Ok(addresses) => addresses
                .filter(|address| *address != own)
                .take(PER_NAME_MAX),
            Err(error) => {
                tracing::warn!(seed, %error, "could not resolve the address of a cluster seed");
                continue;
            }
        };
        for address in addresses {
            // The observer of the links logs refusals. A node without a cluster offers nothing to
            // join.
            if let Ok(peer) = rpc.probe(address).await
                && peer.cluster.is_some()
            {
                let since = before.get(&address).copied().unwrap_or_else(Instant::now);
                answering.lock().insert(address, since);
                if since.elapsed() < UDP_WITHIN {
                    continue;
                }
                tracing::warn!(
                    node = %peer.node.id,
                    %address,
                    "a node of the cluster answers on TCP and not on UDP; allow UDP in both \
                     directions"
                );
            }
        }
    }
}

impl Drop for Greeting {
    fn drop(&mut self) {
        if let Some(round) = &self.round {
            round.abort();
        }
    }
}
