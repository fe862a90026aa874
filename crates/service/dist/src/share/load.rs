//! What a node knows about the members of groups: whether they are online, whether they keep up, and how many
//! messages wait for them.

use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use ahash::RandomState;
use bifrust_model::{NodeRef, Qos, TenantNumber, TopicFilter};
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use super::online_members::{Here, OnlineMembers};
use super::{GroupSet, MemberId};

/// Number of known members below which unused entries are not cleaned up.
const TIDY_MIN: usize = 1024;

/// Whether a connected member keeps up with its messages. Its connection tells all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// A new message would be sent soon.
    #[default]
    Ready,
    /// The member takes messages, but many wait for it.
    Behind,
    /// The member has messages and finishes none of them.
    Stalled,
}

impl Readiness {
    pub(super) fn of_number(number: u32) -> Self {
        match number {
            0 => Self::Ready,
            1 => Self::Behind,
            _ => Self::Stalled,
        }
    }
}

/// What the connection of a member tells all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) readiness: Readiness,
    /// The groups in which a persistent member counts as absent, because its subscription is dormant.
    pub(super) dormant: GroupSet,
}

/// How busy a member is. Publishers count the messages that they send to it. Its session regularly
/// sets the true number, which corrects errors.
#[derive(Debug, Default)]
pub struct Load {
    waiting: AtomicU32,
    /// Number of connections to this node that serve the member.
    connections: AtomicU32,
    /// Number of other nodes that serve the member.
    elsewhere: AtomicU32,
    /// A [`Readiness`], which counts only while the member is online.
    readiness: AtomicU8,
    /// [`Status::dormant`].
    dormant: AtomicU64,
    /// The subscriptions of its [`Exclusion`]s.
    excluded: Mutex<Vec<(TopicFilter, Qos)>>,
    /// Whether it is a live member on another node. If it is not online, that node is out of reach.
    pub(super) is_remote: bool,
}

impl Load {
    /// A live member on another node.
    fn of_elsewhere() -> Self {
        Self {
            elsewhere: AtomicU32::new(1),
            is_remote: true,
            ..Self::default()
        }
    }

    /// Approximate number of messages that wait for the member or are unacknowledged.
    pub fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// The same, or `None` for a member on another node.
    pub(super) fn known(&self) -> Option<u32> {
        (self.elsewhere.load(Ordering::Relaxed) == 0).then(|| self.waiting())
    }

    /// Whether the member is connected.
    pub fn is_online(&self) -> bool {
        self.connections.load(Ordering::Acquire) > 0 || self.elsewhere.load(Ordering::Acquire) > 0
    }

    /// Whether the member keeps up; `None` if it is not connected.
    pub fn readiness(&self) -> Option<Readiness> {
        let number = self.readiness.load(Ordering::Relaxed);
        self.is_online()
            .then(|| Readiness::of_number(number.into()))
    }

    /// Like [`Self::readiness`], but also `None` if the member's subscription to this group is dormant.
    pub(super) fn readiness_in(&self, group: GroupSet) -> Option<Readiness> {
        let dormant = GroupSet(self.dormant.load(Ordering::Relaxed));
        self.readiness().filter(|_| !dormant.contains(group))
    }

    pub(super) fn is_excluded(&self, filter: &TopicFilter, qos: Qos) -> bool {
        let excluded = self.excluded.lock();
        excluded.iter().any(|it| it.0 == *filter && it.1 == qos)
    }

    /// Keeps this node from giving the member messages for this subscription while the member is absent.
    pub fn exclude(self: Arc<Self>, filter: TopicFilter, qos: Qos) -> Exclusion {
        self.excluded.lock().push((filter.clone(), qos));
        Exclusion {
            load: self,
            subscription: (filter, qos),
        }
    }

    fn set_status(&self, Status { readiness, dormant }: Status) {
        self.dormant.store(dormant.0, Ordering::Relaxed);
        self.readiness.store(readiness as u8, Ordering::Relaxed);
    }

    /// Counts a message that is sent to the member.
    pub fn add(&self) {
        let order = Ordering::Relaxed;
        // Stay at the maximum instead of wrapping around.
        let _ = self
            .waiting
            .try_update(order, order, |waiting| waiting.checked_add(1));
    }
}

/// The result of [`Load::exclude`], which holds until this value is dropped.
#[derive(Debug)]
pub struct Exclusion {
    load: Arc<Load>,
    subscription: (TopicFilter, Qos),
}

impl Drop for Exclusion {
    fn drop(&mut self) {
        let mut excluded = self.load.excluded.lock();
        if let Some(at) = excluded.iter().position(|it| *it == self.subscription) {
            excluded.swap_remove(at);
        }
    }
}

/// Keeps what another node has told about a member that is connected to it, until dropped.
pub(super) struct Elsewhere(Arc<Load>);

impl Elsewhere {
    pub(super) fn new(load: Arc<Load>, status: Status) -> Self {
        // A live member on another node counts as online without being told.
        if !load.is_remote {
            load.elsewhere.fetch_add(1, Ordering::Release);
        }
        load.set_status(status);
        Self(load)
    }
}

impl Drop for Elsewhere {
    fn drop(&mut self) {
        if !self.0.is_remote {
            self.0.elsewhere.fetch_sub(1, Ordering::Release);
        }
    }
}

/// Marks a member as online until dropped.
#[derive(Debug)]
pub struct OnlineGuard {
    load: Arc<Load>,
    here: Option<Here>,
    dormant: GroupSet,
}

impl OnlineGuard {
    /// Tells the publishers on all nodes whether the member keeps up. Call this only for a change.
    pub fn set_readiness(&self, readiness: Readiness) {
        let dormant = self.dormant;
        let status = Status { readiness, dormant };
        self.load.set_status(status);
        if let Some(here) = &self.here {
            here.tell(status);
        }
    }

    /// Lets a persistent member count as absent in the groups among these filters, and as online in its other groups.
    pub fn set_dormant<'a>(&mut self, filters: impl IntoIterator<Item = &'a TopicFilter>) {
        let dormant = GroupSet::of(filters.into_iter().filter(|it| it.is_shared()));
        if std::mem::replace(&mut self.dormant, dormant) != dormant {
            self.set_readiness(self.load.readiness().unwrap_or_default());
        }
    }

    /// Sets the number of messages that wait for the member or are unacknowledged.
    pub fn set_waiting(&self, waiting: usize) {
        let waiting = u32::try_from(waiting).unwrap_or(u32::MAX);
        // Write only changes: the number rarely changes, and publishers read the same cache line.
        let known = &self.load.waiting;
        if known.load(Ordering::Relaxed) != waiting {
            known.store(waiting, Ordering::Relaxed);
        }
    }
}

impl Drop for OnlineGuard {
    fn drop(&mut self) {
        self.load.connections.fetch_sub(1, Ordering::Release);
    }
}

type Known = HashMap<(TenantNumber, MemberId), Weak<Load>, RandomState>;

/// The loads of all members that a match or a session refers to.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    known: Mutex<(Known, usize)>,
    /// This node, if others share the routes.
    this: OnceLock<NodeRef>,
}

impl Loads {
    /// Live members on nodes other than this one count as online, unless [`Self::forget`] says otherwise.
    pub(crate) fn share(&self, this: NodeRef) {
        let _ = self.this.set(this);
    }

    fn is_elsewhere(&self, id: &MemberId) -> bool {
        match id {
            MemberId::Live(live) => self.this.get().is_some_and(|this| live.node != *this),
            MemberId::Inbox { .. } | MemberId::Queue(_) => false,
        }
    }

    /// Live members on other nodes are online unless these nodes are lost. A lost node may come back.
    pub(crate) fn forget(&self, is_lost: impl Fn(&NodeRef) -> bool) {
        for ((_, id), load) in &self.lock().0 {
            if let MemberId::Live(live) = id
                && self.is_elsewhere(id)
                && let Some(load) = load.upgrade()
            {
                let nodes = u32::from(!is_lost(&live.node));
                load.elsewhere.store(nodes, Ordering::Release);
            }
        }
    }

    /// Returns the member's load. All callers share one value per member.
    pub(crate) fn of(&self, tenant: TenantNumber, id: &MemberId) -> Arc<Load> {
        let mut guard = self.lock();
        let (known, tidy_at) = &mut *guard;
        let key = (tenant, id.clone());
        if let Some(load) = known.get(&key).and_then(Weak::upgrade) {
            return load;
        }
        let load = Arc::new(if self.is_elsewhere(id) {
            Load::of_elsewhere()
        } else {
            Load::default()
        });
        known.insert(key, Arc::downgrade(&load));
        if known.len() > (*tidy_at).max(TIDY_MIN) {
            known.retain(|_, load| load.strong_count() > 0);
            *tidy_at = known.len() * 2;
        }
        load
    }

    /// Marks the member as online until the returned value is dropped.
    pub(crate) fn mark_online(
        &self,
        tenant: TenantNumber,
        id: &MemberId,
        all: &Arc<OnlineMembers>,
    ) -> OnlineGuard {
        let load = self.of(tenant, id);
        load.connections.fetch_add(1, Ordering::Release);
        load.set_status(Status::default());
        OnlineGuard {
            load,
            here: all.mark_online(tenant, id),
            dormant: GroupSet::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, (Known, usize)> {
        self.known.lock()
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Incarnation, NodeId};

    use super::*;
    use crate::LiveMember;

    const TENANT: TenantNumber = TenantNumber(1);

    fn inbox(client: &str) -> MemberId {
        MemberId::Inbox {
            client: ClientId::new(client).unwrap(),
            incarnation: 1,
        }
    }

    #[test]
    fn a_member_is_online_while_any_connection_is_there() {
        let (loads, all) = (Loads::default(), Arc::default());
        let load = loads.of(TENANT, &inbox("a"));
        assert!(!load.is_online());
        let first = loads.mark_online(TENANT, &inbox("a"), &all);
        let second = loads.mark_online(TENANT, &inbox("a"), &all);
        drop(first);
        assert!(load.is_online());
        second.set_waiting(7);
        load.add();
        assert_eq!(load.waiting(), 8);
        drop(second);
        assert!(!load.is_online());
        assert!(!loads.of(TenantNumber(2), &inbox("a")).is_online());
    }

    #[test]
    fn live_members_are_online_again_when_their_node_is_back() {
        let node = |id| NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        };
        let loads = Loads::default();
        loads.share(node(1));
        let of = |node| {
            let member = LiveMember {
                node,
                shard: 0,
                slot: 0,
                generation: 0,
            };
            loads.of(TENANT, &MemberId::Live(member))
        };
        let (ended, other) = (of(node(1)), of(node(2)));
        assert!(other.is_online());
        loads.forget(|one| *one == node(2));
        assert!(!other.is_online());
        loads.forget(|_| false);
        assert!(other.is_online());
        assert!(!ended.is_online());
    }

    #[test]
    fn unused_member_loads_are_removed() {
        let loads = Loads::default();
        let kept = loads.of(TENANT, &inbox("kept"));
        for n in 0..TIDY_MIN * 3 {
            loads.of(TENANT, &inbox(&n.to_string()));
        }
        assert!(loads.lock().0.len() <= TIDY_MIN + 1);
        assert!(Arc::ptr_eq(&kept, &loads.of(TENANT, &inbox("kept"))));
    }
}
