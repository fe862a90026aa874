//! Figures of tenants that only metrics show: messages by QoS, failed logins and the latency of acknowledgements.
//!
//! Unlike metering records they are not stored, so each node has its own part, in memory.

use std::collections::BTreeMap;

use bifrust_model::TenantNumber;
use bifrust_plugin_api::BUCKET_BOUNDS;
use serde::{Deserialize, Serialize};

/// The statistics of a tenant without an account are kept for this many rounds, which is an hour. So a scrape finds failed
/// logins also if no client of the tenant is connected.
pub(crate) const ROUNDS_REMEMBERED: u64 = 3600;

/// What a tenant's clients did on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Statistics {
    /// Messages from clients and from the API, by QoS.
    pub messages_in: [u64; 3],
    /// PUBLISH packets to clients, by QoS.
    pub messages_out: [u64; 3],
    /// CONNECT packets that were refused for their credentials or permissions.
    pub failed_logins: u64,
    /// The time until the node has acknowledged a publish, for QoS 1 and QoS 2.
    pub publish_acks: [Latencies; 2],
    /// The time until a subscriber has acknowledged a message, for QoS 1 and QoS 2.
    pub delivery_acks: [Latencies; 2],
}

/// A histogram over [`BUCKET_BOUNDS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies {
    /// The number of values in each bucket, not cumulative.
    pub counts: [u64; BUCKET_BOUNDS.len() + 1],
    /// The sum of all values.
    pub sum: u64,
}

impl Latencies {
    /// Adds a value.
    pub fn record(&mut self, value: u64) {
        self.counts[BUCKET_BOUNDS.partition_point(|bound| *bound < value)] += 1;
        self.sum = self.sum.saturating_add(value);
    }

    fn add(&mut self, more: &Self) {
        add_each(&mut self.counts, &more.counts);
        self.sum = self.sum.saturating_add(more.sum);
    }
}

impl Statistics {
    /// Adds messages, by QoS.
    pub fn add_messages(&mut self, received: &[u64; 3], sent: &[u64; 3]) {
        add_each(&mut self.messages_in, received);
        add_each(&mut self.messages_out, sent);
    }

    pub(crate) fn add(&mut self, more: &Self) {
        self.add_messages(&more.messages_in, &more.messages_out);
        self.failed_logins += more.failed_logins;
        let own = self.publish_acks.iter_mut().chain(&mut self.delivery_acks);
        for (sum, more) in own.zip(more.publish_acks.iter().chain(&more.delivery_acks)) {
            sum.add(more);
        }
    }
}

fn add_each(sums: &mut [u64], more: &[u64]) {
    for (sum, more) in sums.iter_mut().zip(more) {
        *sum = sum.saturating_add(*more);
    }
}

/// The statistics of each tenant that was active on this node, with the last round in which they changed.
#[derive(Default)]
pub(crate) struct Totals(BTreeMap<TenantNumber, (u64, Box<Statistics>)>);

impl Totals {
    pub(crate) fn add(&mut self, tenant: TenantNumber, round: u64, more: &Statistics) {
        let (changed, total) = self.0.entry(tenant).or_default();
        *changed = round;
        total.add(more);
    }

    pub(crate) fn of(&self, tenant: TenantNumber) -> Statistics {
        let found = self.0.get(&tenant);
        found.map_or_else(Statistics::default, |(_, total)| Statistics::clone(total))
    }

    pub(crate) fn forget(&mut self, tenant: TenantNumber) {
        self.0.remove(&tenant);
    }

    /// Forgets the tenants that have no account, and whose statistics have not changed for a long time.
    pub(crate) fn forget_idle(&mut self, round: u64, has_account: impl Fn(TenantNumber) -> bool) {
        self.0.retain(|tenant, (changed, _)| {
            round - *changed <= ROUNDS_REMEMBERED || has_account(*tenant)
        });
    }
}
