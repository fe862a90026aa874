//! Statistics of the simulated seeds.

use std::fmt;

use bifrust_sim::seeds::Seen;
use bifrust_sim_kv::Report;

use crate::{ConsumerSummary, FullQueueSummary, LifeSummary};

/// What happened in one seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Messages that were acknowledged.
    pub messages: u64,
    /// Messages that clients got.
    pub deliveries: u64,
    /// Those of them that were sent because they were retained.
    pub retained: u64,
    /// Those of them that the client got as a member of a shared group.
    pub shared: u64,
    /// Those of them with QoS 0.
    pub unconfirmed: u64,
    /// Shared payloads that were checked.
    pub payloads: u64,
    /// Publishes that were refused.
    pub refusals: u64,
    /// Messages that an ordered group had to give to the same member as the one before.
    pub steady: u64,
    /// Connections that clients have opened.
    pub connects: u64,
    /// SUBSCRIBEs that were answered.
    pub subacks: u64,
    /// Those of them that waited for more than a second.
    pub slow_subacks: u64,
    /// Wills that were sent.
    pub wills: u64,
    /// Wills that a subscriber had to get before the publishes of later connections.
    pub ordered_wills: u64,
    /// Tenants that got a number.
    pub tenants: u64,
    /// Connections that were refused because their session belongs to another user.
    pub strangers: u64,
    /// Subscriptions that an operator has added to stored sessions.
    pub added_subscriptions: u64,
    /// Subscriptions that an operator has removed from them.
    pub removed_subscriptions: u64,
    /// Stored sessions that an operator has ended.
    pub ended_sessions: u64,
    /// Such changes that were refused because the client had returned.
    pub late_changes: u64,
    /// Ranges that went back in time.
    pub rollbacks: u64,
    /// Deliveries until the first node raised the cluster version, if the seed began at the previous version.
    pub deliveries_before_upgrade: Option<u64>,
    /// Whether the nodes had roles. Only then are the next three set.
    pub has_roles: bool,
    /// Whether a node closed its clients for lack of votes.
    pub has_cut_off_node: bool,
    /// Whether such a node led sessions, and another node that had been silent for 15 s served a client with a will.
    pub has_held_back_will: bool,
    /// Whether a node served clients although most nodes had been silent for 15 s.
    pub has_serving_minority: bool,
    /// Whether a flapping network made a node close its clients.
    pub has_flapped: bool,
    /// Whether a queue had messages in pages.
    pub has_long_queue: bool,
    /// Whether a leader read log entries from its disk for a follower.
    pub has_log_on_disk: bool,
    /// Subscriptions that ended because they had been dormant for too long.
    pub ended_dormancies: u64,
    /// Marked sessions that a broker ended for lack of space.
    pub ended_marked: u64,
    /// What happened in a seed of ordinary life.
    pub life: LifeSummary,
    /// What happened in a seed of consumers.
    pub consumers: ConsumerSummary,
    /// What happened in a seed of full queues.
    pub full_queues: FullQueueSummary,
    /// Terms that had a leader, beyond the first of each range.
    pub leader_changes: u64,
    /// Ranges that split off from others.
    pub splits: u64,
    /// Number of processes that ended.
    pub crashes: u64,
    /// Hash of all events in their order.
    pub trace: u64,
    /// Hash of all bytes between clients and brokers, with their times.
    pub bytes: u64,
}

impl Summary {
    /// Adds what happened to the ranges.
    pub(crate) fn with(self, report: &Report) -> Self {
        Self {
            leader_changes: report.leader_changes,
            has_log_on_disk: report.entries_read_back > 0,
            splits: report.splits,
            crashes: report.crashes,
            trace: report.trace,
            ..self
        }
    }
}

/// Minimum number of acknowledged messages for a seed to count.
const MESSAGES_MIN: u64 = 300;

/// Among this many seeds with roles, a node that is cut off must have held back a will.
const ROLE_SEEDS_MIN: u64 = 24;

/// What happened in many seeds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Histogram {
    seeds: u64,
    /// Number of seeds with too few messages.
    idle: u64,
    all: Summary,
    with_leader_change: u64,
    with_split: u64,
    with_long_queue: u64,
    with_log_on_disk: u64,
    with_upgrade: u64,
    with_roles: u64,
    with_cut_off_node: u64,
    with_held_back_will: u64,
    with_serving_minority: u64,
}

impl Histogram {
    /// Adds a seed.
    pub fn add(&mut self, seen: &Summary) {
        self.seeds += 1;
        self.idle += u64::from(seen.messages < MESSAGES_MIN);
        self.all.messages += seen.messages;
        self.all.deliveries += seen.deliveries;
        self.all.retained += seen.retained;
        self.all.shared += seen.shared;
        self.all.payloads += seen.payloads;
        self.all.steady += seen.steady;
        self.all.unconfirmed += seen.unconfirmed;
        self.all.refusals += seen.refusals;
        self.all.ordered_wills += seen.ordered_wills;
        self.all.connects += seen.connects;
        self.all.wills += seen.wills;
        self.all.tenants += seen.tenants;
        self.all.strangers += seen.strangers;
        self.all.added_subscriptions += seen.added_subscriptions;
        self.all.removed_subscriptions += seen.removed_subscriptions;
        self.all.ended_sessions += seen.ended_sessions;
        self.all.late_changes += seen.late_changes;
        self.all.crashes += seen.crashes;
        self.all.rollbacks += seen.rollbacks;
        self.with_leader_change += u64::from(seen.leader_changes > 0);
        self.with_long_queue += u64::from(seen.has_long_queue);
        self.with_log_on_disk += u64::from(seen.has_log_on_disk);
        self.with_split += u64::from(seen.splits > 0);
        self.with_upgrade += u64::from(seen.deliveries_before_upgrade.is_some());
        self.with_roles += u64::from(seen.has_roles);
        self.with_cut_off_node += u64::from(seen.has_cut_off_node);
        self.with_held_back_will += u64::from(seen.has_held_back_will);
        self.with_serving_minority += u64::from(seen.has_serving_minority);
    }
}

impl Histogram {
    /// Whether each kind of event has occurred.
    fn has_all(&self) -> bool {
        self.all.ordered_wills > 0
            && self.all.unconfirmed > 0
            && self.all.refusals > 0
            && self.all.retained > 0
            && self.all.steady > 0
            && self.all.payloads > 0
            && self.all.tenants > 0
            && self.all.strangers > 0
            && self.with_long_queue > 0
            && self.with_log_on_disk > 0
            && self.with_leader_change > 0
            && (self.with_roles < ROLE_SEEDS_MIN || self.with_held_back_will > 0)
    }
}

impl Seen for Histogram {
    fn is_telling(&self) -> bool {
        self.has_all() && self.idle * 20 <= self.seeds
    }

    /// A short run has few seeds, so two more idle ones may meet by chance.
    fn is_telling_if_fresh(&self) -> bool {
        self.has_all() && self.idle.saturating_sub(2) * 20 <= self.seeds
    }
}

impl fmt::Display for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seeds = self.seeds.max(1);
        let each = |count: u64| count / seeds;
        write!(
            f,
            "per seed: {} acknowledged messages, {} deliveries ({} retained, {} of groups, {} with QoS 0), {} refused publishes, {} connections, {} wills ({} deliveries in order), {} crashes\n\
             {} messages per seed that ordered groups had to give to the same member as the one before\n\
             {} shared payloads checked per seed\n\
             {} new tenants and {} refused connections of another user per seed\n\
             operators added {} and removed {} subscriptions of stored sessions, ended {}, and came too late {} times in all\n\
             {} of {} seeds had too few messages, {} a change of leaders, {} a split, {} a rollback, {} an upgrade, {} a long queue, {} a log read from disk\n\
             {} seeds had roles: in {} a node was cut off, in {} it held back the will of a served client, in {} a minority served",
            each(self.all.messages),
            each(self.all.deliveries),
            each(self.all.retained),
            each(self.all.shared),
            each(self.all.unconfirmed),
            each(self.all.refusals),
            each(self.all.connects),
            each(self.all.wills),
            each(self.all.ordered_wills),
            each(self.all.crashes),
            each(self.all.steady),
            each(self.all.payloads),
            each(self.all.tenants),
            each(self.all.strangers),
            self.all.added_subscriptions,
            self.all.removed_subscriptions,
            self.all.ended_sessions,
            self.all.late_changes,
            self.idle,
            self.seeds,
            self.with_leader_change,
            self.with_split,
            self.all.rollbacks,
            self.with_upgrade,
            self.with_long_queue,
            self.with_log_on_disk,
            self.with_roles,
            self.with_cut_off_node,
            self.with_held_back_will,
            self.with_serving_minority,
        )
    }
}
