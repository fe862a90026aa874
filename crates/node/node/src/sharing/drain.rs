//! Moves this node's clients, and the ranges that it leads, to other nodes before it is stopped. Tells clients where to
//! go: each node publishes the addresses that its config advertises.

use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock, Weak};

use bifrust_api::{Drains, Health, Readiness};
use bifrust_cluster::{Cluster, HostView, RowKey, RowKind, RowName};
use bifrust_model::{TenantName, record};
use bifrust_mqtt::{Drain, ListenerKind, Mailboxes};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::timing::Timing;

use super::Sharing;

/// Row of the landscape in which a node publishes its servers.
const ROW: &str = "servers";

const VERSION: u8 = 1;

/// The listeners of a node that have an address for clients of other nodes.
#[derive(Clone, PartialEq, prost::Message)]
struct Servers {
    #[prost(message, repeated, tag = "1")]
    servers: Vec<Server>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Server {
    #[prost(uint32, tag = "1")]
    kind: u32,
    /// The tenant of all its clients. Empty: clients of all tenants.
    #[prost(string, tag = "2")]
    tenant: String,
    #[prost(string, tag = "3")]
    address: String,
}

/// A listener of this node, and the address at which clients of other nodes reach it.
pub(crate) struct Offer {
    pub(crate) kind: ListenerKind,
    pub(crate) tenant: Option<TenantName>,
    pub(crate) address: Option<String>,
}

impl Offer {
    fn server(&self) -> Server {
        Server {
            kind: match self.kind {
                ListenerKind::Tcp => 1,
                ListenerKind::Tls => 2,
                ListenerKind::Ws => 3,
                ListenerKind::Wss => 4,
            },
            tenant: self
                .tenant
                .as_ref()
                .map_or_else(String::new, ToString::to_string),
            address: self.address.clone().unwrap_or_default(),
        }
    }
}

fn row_key() -> Option<RowKey> {
    let name = RowName::new(ROW).ok()?;
    let kind = RowKind::Topology;
    Some(RowKey { kind, name })
}

/// The servers of this node.
#[derive(Default)]
pub(super) struct Own(OnceLock<Vec<Server>>);

impl Own {
    /// Publishes the addresses, or withdraws them. Fails only while the node leaves its cluster.
    fn publish(&self, cluster: &Cluster, runtime: &Handle, accepts_clients: bool) {
        let servers = self.0.get().into_iter().flatten();
        let servers = servers.filter(|one| !one.address.is_empty() && accepts_clients);
        let servers: Vec<_> = servers.cloned().collect();
        let cluster = cluster.clone();
        runtime.spawn(async move {
            let key = row_key()?;
            if servers.is_empty() {
                cluster.remove_row(key).await.ok()
            } else {
                let row = record::encode(VERSION, &Servers { servers });
                cluster.put_row(key, row).await.ok().map(drop)
            }
        });
    }
}

/// The address for clients of a server like `own` that one of these nodes has published.
fn server_like<'a>(
    own: &Server,
    nodes: impl Iterator<Item = &'a HostView>,
    rotation: u32,
) -> Option<String> {
    let key = row_key()?;
    let rows = nodes.filter_map(|node| node.rows.get(&key));
    let servers = rows.flat_map(|row| {
        let found: Result<Servers, _> = record::decode(row.value.clone(), VERSION);
        found.map(|found| found.servers).unwrap_or_default()
    });
    let fits = |one: &Server| (one.kind, &one.tenant) == (own.kind, &own.tenant);
    let mut fitting: Vec<_> = servers.filter(fits).collect();
    if fitting.is_empty() {
        return None;
    }
    let rotation = rotation as usize % fitting.len();
    Some(fitting.swap_remove(rotation).address)
}

impl Sharing {
    /// Sets the listeners of this node, in the order of the config.
    pub(crate) fn offer(&self, offers: &[Offer]) {
        let _ = (self.servers.0).set(offers.iter().map(Offer::server).collect()); // There is one call.
        self.publish_servers(true);
    }

    fn publish_servers(&self, accepts_clients: bool) {
        if let Some(runtime) = self.runtime.get() {
            (self.servers).publish(&self.cluster, runtime, accepts_clients);
        }
    }

    pub(super) fn other_server(&self, listener: u16, rotation: u32) -> Option<String> {
        let own = self.servers.0.get()?.get(usize::from(listener))?;
        let seen = self.cluster.landscape().topology();
        let nodes = seen.hosts.iter().filter(|(id, _)| **id != self.node.id);
        server_like(own, nodes.map(|(_, host)| &**host), rotation)
    }
}

/// Carries out what operators decide about stopping this node.
pub(crate) struct Drainer {
    pub(crate) sharing: Weak<Sharing>,
    pub(crate) ranges: bifrust_kv::Node,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) clients: Drain,
    pub(crate) health: Health,
    /// The task that ends the announcement of the present drain.
    pub(crate) notice: Mutex<Option<JoinHandle<()>>>,
}

impl Drainer {
    fn set(&self, sharing: &Sharing, is_draining: bool) {
        self.ranges.set_draining(is_draining);
        self.health.set_draining(is_draining);
        sharing.publish_servers(!is_draining);
    }

    fn announce(&self, sharing: &Sharing) {
        let Some(runtime) = sharing.runtime.get() else {
            return;
        };
        let (clients, mut notice) = (self.clients.clone(), self.notice.lock());
        notice.take().inspect(JoinHandle::abort);
        clients.set_announcing(true);
        *notice = Some(runtime.spawn(async move {
            tokio::time::sleep(Timing::of_process().drain_notice).await;
            clients.set_announcing(false);
        }));
    }
}

impl Drains for Drainer {
    fn begin(&self, clients_per_second: NonZeroU32) -> Result<(), String> {
        let sharing = self.sharing.upgrade().ok_or("the node is stopping")?;
        if sharing.live_others().is_empty() {
            return Err(
                "no other node can be reached that could serve this node's clients".to_owned(),
            );
        }
        let was_draining = self.health.readiness() == Readiness::Draining;
        if self.clients.clients_per_second().is_none() {
            self.announce(&sharing);
        }
        self.set(&sharing, true);
        self.clients.begin(clients_per_second);
        if !was_draining {
            tracing::info!(
                "this node moves its clients and the ranges that it leads to other nodes"
            );
        }
        Ok(())
    }

    fn end(&self) {
        if let Some(sharing) = self.sharing.upgrade() {
            self.clients.end();
            self.set(&sharing, false);
            tracing::info!("this node accepts clients again");
        }
    }

    fn clients(&self) -> usize {
        self.mailboxes.clients_to_drain()
    }

    fn is_announcing(&self) -> bool {
        self.clients.is_announcing()
    }
}

#[cfg(test)]
mod tests {

    use bifrust_cluster::{Host, HostState, Incarnation, NodeId, NodeRef, Row};

    use super::*;

    fn offer(kind: ListenerKind, tenant: Option<&str>, address: &str) -> Offer {
        Offer {
            kind,
            tenant: tenant.map(|name| TenantName::new(name).unwrap()),
            address: Some(address.to_owned()),
        }
    }

    fn node(id: u128, offers: &[Offer]) -> HostView {
        let node = NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        };
        let at = ([127, 0, 0, 1], 1).into();
        let servers = offers.iter().map(Offer::server).collect();
        let row = Row {
            owner: node,
            sequence: 1,
            key: row_key().unwrap(),
            value: record::encode(VERSION, &Servers { servers }),
        };
        HostView {
            host: Host {
                node,
                revision: 0,
                udp: at,
                rpc: at,
                protocol: bifrust_versions::CURRENT,
            },
            state: HostState::Alive,
            rows: [(row.key.clone(), row)].into(),
        }
    }

    #[test]
    fn clients_are_sent_to_listeners_like_their_own() {
        use ListenerKind::{Tcp, Ws};
        let nodes = [
            node(2, &[offer(Tcp, None, "b:1"), offer(Ws, None, "b:2")]),
            node(
                3,
                &[offer(Tcp, Some("acme"), "c:3"), offer(Tcp, None, "c:1")],
            ),
        ];
        let to = |kind, tenant, rotation| {
            server_like(&offer(kind, tenant, "").server(), nodes.iter(), rotation)
        };
        let [first, second] = [0, 1].map(|rotation| to(Tcp, None, rotation).unwrap());
        assert_eq!([&first[..], &second[..]], ["b:1", "c:1"]);
        assert_eq!(to(Tcp, None, 2), Some(first));
        assert_eq!(to(Ws, None, 7).as_deref(), Some("b:2"));
        assert_eq!(to(Tcp, Some("acme"), 4).as_deref(), Some("c:3"));
        assert_eq!(to(Ws, Some("acme"), 4), None);
    }
}
