//! Live sessions on other nodes. A shard collects what it publishes in a turn for each node, and sends it together.

mod deliverer;
mod handover;
mod missed;
mod parcels;
mod unreached;

use std::sync::Arc;

use bifrust_channel::Parcel;
use bifrust_channel::publishes::{Packed, Turn};
use bifrust_dist::{
    LiveMember, LiveTarget, Matched, MemberId, Pick, Publication, PublishError, share_done,
};
use bifrust_model::{Hlc, NodeRef, TenantNumber};

use crate::mailbox::{Seat, Then};
use crate::session::share::Shared;
use crate::shard::Shard;
use crate::sys::Figures;

pub use deliverer::LiveSessions;
pub use handover::Handed;
use handover::Handover;
use parcels::{key_of, member_parcel};
pub(crate) use unreached::Unreached;

/// Reaches the nodes that share routes with this one.
pub trait OtherNodes: Send + Sync {
    /// Sends live publishes to a node, which passes them to [`Mailboxes::take_parcel`](crate::Mailboxes::take_parcel).
    /// `done` gets whether their publishers [may be acknowledged](bifrust_channel::debts).
    fn publish(&self, to: NodeRef, parcels: Vec<Packed>, done: Then<bool>);

    /// Sends a message for a member of a group to a node.
    fn hand_over(&self, to: NodeRef, parcel: Parcel, done: Then<Handed>);

    /// Whether all nodes recognise a repeated message by its routing key. Those of release a8edb4e do not.
    fn recognise_repeats(&self) -> bool;

    /// Whether this incarnation of a node runs.
    fn is_live(&self, node: NodeRef) -> bool;

    /// Whether it may answer again: it is a member, whatever its links do, or was one a few seconds ago.
    fn may_return(&self, node: NodeRef) -> bool;

    /// Makes all stamps that other nodes give later than this one, then calls `done`.
    fn advance_clocks(&self, stamp: Hlc, done: Then<()>);

    /// Passes the figures of this node to the others, and returns the sums for the `$SYS` topics; `None` if another
    /// node reports them.
    fn sum_figures(&self, own: Figures) -> Option<Figures>;

    /// Whether a tenant's publishers must wait, because too much of it is queued for this node or there.
    fn must_wait(&self, to: NodeRef, tenant: TenantNumber) -> bool;

    /// The same for any node.
    fn must_wait_for_any(&self, tenant: TenantNumber) -> bool;

    /// The address at which a client of this listener can reach another node (Server Reference). `turn` chooses among
    /// several nodes. `None` if no other node that accepts clients has stated an address.
    fn server(&self, listener: u16, turn: u32) -> Option<String>;
}

/// What a shard publishes in this turn for one node.
pub(crate) struct Outgoing {
    to: NodeRef,
    turn: Turn,
    /// Messages for members of groups.
    members: Vec<Handover>,
    /// Publishers that wait until the node has the other messages.
    waiting: Vec<Then<Result<(), PublishError>>>,
}

/// The receivers of a publish on other nodes.
#[derive(Default)]
pub(crate) struct Elsewhere {
    live: Vec<LiveTarget>,
    members: Vec<(LiveMember, Shared)>,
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

impl Shard {
    /// The receivers on other nodes. None on a node that shares its routes with no other.
    pub(crate) fn elsewhere(
        &self,
        publication: &Arc<Publication>,
        matched: &Matched,
        picks: &[Pick],
    ) -> Elsewhere {
        let own = self.edge.services.node;
        if self.edge.services.others.is_none() {
            return Elsewhere::default();
        }
        let live = matched.live.iter().filter(|live| live.node != own);
        let live = live.copied().collect();
        let members = Vec::new();
        Elsewhere { live, members }.with_members(own, publication, matched, picks)
    }

    /// Adds a publish to those for other nodes. `done` runs when it may be acknowledged, or when that is given up.
    pub(crate) fn route_to_others(
        &mut self,
        publisher: Seat,
        publication: &Arc<Publication>,
        receivers: Elsewhere,
        done: Option<Then<Result<(), PublishError>>>,
    ) {
        let edge = self.edge.clone();
        let Some(others) = &edge.services.others else {
            return;
        };
        let tenant = publication.tenant.number;
        let key = key_of(publication, &**others);
        let parts = receivers.live.len() + receivers.members.len();
        let mut dones = done.map(|done| share_done(done, parts));
        let mut next = || dones.as_mut().and_then(Vec::pop);
        for live in receivers.live {
            let outgoing = self.outgoing_to(live.node);
            (outgoing.turn).add(tenant, live.shards, &publication.message, key);
            outgoing.waiting.extend(next());
            if others.must_wait(live.node, tenant) {
                self.hold_publisher(publisher);
            }
        }
        for (live, shared) in receivers.members {
            let outgoing = self.outgoing_to(live.node);
            let (to, done) = (live, next());
            outgoing.members.push(Handover { to, shared, done });
            if others.must_wait(live.node, tenant) {
                self.hold_publisher(publisher);
            }
        }
        self.request_flush();
    }

    fn outgoing_to(&mut self, to: NodeRef) -> &mut Outgoing {
        let at = self.for_others.iter().position(|one| one.to == to);
        let at = at.unwrap_or_else(|| {
            self.for_others.push(Outgoing {
                to,
                turn: Turn::default(),
                members: Vec::new(),
                waiting: Vec::new(),
            });
            self.for_others.len() - 1
        });
        &mut self.for_others[at]
    }

    /// Sends a message to a member of a group on another node.
    pub(crate) fn pass_to_node(&mut self, live: LiveMember, shared: &Shared) {
        let handover = Handover {
            to: live,
            shared: shared.clone(),
            done: None,
        };
        self.outgoing_to(live.node).members.push(handover);
        self.request_flush();
    }

    /// Sends the collected publishes to the other nodes.
    pub(crate) fn send_to_others(&mut self) {
        if self.for_others.is_empty() {
            return;
        }
        let edge = self.edge.clone();
        let Some(others) = &edge.services.others else {
            return;
        };
        for outgoing in self.for_others.drain(..) {
            let Outgoing {
                to,
                mut turn,
                members,
                waiting,
            } = outgoing;
            let done = move |is_safe| waiting.into_iter().for_each(|done| done(outcome(is_safe)));
            others.publish(to, turn.take().collect(), Box::new(done));
            for member in members {
                member.send(others, &edge.mailboxes);
            }
        }
    }
}

/// Without an answer, the publisher repeats the message on its next connection (guarantee C1).
fn outcome(may_be_acknowledged: bool) -> Result<(), PublishError> {
    may_be_acknowledged
        .then_some(())
        .ok_or(PublishError::Unknown)
}
