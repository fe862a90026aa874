//! `bifrust cluster share`: an operator chooses the node whose data all nodes shall have.

use bifrust_api::ClusterSlot;
use bifrust_cluster::{Cluster, RowKey, RowKind, RowName};
use bifrust_kv::Hosted;
use bifrust_model::NodeId;
use bifrust_storage::Store;
use bytes::Bytes;

/// The empty row that the chosen node has until its next start.
const ROW: &str = "chosen";

/// A topology row, because nodes pass those on within 100 ms. A row with load figures takes a second or more.
fn row_key() -> Option<RowKey> {
    let name = RowName::new(ROW).ok()?;
    let kind = RowKind::Topology;
    Some(RowKey { kind, name })
}

/// A node that is chosen, and has not been started again yet.
pub(super) fn chosen(cluster: &Cluster) -> Option<NodeId> {
    let topology = cluster.landscape().topology();
    let mut rows = topology.rows_under(RowKind::Topology, ROW);
    rows.next().map(|row| row.owner.id)
}

/// Lets an operator choose this node, which has data of its own.
pub(crate) fn keep_own_data(cluster: &Cluster, store: &Store, operators: &ClusterSlot) {
    tracing::warn!(
        "this node serves data of its own, like a node without a cluster; `bifrust cluster share` makes it share \
         its data"
    );
    let (cluster, store) = (cluster.clone(), store.clone());
    let this = NodeId(store.manifest().node_id.0);
    operators.set_share(move || {
        let hosted = Hosted::of(&cluster.landscape().load());
        if let Some(reason) = reason_to_refuse(this, chosen(&cluster), &hosted) {
            return Err(reason);
        }
        (store.share()).map_err(|error| format!("could not write to the data folder: {error}"))?;
        // Keeps an operator from choosing a second node before this one is started again.
        let cluster = cluster.clone();
        tokio::spawn(async move {
            cluster.put_row(row_key()?, Bytes::new()).await.ok()?.ok()?;
            // Nodes of release a8edb4e read only this row.
            let (key, row) = bifrust_kv::hosting_row()?;
            cluster.put_row(key, row).await.ok()
        });
        Ok(())
    });
}

fn reason_to_refuse(this: NodeId, chosen: Option<NodeId>, hosted: &Hosted) -> Option<String> {
    match chosen.or_else(|| hosted.holder()) {
        Some(node) if node == this => Some(
            "this node is chosen already, and shares its data from its next start on".to_owned(),
        ),
        Some(other) => Some(format!(
            "node {other} shares its data already; to join it, back up this node, move its data folder away and \
             start it again"
        )),
        None => hosted.perhaps_by.map(|other| {
            format!(
                "node {other} has just started, and may share its data; try again in a few seconds"
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_is_refused_before_the_load_of_the_chosen_node_has_arrived() {
        let reason = |chosen| reason_to_refuse(NodeId(1), chosen, &Hosted::default());
        assert_eq!(reason(None), None);
        assert!(reason(Some(NodeId(2))).unwrap().contains("to join it"));
        assert!(reason(Some(NodeId(1))).unwrap().contains("chosen already"));
    }
}
