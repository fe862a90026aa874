//! Ends the start of a node whose data folder is a copy of a running node's, or has gone back in time.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bifrust_rpc::Rpc;
use tokio::net::lookup_host;
use tokio::task::JoinSet;

use super::Around;
use crate::error::StartError;

/// Time for resolving the names of the seeds, and for closing the links after a refusal.
const STEP_WITHIN: Duration = Duration::from_secs(1);

/// Maximum number of addresses that are asked.
const ASKED_MAX: usize = 64;

pub(super) async fn check(
    rpc: &Rpc,
    seeds: &[String],
    around: &Around<'_>,
) -> Result<(), StartError> {
    let addresses = resolve(seeds).await;
    let checked =
        bifrust_kv::fitness::check_identity(rpc, around.store, &addresses, around.accepts_loss);
    let Err(refusal) = checked.await else {
        return Ok(());
    };
    rpc.stop(STEP_WITHIN).await;
    // Otherwise a service manager would start the node until its number of starts is beyond the one that others know.
    (around.store.take_back_start()).map_err(StartError::service("storage"))?;
    Err(StartError::service("this node")(refusal))
}

async fn resolve(seeds: &[String]) -> Vec<SocketAddr> {
    let mut lookups = JoinSet::new();
    for seed in seeds.iter().cloned() {
        lookups.spawn(async move {
            let found = tokio::time::timeout(STEP_WITHIN, lookup_host(seed)).await;
            found.into_iter().flatten().flatten().collect::<Vec<_>>()
        });
    }
    let addresses: BTreeSet<_> = lookups.join_all().await.into_iter().flatten().collect();
    addresses.into_iter().take(ASKED_MAX).collect()
}
