//! Transient sessions on other nodes: how messages travel to them, and arrive from there.

mod deliverer;
pub(crate) mod handover;
pub(crate) mod parcels;

use std::sync::{Arc, Weak};

use bifrust_channel::Parcel;
use bifrust_channel::publishes::Packed;
use bifrust_dist::{LiveMember, LiveTarget, Matched, MemberId, Pick, Publication, PublishError};
use bifrust_model::{Hlc, NodeRef, TenantNumber};
use smallvec::SmallVec;

use crate::mailbox::Then;
use crate::session::share::Shared;

pub use deliverer::LiveSessions;
pub use handover::Handed;
pub use parcels::take_parcel;

/// Milliseconds for which a shard keeps the routing key of a delivered message at least, if it fits.
/// Publishers give up after 30 s by default.
pub(crate) const KEPT_MS: u64 = 120_000;

/// Age in milliseconds up to which a message waits. Its node must still recognise it after its way there.
const AGE_MAX_MS: u64 = KEPT_MS - 20_000;

/// Reaches the nodes that share routes with this one.
pub trait OtherNodes: Send + Sync {
    /// Sends live publishes to a node, which passes them to [`take_parcel`].
    /// `done` gets whether their publishers [may be acknowledged](bifrust_channel::debts).
    fn publish(&self, to: NodeRef, parcels: Vec<Packed>, done: Then<bool>);

    /// Sends messages for members of groups to a node.
    fn hand_over(&self, to: NodeRef, parcel: Parcel, done: Then<Handed>);

    /// Whether this incarnation of a node runs.
    fn is_live(&self, node: NodeRef) -> bool;

    /// Whether it may answer again: it is a member, whatever its links do, or was one a few seconds ago.
    fn may_return(&self, node: NodeRef) -> bool;

    /// A change of subscriptions begins, which may end with messages to all nodes. Only the speed depends on this call.
    fn expect_filter_change(&self) {}

    /// Makes all stamps that other nodes give later than this one, then calls `done`. Once the need has ended, `done` may be
    /// dropped instead.
    fn advance_clocks(&self, stamp: Hlc, need: RoundNeed, done: Then<()>);

    /// Passes the figures of this node to the others, and returns the sums for the `$SYS` topics; `None` if another
    /// node reports them.
    fn sum_figures(&self, own: Figures) -> Option<Figures>;

    /// Whether a tenant's publishers must wait, because too much of it is queued for this node or there.
    fn must_wait(&self, to: NodeRef, tenant: TenantNumber) -> bool;

    /// The same for any node.
    fn must_wait_for_any(&self, tenant: TenantNumber) -> bool;

    /// The address at which a client of this listener can reach another node (Server Reference). `spread` chooses among
    /// several nodes. `None` if no other node that accepts clients has stated an address.
    fn server(&self, listener: u16, spread: u32) -> Option<String>;
}

/// Whether a SUBACK depends on the round of messages that advances the clocks of the other nodes.
#[derive(Debug)]
pub enum RoundNeed {
    /// The SUBACK waits for the round.
    Certain,
    /// The SUBSCRIBE drops this value if it can be answered without the round.
    WhileHeld(Weak<()>),
}

impl RoundNeed {
    /// Whether the SUBACK may still wait for the round.
    pub fn remains(&self) -> bool {
        match self {
            Self::Certain => true,
            Self::WhileHeld(held) => held.strong_count() > 0,
        }
    }
}

/// The receivers of a publish on other nodes.
#[derive(Default)]
pub(crate) struct Elsewhere {
    pub(crate) live: SmallVec<LiveTarget, 2>,
    pub(crate) members: SmallVec<(LiveMember, Shared), 1>,
}

impl Elsewhere {
    pub(crate) fn is_empty(&self) -> bool {
        self.live.is_empty() && self.members.is_empty()
    }

    /// Adds the picked members that are connected to other nodes.
    pub(crate) fn with_members(
        mut self,
        own: NodeRef,
        publication: &Arc<Publication>,
        matched: &Matched,
        picks: &[Pick],
    ) -> Self {
        for (group, member) in picks.iter().filter_map(|pick| matched.picked(*pick)) {
            if let MemberId::Live(live) = member.id
                && live.node != own
            {
                let shared = Shared::new(publication, &group.filter);
                self.members.push((live, shared));
            }
        }
        self
    }
}

/// Without an answer, the publisher repeats the message on its next connection (guarantee C1).
pub(crate) fn outcome(may_be_acknowledged: bool) -> Result<(), PublishError> {
    may_be_acknowledged
        .then_some(())
        .ok_or(PublishError::Unknown)
}

pub(crate) fn is_recent(stamp: Hlc, now_ms: u64) -> bool {
    now_ms < stamp.millis() + AGE_MAX_MS
}

/// What a node has counted for the topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Connected clients.
    pub connected: u64,
    /// PUBLISH packets received since the start.
    pub received: u64,
    /// PUBLISH packets sent since the start.
    pub sent: u64,
}
