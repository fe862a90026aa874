//! Properties that must hold at every moment, and after the last fault.
//!
//! | name | what |
//! |---|---|
//! | rows are of one moment | a node shows the rows of an owner as they were at one moment, and never at an earlier moment than before: no removed row returns, and no live row is lost |
//! | ended starts stay away | after a restart of a node, or after its departure, its earlier incarnation is not shown again |
//! | failures have a reason | a host is declared failed only if it ended, or if a fault recently cut a host off; a host that was itself cut off does so only after a long time. No host returns that had no reason to go |
//! | one cluster | in the end, all running nodes are in one cluster |
//! | nodes see each other | in the end, they show exactly each other |
//! | rows arrive | in the end, they show all rows of each other |

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use bifrust_cluster::{Event, HostView, NodeId, NodeRef, RowKey, RowKind, Snapshot};
use bytes::Bytes;

use crate::{plan::Fault, world::Node};

/// Time after a fault in which a host may still be declared down because of it.
const AFTERMATH: Duration = Duration::from_secs(15);

/// A host that hears no other host for less than this must not declare others down: four suspicion
/// times on the fastest clock, with a small margin.
const PATIENCE: Duration = Duration::from_secs(7);

/// With fewer visible nodes than this, a node that hears no other one may declare the others down.
const NODES_TO_DOUBT: usize = 4;

/// The name of a broken property, and what is wrong.
pub(crate) type Broken = (&'static str, String);

/// A broken property.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The seed.
    pub seed: u64,
    /// The virtual time.
    pub at: Duration,
    /// The name of the property.
    pub name: &'static str,
    /// What is wrong.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            at,
            name,
            what,
        } = self;
        write!(
            f,
            "seed {seed} at {at:?}: {name}: {what}\nagain: cargo run --profile quick -p bifrust-sim -- replay {seed}"
        )
    }
}

impl std::error::Error for Violation {}

/// Everything that one incarnation of a node wrote: a hash of its live rows after each write.
#[derive(Default)]
struct History {
    rows: BTreeMap<RowKey, Bytes>,
    hash: u64,
    moments: Vec<u64>,
}

/// What one incarnation of a node has shown.
#[derive(Default)]
struct Shown {
    last: Option<Arc<Snapshot>>,
    moments: BTreeMap<NodeRef, usize>,
    incarnations: BTreeMap<NodeId, u64>,
    /// Until when the node may have seen fewer than [`NODES_TO_DOUBT`] nodes recently.
    few_until: Duration,
}

impl Shown {
    fn few(&self) -> bool {
        let in_sight = self.last.as_ref().map_or(0, |last| last.hosts.len());
        in_sight < NODES_TO_DOUBT
    }
}

pub(crate) struct Checks {
    histories: BTreeMap<NodeRef, History>,
    shown: Vec<Shown>,
    /// When a node last started, ended or changed its addresses.
    disturbed: Vec<Option<Duration>>,
    /// Until when any node may be declared down.
    split_until: Duration,
    /// Until when these nodes may be declared down, or may declare others down.
    cut_until: Vec<Duration>,
    /// The time in which these nodes were cut off from all others.
    alone: Vec<(Duration, Duration)>,
    pub(crate) told: Vec<(Duration, usize, Event)>,
}

impl Checks {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            histories: BTreeMap::new(),
            shown: (0..nodes).map(|_| Shown::default()).collect(),
            disturbed: vec![None; nodes],
            split_until: Duration::ZERO,
            cut_until: vec![Duration::ZERO; nodes],
            alone: vec![(Duration::ZERO, Duration::ZERO); nodes],
            told: Vec::new(),
        }
    }

    pub(crate) fn started(&mut self, now: Duration, index: usize, start: NodeRef) {
        self.disturbed[index] = Some(now);
        self.shown[index] = Shown::default();
        let history = History {
            moments: vec![0],
            ..History::default()
        };
        self.histories.insert(start, history);
    }

    pub(crate) fn ended(&mut self, now: Duration, index: usize) {
        self.disturbed[index] = Some(now);
    }

    pub(crate) fn fault(&mut self, now: Duration, lasts: Duration, fault: &Fault, nodes: &[Node]) {
        let until = now + lasts + AFTERMATH;
        match fault {
            Fault::Split(_) => self.split_until = self.split_until.max(until),
            Fault::Deaf(node) | Fault::Mute(node) => {
                let (since, end) = &mut self.alone[*node];
                if *end == Duration::ZERO || now > *end + AFTERMATH {
                    *since = now;
                }
                *end = (now + lasts).max(*end);
            }
            Fault::Move(node) => {
                self.cut_until[*node] = self.cut_until[*node].max(until);
            }
            // With few nodes, no other node can probe for them.
            Fault::Pair(a, b) if nodes.len() < 5 => {
                for node in [*a, *b] {
                    self.cut_until[node] = self.cut_until[node].max(until);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn wrote(&mut self, owner: NodeRef, key: &RowKey, value: Option<Bytes>) {
        let history = self.histories.entry(owner).or_default();
        let old = match value.clone() {
            Some(value) => history.rows.insert(key.clone(), value),
            None => history.rows.remove(key),
        };
        if old == value {
            return;
        }
        if key.kind == RowKind::Load {
            return;
        }
        history.hash ^= old.map_or(0, |old| row_hash(key, &old));
        history.hash ^= value.map_or(0, |value| row_hash(key, &value));
        history.moments.push(history.hash);
    }

    pub(crate) fn shown(
        &mut self,
        now: Duration,
        index: usize,
        snapshot: &Arc<Snapshot>,
    ) -> Result<(), Broken> {
        let shown = &mut self.shown[index];
        if shown.few() {
            shown.few_until = now + PATIENCE;
        }
        for (id, host) in &snapshot.hosts {
            let before = shown.last.as_ref().and_then(|last| last.hosts.get(id));
            if before.is_some_and(|before| Arc::ptr_eq(before, host)) {
                continue;
            }
            let start = host.host.node;
            let latest = shown.incarnations.entry(*id).or_default();
            if start.incarnation.0 < *latest {
                let what = format!("node {index} shows an ended start of {id} again");
                return Err(("ended starts stay away", what));
            }
            *latest = start.incarnation.0;
            let Some(history) = self.histories.get(&start) else {
                let what = format!("node {index} shows {id}, which never started so");
                return Err(("rows are of one moment", what));
            };
            let hash = view_hash(host);
            let from = shown.moments.get(&start).copied().unwrap_or(0);
            let moments = history.moments.iter().skip(from);
            let Some(moment) = moments.into_iter().position(|moment| *moment == hash) else {
                let what = format!(
                    "node {index} shows rows of {id} that it had at no moment since the one shown \
                     before: {:?}",
                    rows_of(host)
                );
                return Err(("rows are of one moment", what));
            };
            shown.moments.insert(start, from + moment);
        }
        shown.last = Some(Arc::clone(snapshot));
        Ok(())
    }

    pub(crate) fn told(
        &mut self,
        now: Duration,
        index: usize,
        nodes: &[Node],
        event: Event,
    ) -> Result<(), Broken> {
        if let Event::HostDown { host, how } = &event {
            if how.is_some() {
                let latest = self.shown[index].incarnations.entry(host.node.id);
                let latest = latest.or_default();
                *latest = (*latest).max(host.node.incarnation.0 + 1);
            } else if !self.may_be_down(now, index, host.node, nodes) {
                let what = format!(
                    "node {index} declares {} failed, which runs and is not cut off",
                    host.node.id
                );
                return Err(("failures have a reason", what));
            }
        }
        if event == Event::Rejoined {
            let own = nodes[index].start();
            let mut others = (0..nodes.len()).filter(|other| *other != index);
            if !others.any(|other| self.may_be_down(now, other, own, nodes)) {
                let what = format!(
                    "node {index} comes back, although no node had a reason to declare it failed"
                );
                return Err(("failures have a reason", what));
            }
        }
        self.told.push((now, index, event));
        Ok(())
    }

    fn may_be_down(&self, now: Duration, viewer: usize, host: NodeRef, nodes: &[Node]) -> bool {
        let index = nodes.iter().position(|node| node.start() == host);
        let Some(index) = index.filter(|&index| nodes[index].core().is_some()) else {
            return true;
        };
        let lately = |at: Option<Duration>| at.is_some_and(|at| now - at < AFTERMATH);
        let alone_for = |node: usize| match self.alone[node] {
            (since, end) if now < end + AFTERMATH => end - since,
            _ => Duration::ZERO,
        };
        let shown = &self.shown[viewer];
        let patience = if shown.few() || now < shown.few_until {
            Duration::ZERO
        } else {
            PATIENCE
        };
        alone_for(index) > Duration::ZERO
            || alone_for(viewer) > patience
            || now < self.split_until
            || now < self.cut_until[index]
            || now < self.cut_until[viewer]
            || lately(self.disturbed[index])
            || lately(self.disturbed[viewer])
    }

    pub(crate) fn agreement(
        &self,
        nodes: &[Node],
        counts: fn(RowKind) -> bool,
    ) -> Result<(), Broken> {
        let running: Vec<(usize, &Node)> = nodes
            .iter()
            .enumerate()
            .filter(|(_, node)| node.core().is_some())
            .collect();
        let starts: BTreeSet<NodeRef> = running.iter().map(|(_, node)| node.start()).collect();
        let mut cluster = None;
        for (index, node) in running {
            let Some(core) = node.core() else { continue };
            let Some(own) = core.cluster() else {
                let what = format!("node {index} has no cluster: {:?}", core.status());
                return Err(("one cluster", what));
            };
            if *cluster.get_or_insert(own) != own {
                let what = format!("node {index} is in another cluster");
                return Err(("one cluster", what));
            }
            let topology = core.topology();
            let seen: BTreeSet<NodeRef> =
                topology.hosts.values().map(|host| host.host.node).collect();
            if seen != starts {
                let missing: Vec<_> = starts.difference(&seen).collect();
                let wrong: Vec<_> = seen.difference(&starts).collect();
                let what = format!("node {index} does not see {missing:?}, and sees {wrong:?}");
                return Err(("nodes see each other", what));
            }
            for host in topology.hosts.values() {
                let load = core.load().hosts.get(&host.host.node.id);
                self.same_rows(index, host, load, counts)?;
            }
        }
        Ok(())
    }

    fn same_rows(
        &self,
        index: usize,
        host: &Arc<HostView>,
        load: Option<&Arc<HostView>>,
        counts: fn(RowKind) -> bool,
    ) -> Result<(), Broken> {
        let Some(history) = self.histories.get(&host.host.node) else {
            return Ok(());
        };
        let mut rows = rows_of(host);
        rows.extend(load.map(|load| rows_of(load)).unwrap_or_default());
        rows.retain(|key, _| counts(key.kind));
        let wrote = history.rows.iter().filter(|(key, _)| counts(key.kind));
        if !rows.iter().eq(wrote) {
            let what = format!(
                "node {index} shows of {}: {rows:?}, which wrote {:?}",
                host.host.node.id, history.rows
            );
            return Err(("rows arrive", what));
        }
        Ok(())
    }
}

fn rows_of(host: &HostView) -> BTreeMap<RowKey, Bytes> {
    let rows = host.rows.values();
    rows.map(|row| (row.key.clone(), row.value.clone()))
        .collect()
}

fn view_hash(host: &HostView) -> u64 {
    let rows = rows_of(host);
    rows.iter()
        .fold(0, |hash, (key, value)| hash ^ row_hash(key, value))
}

fn row_hash(key: &RowKey, value: &[u8]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[key.kind as u8]);
    hasher.update(key.name.as_str().as_bytes());
    hasher.update(&[0]);
    hasher.update(value);
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_be_bytes(first)
}
