//! What a start changes in a data folder that an earlier release, a node without a cluster or a restore has written.
//!
//! | Folder | Conversion |
//! |---|---|
//! | has separate data beside other nodes | forgets those nodes, and gets a cluster id of its own |
//! | was restored from a backup | gets its first ranges |
//! | has a cluster version below [`OLDEST`] | takes that version; in a cluster, see [`oldest`] |
//! | belonged to a node without a cluster | its ranges become the first replicas |
//! | has users or CAs without rules | they get [`lists`] for the topics that they had, unless they were [`restored`] |
//!
//! Each conversion can be repeated after a crash. The store repairs its tables itself when it opens. The formats of rows and
//! log entries are never converted, because the services read those of all releases.

pub(crate) mod lists;
pub mod old_rights;
mod oldest;
pub(crate) mod restored;

use std::io;
use std::path::Path;

use bifrust_api::ClusterSlot;
use bifrust_cluster::Cluster;
use bifrust_model::NodeId;
use bifrust_storage::{Id, Store};
use bifrust_versions::{NO_RULE_NO_RIGHT, OLDEST};

use crate::StartError;
use crate::cluster::{forget_others, knows_others, other_with_chains};
use crate::config::Config;
use crate::sharing::{Data, SERVICES, wait_for_cluster};
use crate::start::service_keyspaces;

/// Prepares the data folder `folder` of a node with `[cluster]`, before the node talks to any other.
pub(crate) fn before_joining(store: &Store, folder: &Path) -> Result<Data, StartError> {
    let manifest = store.manifest();
    // Without `[cluster]`, a node has a cluster of its own from its first start on. So has a restored folder.
    let has_others = manifest.cluster_id == Id(0) || knows_others(folder);
    if bifrust_kv::has_ranges(store, &SERVICES).map_err(StartError::service("kv"))? {
        if has_others && !manifest.is_replicated() {
            leave_former_peers(store, folder).map_err(StartError::service("storage"))?;
        }
        return Ok(Data::Replicated);
    }
    // Such a node never forms a cluster, which is when others create their ranges. The first condition holds for a backup
    // without rows, the second one also after an earlier start has marked the folder as shared.
    let is_first = (!manifest.is_replicated() && !has_others)
        || bifrust_kv::has_restored_rows(store, &service_keyspaces())
            .map_err(StartError::service("kv"))?;
    if !is_first {
        return Ok(Data::None);
    }
    bifrust_kv::found(store, NodeId(manifest.node_id.0), &SERVICES)
        .map_err(StartError::service("kv"))?;
    Ok(Data::Replicated)
}

/// The nodes of the first release each kept separate data under a common cluster id. With that id, they would take each
/// other's ranges for replicas of their own. With different ids they refuse each other, whatever their seeds are.
fn leave_former_peers(store: &Store, folder: &Path) -> io::Result<()> {
    // The id changes first: after a crash, only the addresses show that the folder still has the common id.
    store.found_own_cluster()?;
    forget_others(folder)?;
    tracing::warn!(
        cluster = %store.cluster_id(),
        "this data folder has separate data, which the other nodes of its cluster do not have. The node keeps this data, \
         and is the only node of a new cluster from now on. Remove its former peers from cluster.seeds. To join the \
         cluster of another node instead, take a backup, move the data folder away, and name only that node in \
         cluster.seeds (docs/operating/upgrades.md)"
    );
    Ok(())
}

/// Makes the folder fit for the commands of this program. The previous release still opens the folder afterwards. A node
/// with `[cluster]` waits here until it belongs to a cluster.
pub(crate) fn before_opening_ranges(
    store: &Store,
    cluster: Option<&Cluster>,
    operators: &ClusterSlot,
) -> Result<(), StartError> {
    let Some(cluster) = cluster else {
        return (store.raise_version(OLDEST)).map_err(StartError::service("storage"));
    };
    oldest::wait_for_oldest(cluster, store, operators)?;
    wait_for_cluster(cluster)?;
    bifrust_kv::adopt(store, &SERVICES).map_err(StartError::service("kv"))
}

/// Refuses to convert without `auth.deny_without_rules` beside a node that has that key, because the users that it has closed
/// would get all topics. Other nodes show the key only in a fingerprint, so this needs chains that are otherwise the same.
pub(crate) fn check_denial(
    config: &Config,
    cluster: &Cluster,
    this: NodeId,
) -> Result<(), StartError> {
    let with_key = bifrust_config::internal::fingerprint_with_denial(config);
    let Some(other) = with_key.and_then(|it| other_with_chains(cluster, this, it)) else {
        return Ok(());
    };
    Err(StartError::service("the upgrade")(format!(
        "node {other} has auth.deny_without_rules = true, and this node would give all topics to the users without rules. \
         Add that key to the config of this node, and keep it until the cluster version is {NO_RULE_NO_RIGHT} \
         (docs/operating/upgrades.md)"
    )))
}
