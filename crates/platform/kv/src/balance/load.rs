//! What the nodes of a cluster publish about their ranges.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_cluster::{HostState, HostView, RowKey, RowKind, RowName, Snapshot};
use bifrust_model::{NodeId, record};
use bytes::Bytes;

use super::redundancy::Voters;
use super::votes::{StoredServices, has_votes};
use super::work::{LedWork, short_id};
use crate::Role;
use crate::core::RangeInfo;
use crate::fitness::{Fitness, LinkFault, unreachable};

const VERSION: u8 = 1;

/// Row of the landscape in which a node publishes its load.
const ROW: &str = "ranges";

/// The ranges of a node.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Load {
    #[prost(uint32, tag = "1")]
    pub(super) replicas: u32,
    #[prost(uint32, tag = "2")]
    pub(super) leads: u32,
    /// Fewest voters of a range that the node leads.
    #[prost(uint32, tag = "3")]
    pub(super) voters: u32,
    /// Fewest working voters beyond a majority, of a range that the node leads.
    #[prost(uint32, tag = "4")]
    pub(super) spare: u32,
    /// Replicas on this node that know no leader.
    #[prost(uint32, tag = "5")]
    pub(super) leaderless: u32,
    /// Whether an operator wants to stop the node.
    #[prost(bool, tag = "6")]
    pub(super) is_draining: bool,
    /// Whether the node only serves clients.
    #[prost(bool, tag = "7")]
    pub(super) has_no_store: bool,
    /// The services whose ranges the node should store. None: those of all.
    #[prost(string, repeated, tag = "8")]
    pub(super) only: Vec<String>,
    /// Like `spare`, but also for the ranges in which the node only votes. What leaders have published may be from before
    /// the failure of another node, and lacks a range whose lead is moving.
    #[prost(uint32, optional, tag = "9")]
    pub(super) spare_of_all: Option<u32>,
    /// Of a node that has joined empty: the ids of the unreachable nodes whose place it takes.
    #[prost(bytes = "bytes", repeated, tag = "10")]
    pub(super) replaces: Vec<Bytes>,
    /// Whether the node has yet to open all its replicas, or to learn which ranges it should store.
    #[prost(bool, tag = "11")]
    pub(super) is_starting: bool,
    /// The node's zone.
    #[prost(string, optional, tag = "12")]
    pub(super) zone: Option<String>,
    /// Whether each range in which the node votes has a majority without any one zone.
    #[prost(bool, tag = "13")]
    pub(super) zone_may_fail: bool,
    /// Voters that each range should have, by the rules that the node has stored.
    #[prost(uint32, tag = "14")]
    pub(super) voters_wanted: u32,
    /// The nodes that the figures above count as working voters, each as its [`short_id`].
    #[prost(fixed32, repeated, tag = "15")]
    pub(super) counted: Vec<u32>,
    /// The services in whose ranges the node votes, also without the role.
    #[prost(string, repeated, tag = "16")]
    pub(super) services: Vec<String>,
    /// The work of the ranges that the node leads.
    #[prost(message, repeated, tag = "17")]
    pub(super) work: Vec<LedWork>,
}

/// How willing a node is to store a service, the most willing first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Willingness {
    HasRole,
    StoresOthers,
    StoresNothing,
}

/// Number of nodes that are down or have left, and that a published load still counts as working voters.
fn counted_but_gone(loads: &[(NodeId, Load)], present: impl Iterator<Item = NodeId>) -> usize {
    let counted = loads.iter().flat_map(|(_, load)| &load.counted);
    let counted: BTreeSet<_> = counted.copied().collect();
    counted.difference(&present.map(short_id).collect()).count()
}

impl Load {
    pub(super) fn new(ranges: &[RangeInfo], seen: &Snapshot, is_draining: bool) -> Self {
        let led = ranges.iter().filter(|one| one.status.is_leading);
        let voters = |range: &RangeInfo| Voters::of(range, seen).count;
        let spare = |range: &RangeInfo| Voters::of(range, seen).spare();
        let zones = zones(seen);
        let leaderless = ranges.iter().filter(|one| one.status.leader.is_none());
        let number = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let voting = ranges.iter().filter(|range| {
            (range.replicas.iter())
                .any(|one| one.id == range.status.replica && one.role != Role::Learner)
        });
        let working = voting
            .clone()
            .flat_map(|range| Voters::of(range, seen).working);
        let services: BTreeSet<_> = voting.clone().map(|range| range.service).collect();
        Self {
            services: services.into_iter().map(str::to_owned).collect(),
            counted: Vec::from_iter(working.map(short_id).collect::<BTreeSet<_>>()),
            replicas: number(ranges.len()),
            leads: number(led.clone().count()),
            voters: number(led.clone().map(voters).min().unwrap_or_default()),
            zone_may_fail: (voting.clone())
                .all(|range| Voters::of(range, seen).survive_any_zone(&zones)),
            spare: number(led.map(spare).min().unwrap_or_default()),
            leaderless: number(leaderless.count()),
            is_draining,
            spare_of_all: voting.map(spare).min().map(number),
            ..Self::default()
        }
    }

    /// The load of a node whose row has not arrived yet.
    pub(super) fn unknown() -> Self {
        Self {
            is_starting: true,
            ..Self::default()
        }
    }

    /// Whether the node should store ranges of a service.
    pub(super) fn should_store(&self, service: &str) -> bool {
        let is_chosen = self.only.is_empty() || self.only.iter().any(|one| one == service);
        is_chosen && !self.has_no_store
    }

    pub(super) fn willingness(&self, service: &str) -> Willingness {
        if self.should_store(service) {
            Willingness::HasRole
        } else if self.has_no_store {
            Willingness::StoresNothing
        } else {
            Willingness::StoresOthers
        }
    }

    /// The same load, of a node that takes the place of `nodes`.
    pub(super) fn replacing(self, nodes: &BTreeSet<NodeId>) -> Self {
        let ids = nodes
            .iter()
            .map(|node| node.0.to_be_bytes().to_vec().into());
        Self {
            replaces: ids.collect(),
            ..self
        }
    }

    /// Whether the node takes the place of `node`.
    pub(super) fn is_replacing(&self, node: NodeId) -> bool {
        (self.replaces.iter()).any(|id| id[..] == node.0.to_be_bytes())
    }

    /// What a node has published.
    pub(super) fn of(host: &HostView) -> Option<Self> {
        let row = host.rows.get(&row_key()?)?;
        record::decode(row.value.clone(), VERSION).ok()
    }

    pub(super) fn row(&self) -> Option<(RowKey, Bytes)> {
        Some((row_key()?, record::encode(VERSION, self)))
    }
}

/// The zones of the nodes that have published one.
fn zones(seen: &Snapshot) -> BTreeMap<NodeId, String> {
    let hosts = seen.hosts.iter();
    hosts
        .filter_map(|(id, host)| Some((*id, Load::of(host)?.zone?)))
        .collect()
}

fn row_key() -> Option<RowKey> {
    let name = RowName::new(ROW).ok()?;
    let kind = RowKind::Load;
    Some(RowKey { kind, name })
}

/// The ranges that a node should store. If there are fewer such nodes than copies, others keep copies too: first those
/// that store other services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// Those of all services.
    #[default]
    All,
    /// Those of the services with these names.
    Only(Vec<String>),
    /// None: the node only serves clients.
    None,
}

/// What the nodes of a cluster are willing to store, as far as they have published it.
pub struct Stores(BTreeMap<NodeId, Load>);

impl Stores {
    /// Reads what the nodes in `seen` have published.
    pub fn of(seen: &Snapshot) -> Self {
        let hosts = seen.hosts.iter();
        let loads = hosts.filter_map(|(id, host)| Some((*id, Load::of(host)?)));
        Self(loads.collect())
    }

    /// Whether `node` has published what it stores, and is not being drained.
    pub fn is_available(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|load| !load.is_draining)
    }

    /// What `node` stores, if it has published that.
    pub fn services(&self, node: NodeId) -> Option<StoredServices> {
        self.0.get(&node).map(StoredServices::of)
    }

    pub(crate) fn has_replicas(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|load| load.replicas > 0)
    }

    /// Whether `node` takes new replicas of a service.
    pub fn takes(&self, node: NodeId, service: &str) -> bool {
        self.is_available(node) && (self.0.get(&node)).is_some_and(|it| it.should_store(service))
    }
}

/// The ranges of a cluster, as far as its nodes have published them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosted {
    /// The nodes that have replicas, those that never have any, and those that are being drained.
    pub by: BTreeMap<NodeId, Shares>,
    /// Number of nodes that may have replicas.
    pub stores: usize,
    /// Ranges that have a leader.
    pub led: usize,
    /// Fewest voters of these ranges.
    pub voters: usize,
    /// The services that have a voter on any node.
    pub services: BTreeSet<String>,
    /// Number of nodes that can fail at present, whichever they are, without a range losing its majority.
    pub may_fail: usize,
    /// The fitness of the nodes that have published one.
    pub fitness: BTreeMap<NodeId, Fitness>,
    /// The nodes that are alive, and whose links to this one have a fault.
    pub faulty_links: BTreeMap<NodeId, LinkFault>,
    /// The zones of the nodes that have one.
    pub zones: BTreeMap<NodeId, String>,
    /// Whether any one zone can fail at present without a range losing its majority; `None` if no node has a zone.
    pub zone_may_fail: Option<bool>,
    /// Voters that each range should have, by the rules that each node has stored.
    pub voters_wanted: BTreeMap<NodeId, u32>,
    /// By service and node, the units of work per second in the ranges that the node leads: reads, commands, and each
    /// further session of a command. They are averages over about 10 s, and exact to a tenth or to 5 units.
    pub work: BTreeMap<String, BTreeMap<NodeId, u32>>,
}

/// The part of the ranges that a node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shares {
    /// Ranges with a replica on the node.
    pub replicas: u32,
    /// Ranges that the node leads.
    pub leads: u32,
    /// Whether the node hands them over, because an operator wants to stop it.
    pub is_draining: bool,
    /// Whether the node only serves clients.
    pub has_no_store: bool,
}

impl Hosted {
    /// A node that has replicas.
    pub fn holder(&self) -> Option<NodeId> {
        let mut by = self.by.iter();
        by.find_map(|(node, shares)| (shares.replicas > 0).then_some(*node))
    }

    /// Sums up what the nodes in `seen` have published.
    pub fn of(seen: &Snapshot) -> Self {
        let (mut loads, mut stores) = (Vec::new(), 0);
        for (id, host) in &seen.hosts {
            let load = Load::of(host);
            let has_store = load.as_ref().is_none_or(|load| !load.has_no_store);
            stores += usize::from(has_store);
            loads.extend(load.map(|load| (*id, load)));
        }
        // What leaders have published is about a second old, and may still count a node that has just failed.
        // The probes notice that before the membership does.
        let unreachable = unreachable(seen);
        let is_suspect = |id| {
            unreachable.contains(&id)
                || (seen.host(id)).is_some_and(|host| host.state == HostState::Suspect)
        };
        let suspects = (loads.iter())
            .filter(|(id, load)| load.replicas > 0 && is_suspect(*id))
            .count();
        // A node that is declared down is no suspect any more, but the figures may be from before that.
        let suspects = suspects + counted_but_gone(&loads, seen.hosts.keys().copied());
        let fitness = (seen.hosts.keys()).filter_map(|id| Some((*id, Fitness::of(seen, *id)?)));
        let sum = Self::sum(&loads);
        let spare = (sum.voters.saturating_sub(1) / 2).saturating_sub(suspects);
        Self {
            stores,
            may_fail: sum.may_fail.min(spare),
            zone_may_fail: sum.zone_may_fail.map(|may| may && suspects == 0),
            fitness: fitness.collect(),
            faulty_links: LinkFault::all_in(seen),
            ..sum
        }
    }

    fn sum(loads: &[(NodeId, Load)]) -> Self {
        let shares = |load: &Load| Shares {
            replicas: load.replicas,
            leads: load.leads,
            is_draining: load.is_draining,
            has_no_store: load.has_no_store,
        };
        let leaders = loads.iter().map(|(_, load)| load);
        let leaders = leaders.filter(|load| load.leads > 0);
        let fewest = |of: fn(&Load) -> u32| leaders.clone().map(of).min().unwrap_or_default();
        let of_all = loads.iter().filter_map(|(_, load)| load.spare_of_all);
        let spare = of_all.fold(fewest(|load| load.spare), u32::min);
        let has_leaders = loads.iter().all(|(_, load)| load.leaderless == 0);
        let listed = (loads.iter())
            .filter(|(_, load)| load.replicas > 0 || load.has_no_store || load.is_draining);
        let may_fail = if has_leaders { spare as usize } else { 0 };
        let zones = (loads.iter()).filter_map(|(id, load)| Some((*id, load.zone.clone()?)));
        let zones: BTreeMap<_, _> = zones.collect();
        // Nodes that are cut off close their clients, even if all ranges have a majority.
        let leaves_votes = |zone: &String| {
            let node = |(_, load): &(NodeId, Load)| {
                let remains = load.zone.as_ref().is_some_and(|other| other != zone);
                (StoredServices::of(load), remains)
            };
            has_votes(&Vec::from_iter(loads.iter().map(node)))
        };
        let zone_may_fail = may_fail > 0
            && zones.values().all(leaves_votes)
            && (loads.iter()).all(|(_, load)| load.zone_may_fail || load.replicas == 0);
        let wanted = loads.iter().map(|(id, load)| (*id, load.voters_wanted));
        let mut work = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (id, load) in loads {
            for led in &load.work {
                (work.entry(led.service.clone()).or_default()).insert(*id, led.per_second);
            }
        }
        Self {
            work,
            by: listed.map(|(id, load)| (*id, shares(load))).collect(),
            stores: 0,
            fitness: BTreeMap::new(),
            faulty_links: BTreeMap::new(),
            led: leaders.clone().map(|load| load.leads as usize).sum(),
            services: (loads.iter().flat_map(|(_, load)| load.services.clone())).collect(),
            voters: fewest(|load| load.voters) as usize,
            may_fail,
            zone_may_fail: (!zones.is_empty()).then_some(zone_may_fail),
            zones,
            voters_wanted: wanted.filter(|(_, voters)| *voters > 0).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(leads: u32, spare: u32, leaderless: u32) -> Load {
        Load {
            replicas: 4,
            leads,
            voters: 3,
            spare,
            leaderless,
            ..Load::default()
        }
    }

    #[test]
    fn a_node_that_is_drained_before_it_has_replicas_is_listed_as_draining() {
        let draining = Load {
            is_draining: true,
            ..Load::default()
        };
        let loads = [load(4, 1, 0), Load::default(), draining];
        let hosted = Hosted::sum(&(1..).map(NodeId).zip(loads).collect::<Vec<_>>());
        let listed = (hosted.by.iter()).map(|(node, shares)| (node.0, shares.is_draining));
        assert_eq!(listed.collect::<Vec<_>>(), [(1, false), (3, true)]);
        assert_eq!((hosted.may_fail, hosted.holder()), (1, Some(NodeId(1))));
    }

    #[test]
    fn a_zone_with_most_of_the_nodes_that_store_data_may_not_fail() {
        // Capitals stand for nodes that only serve clients.
        let may_fail = |zones: &str| {
            let in_zone = |zone: char| Load {
                zone: Some(zone.to_ascii_lowercase().into()),
                has_no_store: zone.is_uppercase(),
                zone_may_fail: true,
                ..load(1, 1, 0)
            };
            let loads: Vec<_> = (1..).map(NodeId).zip(zones.chars().map(in_zone)).collect();
            Hosted::sum(&loads).zone_may_fail
        };
        assert_eq!(
            ["aabc", "aaabc", "aAAbc", ""].map(may_fail),
            [Some(true), Some(false), Some(true), None]
        );
    }

    #[test]
    fn as_many_nodes_may_fail_as_the_weakest_range_has_voters_to_spare() {
        let may_fail = |loads: &[Load]| {
            let loads: Vec<_> = (1..).map(NodeId).zip(loads.iter().cloned()).collect();
            Hosted::sum(&loads).may_fail
        };
        assert_eq!(may_fail(&[load(3, 1, 0), load(1, 1, 0)]), 1);
        assert_eq!(may_fail(&[load(3, 1, 0), load(1, 0, 0)]), 0);
        assert_eq!(
            may_fail(&[load(4, 1, 0), load(0, 0, 0)]),
            1,
            "the second node leads no range"
        );
        assert_eq!(
            may_fail(&[load(3, 1, 0), load(0, 0, 1)]),
            0,
            "a range has no leader"
        );
        assert_eq!(may_fail(&[]), 0);
        let follower = |spare| Load {
            spare_of_all: Some(spare),
            ..load(0, 0, 0)
        };
        assert_eq!(may_fail(&[load(4, 1, 0), follower(1)]), 1);
        assert_eq!(
            may_fail(&[load(4, 1, 0), follower(0)]),
            0,
            "the leader has not yet published that the third node is gone"
        );
    }
}
