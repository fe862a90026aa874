//! Gives the observer samples of the disk and the landscape, sends its probes, and publishes the result. Nothing here
//! waits for the disk.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bifrust_cluster::{Cluster, HostState, Snapshot};
use bifrust_model::{NodeId, NodeRef};
use bifrust_rpc::{
    Body, CallError, Outgoing, Priority, Reply, Request, Rpc, Service, Status, Target,
};
use bifrust_storage::{Headroom, HeadroomGauge, StorageError, Store, WriteBatch};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::identity::{self, Memory};
use super::judge::{SAMPLE_EVERY, SAMPLES_PER_SECOND};
use super::{Answer, DataProbe, Fitness, Observed, Observer, Peer, Report, Sample, disks};
use crate::{Clock, Driver, OtherNodes, Stores};

/// Number of the service of the links that answers probes, and its methods.
const SERVICE: u16 = 5;
const PROBE: u16 = 0;
pub(super) const REMEMBERED: u16 = 1;

/// How long a probe waits for its answer. A link that is silent for this long is opened again.
const PROBE_FOR: Duration = Duration::from_secs(4);

/// Samples between two marks. A folder that went back by less may pass unnoticed.
const MARK_EVERY: u32 = 10 * SAMPLES_PER_SECOND;

/// Tells whether this node's free disk space is a reason to refuse new data.
#[derive(Clone)]
pub struct Admission {
    pub(crate) store: Store,
    /// `None` unless other nodes share the ranges.
    pub(crate) observed: Option<watch::Receiver<Observed>>,
}

impl Admission {
    /// True also with a full disk while this node steps down, or decides about that with its next sample: the leaders then
    /// store the data, and judge their own space.
    pub fn admits_writes(&self) -> bool {
        let leaves_it_to_others = |fitness: Fitness| fitness.gives_way || fitness.symptom.is_none();
        self.store.admits_writes()
            || (self.observed.as_ref()).is_some_and(|it| leaves_it_to_others(it.borrow().fitness))
    }
}

pub(crate) struct Monitor {
    node: NodeId,
    cluster: Cluster,
    rpc: Rpc,
    store: Store,
    driver: Driver,
    clock: Clock,
    inner: Arc<Inner>,
    observed: watch::Sender<Observed>,
    /// Set once the start has found leaders of the services that it needs.
    has_majority: Arc<AtomicBool>,
    fullest_disk: Arc<HeadroomGauge>,
}

/// What the threads of the links and of the disk use too.
struct Inner {
    state: Mutex<(Observer, Memory)>,
    /// The last mark that is synced.
    mark: AtomicU64,
    is_marking: AtomicBool,
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, (Observer, Memory)> {
        self.state.lock()
    }
}

impl Service for Inner {
    fn request(&self, request: Request, reply: Reply) {
        let state = self.lock();
        let (observer, memory) = &*state;
        let payload = match request.target.method {
            PROBE => Some(
                Report {
                    mark: self.mark.load(Ordering::Relaxed),
                    ..observer.report()
                }
                .encode(),
            ),
            REMEMBERED => Some(memory.answer(request.peer.id, |node| observer.is_answering(node))),
            _ => None,
        };
        drop(state);
        match payload {
            Some(payload) => reply.done(Body::payload(payload)),
            None => reply.fail(Status::NO_METHOD, Body::default()),
        }
    }
}

/// A request to the monitor of another node.
pub(super) fn outgoing(method: u16) -> Outgoing {
    Outgoing {
        target: Target {
            service: SERVICE,
            instance: 0,
            method,
        },
        priority: Priority::Consensus,
        ..Outgoing::default()
    }
}

impl Monitor {
    /// Answers the probes of other nodes from now on.
    pub(crate) fn new(
        others: &OtherNodes,
        store: &Store,
        driver: &Driver,
        clock: &Clock,
        has_majority: Arc<AtomicBool>,
    ) -> Result<Self, StorageError> {
        let observer = Observer::new(others.node.id, clock.clone(), others.has_stored_time);
        let inner = Arc::new(Inner {
            state: Mutex::new((observer, Memory::default())),
            mark: AtomicU64::new(identity::stored_mark(store.read())?),
            is_marking: AtomicBool::new(false),
        });
        others.rpc.register(SERVICE, 0, inner.clone());
        Ok(Self {
            node: others.node.id,
            cluster: others.cluster.clone(),
            rpc: others.rpc.clone(),
            store: store.clone(),
            driver: driver.clone(),
            clock: clock.clone(),
            inner,
            observed: watch::Sender::default(),
            has_majority,
            fullest_disk: Arc::default(),
        })
    }

    pub(crate) fn fullest_disk(&self) -> Arc<HeadroomGauge> {
        self.fullest_disk.clone()
    }

    pub(crate) fn observed(&self) -> watch::Receiver<Observed> {
        self.observed.subscribe()
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut samples = tokio::time::interval(SAMPLE_EVERY);
        samples.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut published, mut published_disk) = (None, None);
        for number in (1..=MARK_EVERY).cycle() {
            samples.tick().await;
            let seen = self.cluster.landscape().load();
            let (observed, is_strained) = self.sample(&seen);
            // A disk without work would look healthy.
            if is_strained || number == MARK_EVERY {
                self.mark(seen.hosts.len() > 1);
            }
            if observed.ignored != self.observed.borrow().ignored {
                let ignored = observed.ignored.clone();
                self.driver.call(move |core| core.ignore(ignored));
            }
            let row = observed.row();
            if published != row
                && let Some((key, value)) = row.clone()
                && matches!(self.cluster.put_row(key, value).await, Ok(Ok(())))
            {
                published = row;
            }
            self.observed.send_if_modified(|before| {
                log_changes(before, &observed);
                std::mem::replace(before, observed.clone()) != observed
            });
            if let Some(own) = self.store.headroom().get()
                && let Some((key, value)) = disks::row(published_disk, own)
                && matches!(self.cluster.put_row(key, value).await, Ok(Ok(())))
            {
                published_disk = Some(own);
            }
        }
    }

    /// Also returns whether any node has just had a slow sync.
    fn sample(&self, seen: &Snapshot) -> (Observed, bool) {
        // Unlike the load rows, the topology always has the latest word of the membership.
        let topology = self.cluster.landscape().topology();
        let hosts = topology.hosts.values();
        let hosts = hosts.filter(|view| view.host.node.id != self.node);
        let stores = Stores::of(seen);
        let peers = hosts.clone().map(|view| Peer {
            node: view.host.node,
            is_alive: view.state == HostState::Alive,
            has_store: stores.has_replicas(view.host.node.id),
            fitness: Fitness::of(seen, view.host.node.id),
        });
        let peers: Vec<_> = peers.collect();
        let has_store = stores.has_replicas(self.node);
        (self.fullest_disk).set(self.find_fullest_disk(seen, &peers, has_store));
        let sample = Sample {
            busy_for: self.store.busy_for().max(self.sample_pause()),
            is_full: !self.store.admits_writes(),
            has_store,
            peers: &peers,
            has_majority: self.has_majority.load(Ordering::Relaxed),
        };
        let mut state = self.inner.lock();
        let observed = state.0.handle_sample(&sample).clone();
        let probes = state.0.take_probes();
        let data_probes = state.0.take_data_probes();
        drop(state);
        for host in hosts.map(|view| view.host) {
            if probes.contains(&host.node) {
                self.probe(host.node, host.rpc);
            } else if let Ok(remote) = self.rpc.node(host.node, host.rpc) {
                let traffic = remote.consensus_traffic();
                (self.inner.lock().0).handle_probe_traffic(host.node, traffic);
            }
            if let Some((_, probe)) = data_probes.iter().find(|(node, _)| *node == host.node) {
                self.probe_data(host.node, host.rpc, *probe);
            }
        }
        let stores = peers.iter().filter(|peer| peer.is_alive && peer.has_store);
        let mut fitness = stores
            .filter_map(|peer| peer.fitness)
            .chain([observed.fitness]);
        let is_strained = fitness.any(|fitness| fitness.is_strained);
        (observed, is_strained)
    }

    fn find_fullest_disk(
        &self,
        seen: &Snapshot,
        peers: &[Peer],
        has_store: bool,
    ) -> Option<Headroom> {
        let others = peers.iter().filter(|peer| peer.is_alive && peer.has_store);
        let others = others.filter_map(|peer| disks::of(seen.host(peer.node.id)?));
        let own = self.store.headroom().get().filter(|_| has_store);
        disks::fullest(&others.chain(own).collect::<Vec<_>>())
    }

    /// For how long the replicas' thread has been paused. That counts as a slow disk, except while the thread opens the
    /// replicas at a start.
    fn sample_pause(&self) -> Duration {
        let leads_slowly = self.observed.borrow().fitness.leads_slowly();
        let paused_for = self.driver.pause_watch().sample(leads_slowly);
        if self.has_majority.load(Ordering::Relaxed) {
            paused_for
        } else {
            Duration::ZERO
        }
    }

    fn probe(&self, node: NodeRef, address: SocketAddr) {
        let (inner, driver, asked_ms) = (
            self.inner.clone(),
            self.driver.clone(),
            self.clock.boot_ms(),
        );
        let Ok(remote) = self.rpc.node(node, address) else {
            return inner
                .lock()
                .0
                .handle_answer(node, asked_ms, Answer::Missing);
        };
        let called = remote.clone();
        let answered = move |result: Result<Body, CallError>| {
            let answer = match result {
                Ok(body) => Answer::Given(Report::decode(body.payload).ok(), called.segments()),
                Err(CallError::Refused { .. }) => Answer::Given(None, called.segments()),
                Err(_) if called.is_port_closed() => Answer::PortClosed,
                Err(_) => Answer::Missing,
            };
            if matches!(answer, Answer::PortClosed) {
                driver.call(move |core| core.handle_ended(node.id));
            }
            let mut state = inner.lock();
            if let Answer::Given(report, _) = &answer {
                state
                    .1
                    .note(node, address, report.as_ref().map(|report| report.mark));
            }
            state.0.handle_answer(node, asked_ms, answer);
        };
        drop(remote.request(outgoing(PROBE), Instant::now() + PROBE_FOR, answered));
    }

    fn probe_data(&self, node: NodeRef, address: SocketAddr, probe: DataProbe) {
        let inner = self.inner.clone();
        let answered = move |result| inner.lock().0.handle_pong(node, &result);
        match (probe, self.rpc.node(node, address)) {
            (DataProbe::Ping(bytes), Ok(remote)) => remote.ping_data(bytes, answered),
            (DataProbe::Ping(_), Err(error)) => answered(Err(error)),
            (DataProbe::Traffic, remote) => {
                let traffic = remote.ok().and_then(|remote| remote.data_traffic());
                self.inner.lock().0.handle_traffic(node, traffic);
            }
        }
    }

    /// Writes and syncs a mark, unless the last one is not synced yet. It rises only among other nodes: an outdated folder
    /// must not catch up with what they remember while it waits for them.
    fn mark(&self, has_others: bool) {
        if self.inner.is_marking.swap(true, Ordering::Acquire) {
            return;
        }
        let (store, inner) = (self.store.clone(), self.inner.clone());
        // On the thread of the replicas, because a write can block.
        self.driver.call(move |_| {
            let mark = inner.mark.load(Ordering::Relaxed) + u64::from(has_others);
            let mut batch = WriteBatch::new();
            identity::write_mark(&mut batch, mark);
            let synced = move || {
                inner.mark.store(mark, Ordering::Relaxed);
                inner.is_marking.store(false, Ordering::Release);
            };
            let _ = store.write(batch, Box::new(synced)); // The store reports its failures itself.
        });
    }
}

fn log_changes(before: &Observed, now: &Observed) {
    let state = |it: &Observed| (it.fitness.symptom, it.fitness.gives_way);
    if state(before) != state(now) {
        log(now.fitness);
    }
    for node in now.excluded.difference(&before.excluded) {
        tracing::warn!(%node, "the links of most nodes to another one do not work; it counts as down for clients");
    }
    for node in now.lossy.difference(&before.lossy) {
        tracing::warn!(%node, "the link to another node loses packets, which delays clients");
    }
    for node in (now.losing_large_packets).difference(&before.losing_large_packets) {
        tracing::warn!(
            %node,
            "the link to another node carries small packets and loses large ones; check the MTU of both machines \
             and of the network between them"
        );
    }
}

fn log(fitness: Fitness) {
    match fitness.symptom {
        Some(symptom) if fitness.gives_way => {
            tracing::warn!(
                "this node is unfit: {symptom}; other nodes take over the lead of its ranges"
            );
        }
        Some(symptom) => {
            tracing::warn!(
                "this node is unfit: {symptom}; it hands over no lead, because it knows of no fitter majority"
            );
        }
        None => tracing::info!("this node is fit again"),
    }
}
