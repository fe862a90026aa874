//! Raises the cluster version once all nodes run a program that reads it, and stores it in the data folder.
//!
//! A node that has just started, or is cut off, does not know all nodes. So each node publishes the version that it
//! *agrees* to: the version of the oldest program that it knows, provided that it knows the programs of all nodes that
//! it shares a range with. A node with replicas raises the version to the lowest one that the visible nodes agree to.
//! The others then read the version in that node's row, and store it too. No node agrees while the [conversion](Lists) of
//! what older programs have stored is incomplete.

use std::io;
use std::time::{Duration, Instant};

use bifrust_cluster::{
    Cluster, Gone, Host, HostView, MemberState, NodeId, RowKey, RowKind, RowName, Snapshot, Status,
};
use bifrust_kv::{RangeSummary, Replica, Role};
use bifrust_registry::Registry;
use bifrust_storage::Store;
use bifrust_threads::JobStatus;
use bifrust_versions::{CURRENT, NO_RULE_NO_RIGHT, OLDEST};
use tokio::sync::oneshot;

use crate::conversion::lists::Lists;

/// Under this name, a node publishes its stored version and the one that it agrees to: 2 bytes each, 0 for none.
const ROW: &str = "version";

/// Time between two looks, unless the topology changes before.
const LOOK: Duration = Duration::from_millis(250);

/// Time that a node which has been in a cluster before gives the nodes that it knew to answer. Those that only serve
/// clients are named in no range.
pub(crate) const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// How long after its start a node waits for an unknown node that has replicas. The membership forgets a node that is
/// down after the same time.
const UNKNOWN_FOR: Duration = Duration::from_secs(60 * 60);

/// Time between two log lines about why the version stays, and before the first.
const SAY_EVERY: Duration = Duration::from_secs(60);

/// How long a start waits for a version that is about to be stored, and the time between two looks meanwhile.
const STORED_WITHIN: Duration = Duration::from_secs(10);
pub(crate) const STORED_LOOK: Duration = Duration::from_millis(20);

/// Raises the version of a node without a cluster from [`OLDEST`]. This must be the last step of a start that can fail, so that the
/// previous release still opens the folder after a failed start.
pub(crate) fn raise_alone(store: &Store, registry: &Registry) -> io::Result<()> {
    let is_upgrade = store.format().version < Some(CURRENT) && store.manifest().incarnation > 1;
    store.raise_version(CURRENT)?;
    registry.set_cluster_version(CURRENT);
    if is_upgrade {
        let format = store.format().number;
        tracing::info!(
            "the data folder has format {format} from now on: older programs cannot open it"
        );
    }
    Ok(())
}

/// The highest version whose data the ranges may contain. Another node can raise the version and write such data
/// before this node stores the version, but only after this node has agreed.
pub(crate) fn highest_in_use(cluster: &Cluster) -> u16 {
    highest_published(&Published::of_all(&cluster.landscape().topology()))
}

fn highest_published(all: &[Published]) -> u16 {
    let versions = all.iter().map(|it| it.stored.max(it.agreed));
    versions.max().unwrap_or_default().min(CURRENT)
}

/// Whether any node has stored the version at which the [conversion](Lists) ends.
pub(crate) fn has_ended_conversion(cluster: &Cluster) -> bool {
    let all = Published::of_all(&cluster.landscape().topology());
    all.iter().any(|it| it.stored >= NO_RULE_NO_RIGHT)
}

/// Waits until [`Version`] has stored a version that another node has already, or that a new cluster is about to get.
/// Otherwise a node would begin to serve as if its cluster had older programs.
pub(crate) fn wait_until_known(cluster: &Cluster, store: &Store, registry: &Registry) {
    let coming = || {
        let seen = cluster.landscape().topology();
        let programs = seen.hosts.values().map(|view| view.host.protocol);
        let oldest = programs.fold(CURRENT, u16::min);
        let is_new = !store.manifest().is_replicated();
        let of_new_cluster = is_new.then_some(oldest);
        let raised = version_to_store(&Published::of_all(&seen), false);
        raised.or(of_new_cluster)
    };
    let began = Instant::now();
    while Some(registry.cluster_version()) < coming() && began.elapsed() < STORED_WITHIN {
        std::thread::sleep(STORED_LOOK);
    }
}

/// Why a node does not agree to a higher version.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Objection {
    #[error("node {} at {} runs an older program, or did when it was last seen; upgrade or evict it", .0.node.id, .0.udp)]
    Older(Host),
    #[error("node {0} has replicas, and has not been seen since this node started; start it")]
    Unknown(NodeId),
    #[error("this node reaches too few of the others")]
    CutOff,
    #[error("this node has yet to give rules to the users and CAs that have none")]
    Converting,
}

/// Checks that this node knows the nodes that it shares ranges with. `running` is the time since its start.
fn check_ranges(
    status: &Status,
    ranges: &[RangeSummary],
    running: Duration,
) -> Result<(), Objection> {
    // A replica that still waits for its rows names no replicas.
    for range in ranges.iter().filter(|range| !range.replicas.is_empty()) {
        let mut nodes = range.replicas.iter().map(|replica| replica.node);
        if let Some(node) = nodes.find(|node| state_of(status, *node).is_none())
            && running < UNKNOWN_FOR
        {
            return Err(Objection::Unknown(node));
        }
        if !has_majority(status, &range.replicas) {
            return Err(Objection::CutOff);
        }
    }
    Ok(())
}

fn state_of(status: &Status, node: NodeId) -> Option<MemberState> {
    if node == status.own.node.id {
        return Some(MemberState::Alive);
    }
    let member = status.members.iter().find(|it| it.host.node.id == node);
    member.map(|member| member.state)
}

/// Whether most voters of a range are alive.
pub(crate) fn has_majority(status: &Status, replicas: &[Replica]) -> bool {
    let voters = replicas.iter().filter(|it| it.role == Role::Voter);
    let alive = (voters.clone()).filter(|it| state_of(status, it.node) == Some(MemberState::Alive));
    alive.count() > voters.count() / 2
}

/// What a node publishes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Published {
    pub(crate) stored: u16,
    pub(crate) agreed: u16,
}

impl Published {
    pub(crate) fn key() -> RowKey {
        RowKey {
            kind: RowKind::Topology,
            name: RowName::new(ROW).expect("the name is short"),
        }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [self.stored, self.agreed].map(u16::to_be_bytes).concat()
    }

    /// Later programs may append fields.
    fn decode(value: &[u8]) -> Option<Self> {
        let [stored, agreed] = value.as_chunks().0.first_chunk()?.map(u16::from_be_bytes);
        Some(Self { stored, agreed })
    }

    fn of(view: &HostView) -> Option<Self> {
        Self::decode(&view.rows.get(&Self::key())?.value)
    }

    /// What each visible node has published, including this one.
    pub(crate) fn of_all(seen: &Snapshot) -> Vec<Self> {
        let views = seen.hosts.values();
        views
            .map(|view| Self::of(view).unwrap_or_default())
            .collect()
    }
}

/// The version that a node has to store. `may_raise`: the node has replicas, so that it is not alone
/// with nodes that know no range.
pub(crate) fn version_to_store(all: &[Published], may_raise: bool) -> Option<u16> {
    let raised = all.iter().map(|it| it.stored).max();
    let agreed = all.iter().map(|it| it.agreed).min().filter(|_| may_raise);
    let highest = raised.max(agreed)?;
    (highest >= OLDEST).then_some(highest.min(CURRENT))
}

pub(crate) fn log_raised(version: u16) {
    tracing::info!(
        "the cluster version is {version} from now on: older programs can neither join the cluster nor open this data \
         folder"
    );
}

/// Raises and stores the cluster version of a node in a cluster, and passes it to the registry.
pub(crate) struct Version {
    cluster: Cluster,
    store: Store,
    ranges: bifrust_kv::Node,
    registry: Registry,
    lists: Lists,
    /// False only while the node knows neither old data nor an older program, so that a new cluster does not wait.
    may_have_old_rights: bool,
    started: Instant,
    said: Instant,
    published: Option<Published>,
    storing: JobStatus,
}

impl Version {
    /// All services must be open, because only then does `ranges` list all replicas.
    pub(crate) fn new(
        cluster: &Cluster,
        store: &Store,
        ranges: &bifrust_kv::Node,
        registry: &Registry,
        lists: &Lists,
        had_ranges: bool,
    ) -> Self {
        Self {
            cluster: cluster.clone(),
            store: store.clone(),
            ranges: ranges.clone(),
            registry: registry.clone(),
            lists: lists.clone(),
            may_have_old_rights: had_ranges,
            started: Instant::now(),
            said: Instant::now(),
            published: None,
            storing: JobStatus::new("storing the cluster version"),
        }
    }

    /// Runs until the version of this program is stored, or the membership has ended.
    pub(crate) async fn run(mut self) -> Result<(), Gone> {
        let mut topology = self.cluster.landscape().watch_topology();
        loop {
            let (status, _) = self.cluster.status().await?;
            let stored = status.stored_version.unwrap_or(OLDEST);
            self.registry.set_cluster_version(stored);
            if stored >= CURRENT {
                let agreed = stored;
                return self.publish(Published { stored, agreed }).await;
            }
            let may_raise = self.agree(&status, stored).await?;
            let all = Published::of_all(&topology.borrow_and_update());
            if let Some(version) = version_to_store(&all, may_raise)
                && version > stored
                && self.store(version).await
            {
                self.cluster.set_version(version).await?;
            } else if let Ok(Err(_)) = tokio::time::timeout(LOOK, topology.changed()).await {
                return Err(Gone);
            }
        }
    }

    /// Publishes the version that this node agrees to. Returns whether the node may raise the version.
    async fn agree(&mut self, status: &Status, stored: u16) -> Result<bool, Gone> {
        let (tell, told) = oneshot::channel();
        (self.ranges).ranges(Box::new(move |ranges| drop(tell.send(ranges))));
        let ranges = told.await.map_err(|_| Gone)?;
        let running = self.started.elapsed();
        let older = self.cluster.older_host().await?;
        let mut checked = check_ranges(status, &ranges, running);
        self.may_have_old_rights |= older.is_some();
        let is_last_step = checked.is_ok() && older.is_none();
        if is_last_step && self.may_have_old_rights && !self.lists.is_complete().await {
            checked = Err(Objection::Converting);
        }
        let has_waited = running >= ANSWERS_WITHIN || !self.store.manifest().is_replicated();
        let agrees = checked.is_ok() && has_waited;
        if let Some(objection) = older.map(Objection::Older).or_else(|| checked.err())
            && self.is_time_to_say()
        {
            tracing::info!("the cluster version is not raised to {CURRENT} yet: {objection}");
        }
        let oldest = older.map_or(CURRENT, |host| host.protocol);
        let agreed = if agrees { oldest } else { stored };
        self.publish(Published { stored, agreed }).await?;
        Ok(agrees && ranges.iter().any(|range| !range.replicas.is_empty()))
    }

    async fn publish(&mut self, own: Published) -> Result<(), Gone> {
        if self.published != Some(own) {
            let put = self.cluster.put_row(Published::key(), own.encode().into());
            self.published = put.await?.ok().map(|()| own);
        }
        Ok(())
    }

    /// Returns whether the version is on disk. If not, the next look tries again.
    async fn store(&mut self, version: u16) -> bool {
        let store = self.store.clone();
        let stored = tokio::task::spawn_blocking(move || store.raise_version(version)).await;
        let stored = stored.unwrap_or_else(|error| Err(error.into()));
        self.storing.report(&stored);
        match &stored {
            Ok(()) => log_raised(version),
            Err(error) if self.is_time_to_say() => {
                tracing::warn!(%error, "could not store the cluster version in the data folder");
            }
            Err(_) => {}
        }
        stored.is_ok()
    }

    fn is_time_to_say(&mut self) -> bool {
        let is_time = self.said.elapsed() >= SAY_EVERY;
        if is_time {
            self.said = Instant::now();
        }
        is_time
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bifrust_cluster::{ClusterId, Departure, Incarnation, MemberStatus, NodeRef};
    use bifrust_kv::{Bounds, RangeId};
    use bifrust_versions::PREVIOUS;

    use super::*;

    pub(crate) fn host(id: u128) -> Host {
        Host {
            node: NodeRef {
                id: NodeId(id),
                incarnation: Incarnation(1),
            },
            revision: 0,
            udp: ([127, 0, 0, 1], 1).into(),
            rpc: ([127, 0, 0, 1], 1).into(),
            protocol: CURRENT,
        }
    }

    /// Checks node 1, which shares a range with the nodes 2 and 3, and knows the first of them in these states.
    fn check(others: &[MemberState], running: Duration) -> Result<(), Objection> {
        let member = |(id, state): (u128, &MemberState)| MemberStatus {
            host: host(id),
            state: *state,
        };
        let status = Status {
            own: host(1),
            cluster: ClusterId::new(7),
            stored_version: None,
            waiting: None,
            members: (2..).zip(others).map(member).collect(),
        };
        let voter = |id: u64| Replica {
            id,
            node: NodeId(id.into()),
            role: Role::Voter,
        };
        let range = RangeSummary {
            behind: Vec::new(),
            id: RangeId(1),
            service: "inbox",
            bounds: Bounds::default(),
            replicas: (1..=3).map(voter).collect(),
            leader: None,
            term: 1,
            bytes: None,
        };
        check_ranges(&status, &[range], running)
    }

    #[test]
    fn a_node_with_replicas_that_was_not_seen_is_waited_for_an_hour() {
        let (alive, soon) = (MemberState::Alive, Duration::from_secs(100));
        assert_eq!(check(&[alive], soon), Err(Objection::Unknown(NodeId(3))));
        assert_eq!(check(&[alive], UNKNOWN_FOR), Ok(()));
        assert_eq!(check(&[alive, MemberState::Down], soon), Ok(()));
        let evicted = MemberState::Departed(Departure::Evicted);
        assert_eq!(check(&[alive, evicted], soon), Ok(()));
    }

    #[test]
    fn a_node_that_is_cut_off_never_agrees() {
        assert_eq!(check(&[], UNKNOWN_FOR * 9), Err(Objection::CutOff));
    }

    #[test]
    fn the_version_is_stored_when_all_agree_or_one_has_stored_it() {
        let published = |stored, agreed| Published { stored, agreed };
        let (agrees, objects) = (published(0, CURRENT), published(0, 0));
        assert_eq!(version_to_store(&[agrees, agrees], true), Some(CURRENT));
        assert_eq!(version_to_store(&[agrees, agrees], false), None);
        assert_eq!(version_to_store(&[agrees, objects], true), None);
        let raised = published(CURRENT, CURRENT);
        assert_eq!(version_to_store(&[objects, raised], false), Some(CURRENT));
        let longer = [agrees.encode(), vec![9]].concat();
        assert_eq!(Published::decode(&longer), Some(agrees));
        assert_eq!(Published::decode(&[0, 4, 0]), None);
    }

    #[test]
    fn a_backup_takes_the_version_that_another_node_may_have_raised_already() {
        let published = |stored, agreed| Published { stored, agreed };
        assert_eq!(
            highest_published(&[published(PREVIOUS, PREVIOUS); 3]),
            PREVIOUS
        );
        assert_eq!(
            highest_published(&[published(PREVIOUS, PREVIOUS), published(PREVIOUS, CURRENT)]),
            CURRENT
        );
    }

    #[test]
    fn a_node_of_the_previous_release_keeps_the_version() {
        let published = |stored, agreed| Published { stored, agreed };
        let (older, joining) = (published(PREVIOUS, PREVIOUS), published(0, 0));
        assert_eq!(version_to_store(&[older, joining], false), Some(PREVIOUS));
        assert_eq!(
            version_to_store(&[older, published(PREVIOUS, CURRENT)], true),
            Some(PREVIOUS)
        );
        let new_cluster = [published(0, PREVIOUS), published(0, CURRENT)];
        assert_eq!(version_to_store(&new_cluster, true), Some(PREVIOUS));
        assert_eq!(
            version_to_store(&[published(PREVIOUS, CURRENT); 3], true),
            Some(CURRENT)
        );
    }
}
