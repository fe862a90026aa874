//! All replicas of a node, driven together: what they write in a turn is one batch and one sync.
//!
//! ```text
//! messages, commands, reads, ticks --> Core --> Work: a batch, messages, callbacks for when it can be read
//!                                        ^                |
//!                                        '---- synced ----'
//! ```
//!
//! The core has no clock, socket, disk or thread. Its driver writes each batch before it asks for
//! the next one, and reports when a sync has covered it. The simulator drives the same code.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bifrust_model::NodeId;
use bifrust_storage::WriteBatch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::counts::Counters;
use crate::descriptor::Descriptor;
use crate::group::{Body, Message, Refusal};
use crate::replica::{AfterTurn, Driven, Wake};
use crate::rows::meta;
use crate::{Bounds, ChangeError, Config, RangeId, Replica, Role, SplitError, Status};

mod budgets;
mod checks;
mod eras;
mod event;
mod recovery;
mod repair;
mod report;
mod samples;
mod services;
mod size;
mod sleep;
mod stuck;
mod survey;
mod turn;

pub use budgets::Conditions;
pub(crate) use budgets::Share;
pub use checks::{ChecksSummary, RangeChecks};
pub use event::Event;
pub(crate) use recovery::INQUIRIES_MAX;
pub use recovery::{FirstCommand, Intent};
pub use repair::{RepairError, RepairState};
pub use report::{RecoveryError, RecoveryReport, Survivor};
pub use stuck::{StuckReason, StuckReplicas};
pub use survey::RangeInfo;
pub use turn::{ReplicaTurn, Work};

use budgets::Budgets;
use checks::Checks;
use eras::Arrivals;
use recovery::Recovery;
use repair::Repairs;
use services::{EarlyRequest, Hosted, Joining};
use size::Sizes;
use sleep::Sleepers;
use stuck::Stuck;

/// Drives the replicas of one node.
pub struct Core {
    node: NodeId,
    config: Arc<Config>,
    seed: u64,
    replicas: BTreeMap<RangeId, Box<dyn Driven>>,
    /// Ranges whose replicas have work to do.
    due: BTreeSet<RangeId>,
    sleepers: Sleepers,
    /// Number of the last batch; each turn writes one.
    batch_number: u64,
    budgets: Budgets,
    /// Replicas that wait for the sync of a turn, oldest turn first.
    unsynced: VecDeque<(u64, Vec<RangeId>)>,
    services: BTreeMap<&'static str, Hosted>,
    /// Invitations to open a replica on this node, by range.
    invitations: BTreeMap<RangeId, Message>,
    /// Requests for the votes of replicas that are not on this node, by range.
    vote_requests: BTreeMap<RangeId, (NodeId, Message)>,
    /// Such requests that are kept for a few ticks, because the replica may be about to open.
    early_requests: BTreeMap<RangeId, EarlyRequest>,
    /// Replicas whose first rows are written. The next turn opens them.
    joining: Vec<Joining>,
    recovery: Recovery,
    arrivals: Arrivals,
    sizes: Sizes,
    checks: Checks,
    repairs: Repairs,
    stuck: Stuck,
    /// Nodes whose messages are dropped.
    ignored: BTreeSet<NodeId>,
    /// How many ids were drawn for new ranges.
    drawn: u64,
    events: Vec<Event>,
    counters: Arc<Counters>,
}

impl Core {
    /// The core of `node`, without replicas. The seed has to differ between starts of the node;
    /// other nodes may have the same one.
    pub fn new(node: NodeId, config: Config, seed: u64) -> Self {
        // With equal election timeouts the nodes would split the vote in term after term.
        let seed = xxh3_64_with_seed(&node.0.to_be_bytes(), seed);
        Self {
            node,
            budgets: Budgets::new(&config.replication),
            config: Arc::new(config),
            seed,
            replicas: BTreeMap::new(),
            due: BTreeSet::new(),
            sleepers: Sleepers::default(),
            batch_number: 0,
            unsynced: VecDeque::new(),
            services: BTreeMap::new(),
            invitations: BTreeMap::new(),
            vote_requests: BTreeMap::new(),
            early_requests: BTreeMap::new(),
            joining: Vec::new(),
            recovery: Recovery::default(),
            arrivals: Arrivals::default(),
            sizes: Sizes::default(),
            checks: Checks::default(),
            repairs: Repairs::default(),
            stuck: Stuck::default(),
            ignored: BTreeSet::new(),
            drawn: 0,
            events: Vec::new(),
            counters: Arc::default(),
        }
    }

    /// The settings of the ranges.
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Counts the commands that the replicas apply as leaders.
    pub(crate) fn counters(&self) -> Arc<Counters> {
        self.counters.clone()
    }

    /// The first rows of a range. They have to be written on each of `nodes`, which hold its first
    /// replicas.
    pub fn first_rows(range: RangeId, service: &str, nodes: &[NodeId]) -> WriteBatch {
        meta::first_rows(service, &Descriptor::whole(range, nodes))
    }

    /// Drops the messages of [these nodes](crate::fitness::Observed::ignored) from now on, and no others.
    pub fn ignore(&mut self, nodes: BTreeSet<NodeId>) {
        self.ignored = nodes;
    }

    /// Handles a message from the core of another node.
    pub fn handle_message(&mut self, from: NodeId, message: Message) {
        if self.ignored.contains(&from) {
            return;
        }
        if let Some(Body::NodeHeartbeat(heartbeat)) = message.body {
            return self.handle_node_heartbeat(from, heartbeat);
        }
        let range = RangeId(message.range);
        if let Some(body @ (Body::RangeQuestion(_) | Body::RangeState(_))) = message.body {
            return self.handle_range_question(from, range, body);
        }
        if let Some(Body::DigestReport(report)) = message.body {
            return self.handle_digest_report(from, range, report);
        }
        let is_heartbeat = matches!(message.body, Some(Body::Heartbeat(_)));
        let taken = if self.replicas.contains_key(&range) {
            self.with(range, |replica| replica.receive(from, message))
        } else {
            Some(self.handle_unknown_replica(from, message))
        };
        if let Some(Err(why)) = taken {
            if is_heartbeat && why == Refusal::Beyond {
                self.stuck.handle_refused_heartbeat(range);
            }
            self.events.push(Event::Refused { range, from, why });
        }
    }

    /// Commands or reads have arrived at a handle of the range.
    pub fn handle_arrivals(&mut self, range: RangeId) {
        if self.sleepers.is_asleep(range) {
            self.with(range, |replica| replica.wake(Wake::Request));
        }
        self.due.insert(range);
    }

    /// Advances the clock by one tick.
    pub fn handle_tick(&mut self) {
        self.tick_sleepers();
        self.tick_inquiries();
        self.tick_sizes();
        self.tick_early_requests();
        let awake = self.sleepers.awake();
        let held = awake
            .iter()
            .filter_map(|range| Some(self.replicas.get(range)?.held_bytes()));
        self.budgets.tick(&self.config.replication, held.collect());
        for range in awake {
            let was_due = self.due.contains(&range);
            let next = self.with(range, |replica| replica.tick());
            if next == Some(AfterTurn::Idle) && !was_due {
                self.due.remove(&range); // Most ticks change nothing for most replicas.
            }
        }
    }

    /// All batches up to this one are durable.
    pub fn handle_synced(&mut self, batch_number: u64) {
        while let Some((_, ranges)) = self.unsynced.pop_front_if(|one| one.0 <= batch_number) {
            for range in ranges {
                self.with(range, |replica| replica.synced(batch_number));
            }
        }
        self.recovered(batch_number);
    }

    /// Has the range's deferred rows stored in the next turn, for a reader of the whole store. Returns the index of the
    /// last entry whose rows are stored already; `None` if the range is not here.
    pub fn store_rows(&mut self, range: RangeId) -> Option<u64> {
        self.with(range, |replica| replica.store_rows())
    }

    /// Makes another replica the leader of the range, if the one here leads and is not
    /// being copied by a repair.
    pub fn transfer(&mut self, range: RangeId, to: u64) {
        if self.repairs.state(range) != Some(RepairState::Running) {
            self.with(range, |replica| replica.transfer(to));
        }
    }

    /// Starts a change of the range's replicas, if the one here leads. `configuration` is the
    /// version of the replicas that the caller knows. The change is complete once
    /// [`Core::replicas`] shows the target.
    pub fn change(
        &mut self,
        range: RangeId,
        configuration: u64,
        target: &[(NodeId, Role)],
    ) -> Result<(), ChangeError> {
        let begun = self.with(range, |replica| replica.begin(configuration, target));
        begun.unwrap_or(Err(ChangeError::NotLeader))
    }

    /// Proposes to split the range at the last possible key up to `key`, if the replica here leads.
    /// `boundary` is the version of the bounds that the caller knows. Returns the id that the new
    /// range will have.
    pub fn split(
        &mut self,
        range: RangeId,
        boundary: u64,
        key: &[u8],
    ) -> Result<RangeId, SplitError> {
        let child = self.draw_range();
        let proposed = self.with(range, |replica| replica.split(boundary, key, child));
        proposed
            .unwrap_or(Err(SplitError::NotLeader))
            .map(|()| child)
    }

    /// The replicas of a range, as far as the one here knows.
    pub fn replicas(&self, range: RangeId) -> Vec<Replica> {
        let replica = self.replicas.get(&range);
        replica.map_or_else(Vec::new, |replica| replica.descriptor().replicas.clone())
    }

    /// The bounds of a range, as far as the replica here knows.
    pub fn bounds(&self, range: RangeId) -> Option<Bounds> {
        let replica = self.replicas.get(&range)?;
        Some(replica.descriptor().bounds.clone())
    }

    /// The ranges with a running replica here.
    pub fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.replicas.keys().copied()
    }

    /// Whether a turn would have work to do.
    pub fn has_work(&self) -> bool {
        let joins = !self.invitations.is_empty() || !self.joining.is_empty();
        let joins = joins || !self.vote_requests.is_empty() || self.recovery.has_work();
        let joins = joins || self.sizes.is_due || self.checks.has_work();
        let says = !self.events.is_empty() || !self.sleepers.heartbeats.is_empty();
        joins || says || !self.due.is_empty()
    }

    /// State of the range's replica; `None` if it is not here, or has stopped.
    pub fn status(&self, range: RangeId) -> Option<Status> {
        self.replicas.get(&range).map(|replica| replica.status())
    }

    /// Refuses all waiting and future requests.
    pub fn close(&mut self) {
        for (_, mut replica) in std::mem::take(&mut self.replicas) {
            replica.close();
        }
    }

    /// Runs `act` on a replica, which then gets a turn. A panic stops this replica alone.
    fn with<T>(&mut self, range: RangeId, act: impl FnOnce(&mut dyn Driven) -> T) -> Option<T> {
        let replica = self.replicas.get_mut(&range)?;
        match unless_panic(|| act(&mut **replica)) {
            Ok(done) => {
                self.due.insert(range);
                Some(done)
            }
            Err(why) => {
                self.stop(range, why);
                None
            }
        }
    }

    fn stop(&mut self, range: RangeId, why: String) {
        if let Some(mut replica) = self.replicas.remove(&range) {
            // After a panic its state may be inconsistent. All it does is refuse waiting requests.
            let _ = catch_unwind(AssertUnwindSafe(|| replica.close()));
        }
        self.due.remove(&range);
        self.sleepers.forget(range);
        self.stuck.handle_stopped(range);
        self.events.push(Event::Stopped { range, why });
    }
}

/// Runs code of a replica. Returns the reason to stop the replica if it panics.
fn unless_panic<T>(act: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(act)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        format!("the replica panicked: {}", text.unwrap_or(""))
    })
}

#[cfg(test)]
mod tests;
