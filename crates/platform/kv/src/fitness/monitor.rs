//! Samples the disk for the judge, and publishes the result. Nothing here waits for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_cluster::{Cluster, HostState, PROTOCOL_0_2, Snapshot};
use bifrust_model::NodeId;
use bifrust_storage::{Store, WriteBatch};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::Fitness;
use super::judge::{Judge, SAMPLE_EVERY, Sample};
use crate::rows::meta;
use crate::{Driver, Stores};

/// Tells whether this node's free disk space is a reason to refuse new data.
#[derive(Clone)]
pub struct Admission {
    pub(crate) store: Store,
    /// `None` unless other nodes share the ranges.
    pub(crate) fitness: Option<watch::Receiver<Fitness>>,
}

impl Admission {
    /// True also with a full disk while this node gives way: the leaders then store the data, and judge their own space.
    pub fn admits_writes(&self) -> bool {
        self.store.admits_writes()
            || (self.fitness.as_ref()).is_some_and(|it| it.borrow().gives_way)
    }
}

pub(crate) struct Monitor {
    pub(crate) node: NodeId,
    pub(crate) cluster: Cluster,
    pub(crate) store: Store,
    pub(crate) driver: Driver,
    pub(crate) fitness: watch::Sender<Fitness>,
}

impl Monitor {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut samples = tokio::time::interval(SAMPLE_EVERY);
        samples.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut judge, mut published, is_probing) = (Judge::default(), None, Arc::default());
        loop {
            samples.tick().await;
            let peers = self.peers(&self.cluster.landscape().load());
            let fitness = judge.handle(Sample {
                busy_for: self.store.busy_for(),
                is_full: !self.store.admits_writes(),
                peers: &peers,
            });
            if fitness.is_strained || peers.iter().flatten().any(|peer| peer.is_strained) {
                self.probe(&is_probing);
            }
            if published != Some(fitness)
                && let Some((key, row)) = fitness.row()
                && matches!(self.cluster.put_row(key, row).await, Ok(Ok(())))
            {
                published = Some(fitness);
            }
            let before = *self.fitness.borrow();
            if (before.symptom, before.gives_way) != (fitness.symptom, fitness.gives_way) {
                log(fitness);
                self.fitness.send_replace(fitness);
            }
        }
    }

    fn peers(&self, seen: &Snapshot) -> Vec<Option<Fitness>> {
        let hosts = seen
            .hosts
            .iter()
            .filter(|(_, view)| view.host.shares_data());
        if (hosts.clone()).any(|(_, view)| view.host.protocol < PROTOCOL_0_2) {
            return Vec::new(); // A leader that knows no fitness would hand its ranges back.
        }
        let stores = Stores::of(seen);
        let peers = hosts.filter(|(id, _)| **id != self.node && stores.has_replicas(**id));
        peers
            .map(|(_, view)| Fitness::of(view).filter(|_| view.state == HostState::Alive))
            .collect()
    }

    /// Asks for a sync, unless the last one is still running: a disk without work would look healthy.
    fn probe(&self, is_probing: &Arc<AtomicBool>) {
        if is_probing.swap(true, Ordering::Relaxed) {
            return;
        }
        let (store, is_probing) = (self.store.clone(), is_probing.clone());
        // On the thread of the replicas, because a write can block.
        self.driver.call(move |_| {
            let mut batch = WriteBatch::new();
            meta::probe(&mut batch);
            let synced = move || is_probing.store(false, Ordering::Relaxed);
            let _ = store.write(batch, Box::new(synced)); // The store reports its failures itself.
        });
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
