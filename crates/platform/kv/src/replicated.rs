//! Ranges that several nodes share: opens the replicas of this node, and gives services a client that reaches the
//! leaders wherever they are.

mod backup;
mod caught_up;
mod client;
mod coverage;
mod first;
mod recovery;
mod routed;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bifrust_cluster::{Cluster, Snapshot};
use bifrust_model::{NodeId, NodeRef};
use bifrust_rpc::Rpc;
use bifrust_storage::Store;
use bifrust_threads::supervised;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;

use crate::balance::Rules;
use crate::balance::load::Placement;
use crate::counts::{Counters, Counts};
use crate::fitness::{Monitor, Observed};
use crate::summary::RangeSummary;
use crate::{
    Balancer, Clock, Config, Coprocessor, Core, Driver, OpenError, RangeId, Replica, Role, Router,
    RpcLinks, RuleBook, Server, Wire,
};

pub(crate) use client::Client;
#[cfg(feature = "testing")]
pub(crate) use client::Leaders;
pub use first::{adopt, found, has_ranges, has_restored_rows, stored_replicas};
use routed::Routed;

/// What shared ranges need of the cluster.
pub struct OtherNodes {
    /// This node.
    pub node: NodeRef,
    /// Its membership.
    pub cluster: Cluster,
    /// Its links.
    pub rpc: Rpc,
    /// Runs what waits for other nodes.
    pub runtime: Handle,
    /// The rules for ranges until an operator decides.
    pub rules: Rules,
    /// The ranges that this node should store.
    pub placement: Placement,
    /// The zone of this node.
    pub zone: Option<String>,
    /// Whether this node starts with replicas in its store.
    pub has_stored_replicas: bool,
    /// Whether its clock continues the time of data from before this start.
    pub has_stored_time: bool,
    /// Time after which this node hands over each range that it leads, if tests want that.
    pub leads_for: Option<Duration>,
}

/// The shared ranges of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Node {
    owner: Arc<Owner>,
}

struct Owner {
    store: Store,
    config: Config,
    clock: Clock,
    others: OtherNodes,
    driver: Driver,
    book: Arc<RuleBook>,
    observed: tokio::sync::watch::Receiver<Observed>,
    fullest_disk: Arc<bifrust_storage::HeadroomGauge>,
    has_majority: Arc<AtomicBool>,
    counters: Arc<Counters>,
    services: Mutex<Vec<Hosting>>,
    /// The task of the balancer and of the monitor of fitness.
    balancer: Mutex<Option<tokio::task::JoinHandle<()>>>,
    is_draining: Arc<AtomicBool>,
    is_starting: tokio::sync::watch::Sender<bool>,
    placement: tokio::sync::watch::Sender<Placement>,
    replaces: tokio::sync::watch::Sender<BTreeSet<NodeId>>,
}

/// A service with ranges on this node.
struct Hosting {
    /// Stops its threads.
    stop: Box<dyn Fn() + Send>,
    ranges: Arc<dyn backup::Ranges>,
    coverage: Arc<dyn coverage::Coverage>,
}

/// How long a stop waits until other nodes lead the ranges of this one, and the pause between two checks.
const HAND_OVER_FOR: Duration = Duration::from_millis(500);
const HAND_OVER_CHECK: Duration = Duration::from_millis(20);

/// Pause between two checks whether the node has the cluster's time.
const SETTLED_CHECK: Duration = Duration::from_millis(10);

/// Checks after which another voter is asked to lead a range.
const CHECKS_PER_VOTER: usize = 10;

/// Makes other live voters the leaders of the ranges that this node leads. Returns the number of these ranges.
fn hand_over(core: &mut Core, this: NodeId, seen: &Snapshot, round: usize) -> usize {
    let mut handed_over = 0;
    let led = core.survey().into_iter();
    for range in led.filter(|one| one.status.is_leading) {
        let can_lead = |one: &&Replica| {
            one.role == Role::Voter && one.node != this && seen.host(one.node).is_some()
        };
        let others: Vec<_> = range.replicas.iter().filter(can_lead).collect();
        if let Some(other) = others.get(round % others.len().max(1)) {
            core.transfer(range.id, other.id);
            handed_over += 1;
        }
    }
    handed_over
}

/// Hands over all ranges again and again, for tests.
async fn keep_handing_over(driver: Driver, this: NodeId, cluster: Cluster, every: Duration) {
    for round in 0..=usize::MAX {
        tokio::time::sleep(every).await;
        let seen = cluster.landscape().load();
        driver.call(move |core| {
            hand_over(core, this, &seen, round);
        });
    }
}

async fn balance(balancer: Balancer, book: Arc<RuleBook>, monitor: Monitor) {
    tokio::select! {
        () = balancer.run(book) => {}
        () = monitor.run() => {}
    }
}

impl Node {
    pub(crate) fn open(
        store: Store,
        config: Config,
        clock: Clock,
        others: OtherNodes,
    ) -> Result<Self, OpenError> {
        let _entered = others.runtime.enter();
        let id = others.node.id;
        let peers = Arc::new(others.cluster.landscape().clone());
        let links = RpcLinks::new(others.rpc.clone(), peers);
        let core = Core::new(id, config.clone(), others.node.incarnation.0);
        let counters = core.counters();
        let driver = Driver::start::<OpenError>(store.clone(), links.clone(), core, |_, _| Ok(()))?;
        links.deliver_to(&driver);
        let cluster = others.cluster.clone();
        let book = RuleBook::open(
            id,
            cluster.clone(),
            store.clone(),
            clock.clone(),
            others.rules,
        )?;
        let book = Arc::new(book);
        let is_draining = Arc::new(AtomicBool::new(false));
        let is_starting = tokio::sync::watch::Sender::new(true);
        let placement = tokio::sync::watch::Sender::new(others.placement.clone());
        let replaces = tokio::sync::watch::Sender::default();
        let has_majority = Arc::new(AtomicBool::new(false));
        let monitor = Monitor::new(&others, &store, &driver, &clock, has_majority.clone())?;
        let (observed, fullest_disk) = (monitor.observed(), monitor.fullest_disk());
        let balancer = Balancer::new(id, cluster, driver.clone())
            .woken_by(monitor.observed())
            .replacing(replaces.subscribe())
            .drained_while(is_draining.clone())
            .starting_while(is_starting.subscribe())
            .in_zone(others.zone.clone())
            .opening(others.has_stored_replicas)
            .storing(placement.subscribe());
        let balancer = others.runtime.spawn(supervised(
            "balancer",
            balance(balancer, book.clone(), monitor),
        ));
        if let Some(every) = others.leads_for {
            let cluster = others.cluster.clone();
            others.runtime.spawn(supervised(
                "handovers",
                keep_handing_over(driver.clone(), id, cluster, every),
            ));
        }
        Ok(Self {
            owner: Arc::new(Owner {
                store,
                config,
                clock,
                others,
                driver,
                book,
                observed,
                fullest_disk,
                has_majority,
                counters,
                services: Mutex::default(),
                balancer: Mutex::new(Some(balancer)),
                is_draining,
                is_starting,
                placement,
                replaces,
            }),
        })
    }

    /// Opens the replicas that this node has of a service, and from now on those that are added.
    pub(crate) fn host<C>(
        &self,
        make: impl Fn() -> C + Send + Sync + 'static,
        effects: impl Fn(RangeId, Vec<C::Effect>) + Send + Sync + 'static,
    ) -> Result<Client<C>, OpenError>
    where
        C: Coprocessor<Reply: Wire, Query: Wire, Answer: Wire>,
    {
        let owner = &*self.owner;
        let others = &owner.others;
        let _entered = others.runtime.enter();
        let server = Server::start(others.node.id, owner.store.clone(), &owner.config)?;
        server.admit_by(crate::fitness::Admission {
            store: owner.store.clone(),
            observed: Some(self.observed()),
        });
        let (tell, told) = mpsc::channel();
        let (serving, driver) = (server.clone(), owner.driver.clone());
        owner.driver.call(move |core| {
            let opened = serving.serve(core, &driver, make, effects);
            let _ = tell.send(opened); // Received below.
        });
        told.recv().map_err(|_| OpenError::Stopping)??;
        (others.rpc).register(C::LINK, 0, Arc::new(server.clone()));
        let peers = Arc::new(others.cluster.landscape().clone());
        let router = Router::new(
            C::LINK,
            others.rpc.clone(),
            peers,
            owner.config.queue_bytes_max,
        );
        others
            .runtime
            .spawn(supervised("exports", server.clone().expire_exports()));
        let stopped = server.clone();
        owner.services().push(Hosting {
            stop: Box::new(move || stopped.stop()),
            ranges: Arc::new(router.clone()),
            coverage: Arc::new(router.clone()),
        });
        let leaders = Routed { router, server };
        Ok(Client::new(leaders, owner.counters.clone()))
    }

    pub(crate) fn set_draining(&self, is_draining: bool) {
        (self.owner.is_draining).store(is_draining, Ordering::Relaxed);
    }

    pub(crate) fn accept_replicas(&self) {
        self.owner.is_starting.send_replace(false);
    }

    pub(crate) fn set_replaces(&self, nodes: BTreeSet<NodeId>) {
        self.owner.replaces.send_replace(nodes);
    }

    pub(crate) fn set_placement(&self, placement: Option<Placement>) {
        let placement = placement.unwrap_or_else(|| self.owner.others.placement.clone());
        self.owner.placement.send_replace(placement);
    }

    pub(crate) fn ranges(&self, done: crate::Then<Vec<RangeSummary>>) {
        let seen = self.owner.others.cluster.landscape().load();
        let summarise = move |core: &Core| {
            core.survey()
                .into_iter()
                .map(|range| RangeSummary::replicated(range, &seen))
                .collect()
        };
        self.owner.driver.call(move |core| done(summarise(core)));
    }

    pub(crate) fn fullest_disk(&self) -> &Arc<bifrust_storage::HeadroomGauge> {
        &self.owner.fullest_disk
    }

    pub(crate) fn observed(&self) -> tokio::sync::watch::Receiver<Observed> {
        self.owner.observed.clone()
    }

    pub(crate) fn settle_time(&self) {
        self.owner.has_majority.store(true, Ordering::Relaxed);
        while !self.owner.clock.is_settled() {
            std::thread::sleep(SETTLED_CHECK);
        }
    }

    pub(crate) fn rule_book(&self) -> Arc<RuleBook> {
        self.owner.book.clone()
    }

    pub(crate) fn driver(&self) -> &Driver {
        &self.owner.driver
    }

    pub(crate) fn counts(&self) -> Counts {
        self.owner.counters.counts()
    }

    pub(crate) fn config(&self) -> &Config {
        &self.owner.config
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.owner.clock
    }

    pub(crate) fn store(&self) -> &Store {
        &self.owner.store
    }

    pub(crate) fn stop(&self) {
        let owner = &*self.owner;
        let balancer = (owner.balancer.lock()).take();
        if let Some(balancer) = balancer {
            balancer.abort();
        }
        owner.hand_over();
        owner.driver.stop();
        owner.services().iter().for_each(|hosted| (hosted.stop)());
    }
}

impl Owner {
    /// Makes other nodes the leaders of this node's ranges. Otherwise requests would wait for elections after its end.
    fn hand_over(&self) {
        let until = Instant::now() + HAND_OVER_FOR;
        for check in 0.. {
            let (tell, told) = mpsc::channel();
            let (this, seen) = (self.others.node.id, self.others.cluster.landscape().load());
            self.driver.call(move |core| {
                let left = hand_over(core, this, &seen, check / CHECKS_PER_VOTER);
                let _ = tell.send(left); // Received below.
            });
            if told.recv().unwrap_or_default() == 0 || Instant::now() >= until {
                return;
            }
            std::thread::sleep(HAND_OVER_CHECK);
        }
    }

    fn services(&self) -> MutexGuard<'_, Vec<Hosting>> {
        self.services.lock()
    }
}
