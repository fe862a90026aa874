//! The receivers of a topic.

use std::mem::size_of;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bifrust_model::{ClientId, Message, NodeRef, SubscriptionOptions};
use smallvec::SmallVec;

use crate::large::LARGE_ROUTES;
use crate::leases::Lease;
use crate::share::pick::pick;
use crate::{Group, Member, MemberId, Pick, Picks};

/// A persistent session that receives a topic's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InboxTarget {
    /// The session's client identifier.
    pub client: ClientId,
    /// The session's incarnation, which tells consecutive sessions of a client apart.
    pub incarnation: u64,
    /// Options of all its subscriptions that match the topic.
    pub subscriptions: SmallVec<SubscriptionOptions, 1>,
}

/// A node with live sessions that receive a topic's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveTarget {
    /// The node and its incarnation.
    pub node: NodeRef,
    /// Bit `n` is set if connection shard `n` has matching sessions.
    pub shards: u64,
}

/// All receivers of a topic at one moment.
#[derive(Debug, Default)]
pub struct Matched {
    /// Nodes with live sessions.
    pub live: SmallVec<LiveTarget, 1>,
    /// Persistent sessions, each listed once.
    pub inboxes: Vec<InboxTarget>,
    /// Groups of shared subscriptions. One member of each gets the message. Those of operators are the first.
    pub groups: Vec<Group>,
    /// The leases under which a cached match was read, usually one or two.
    pub(crate) leases: Box<[Arc<Lease>]>,
    is_stale: AtomicBool,
    /// Whether the match was used since the cache last considered evicting it.
    was_used: AtomicBool,
    /// The second in which the groups without a queue were last told that they are left out.
    pub(crate) left_out_second: AtomicU32,
}

impl Matched {
    /// A match with these receivers, not stale, without groups.
    pub fn new(live: SmallVec<LiveTarget, 1>, inboxes: Vec<InboxTarget>) -> Self {
        Self {
            live,
            inboxes,
            groups: Vec::new(),
            leases: Box::default(),
            is_stale: AtomicBool::new(false),
            was_used: AtomicBool::new(true),
            left_out_second: AtomicU32::new(0),
        }
    }

    /// The same match with these groups.
    pub fn with_groups(self, groups: Vec<Group>) -> Self {
        Self { groups, ..self }
    }

    /// Whether any persistent session is among the receivers, or a member of one of the groups.
    pub(crate) fn has_sessions(&self) -> bool {
        !self.inboxes.is_empty() || self.groups.iter().any(Group::has_persistent_member)
    }

    /// Whether a persistent session is among the receivers, or a member of one of the groups.
    pub fn has_session(&self, client: &ClientId, incarnation: u64) -> bool {
        let id = MemberId::Inbox {
            client: client.clone(),
            incarnation,
        };
        let mut members = self.groups.iter().flat_map(|group| &group.members);
        (self.inboxes.iter()).any(|it| it.client == *client && it.incarnation == incarnation)
            || members.any(|member| member.id == id)
    }

    /// Whether a route for this topic has changed since, or the cache has evicted the match. Check
    /// this before each use of a match that you keep, and match the topic again if it is true.
    pub fn is_stale(&self) -> bool {
        self.note_use();
        self.is_stale_unused()
    }

    /// The same for a holder that is not about to use the match, which therefore stays no longer in the cache.
    pub fn is_stale_unused(&self) -> bool {
        self.is_stale.load(Ordering::Acquire)
    }

    /// Whether the topic has no receivers.
    pub fn is_empty(&self) -> bool {
        self.live.is_empty() && self.inboxes.is_empty() && self.groups.is_empty()
    }

    /// Whether the match counts against its tenant's limit for large matches while it is not cached. Further ones may wait
    /// until it is dropped, so do not keep it while waiting for another match.
    pub fn is_large(&self) -> bool {
        let members = self.groups.iter().map(|group| group.members.len());
        self.inboxes.len() + members.sum::<usize>() > LARGE_ROUTES
    }

    pub(crate) fn set_stale(&self) {
        self.is_stale.store(true, Ordering::Release);
    }

    /// Reads the flag before writing it, so that the cache line stays shared between publishing
    /// cores.
    pub(crate) fn note_use(&self) {
        if !self.was_used.load(Ordering::Relaxed) {
            self.was_used.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_use(&self) -> bool {
        self.was_used.swap(false, Ordering::Relaxed)
    }

    /// Approximate memory use in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let spilled = |inbox: &InboxTarget| {
            if inbox.subscriptions.spilled() {
                inbox.subscriptions.capacity() * size_of::<SubscriptionOptions>()
            } else {
                0
            }
        };
        // Matches may share the text of a client identifier. It is counted in full nevertheless.
        let inboxes = self.inboxes.iter();
        let inboxes = inboxes.map(|inbox| {
            size_of::<InboxTarget>() + 16 + inbox.client.as_str().len() + spilled(inbox)
        });
        let live = if self.live.spilled() {
            self.live.capacity() * size_of::<LiveTarget>()
        } else {
            0
        };
        let groups = self.groups.iter().map(Group::bytes);
        size_of::<Self>()
            + size_of_val(&*self.leases)
            + live
            + inboxes.sum::<usize>()
            + groups.sum::<usize>()
    }

    /// The groups that get a message: those that do not count, and `groups_max` others.
    fn served_groups(&self, groups_max: usize) -> &[Group] {
        if self.groups.len() <= groups_max {
            return &self.groups;
        }
        let free = self
            .groups
            .iter()
            .take_while(|it| !it.counts_for_fanout())
            .count();
        &self.groups[..self.groups.len().min(free + groups_max)]
    }

    /// The groups that get no message, because `groups_max` others do. The groups of operators do not count.
    pub(crate) fn groups_left_out(&self, groups_max: usize) -> &[Group] {
        &self.groups[self.served_groups(groups_max).len()..]
    }

    /// Picks a member of each group that `groups_max` does not leave out.
    pub fn pick_members(&self, message: &Message, seed: u64, groups_max: usize) -> Picks {
        let groups = self.served_groups(groups_max).iter().enumerate();
        groups
            .filter_map(|(at, group)| {
                let member = group.choose(message, seed ^ at as u64, |_| true)?;
                pick(at, member)
            })
            .collect()
    }

    /// The group and the member that `pick` refers to. `None` if these indexes do not exist in this
    /// match.
    pub fn picked(&self, pick: Pick) -> Option<(&Group, &Member)> {
        let group = self.groups.get(pick.group as usize)?;
        Some((group, group.receiver(pick.member as usize)?))
    }
}
