//! Numbers that each node publishes for the others, as a row of the landscape: 8 bytes each, the highest byte first.

use std::collections::BTreeMap;

use bifrust_cluster::{Cluster, NodeId, RowKey, RowKind, RowName, Snapshot};
use bytes::Bytes;

fn key(name: &str) -> Option<RowKey> {
    let name = RowName::new(name).ok()?;
    let kind = RowKind::Load;
    Some(RowKey { kind, name })
}

/// Publishes the numbers of this node under a name. Returns false if that failed, as it does while the node leaves.
pub(crate) async fn publish<const N: usize>(
    cluster: &Cluster,
    name: &str,
    numbers: [u64; N],
) -> bool {
    publish_list(cluster, name, &[numbers]).await
}

/// Like [`publish`], for any number of entries.
pub(crate) async fn publish_list<const N: usize>(
    cluster: &Cluster,
    name: &str,
    entries: &[[u64; N]],
) -> bool {
    let numbers = entries.iter().flatten();
    let row: Vec<u8> = numbers.flat_map(|number| number.to_be_bytes()).collect();
    publish_bytes(cluster, name, row.into()).await
}

/// Like [`publish`], for a row in another format.
pub(super) async fn publish_bytes(cluster: &Cluster, name: &str, row: Bytes) -> bool {
    let Some(key) = key(name) else {
        return false;
    };
    matches!(cluster.put_row(key, row).await, Ok(Ok(())))
}

/// The rows that all nodes have published under a name.
pub(super) fn bytes_of_all(seen: &Snapshot, name: &str) -> BTreeMap<NodeId, Bytes> {
    let key = key(name);
    let rows = key.iter().flat_map(|key| seen.rows(key));
    rows.map(|row| (row.owner.id, row.value.clone())).collect()
}

/// What the nodes other than `this` have published under a name. Leaves out what cannot be decoded.
pub(crate) fn of_others<const N: usize>(
    seen: &Snapshot,
    name: &str,
    this: NodeId,
) -> Vec<(NodeId, [u64; N])> {
    let Some(key) = key(name) else {
        return Vec::new();
    };
    let rows = seen.rows(&key).filter(|row| row.owner.id != this);
    let decoded = rows.filter_map(|row| {
        let (numbers, _) = row.value.as_chunks::<8>();
        let numbers = numbers.first_chunk::<N>()?;
        Some((row.owner.id, numbers.map(u64::from_be_bytes)))
    });
    decoded.collect()
}

/// The entries of the lists that the nodes other than `this` have published under a name.
pub(crate) fn lists_of_others<const N: usize>(
    seen: &Snapshot,
    name: &str,
    this: NodeId,
) -> Vec<[u64; N]> {
    let Some(key) = key(name) else {
        return Vec::new();
    };
    let rows = seen.rows(&key).filter(|row| row.owner.id != this);
    let mut entries = Vec::new();
    for row in rows {
        let (numbers, _) = row.value.as_chunks::<8>();
        let (list, _) = numbers.as_chunks::<N>();
        entries.extend(list.iter().map(|entry| entry.map(u64::from_be_bytes)));
    }
    entries
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use bifrust_cluster::{Host, HostState, HostView, Incarnation, NodeRef, Row};

    use super::*;

    /// A landscape in which nodes have published numbers under a name.
    pub(crate) fn seen<const N: usize>(name: &str, published: &[(u128, [u64; N])]) -> Snapshot {
        let at = ([127, 0, 0, 1], 1).into();
        let view = |(id, numbers): &(u128, [u64; N])| {
            let owner = NodeRef {
                id: NodeId(*id),
                incarnation: Incarnation(1),
            };
            let key = key(name).unwrap();
            let row = Row {
                owner,
                key: key.clone(),
                sequence: 1,
                value: numbers.map(u64::to_be_bytes).concat().into(),
            };
            let host = Host {
                node: owner,
                revision: 0,
                udp: at,
                rpc: at,
                protocol: bifrust_versions::CURRENT,
            };
            let view = HostView {
                host,
                state: HostState::Alive,
                rows: [(key, row)].into(),
            };
            (owner.id, Arc::new(view))
        };
        Snapshot {
            hosts: published.iter().map(view).collect(),
            ..Snapshot::default()
        }
    }

    #[test]
    fn a_node_reads_what_the_others_have_published() {
        let seen = seen("a", &[(1, [7, 8]), (2, [u64::MAX, 0])]);
        assert_eq!(
            of_others(&seen, "a", NodeId(1)),
            [(NodeId(2), [u64::MAX, 0])]
        );
        assert_eq!(of_others::<2>(&seen, "b", NodeId(1)), []);
        assert_eq!(of_others::<3>(&seen, "a", NodeId(1)), []);
    }
}
