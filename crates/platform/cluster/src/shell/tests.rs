use std::{
    collections::BTreeMap,
    sync::{Mutex, OnceLock},
};

use bifrust_model::Incarnation;

use super::*;
use crate::{ClusterKey, Host, RowKind, RowName};

/// Links that call the receiving cluster directly.
#[derive(Default)]
struct Links(Mutex<BTreeMap<NodeId, Cluster>>);

struct LinksOf(Arc<Links>, NodeRef);

impl LinkSender for LinksOf {
    fn send(&self, to: &Host, message: Bytes) {
        let links = self.0.0.lock().unwrap();
        if let Some(cluster) = links.get(&to.node.id) {
            cluster.link_message(self.1, message);
        }
    }
}

#[derive(Default)]
struct Disk {
    cluster: OnceLock<ClusterId>,
    stopped: OnceLock<Departure>,
}

impl Surroundings for Disk {
    fn persist(&self, cluster: ClusterId, _: &[NodeId]) -> io::Result<()> {
        let _ = self.cluster.set(cluster);
        Ok(())
    }

    fn told(&self, _: &Event) {}

    fn stopped(&self, how: Departure) {
        let _ = self.stopped.set(how);
    }
}

struct Node {
    cluster: Cluster,
    disk: Arc<Disk>,
    task: JoinHandle<io::Result<()>>,
}

async fn nodes(count: u8) -> Vec<Node> {
    let links = Arc::new(Links::default());
    let mut sockets = Vec::new();
    for _ in 0..count {
        sockets.push(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    }
    let seeds: Vec<String> = sockets
        .iter()
        .map(|socket| socket.local_addr().unwrap().to_string())
        .collect();
    let mut nodes = Vec::new();
    for (index, socket) in (1..).zip(sockets) {
        let udp = socket.local_addr().unwrap();
        let node = NodeRef {
            id: NodeId(index),
            incarnation: Incarnation(1),
        };
        let own = Host {
            node,
            revision: 0,
            udp,
            rpc: udp,
            protocol: bifrust_versions::CURRENT,
        };
        let key = ClusterKey::new("the key of these tests").unwrap();
        let config = CoreConfig {
            expect: Some(count.into()),
            ..CoreConfig::new(own, key, [index as u8; 32])
        };
        let disk = Arc::new(Disk::default());
        let (cluster, task) = Cluster::start(
            config,
            socket,
            seeds.clone(),
            Arc::new(LinksOf(Arc::clone(&links), node)),
            Arc::clone(&disk) as _,
        );
        links.0.lock().unwrap().insert(node.id, cluster.clone());
        nodes.push(Node {
            cluster,
            disk,
            task,
        });
    }
    nodes
}

async fn until(node: &Node, mut holds: impl FnMut(&crate::Snapshot) -> bool) {
    let mut watcher = node.cluster.landscape().watch_topology();
    let met = watcher.wait_for(|snapshot| holds(snapshot));
    let waited = tokio::time::timeout(Duration::from_secs(60), met).await;
    assert!(
        waited.is_ok_and(|met| met.is_ok()),
        "it did not come to that"
    );
}

#[tokio::test]
async fn three_nodes_on_real_sockets_form_a_cluster_and_one_leaves() {
    let mut nodes = nodes(3).await;
    for node in &nodes {
        until(node, |shown| shown.hosts.len() == 3).await;
    }
    let ids: Vec<_> = nodes.iter().map(|node| node.disk.cluster.get()).collect();
    assert!(ids[0].is_some() && ids.iter().all(|id| *id == ids[0]));

    let left = nodes.remove(2);
    left.cluster.leave().await.unwrap();
    assert!(left.task.await.unwrap().is_ok());
    assert_eq!(left.disk.stopped.get(), Some(&Departure::Left));
    for node in &nodes {
        until(node, |shown| shown.hosts.len() == 2).await;
    }

    // Invalid packets are counted and do no harm.
    let (status, _) = nodes[0].cluster.status().await.unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.send_to(b"garbage", status.own.udp).await.unwrap();
    while nodes[0].cluster.status().await.unwrap().1.unauthentic == 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_row_comes_and_goes_without_its_host_and_its_neighbour() {
    let nodes = nodes(3).await;
    let key = |name| RowKey {
        kind: RowKind::Topology,
        name: RowName::new(name).unwrap(),
    };
    let all_show = async |names: &[&str]| {
        for node in &nodes {
            until(node, |shown| {
                let rows = shown.rows_under(RowKind::Topology, "dist/");
                let shown_names = rows.map(|row| row.key.name.as_str());
                shown.hosts.len() == 3 && shown_names.eq(names.iter().copied())
            })
            .await;
        }
    };
    let own = &nodes[0].cluster;
    for name in ["dist/0", "dist/1"] {
        assert_eq!(own.put_row(key(name), Bytes::new()).await, Ok(Ok(())));
    }
    all_show(&["dist/0", "dist/1"]).await;
    own.remove_row(key("dist/0")).await.unwrap();
    all_show(&["dist/1"]).await;
}
