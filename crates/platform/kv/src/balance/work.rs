//! The work that each node leads for a service, and how many busy ranges it has.
//!
//! Only the leader of a range sees all of its work, so it also publishes where the other replicas of a busy range are.

use std::collections::BTreeMap;

use bifrust_model::NodeId;

use super::rates::Rates;
use crate::RangeInfo;

/// A published rate stays while the true one differs by less than a tenth, or by less than this. Each change of a
/// published row travels to all nodes.
const TOLERANCE_MIN: u32 = 5;

/// What a node leads of one service.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct LedWork {
    #[prost(string, tag = "1")]
    pub(super) service: String,
    /// Units of work per second.
    #[prost(uint32, tag = "2")]
    pub(super) per_second: u32,
    /// Number of busy ranges.
    #[prost(uint32, tag = "3")]
    pub(super) busy: u32,
    /// The node of each replica of these ranges, as its [`short_id`].
    #[prost(fixed32, repeated, tag = "4")]
    busy_replicas: Vec<u32>,
}

/// The lowest 32 bits of a node's random id, which keep the row small.
pub(super) fn short_id(node: NodeId) -> u32 {
    node.0 as u32
}

impl LedWork {
    /// Sums up the ranges that this node leads. `published` is the last result.
    pub(super) fn of(ranges: &[RangeInfo], rates: &Rates, published: &[Self]) -> Vec<Self> {
        let mut services = BTreeMap::new();
        for range in ranges.iter().filter(|range| range.status.is_leading) {
            let rate = rates.of(range.id);
            let led = services.entry(range.service).or_insert_with(|| Self {
                service: range.service.to_owned(),
                ..Self::default()
            });
            led.per_second = led.per_second.saturating_add(rate.work);
            if rate.is_busy {
                led.busy += 1;
                (led.busy_replicas).extend(range.replicas.iter().map(|one| short_id(one.node)));
            }
        }
        for before in published {
            let tolerance = (before.per_second / 10).max(TOLERANCE_MIN);
            if let Some(led) = services.get_mut(&before.service[..])
                && led.per_second.abs_diff(before.per_second) < tolerance
                && led.per_second > 0
            {
                led.per_second = before.per_second;
            }
        }
        services.into_values().collect()
    }
}

/// The busy ranges of a node: first those of one service, then those of all services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BusyCounts {
    /// Busy ranges with a replica on the node.
    pub replicas: [u32; 2],
    /// Busy ranges that the node leads.
    pub leads: [u32; 2],
}

/// The busy ranges of all nodes: by node and service, the number of replicas and of leads.
#[derive(Debug, Default)]
pub(super) struct BusyRanges<'a>(BTreeMap<u32, BTreeMap<&'a str, [u32; 2]>>);

impl<'a> BusyRanges<'a> {
    /// Counts what each node has published.
    pub(super) fn of(published: impl Iterator<Item = (NodeId, &'a LedWork)>) -> Self {
        let mut all = Self::default();
        for (leader, led) in published {
            all.counts(short_id(leader), &led.service)[1] += led.busy;
            for node in &led.busy_replicas {
                all.counts(*node, &led.service)[0] += 1;
            }
        }
        all
    }

    /// Counts a step that has been decided and not published yet.
    pub(super) fn change(&mut self, node: NodeId, service: &'a str, replicas: i32, leads: i32) {
        let [own_replicas, own_leads] = self.counts(short_id(node), service);
        *own_replicas = own_replicas.saturating_add_signed(replicas);
        *own_leads = own_leads.saturating_add_signed(leads);
    }

    /// The counts of a node, for a range of `service`.
    pub(super) fn on(&self, node: NodeId, service: &str) -> BusyCounts {
        let mut found = BusyCounts::default();
        for (name, [replicas, leads]) in self.0.get(&short_id(node)).into_iter().flatten() {
            if *name == service {
                (found.replicas[0], found.leads[0]) = (*replicas, *leads);
            }
            found.replicas[1] += replicas;
            found.leads[1] += leads;
        }
        found
    }

    fn counts(&mut self, node: u32, service: &'a str) -> &mut [u32; 2] {
        self.0.entry(node).or_default().entry(service).or_default()
    }
}
