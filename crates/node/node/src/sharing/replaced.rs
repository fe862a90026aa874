//! Nodes that are down, and whose place another node has taken. The membership lists them for an hour. If they counted
//! for [`reach`](super::reach), a cluster whose nodes were replaced in turn would consider itself cut off.
//!
//! The successor announces them for a minute. Each node repeats what it has heard for as long as it lists them as
//! down, so that the knowledge outlives the successor.

use std::collections::BTreeSet;
use std::time::Duration;

use bifrust_cluster::{Cluster, MemberState, NodeId, Row, RowKey, RowKind, RowName, Status};
use bytes::Bytes;

/// Rows of the landscape, with 16 bytes for each node.
const ROWS: &str = "replaced/";
const ANNOUNCED: &str = "replaced/by-this-node";
const HEARD: &str = "replaced/heard";

const ANNOUNCE_FOR: Duration = Duration::from_secs(60);

fn key(name: &str) -> Option<RowKey> {
    let name = RowName::new(name).ok()?;
    let kind = RowKind::Topology;
    Some(RowKey { kind, name })
}

fn nodes_of(row: &Row) -> impl Iterator<Item = NodeId> {
    let (ids, _) = row.value.as_chunks::<16>();
    ids.iter().map(|id| NodeId(u128::from_be_bytes(*id)))
}

/// Fails only while this node leaves its cluster.
async fn publish(cluster: &Cluster, name: &str, nodes: &BTreeSet<NodeId>) -> Option<()> {
    if nodes.is_empty() {
        return cluster.remove_row(key(name)?).await.ok();
    }
    let row: Bytes = nodes.iter().flat_map(|node| node.0.to_be_bytes()).collect();
    cluster.put_row(key(name)?, row).await.ok()?.ok()
}

/// Tells the cluster that this node has taken the place of `nodes`.
pub(super) async fn announce(cluster: &Cluster, nodes: &BTreeSet<NodeId>) {
    if !nodes.is_empty() {
        publish(cluster, ANNOUNCED, nodes).await;
        tokio::time::sleep(ANNOUNCE_FOR).await;
        publish(cluster, ANNOUNCED, &BTreeSet::new()).await;
    }
}

/// `status` without the members that were replaced and are still down.
pub(super) async fn leave_out(cluster: &Cluster, mut status: Status) -> Status {
    let seen = cluster.landscape().topology();
    let rows = || seen.rows_under(RowKind::Topology, ROWS);
    let heard: BTreeSet<_> = rows().flat_map(nodes_of).collect();
    let replaced = status.members.extract_if(.., |member| {
        member.state == MemberState::Down && heard.contains(&member.host.node.id)
    });
    let replaced: BTreeSet<_> = replaced.map(|member| member.host.node.id).collect();
    let own = rows().filter(|row| row.owner == status.own.node && row.key.name.as_str() == HEARD);
    if !own.flat_map(nodes_of).eq(replaced.iter().copied()) {
        publish(cluster, HEARD, &replaced).await;
    }
    status
}
