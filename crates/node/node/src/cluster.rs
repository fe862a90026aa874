//! This node's part in a cluster: the membership, the links to other nodes, and the thread that
//! runs both.
//!
//! ```text
//! UDP  <-> membership --landscape--> services that look for other nodes
//!             | messages that must not depend on UDP
//! TCP  <-> links
//! ```

mod address;
mod files;
mod greeting;
mod identity;
mod known;
mod names;
mod numbers;
pub(crate) mod published;
mod surroundings;
pub(crate) mod version;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bifrust_api::ClusterSlot;
use bifrust_api::node_names::Profile;
use bifrust_cluster::{Cluster, ClusterId, CoreConfig, Host, NodeRef};
use bifrust_fair_queue::Weights;
use bifrust_plugin_api::Meters;
use bifrust_rpc::hello::{Identity, Versions};
use bifrust_rpc::{Certificates, Limits, Rpc, Setup, SetupError};
use bifrust_storage::Store;
use bifrust_threads::{Supervisor, Thread};
use bifrust_tls_files::{FileError, Purpose, authorities, node_identity};
use tokio::net::UdpSocket;
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;

use self::files::Files;
pub(crate) use self::files::{Fingerprints, other_with_chains};
use self::greeting::Greeting;
use self::known::Known;
pub(crate) use self::known::{forget_others, knows_others};
use self::names::Names;
use self::numbers::Numbers;
pub use self::surroundings::Ended;
pub(crate) use self::surroundings::WhenEnded;
use self::surroundings::{Links, Messages, Surroundings};
use crate::config::{self, ClusterFiles};
use crate::error::StartError;
use crate::runtime::Runtime;

/// Time between two updates of the cluster metrics and checks whether this node is alone.
const LOOK: Duration = Duration::from_secs(1);

/// Maximum number of ports tried to find one that is free for both UDP and TCP.
const PORTS_TRIED: usize = 32;

/// Why a node cannot take part in a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// Another process listens on this address.
    #[error("cluster address {0} is in use")]
    AddressInUse(SocketAddr),
    /// The operating system refused the address, a thread or random bytes.
    #[error("cluster address {address}: {cause}")]
    Io {
        /// The configured address.
        address: SocketAddr,
        /// The operating system's error.
        cause: io::Error,
    },
    /// A certificate file cannot be used.
    #[error("{path} cannot be used: {cause}")]
    File {
        /// The file's path.
        path: PathBuf,
        /// Why.
        cause: io::Error,
    },
    /// The links cannot be set up.
    #[error(transparent)]
    Links(#[from] SetupError),
}

impl From<FileError> for ClusterError {
    fn from(FileError { path, cause }: FileError) -> Self {
        Self::File { path, cause }
    }
}

/// The running membership and links, until [`Part::stop`].
pub(crate) struct Part {
    cluster: Cluster,
    rpc: Rpc,
    address: SocketAddr,
    /// The time that the thread has to leave the cluster; zero if it is not set.
    stop_within: Arc<OnceLock<Duration>>,
    thread: Thread,
    /// Empty if that thread serves the links too.
    _link_threads: Vec<Runtime>,
}

/// What the rest of the node provides to [`Part::start`].
pub(crate) struct Around<'a> {
    pub(crate) node: NodeRef,
    /// Set if the advertised address can change.
    pub(crate) advertised_name: Option<bifrust_config::internal::AdvertisedName>,
    /// Its name and roles.
    pub(crate) profile: Profile,
    /// The data folder.
    pub(crate) folder: PathBuf,
    pub(crate) store: &'a Store,
    pub(crate) meters: Arc<dyn Meters>,
    pub(crate) when_ended: Arc<WhenEnded>,
    /// Shows the cluster to operators.
    pub(crate) api: ClusterSlot,
    /// Whether the operator has agreed to go on without damaged data.
    pub(crate) accepts_loss: bool,
    pub(crate) fingerprints: Fingerprints,
    pub(crate) weights: Weights,
    /// Number of threads that read the links.
    pub(crate) link_threads: usize,
}

/// What runs on the cluster thread.
struct Opened {
    cluster: Cluster,
    rpc: Rpc,
    numbers: Numbers,
    greeting: Greeting,
    files: Files,
    known: Known,
    names: Names,
    address: SocketAddr,
}

impl Part {
    /// Opens the UDP and TCP ports and starts to look for other nodes.
    pub(crate) fn start(config: config::Cluster, around: Around<'_>) -> Result<Self, StartError> {
        let asked = config.bind;
        let io = |cause| ClusterError::Io {
            address: asked,
            cause,
        };
        let certificates = config.certificates.as_ref().map(read).transpose();
        let certificates = certificates.map_err(ClusterError::from)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(io)?;
        let numbers = (0..around.link_threads).filter(|_| around.link_threads > 1);
        let link_threads = numbers.map(|number| Runtime::start(&format!("links-{number}")));
        let link_threads = link_threads.collect::<io::Result<Vec<_>>>().map_err(io)?;
        let opening = open(
            config,
            certificates,
            around,
            runtime.handle(),
            &link_threads,
        );
        let opened = runtime.block_on(opening)?;
        let (cluster, address) = (opened.cluster.clone(), opened.address);
        let rpc = opened.rpc.clone();
        let (stop, stopped) = oneshot::channel();
        let stop_within = Arc::new(OnceLock::new());
        let within = stop_within.clone();
        let thread = Thread::service("cluster", move |_| runtime.block_on(opened.run(stopped)))
            .map_err(io)?
            .on_stop(move || {
                let _ = stop.send(within.get().copied().unwrap_or_default()); // Fails if the thread has ended.
            })
            .stop_on_failure();
        Ok(Self {
            cluster,
            rpc,
            address,
            stop_within,
            thread,
            _link_threads: link_threads,
        })
    }

    /// The address that other nodes use to reach this one.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The links to other nodes.
    pub(crate) fn rpc(&self) -> &Rpc {
        &self.rpc
    }

    /// The membership.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Tells the other nodes that this one leaves, and closes all links.
    pub(crate) fn stop(self, within: Duration) {
        let _ = self.stop_within.set(within); // Set only here.
        self.thread.stop();
    }
}

impl Opened {
    async fn run(mut self, mut stopped: oneshot::Receiver<Duration>) {
        let mut topology = self.cluster.landscape().watch_topology();
        let mut looks = tokio::time::interval(LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let within = loop {
            tokio::select! {
                within = &mut stopped => break within.unwrap_or_default(),
                Ok(()) = topology.changed() => {
                    let landscape = topology.borrow_and_update().clone();
                    self.known.remember(self.rpc.here().id().id, &landscape).await;
                }
                _ = looks.tick() => self.look().await,
            }
        };
        // A failed node has not stopped in order, so the others have to treat it like a crashed one.
        if Supervisor::current().failure().is_none() {
            // If this node has already left or was evicted, the others know, and this does nothing.
            let _ = tokio::time::timeout(within, self.cluster.leave()).await;
        }
        self.rpc.stop(within).await;
    }

    async fn look(&mut self) {
        // After the membership has ended, the metrics keep their last values.
        if let Ok((status, counters)) = self.cluster.status().await {
            let hosted = bifrust_kv::Hosted::of(&self.cluster.landscape().load());
            self.numbers.show(&status, &counters, &hosted);
            self.greeting.look(&status, &self.rpc);
            self.names.exchange(&self.cluster, &status).await;
            self.files.look(&self.cluster, status.own.node.id).await;
        }
    }
}

async fn open(
    config: config::Cluster,
    certificates: Option<Certificates>,
    around: Around<'_>,
    runtime: &tokio::runtime::Handle,
    link_threads: &[Runtime],
) -> Result<Opened, StartError> {
    let named = ClusterId::new(around.store.cluster_id().0);
    let files = Files::new(around.fingerprints.clone(), around.api.clone());
    let links = Arc::new(Links::new(around.api.clone()));
    let rpc = Rpc::new(Setup {
        config: bifrust_rpc::Config {
            encryption: config.encryption,
            certificates,
            weights: around.weights.clone(),
            ..bifrust_rpc::Config::default()
        },
        identity: Identity {
            node: around.node,
            cluster: named,
            versions: Versions::OWN,
            limits: Limits::default(),
            key: config.key.clone(),
        },
        meters: around.meters.clone(),
        observer: links.clone(),
        runtime: runtime.clone(),
    })
    .map_err(ClusterError::from)?;
    rpc.spread_over(link_threads.iter().map(|it| it.handle.clone()).collect());
    let (socket, bound) = bind(&rpc, config.bind).await?;
    let advertised = match config.advertise.port() {
        0 => SocketAddr::new(config.advertise.ip(), bound.port()),
        _ => config.advertise,
    };
    let own = Host {
        node: around.node,
        revision: 0,
        udp: advertised,
        rpc: advertised,
        protocol: bifrust_versions::CURRENT,
    };
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(|error| ClusterError::Io {
        address: bound,
        cause: io::Error::other(format!("cannot get random bytes from the system: {error}")),
    })?;
    let core = CoreConfig {
        cluster: named,
        version: around.store.format().version,
        expect: config.expect,
        probe_period: config.times.probe,
        suspicion: config.times.suspicion,
        announce_period: config.times.announce,
        ..CoreConfig::new(own, config.key, secret)
    };
    let known = Known::open(around.folder.clone());
    let names = Names::open(
        around.folder.clone(),
        around.node.id,
        around.profile.clone(),
    );
    let addresses = known.addresses().iter().map(ToString::to_string);
    let seeds: Vec<String> = config.seeds.iter().cloned().chain(addresses).collect();
    let gate = Arc::default();
    if named.is_some() {
        identity::check(&rpc, &seeds, [bound, advertised], &gate, &around).await?;
    }
    let surroundings = Surroundings {
        gate,
        store: around.store.clone(),
        rpc: rpc.clone(),
        api: around.api,
        when_ended: around.when_ended.clone(),
        node: around.node.id,
    };
    let (cluster, task) = Cluster::start(
        core,
        socket,
        seeds,
        Arc::new(rpc.clone()),
        Arc::new(surroundings),
    );
    links.lead_to(&cluster);
    if let Some(name) = around.advertised_name {
        runtime.spawn(address::follow(name, advertised, cluster.clone()));
    }
    rpc.follow(cluster.landscape());
    rpc.take_cluster_messages(Messages(cluster.clone()));
    let when_ended = around.when_ended;
    runtime.spawn(async move {
        if let Ok(Err(error)) = task.await {
            tracing::error!(%error, "this node stops, because its service for cluster membership failed");
            when_ended.tell(Ended::Failed);
        }
    });
    Ok(Opened {
        numbers: Numbers::new(&*around.meters),
        greeting: Greeting::new(config.seeds),
        files,
        known,
        names,
        address: advertised,
        cluster,
        rpc,
    })
}

/// Binds the same port for UDP packets and TCP links.
async fn bind(rpc: &Rpc, asked: SocketAddr) -> Result<(UdpSocket, SocketAddr), ClusterError> {
    let failed = |cause: io::Error| match cause.kind() {
        io::ErrorKind::AddrInUse => ClusterError::AddressInUse(asked),
        _ => ClusterError::Io {
            address: asked,
            cause,
        },
    };
    let mut tries = match asked.port() {
        0 => PORTS_TRIED,
        _ => 1,
    };
    loop {
        tries -= 1;
        let socket = UdpSocket::bind(asked).await.map_err(failed)?;
        let bound = socket.local_addr().map_err(failed)?;
        match rpc.listen(bound).await {
            Ok(_) => return Ok((socket, bound)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && tries > 0 => {}
            Err(error) => return Err(failed(error)),
        }
    }
}

/// Reads the certificates for the links to other nodes.
pub(crate) fn read(files: &ClusterFiles) -> Result<Certificates, FileError> {
    let purposes = [Purpose::ClientAuth, Purpose::ServerAuth]; // A node is both.
    Ok(Certificates {
        identity: Arc::new(node_identity(&files.cert, &files.key)?),
        authorities: Arc::new(authorities(&files.authorities, &purposes)?),
        name: files.name.clone(),
    })
}
