//! The links of a node to all others, and the services that it offers them.

mod absent;
pub(crate) mod cluster_link;
mod threads;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bifrust_cluster::{ClusterId, NodeRef};
use bifrust_fair_queue::Weights;
use bifrust_plugin_api::Meters;
use bifrust_threads::supervised;
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};
use slab::Slab;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::config::{Config, Encryption};
use crate::error::CallError;
use crate::event::{Event, Observer};
use crate::hello::{Identity, Peer, Refusal, TooOld};
use crate::metrics::Metrics;
use crate::node::Node;
use crate::service::{NodeClock, Service};
use crate::shell::{self, Clock, Dispatcher, LinkHandle};
use crate::tls::{Tls, TlsError};

use threads::LinkThreads;

/// What [`Rpc::new`] needs.
pub struct Setup {
    /// The configuration. Its limits replace those of the identity.
    pub config: Config,
    /// Identity of this node.
    pub identity: Identity,
    /// Registers the metrics.
    pub meters: Arc<dyn Meters>,
    /// Receives events of the links.
    pub observer: Arc<dyn Observer>,
    /// Runs the tasks.
    pub runtime: Handle,
}

/// Why the links of a node cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A limit is zero or too small for a frame.
    #[error("the limits of links between nodes are too low: each flow control window needs at least {min} bytes, and at least one open request and one waiting message must be allowed", min = crate::link::WINDOW_MIN)]
    Limits,
}

/// The links of a node. Clones share them.
#[derive(Clone)]
pub struct Rpc {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) own: NodeRef,
    identity: ArcSwap<Identity>,
    too_old: ArcSwap<Vec<(NodeRef, String)>>,
    tls: Option<Tls>,
    observer: Arc<dyn Observer>,
    runtime: Handle,
    link_threads: OnceLock<LinkThreads>,
    peers: Mutex<HashMap<NodeRef, Arc<PeerLinks>>>,
    accepted: Mutex<Slab<Arc<LinkHandle>>>,
    tasks: Mutex<JoinSet<()>>,
    recent_refusals: Mutex<RecentRefusals>,
    is_stopping: AtomicBool,
}

/// Refusals that were reported recently, by address and reason.
struct RecentRefusals {
    since: Instant,
    refusals: HashMap<(std::net::IpAddr, crate::hello::Reason), ()>,
}

/// A refusal is reported at most once in this time for each address and reason.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(10);
const REFUSALS_MAX: usize = 256;

/// Number of nodes with a too old program that are remembered.
const TOO_OLD_MAX: usize = 64;

/// The links to one peer. The first is for consensus, the others are for everything else.
pub(crate) struct PeerLinks {
    pub(crate) node: NodeRef,
    address: Mutex<SocketAddr>,
    pub(crate) links: Vec<Arc<LinkHandle>>,
}

impl PeerLinks {
    pub(crate) fn address(&self) -> SocketAddr {
        *self.address.lock()
    }
}

impl std::fmt::Debug for Rpc {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rpc")
            .field("node", &self.inner.own)
            .finish_non_exhaustive()
    }
}

impl Rpc {
    /// Sets up the links of a node, without any connection.
    pub fn new(setup: Setup) -> Result<Self, SetupError> {
        let Setup {
            config,
            mut identity,
            meters,
            observer,
            runtime,
        } = setup;
        if !config.bounds.limits.are_usable() || config.bounds.waiting_messages == 0 {
            return Err(SetupError::Limits);
        }
        identity.limits = config.bounds.limits;
        let tls = match config.encryption {
            Encryption::Never => None,
            _ => Some(Tls::new(config.certificates.as_ref())?),
        };
        let inner = Inner {
            clock: Clock::new(),
            dispatcher: Dispatcher {
                clock: Arc::default(),
                services: ArcSwap::default(),
                metrics: Metrics::new(&*meters),
            },
            own: identity.node,
            identity: ArcSwap::from_pointee(identity),
            too_old: ArcSwap::default(),
            tls,
            observer,
            runtime,
            link_threads: OnceLock::new(),
            peers: Mutex::default(),
            accepted: Mutex::default(),
            tasks: Mutex::default(),
            recent_refusals: Mutex::new(RecentRefusals {
                since: Instant::now(),
                refusals: HashMap::new(),
            }),
            is_stopping: AtomicBool::new(false),
            config,
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Divides all later links among these runtimes, instead of serving them on that of the [`Setup`]. Call this once.
    pub fn spread_over(&self, runtimes: Vec<Handle>) {
        let _ = self.inner.link_threads.set(LinkThreads::new(runtimes));
    }

    /// Accepts links from other nodes. Returns the address, with the port that the system chose if
    /// it was 0.
    pub async fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let runtime = self.inner.runtime.clone();
        let _guard = runtime.enter();
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        self.inner.spawn(supervised(
            "accept",
            shell::accept(self.inner.clone(), listener),
        ));
        Ok(address)
    }

    /// Sets the id of the cluster that this node has joined. Later handshakes contain it.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.inner.identity.rcu(|identity| {
            let mut identity = Identity::clone(identity);
            identity.cluster = Some(cluster);
            identity
        });
    }

    /// Refuses new links with this incarnation of a node, whose program is too old for the cluster. The node logs and
    /// shows `text`; the refusal that it gets from the membership has no room for one.
    pub fn refuse_too_old(&self, node: NodeRef, text: &str) {
        self.inner.too_old.rcu(|known| {
            let others = known.iter().filter(|(other, _)| other.id != node.id);
            let all = std::iter::once((node, text.to_owned())).chain(others.cloned());
            all.take(TOO_OLD_MAX).collect::<Vec<_>>()
        });
    }

    /// The weights of tenants, for queues that feed the links.
    pub fn weights(&self) -> &Weights {
        &self.inner.config.weights
    }

    /// Sends the time of this clock before messages to other nodes, and tells it of theirs. Call this once.
    pub fn share_clock(&self, clock: Arc<dyn NodeClock>) {
        let _ = self.inner.dispatcher.clock.set(clock);
    }

    /// Offers a service to all nodes, including this one. Replaces an earlier service with the same
    /// number and instance.
    pub fn register(&self, service: u16, instance: u32, server: Arc<dyn Service>) {
        self.inner.dispatcher.services.rcu(|services| {
            let mut services = HashMap::clone(services);
            services.insert((service, instance), server.clone());
            services
        });
    }

    /// Stops offering a service. Requests that it has already received can still be answered.
    pub fn unregister(&self, service: u16, instance: u32) {
        self.inner.dispatcher.services.rcu(|services| {
            let mut services = HashMap::clone(services);
            services.remove(&(service, instance));
            services
        });
    }

    /// This node, as one that can be called.
    pub fn here(&self) -> Node {
        Node::local(self.inner.clone())
    }

    /// A node that can be called. Connections are made on demand; a changed address applies to the
    /// next one. Fails if there are links to the maximum number of peers.
    pub fn node(&self, node: NodeRef, address: SocketAddr) -> Result<Node, CallError> {
        if node == self.inner.own {
            return Ok(self.here());
        }
        let peer = self.inner.peer(node, address)?;
        Ok(Node::remote(peer, self.inner.clock))
    }

    /// Finds out which node is at an address, or why it refuses this node, without keeping a link.
    /// The observer is also told of a refusal.
    pub async fn probe(&self, address: SocketAddr) -> Result<Peer, Refusal> {
        let found = self.identify(address).await;
        found.inspect_err(|refusal| self.inner.refused(address, refusal))
    }

    /// Like [`Self::probe`], without telling the observer.
    pub async fn identify(&self, address: SocketAddr) -> Result<Peer, Refusal> {
        shell::identify(&self.inner, address).await
    }

    /// Closes all links to a node after their open requests are answered. Queued calls fail.
    pub fn forget(&self, node: NodeRef) {
        let peer = self.inner.peers().remove(&node);
        for link in peer.iter().flat_map(|peer| &peer.links) {
            link.close();
        }
    }

    /// Closes all links after their open requests are answered, or when `within` has passed.
    pub async fn stop(&self, within: Duration) {
        let inner = &self.inner;
        inner.is_stopping.store(true, Ordering::SeqCst);
        let peers = std::mem::take(&mut *inner.peers());
        for link in peers.values().flat_map(|peer| &peer.links) {
            link.close();
        }
        let until = tokio::time::Instant::now() + within;
        loop {
            let is_open = inner.close_accepted();
            let links = peers.values().flat_map(|peer| &peer.links);
            // The task of a link holds another reference until it ends.
            let is_dialled = links.into_iter().any(|link| Arc::strong_count(link) > 1);
            if !(is_open || is_dialled) || tokio::time::Instant::now() >= until {
                break;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let mut tasks = std::mem::take(&mut *inner.tasks.lock());
        tasks.shutdown().await;
    }
}

impl Inner {
    fn peers(&self) -> MutexGuard<'_, HashMap<NodeRef, Arc<PeerLinks>>> {
        self.peers.lock()
    }

    /// All nodes that this node has links to, connected or not.
    pub(crate) fn known(&self) -> Vec<NodeRef> {
        self.peers().keys().copied().collect()
    }

    fn peer(
        self: &Arc<Self>,
        node: NodeRef,
        address: SocketAddr,
    ) -> Result<Arc<PeerLinks>, CallError> {
        let mut peers = self.peers();
        if let Some(peer) = peers.get(&node) {
            *peer.address.lock() = address;
            return Ok(peer.clone());
        }
        if self.is_stopping.load(Ordering::SeqCst) {
            return Err(CallError::Unreachable);
        }
        if peers.len() >= self.config.peers_max.get() as usize {
            return Err(CallError::Full);
        }
        let count = 1 + usize::from(self.config.data_links.get()).min(8);
        let link = |_| LinkHandle::new(self.clock, &self.config);
        let peer = Arc::new(PeerLinks {
            node,
            address: Mutex::new(address),
            links: (0..count).map(link).collect(),
        });
        peers.insert(node, peer.clone());
        drop(peers);
        for link in &peer.links {
            self.spawn_link(supervised(
                "link",
                shell::dial(self.clone(), peer.clone(), link.clone()),
            ));
        }
        Ok(peer)
    }

    /// Starts a task that ends when the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&self.runtime, task);
    }

    /// The same for the task of a link.
    pub(crate) fn spawn_link(&self, task: impl Future<Output = ()> + Send + 'static) {
        let Some(counted) = self.link_threads.get().and_then(LinkThreads::take_emptiest) else {
            return self.spawn(task);
        };
        self.spawn_on(&Handle::clone(&counted), async move {
            task.await;
            drop(counted);
        });
    }

    fn spawn_on(&self, runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, runtime);
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity::clone(&self.identity.load())
    }

    pub(crate) fn too_old(&self) -> TooOld {
        self.too_old.load_full()
    }

    /// TLS for connections with this address, or `None` if they are plain.
    pub(crate) fn tls_for(&self, address: SocketAddr) -> Option<&Tls> {
        let is_plain = match self.config.encryption {
            Encryption::Never => true,
            Encryption::Always => false,
            Encryption::BeyondLoopback => address.ip().to_canonical().is_loopback(),
        };
        self.tls.as_ref().filter(|_| !is_plain)
    }

    /// Registers a link made by another node; `None` if this node is stopping.
    pub(crate) fn add_accepted(&self, handle: &Arc<LinkHandle>) -> Option<usize> {
        if self.is_stopping.load(Ordering::SeqCst) {
            return None;
        }
        Some(self.accepted.lock().insert(handle.clone()))
    }

    pub(crate) fn remove_accepted(&self, key: usize) {
        self.accepted.lock().try_remove(key);
    }

    /// Closes the links made by other nodes. Returns false once none is left.
    fn close_accepted(&self) -> bool {
        let accepted = self.accepted.lock();
        accepted.iter().for_each(|(_, link)| link.close());
        !accepted.is_empty()
    }

    pub(crate) fn observe(&self, event: &Event) {
        self.observer.observe(event);
    }

    /// Counts a refusal, and reports it unless the same was reported recently.
    pub(crate) fn refused(&self, address: SocketAddr, refusal: &Refusal) {
        self.dispatcher.metrics.count(refusal);
        let mut recent_refusals = self.recent_refusals.lock();
        if recent_refusals.since.elapsed() >= REFUSAL_INTERVAL {
            recent_refusals.since = Instant::now();
            recent_refusals.refusals.clear();
        }
        let key = (address.ip(), refusal.reason());
        if recent_refusals.refusals.len() >= REFUSALS_MAX
            || recent_refusals.refusals.insert(key, ()).is_some()
        {
            return;
        }
        drop(recent_refusals);
        self.observe(&Event::Refused {
            address,
            refusal: refusal.clone(),
        });
    }

    pub(crate) fn ended(&self, node: NodeRef, address: SocketAddr, ended: &shell::Ended) {
        let why = match ended {
            shell::Ended::Closed => None,
            shell::Ended::Lost(error) => {
                self.dispatcher.metrics.lost.add(1);
                Some(error.to_string())
            }
            shell::Ended::Fault(error) => {
                self.dispatcher.metrics.faults.add(1);
                Some(error.to_string())
            }
        };
        self.observe(&Event::Ended { node, address, why });
    }
}
