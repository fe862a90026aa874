//! Collects what a shard publishes in a turn for other shards and nodes, and sends it together.

use std::sync::Arc;

use bifrust_channel::publishes::{Batch, Plain};
use bifrust_dist::{LiveMember, LiveTarget, Matched, Pick, Publication, PublishError, share_done};
use bifrust_model::{NodeRef, TenantNumber};

use super::Context;
use crate::mailbox::{Mail, Then};
use crate::others::handover::Handover;
use crate::others::parcels::key_of;
use crate::others::{Elsewhere, OtherNodes, outcome};
use crate::session::share::Shared;

/// Maximum number of collected publishes for another shard; at this number they are sent before the
/// turn ends.
const OUTGOING_MAX: usize = 256;

/// What a shard publishes in this turn for other shards and nodes.
pub(super) struct Outbox {
    shards: Vec<Vec<Mail>>,
    nodes: Vec<Outgoing>,
}

impl Outbox {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            shards: (0..shards).map(|_| Vec::new()).collect(),
            nodes: Vec::new(),
        }
    }
}

/// What a shard publishes in this turn for one node.
struct Outgoing {
    to: NodeRef,
    batch: Batch,
    /// Messages for members of groups.
    members: Vec<Handover>,
    /// Publishers that wait until the node has the other messages.
    waiting: Vec<Then<Result<(), PublishError>>>,
    /// The tenant that has published last, and its backlog for the node. That grows only when the turn ends.
    backlog: Option<(TenantNumber, Backlog)>,
}

impl Outgoing {
    fn backlog_of(&mut self, tenant: TenantNumber, others: &dyn OtherNodes) -> Backlog {
        self.backlog.take_if(|(known, _)| *known != tenant);
        let ask = || (tenant, Backlog::of(others.must_wait(self.to, tenant)));
        self.backlog.get_or_insert_with(ask).1
    }
}

/// How much of a tenant waits for another shard or node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[must_use]
pub(crate) enum Backlog {
    Short,
    /// The publisher has to wait.
    Long,
}

impl Backlog {
    fn of(must_wait: bool) -> Self {
        if must_wait { Self::Long } else { Self::Short }
    }
}

impl Context {
    /// Sends the collected publishes to another shard.
    fn post_outgoing(&mut self, shard: usize) {
        if self.outbox.shards[shard].is_empty() {
            return;
        }
        let mails = &mut self.outbox.shards[shard];
        self.edge.mailboxes.post_publishes(shard, mails);
    }

    /// Sends the collected publishes to all other shards and nodes.
    pub(crate) fn post_all_outgoing(&mut self) {
        for shard in 0..self.outbox.shards.len() {
            self.post_outgoing(shard);
        }
        self.send_to_others();
    }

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
        let members = Default::default();
        Elsewhere { live, members }.with_members(own, publication, matched, picks)
    }

    /// Adds a publish to those for other nodes. `done` runs when it may be acknowledged, or when that is given up.
    pub(crate) fn route_to_others(
        &mut self,
        publication: &Arc<Publication>,
        receivers: Elsewhere,
        done: Option<Then<Result<(), PublishError>>>,
    ) -> Backlog {
        let Some(others) = &self.edge.services.others else {
            return Backlog::Short;
        };
        let tenant = publication.tenant.number;
        let key = key_of(publication);
        let parts = receivers.live.len() + receivers.members.len();
        let (mut only, mut dones) = match done {
            Some(done) if parts > 1 => (None, share_done(done, parts)),
            done => (done, Vec::new()),
        };
        let mut next = || only.take().or_else(|| dones.pop());
        let mut backlog = Backlog::Short;
        for live in receivers.live {
            let outgoing = outgoing_to(&mut self.outbox.nodes, live.node);
            (outgoing.batch).add(tenant, live.shards, &publication.message, key);
            outgoing.waiting.extend(next());
            backlog = backlog.max(outgoing.backlog_of(tenant, &**others));
        }
        for (live, shared) in receivers.members {
            let outgoing = outgoing_to(&mut self.outbox.nodes, live.node);
            let (to, done) = (live, next());
            outgoing.members.push(Handover { to, shared, done });
            backlog = backlog.max(outgoing.backlog_of(tenant, &**others));
        }
        self.agenda.request_flush();
        backlog
    }

    /// Adds a QoS 0 publish without RETAIN and properties to those for another node. Returns false, and adds nothing, if
    /// its publisher has to wait.
    #[inline]
    pub(crate) fn forward_plain(
        &mut self,
        tenant: TenantNumber,
        to: &LiveTarget,
        plain: &Plain<'_>,
    ) -> bool {
        let Some(others) = &self.edge.services.others else {
            return false;
        };
        let outgoing = outgoing_to(&mut self.outbox.nodes, to.node);
        let has_room = outgoing.backlog_of(tenant, &**others) == Backlog::Short;
        if has_room {
            outgoing.batch.add_plain(tenant, to.shards, plain);
            self.agenda.request_flush();
        }
        has_room
    }

    /// Sends a message to a member of a group on another node.
    pub(crate) fn pass_to_node(&mut self, live: LiveMember, shared: &Shared) {
        let handover = Handover {
            to: live,
            shared: shared.clone(),
            done: None,
        };
        outgoing_to(&mut self.outbox.nodes, live.node)
            .members
            .push(handover);
        self.agenda.request_flush();
    }

    /// Sends the collected publishes to the other nodes.
    fn send_to_others(&mut self) {
        if self.outbox.nodes.is_empty() {
            return;
        }
        let edge = self.edge.clone();
        let Some(others) = &edge.services.others else {
            return;
        };
        for outgoing in self.outbox.nodes.drain(..) {
            let Outgoing {
                to,
                mut batch,
                members,
                waiting,
                ..
            } = outgoing;
            if !batch.is_empty() {
                let done =
                    move |is_safe| waiting.into_iter().for_each(|done| done(outcome(is_safe)));
                others.publish(to, batch.take().collect(), Box::new(done));
            }
            Handover::send_all(members, to, &**others, &edge.mailboxes);
        }
    }

    /// Adds a publish to the mail for another shard.
    #[inline]
    pub(crate) fn route_to_shard(
        &mut self,
        shard: usize,
        tenant: TenantNumber,
        mail: Mail,
    ) -> Backlog {
        let Some(outgoing) = self.outbox.shards.get_mut(shard) else {
            return Backlog::Short;
        };
        outgoing.push(mail);
        if outgoing.len() >= OUTGOING_MAX {
            self.post_outgoing(shard);
        }
        self.agenda.request_flush();
        Backlog::of(
            self.edge
                .mailboxes
                .must_wait(shard, tenant, self.shard.into()),
        )
    }
}

fn outgoing_to(all: &mut Vec<Outgoing>, to: NodeRef) -> &mut Outgoing {
    let at = all.iter().position(|one| one.to == to);
    let at = at.unwrap_or_else(|| {
        all.push(Outgoing {
            to,
            batch: Batch::default(),
            members: Vec::new(),
            waiting: Vec::new(),
            backlog: None,
        });
        all.len() - 1
    });
    &mut all[at]
}
