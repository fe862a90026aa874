//! Connects the membership and the links to the rest of the node.

use std::io;
use std::sync::OnceLock;

use bifrust_api::ClusterSlot;
use bifrust_cluster::{Cluster, ClusterId, Departure, Event, NodeId, NodeRef};
use bifrust_rpc::hello::{Reason, Refusal};
use bifrust_rpc::{ClusterMessages, Logged, Observer, Rpc};
use bifrust_storage::{Id, Store};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::sharing;

/// Why this node, or its membership of the cluster, has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// An operator made this node leave.
    Left,
    /// An operator evicted this node.
    Evicted,
    /// A [thread](crate::RunningNode::failure), the disk or a socket of the node failed, or
    /// it [must restart](crate::RunningNode::must_restart).
    Failed,
}

/// Calls a callback once the membership has ended, even if it ended before the callback was set.
#[derive(Default)]
pub(crate) struct WhenEnded(Mutex<State>);

#[derive(Default)]
struct State {
    ended: Option<Ended>,
    asks_for_restart: bool,
    before_restart: Option<Box<dyn FnOnce() + Send>>,
    told: Option<Box<dyn FnOnce(Ended) + Send>>,
}

impl WhenEnded {
    /// Sets the callback; calls it now if the membership has already ended.
    pub(crate) fn call(&self, told: Box<dyn FnOnce(Ended) + Send>) {
        self.change(|state| state.told = Some(told));
    }

    /// Sets the callback that [`Self::ask_for_restart`] calls first.
    pub(crate) fn call_before_restart(&self, told: Box<dyn FnOnce() + Send>) {
        self.change(|state| state.before_restart = Some(told));
    }

    pub(crate) fn tell(&self, ended: Ended) {
        self.change(|state| state.ended = state.ended.or(Some(ended)));
    }

    /// Ends the node with [`Ended::Failed`], so that it is started again.
    pub(crate) fn ask_for_restart(&self) {
        let mut before_restart = None;
        self.change(|state| {
            state.asks_for_restart |= state.ended.is_none();
            before_restart = state.before_restart.take_if(|_| state.asks_for_restart);
        });
        if let Some(told) = before_restart {
            told();
        }
        self.tell(Ended::Failed);
    }

    pub(crate) fn asks_for_restart(&self) -> bool {
        (self.0.lock()).asks_for_restart
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.lock();
        change(&mut state);
        let Some(ended) = state.ended else {
            return;
        };
        let told = state.told.take();
        drop(state);
        if let Some(told) = told {
            told(ended);
        }
    }
}

/// The parts of the node that the membership uses.
pub(super) struct Surroundings {
    pub(super) gate: std::sync::Arc<super::identity::Gate>,
    pub(super) store: Store,
    pub(super) rpc: Rpc,
    pub(super) api: ClusterSlot,
    pub(super) when_ended: std::sync::Arc<WhenEnded>,
    pub(super) node: NodeId,
}

impl bifrust_cluster::Surroundings for Surroundings {
    fn persist(&self, cluster: ClusterId, founders: &[NodeId]) -> io::Result<()> {
        // Before the cluster's id: a folder with an id and without this mark has a cluster of its own.
        self.store.share()?;
        if sharing::creates_ranges(self.node, founders) {
            bifrust_kv::found(&self.store, self.node, &sharing::SERVICES)
                .map_err(io::Error::other)?;
        }
        self.store.name_cluster(Id(cluster.number()))?;
        self.rpc.set_cluster(cluster);
        Ok(())
    }

    fn told(&self, event: &Event) {
        match event {
            Event::TooOld(old) => {
                tracing::warn!("cluster: {event}");
                self.rpc.refuse_too_old(old.host.node, &old.to_string());
                let refusal = Refusal::own(Reason::Version, old.to_string());
                (self.api).handle_refused_link(old.host.rpc, refusal.to_string());
            }
            Event::Waiting(_)
            | Event::HostDown { how: None, .. }
            | Event::Rejoined
            | Event::Refused { .. }
            | Event::RefusedBy { .. } => tracing::warn!("cluster: {event}"),
            _ => tracing::info!("cluster: {event}"),
        }
    }

    fn stopped(&self, how: Departure) {
        self.when_ended.tell(match how {
            Departure::Left => Ended::Left,
            Departure::Evicted => Ended::Evicted,
        });
    }

    fn is_muted(&self) -> bool {
        self.gate.is_closed()
    }

    fn heard(&self, from: std::net::SocketAddr) {
        self.gate.note_sender(from);
    }
}

/// Reports broken links to the membership, and refused ones to the API.
pub(super) struct Links {
    cluster: OnceLock<Cluster>,
    api: ClusterSlot,
}

impl Links {
    pub(super) fn new(api: ClusterSlot) -> Self {
        Self {
            cluster: OnceLock::new(),
            api,
        }
    }

    pub(super) fn lead_to(&self, cluster: &Cluster) {
        let _ = self.cluster.set(cluster.clone()); // called only once
    }
}

impl Observer for Links {
    fn observe(&self, event: &bifrust_rpc::Event) {
        match event {
            bifrust_rpc::Event::Ended {
                node, why: Some(_), ..
            } => {
                if let Some(cluster) = self.cluster.get() {
                    cluster.link_reset(*node);
                }
            }
            bifrust_rpc::Event::Refused { address, refusal } => {
                self.api.handle_refused_link(*address, refusal.to_string());
            }
            bifrust_rpc::Event::Connected { address, .. } => {
                self.api.handle_established_link(*address);
            }
            bifrust_rpc::Event::Ended { why: None, .. } => {}
        }
        Logged.observe(event);
    }
}

/// Passes cluster messages that arrive over links to the membership.
pub(super) struct Messages(pub(super) Cluster);

impl ClusterMessages for Messages {
    fn handle_message(&self, peer: NodeRef, message: Bytes) {
        // Copied, because the message is a slice of the link's read buffer and would keep all of it
        // in memory.
        self.0.link_message(peer, Bytes::copy_from_slice(&message));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn an_end_is_told_once_whichever_comes_first() {
        for is_told_late in [false, true] {
            let (sender, receiver) = mpsc::channel();
            let when_ended = WhenEnded::default();
            let tell = || when_ended.tell(Ended::Evicted);
            let call = || {
                let sender = sender.clone();
                when_ended.call(Box::new(move |ended| sender.send(ended).unwrap()));
            };
            if is_told_late {
                (call(), tell())
            } else {
                (tell(), call())
            };
            when_ended.tell(Ended::Left);
            assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [Ended::Evicted]);
        }
    }
}
