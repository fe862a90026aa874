//! Runs a rebalance on the node that an operator has asked. Every node can show and stop it.
//!
//! The other nodes get orders for one second each, so no client is moved after this node has failed.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Weak};
use std::time::{Instant, SystemTime};

use bifrust_formats::types::{MissingNode, Rebalance, RebalanceState, RebalancedNode};
use bifrust_model::NodeId;
use bifrust_text::time::format_micros;
use bifrust_threads::supervised;
use futures_util::future::{join, join_all};
use parking_lot::MutexGuard;

use super::pace::{Logins, Pace};
use super::rounds::{Outcome, Rounds, Step, is_even, surplus};
use super::{AskLoad, LOOK_EVERY, Mover, PassOn, StopRebalance};
use crate::error::Error;

/// Number of looks in a row at which the nodes that accept clients may differ from those at the beginning.
const CHANGED_LOOKS_MAX: u32 = 5;

/// The answers of all nodes.
#[derive(Default)]
pub(super) struct Look {
    /// Of the nodes that accept clients.
    clients: BTreeMap<NodeId, u64>,
    /// Of the nodes that accept clients.
    pub(super) logins: BTreeMap<NodeId, Logins>,
    left_out: Vec<MissingNode>,
    /// The last rebalance that each node has run, ordered by node.
    rebalances: Vec<(NodeId, Rebalance)>,
}

impl Look {
    fn counts(&self) -> Vec<u64> {
        self.clients.values().copied().collect()
    }

    fn nodes(&self) -> Vec<RebalancedNode> {
        let nodes = self.clients.iter().zip(surplus(&self.counts()));
        let nodes = nodes.map(|((node, clients), surplus)| RebalancedNode {
            node: node.to_string(),
            clients: *clients,
            surplus,
        });
        nodes.collect()
    }

    /// The rebalance that runs, and its node. Of two that began at once, the first goes on.
    fn running(&self) -> Option<&(NodeId, Rebalance)> {
        self.rebalances.iter().find(|(_, it)| is_running(it))
    }
}

fn is_running(rebalance: &Rebalance) -> bool {
    rebalance.state == RebalanceState::Running
}

/// The last state of a rebalance, and its message.
type End = (RebalanceState, &'static str);

fn end_of(outcome: Outcome) -> End {
    let message = match outcome {
        Outcome::Even => return (RebalanceState::Even, "the nodes are even"),
        Outcome::Sticky => {
            "the moved clients do not reach the nodes with fewer clients; let clients connect through a load balancer \
             that knows all nodes and does not choose by the client's address"
        }
        Outcome::Gone => {
            "many of the moved clients have not reconnected within a minute; check that clients reconnect by themselves, \
             and that the nodes admit them"
        }
        Outcome::Busy => {
            "no client could be moved for a minute, because logins wait or are refused as busy; try again when the nodes \
             have caught up"
        }
        Outcome::Restless => {
            "the nodes become uneven as fast as clients are moved; let the load balancer choose the node with the fewest \
             connections"
        }
    };
    (RebalanceState::Stalled, message)
}

impl Mover {
    /// Begins a rebalance, unless one runs, the nodes are even, or `is_dry_run`.
    pub async fn rebalance(
        self: &Arc<Self>,
        clients_per_second: NonZeroU32,
        is_dry_run: bool,
    ) -> Result<Rebalance, Error> {
        let look = self.look().await;
        if let Some((_, running)) = look.running() {
            return Ok(running.clone());
        }
        if look.clients.is_empty() {
            return Err(Error::conflict(
                "no node accepts clients; see `bifrust cluster status`",
            ));
        }
        let (state, message) = if is_even(&look.counts()) {
            end_of(Outcome::Even)
        } else if is_dry_run {
            (RebalanceState::Planned, "no client was moved")
        } else {
            (RebalanceState::Running, "the nodes move their surplus")
        };
        let report = Rebalance {
            state,
            message: message.to_owned(),
            started_at: format_micros(SystemTime::now()),
            moved: 0,
            nodes: look.nodes(),
            left_out: look.left_out,
        };
        if is_dry_run {
            return Ok(report);
        }
        let mut own = self.own_rebalance();
        if let Some(running) = own.as_ref().filter(|it| is_running(it)) {
            return Ok(running.clone());
        }
        *own = Some(report.clone());
        if is_running(&report) {
            let run = Run {
                started_at: report.started_at.clone(),
                nodes: look.clients.into_keys().collect(),
                pace: Pace::new(clients_per_second, Instant::now()),
                rounds: Rounds::default(),
                were_moved: false,
                changed_looks: 0,
            };
            tokio::spawn(supervised("rebalance", run.finish(Arc::downgrade(self))));
        }
        Ok(report)
    }

    /// The rebalance that runs on any node, or else the last one.
    pub async fn last_rebalance(&self) -> Result<Rebalance, Error> {
        let look = self.look().await;
        let all = look.rebalances.iter();
        let last = (look.running()).or_else(|| all.max_by_key(|(_, it)| it.started_at.clone()));
        last.map(|(_, it)| it.clone()).ok_or_else(|| {
            Error::not_found("no node that answers has run a rebalance since its start")
        })
    }

    /// Stops the rebalance, on whichever node it runs.
    pub async fn stop_rebalance(&self) -> Result<(), Error> {
        let answers = self.nodes.ask_all(&StopRebalance).await;
        let is_stopped = answers.answered.iter().any(|(_, has_run)| *has_run);
        match answers.missing.first().filter(|_| !is_stopped) {
            None => Ok(()),
            Some((node, why)) => Err(Error::unavailable(format!(
                "no rebalance runs on the nodes that answer, but node {node} {why}"
            ))),
        }
    }

    /// Returns whether this node has run a rebalance until now.
    pub(super) fn stop_own_rebalance(&self) -> bool {
        let mut own = self.own_rebalance();
        let running = own.as_mut().filter(|it| is_running(it));
        let Some(running) = running else {
            return false;
        };
        let message = "the rebalance was stopped; the moved clients stay where they are";
        end(running, (RebalanceState::Stopped, message));
        true
    }

    pub(super) fn own_rebalance(&self) -> MutexGuard<'_, Option<Rebalance>> {
        self.rebalance.lock()
    }

    pub(super) async fn look(&self) -> Look {
        let answers = self.nodes.ask_all(&AskLoad).await;
        let mut look = Look::default();
        for (node, why) in answers.missing {
            look.left_out.push(MissingNode::new(node, why));
        }
        for (node, load) in answers.answered {
            look.rebalances.extend(load.rebalance.map(|it| (node, it)));
            if !load.has_listeners {
                continue;
            }
            if let Some(state) = load.unready {
                let why = format!("is not ready: {state}");
                look.left_out.push(MissingNode::new(node, why));
            } else {
                look.clients.insert(node, load.clients);
                look.logins.insert(node, load.logins);
            }
        }
        look
    }
}

fn end(report: &mut Rebalance, (state, message): End) {
    report.state = state;
    message.clone_into(&mut report.message);
    tracing::info!(
        moved = report.moved,
        "the rebalance has ended: {}",
        report.message
    );
}

/// The task of one rebalance.
struct Run {
    /// Identifies this rebalance, so that its report is not confused with a later rebalance's report.
    started_at: String,
    /// The nodes that accepted clients at the beginning, in order.
    nodes: Vec<NodeId>,
    pace: Pace,
    rounds: Rounds,
    were_moved: bool,
    changed_looks: u32,
}

impl Run {
    async fn finish(mut self, mover: Weak<Mover>) {
        while let Some(mover) = mover.upgrade() {
            let look = mover.look().await;
            let decided = self.decide(&look, mover.nodes.own(), Instant::now());
            let is_on = self.update(&mover, |report| {
                report.nodes = look.nodes();
                report.left_out = look.left_out;
                if let Some(why) = decided.as_ref().err().filter(|_| is_running(report)) {
                    end(report, *why);
                }
            });
            let (Ok(orders), true) = (decided, is_on) else {
                return;
            };
            let asked: Vec<_> = (self.nodes.iter().zip(orders))
                .map(|(node, clients)| order(&mover, *node, clients))
                .collect();
            let (moved, ()) = join(join_all(asked), tokio::time::sleep(LOOK_EVERY)).await;
            self.rounds.count(&moved, Instant::now());
            let moved: u64 = moved.iter().sum();
            self.were_moved = moved > 0;
            self.update(&mover, |report| report.moved += moved);
        }
    }

    /// The clients that each node disconnects in the next second; empty to wait.
    fn decide(&mut self, look: &Look, own: NodeId, now: Instant) -> Result<Vec<u64>, End> {
        if look.running().is_some_and(|(node, _)| *node < own) {
            return Err((RebalanceState::Stopped, "another node runs a rebalance"));
        }
        if !look.clients.keys().eq(&self.nodes) {
            self.changed_looks += 1;
            if self.changed_looks < CHANGED_LOOKS_MAX {
                return Ok(Vec::new());
            }
            let message = "a node has begun or ceased to accept clients; rebalance again when all nodes are ready";
            return Err((RebalanceState::Stalled, message));
        }
        self.changed_looks = 0;
        self.pace.observe(look.logins.clone(), self.were_moved, now);
        let allowed = u64::from(self.pace.per_second());
        match self.rounds.step(&look.counts(), allowed, now) {
            Step::Move(orders) => Ok(orders),
            Step::Wait => Ok(Vec::new()),
            Step::End(outcome) => Err(end_of(outcome)),
        }
    }

    /// Changes the report of this rebalance. Returns whether the rebalance goes on.
    fn update(&self, mover: &Mover, change: impl FnOnce(&mut Rebalance)) -> bool {
        let mut own = mover.own_rebalance();
        let Some(report) = own.as_mut().filter(|it| it.started_at == self.started_at) else {
            return false;
        };
        change(report);
        is_running(report)
    }
}

/// Lets a node disconnect clients, and returns how many it has. Without an answer, the next look shows what is left to do.
async fn order(mover: &Mover, node: NodeId, clients: u64) -> u64 {
    if clients == 0 {
        return 0;
    }
    let order = PassOn(u32::try_from(clients).unwrap_or(u32::MAX));
    mover.nodes.ask(node, &order).await.map_or(0, u64::from)
}
