//! Shared subscriptions: sends a message to the chosen member of each group, or to another member
//! if that one cannot take it (5.0, 4.8.2).

use std::sync::Arc;

use bifrust_dist::{
    Group, LiveMember, MatchError, Matched, MemberId, Pick, Picks, Publication, PublishError,
};
use bifrust_inbox::GroupNews;
use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::ReasonCode;

use super::Fanout;
use crate::client::Connected;
use crate::connection::closing::Closing;
use crate::connection::ending::Ending;
use crate::id::{ConnectionId, id_of};
use crate::mailbox::{Handoff, Mail};
use crate::metrics::Drop;
use crate::others::Elsewhere;
use crate::session::Session;
use crate::session::orphan::Orphan;
use crate::session::queue::Body;
use crate::session::share::{Notice, Shared};

/// Maximum number of members that a message is offered to once one of them had no room, and otherwise. When a group
/// shrinks, a message can pass many members that are leaving.
const FULL_MEMBERS_TRIED_MAX: usize = 8;
const MEMBERS_TRIED_MAX: usize = 128;

impl Fanout<'_> {
    /// Sends a publication to those chosen members that are connected to this node.
    pub(super) fn route_shared(
        &mut self,
        publisher: ConnectionId,
        publication: &Arc<Publication>,
        matched: &Matched,
        picks: &Picks,
    ) {
        for pick in picks {
            let Some((group, member)) = matched.picked(*pick) else {
                continue;
            };
            let MemberId::Live(live) = member.id else {
                continue;
            };
            if live.node != self.cx.edge.services.node {
                continue; // `route_to_others` sends these.
            }
            let shared = Shared::new(publication, &group.filter);
            if live.shard == self.cx.shard {
                self.deliver_shared(id_of(live), shared);
                continue;
            }
            let (tenant, mail) = (publication.tenant.number, Handoff::mail(live, shared));
            let backlog = self.cx.route_to_shard(live.shard.into(), tenant, mail);
            self.slow_publisher(publisher, backlog);
        }
    }

    /// Delivers a message to a member in this shard, or passes it on if the member cannot take it.
    pub(crate) fn deliver_shared(&mut self, to: ConnectionId, shared: Shared) {
        if shared.notice == Notice::LeftOut {
            return self.end_left_out(to, &shared);
        }
        if to.slot == Handoff::NO_SLOT {
            return self.move_shared(shared);
        }
        // Also if it moves on from here: its repetition must not reach a second member.
        if (self.transit.repeats).is_repeated(&shared.publication, (to, shared.filter.as_str())) {
            return;
        }
        if self.cx.usage_counters.has_limits()
            && let Some(client) = self.in_flow::<Connected>(to)
        {
            client.charge_copies(1, &shared.publication.message);
        }
        if let Some(shared) = self.offer_shared(to, shared) {
            self.pass_on(self.cx.member(to), shared);
        }
    }

    /// Disconnects a member whose group has missed a message, like one whose queue has overflowed.
    #[cold]
    fn end_left_out(&mut self, member: ConnectionId, shared: &Shared) {
        if member.slot != Handoff::NO_SLOT
            && let Some(mut client) = self.client::<Connected>(member)
        {
            let why = format!(
                "the group {} has missed a message, because more groups match its topic than MaxGroupFanout allows",
                shared.filter
            );
            client.close_later(Ending::of(
                EventKind::Overflowed,
                ReasonCode::QUOTA_EXCEEDED,
                why,
            ));
        }
    }

    /// Returns the message if the member is gone or cannot take it.
    fn offer_shared(&mut self, to: ConnectionId, shared: Shared) -> Option<Shared> {
        let Ok(expiry) = self.cx.left_of(&shared.publication.message) else {
            self.cx.drop_expired_copies(&shared.publication, 1);
            return None;
        };
        match self.client::<Connected>(to) {
            Some(mut client) => client.offer_shared(shared, expiry),
            None => Some(shared),
        }
    }

    /// Sends the publishes that a client has given up to their picked members. The client gets no answer.
    #[inline]
    pub(super) fn route_orphans(&mut self, publisher: ConnectionId) {
        while let Some(orphan) = self.cx.orphans.pop() {
            self.route_orphan(publisher, &orphan);
        }
    }

    /// Passes a message on to another member, behind those that are already moving. The first
    /// member's socket did not get any of it, or its session ended without acknowledging it (5.0,
    /// 4.8.2).
    fn pass_on(&mut self, from: LiveMember, mut shared: Shared) {
        shared.avoid.push(from);
        self.move_shared(shared);
    }

    /// Passes a message on to a member that it does not avoid, unless it waits for one that may have it.
    pub(super) fn move_shared(&mut self, mut shared: Shared) {
        if shared.is_in_doubt {
            let Some(returned) = self.wait_for_member(shared) else {
                return;
            };
            shared = returned;
            shared.is_in_doubt = false;
        }
        self.transit.moving.push_back(shared);
        self.move_on();
    }

    /// Moves messages in order while their members are cached. Then looks up the members for the
    /// next one.
    fn move_on(&mut self) {
        if self.transit.is_moving {
            return;
        }
        self.transit.is_moving = true;
        let edge = self.cx.edge.clone();
        while let Some(shared) = self.transit.moving.pop_front() {
            let tenant = shared.publication.tenant.number;
            let topic = shared.publication.message.topic.clone();
            let qos = shared.publication.message.qos;
            if let Some(matched) = edge.services.dist.matched(tenant, topic.as_str(), qos) {
                self.pass_to(&matched, shared);
                continue;
            }
            self.transit.moving.push_front(shared);
            let (mailboxes, shard) = (edge.mailboxes.clone(), usize::from(self.cx.shard));
            let done = Box::new(move |result| mailboxes.post(shard, Mail::Rematched { result }));
            edge.services.dist.match_topic(tenant, &topic, done);
            return;
        }
        self.transit.is_moving = false;
    }

    /// Continues after the members for the first moving message have been looked up.
    pub(crate) fn rematched(&mut self, result: Result<Arc<Matched>, MatchError>) {
        if let Some(shared) = self.transit.moving.pop_front() {
            match result {
                Ok(matched) => self.pass_to(&matched, shared),
                Err(error) => {
                    if let Some(shared) = self.wait_for_routes(shared) {
                        self.cx
                            .drop_shared(&shared, Drop::Undelivered, &error.to_string());
                    }
                }
            }
        }
        self.transit.is_moving = false;
        self.move_on();
    }

    fn pass_to(&mut self, matched: &Matched, mut shared: Shared) {
        let is_stopping = self.cx.is_stopping;
        let (own, others) = (
            self.cx.edge.services.node,
            self.cx.edge.services.others.clone(),
        );
        let group = matched
            .groups
            .iter()
            .find(|group| group.filter == shared.filter);
        let mut away = Vec::new();
        if let Some(group) = group.filter(|_| shared.avoid.len() > FULL_MEMBERS_TRIED_MAX) {
            shared.avoid.retain(|live| {
                group
                    .members
                    .iter()
                    .any(|it| it.id == MemberId::Live(*live))
            });
        }
        let tried_max = |shared: &Shared| {
            if shared.found_full {
                FULL_MEMBERS_TRIED_MAX
            } else {
                MEMBERS_TRIED_MAX
            }
        };
        while shared.avoid.len() <= tried_max(&shared) {
            let seed = self.cx.next_seed();
            let member = group.and_then(|group| {
                let picked = group.choose(&shared.publication.message, seed, |member| {
                    match &member.id {
                        // The server is stopping, so all members that are connected to it are about to leave.
                        MemberId::Live(live) => {
                            let is_leaving = is_stopping && live.node == own;
                            !is_leaving
                                && !away.contains(&live.node)
                                && !shared.avoid.contains(live)
                        }
                        MemberId::Inbox { .. } | MemberId::Queue(_) => true,
                    }
                });
                Some((group, group.receiver(picked?)?))
            });
            let Some((group, member)) = member else {
                break;
            };
            member.load.add();
            match &member.id {
                MemberId::Live(live) if live.node != own => {
                    if others
                        .as_ref()
                        .is_some_and(|others| others.is_live(live.node))
                    {
                        return self.cx.pass_to_node(*live, &shared);
                    }
                    if others
                        .as_ref()
                        .is_some_and(|others| others.may_return(live.node))
                    {
                        shared.unreached = Some(Box::new(*live));
                    }
                    away.push(live.node);
                }
                MemberId::Live(live) if live.shard == self.cx.shard => {
                    match self.offer_shared(id_of(*live), shared) {
                        Some(refused) => shared = refused,
                        None => return,
                    }
                    shared.avoid.push(*live);
                }
                MemberId::Live(live) => {
                    let mailboxes = &self.cx.edge.mailboxes;
                    return mailboxes.post(usize::from(live.shard), Handoff::mail(*live, shared));
                }
                MemberId::Inbox { .. } | MemberId::Queue(_) => {
                    return self.pass_to_persistent(shared, group.only(member));
                }
            }
        }
        let Some(shared) = self.wait_for_member(shared) else {
            return;
        };
        if !shared.found_full {
            self.cx
                .drop_shared(&shared, Drop::Memberless, "no other member is left");
        } else if let Some(fullest) = group.and_then(|group| self.member_to_tell(group, &shared)) {
            self.offer_last(fullest, shared);
        } else {
            self.cx
                .drop_shared(&shared, Drop::Full, "no member has room");
        }
    }

    /// The fullest of the members that have passed a message on. `None` if no member has to learn of its drop.
    fn member_to_tell(&self, group: &Group, shared: &Shared) -> Option<LiveMember> {
        if shared.notice == Notice::Given || shared.publication.message.qos == Qos::AtMostOnce {
            return None;
        }
        // A member that has also returned the last offer is avoided twice. One that was not reached may have the message.
        let may_tell = |live: &LiveMember| {
            shared.avoid.iter().filter(|it| *it == live).count() == 1
                && (shared.unreached.is_none() || live.node == self.cx.edge.services.node)
        };
        let fullest = group.fullest(|member| {
            member.options.qos > Qos::AtMostOnce
                && matches!(&member.id, MemberId::Live(live) if may_tell(live))
        })?;
        match fullest.id {
            MemberId::Live(live) => Some(live),
            MemberId::Inbox { .. } | MemberId::Queue(_) => None,
        }
    }

    /// Offers a message again to a member that had no room. If it still has none, it is disconnected like any other
    /// transient session whose queue overflows.
    #[cold]
    fn offer_last(&mut self, to: LiveMember, mut shared: Shared) {
        shared.notice = Notice::Due;
        if shared.publication.key.is_some() {
            // The member's shard remembers the key, and would ignore the message as a repetition.
            Arc::make_mut(&mut shared.publication).key = None;
        }
        if to.node != self.cx.edge.services.node {
            self.cx.pass_to_node(to, &shared);
        } else if to.shard == self.cx.shard {
            self.deliver_shared(id_of(to), shared);
        } else {
            (self.cx.edge.mailboxes).post(usize::from(to.shard), Handoff::mail(to, shared));
        }
    }

    fn pass_to_persistent(&mut self, shared: Shared, (only, picks): (Arc<Matched>, [Pick; 1])) {
        let edge = self.cx.edge.clone();
        // The publisher does not repeat this copy. With its key, a queue that has the message for another subscription
        // would refuse it as a repetition; with its chain, it would fail or hold up the publisher's later messages.
        let publication = Arc::new(Publication {
            key: None,
            chain: None,
            ..Publication::clone(&shared.publication)
        });
        let (mailboxes, shard) = (edge.mailboxes.clone(), usize::from(self.cx.shard));
        let done = Box::new(move |result: Result<(), PublishError>| {
            if let Err(error) = result {
                let shared = Box::new(shared);
                mailboxes.post(shard, Mail::Undelivered { shared, error });
            }
        });
        (edge.services.dist.durable()).deliver(&publication, &only, &picks, done);
    }

    /// Passes news to the members of groups in this shard.
    pub(crate) fn tell_members(&mut self, news: &GroupNews) {
        for slot in self.cx.agenda.members.concerned_by(news) {
            if let Some(mut client) = self.in_flow_at::<Connected>(slot) {
                client.hear(news);
            }
        }
    }

    /// Handles the group messages of an ended session. Messages that were never sent and those with
    /// QoS 1 go to other members; QoS 2 messages that were sent must not (MQTT-4.8.2-5).
    pub(super) fn leave_groups(
        &mut self,
        id: ConnectionId,
        session: &mut Session,
        ending: &Ending,
    ) {
        let Some(mut shares) = session.shares.take() else {
            return;
        };
        self.cx
            .agenda
            .members
            .remove(session.tenant.number, shares.seats.filters(), id.slot);
        if let Some(mut client) = self.in_flow::<Closing>(id) {
            client.leave_seats(session, &mut shares.seats, ending);
        }
        if session.persistent.is_some() {
            return;
        }
        let notice = match ending.event {
            EventKind::Overflowed => Notice::Given,
            _ => Notice::Owed,
        };
        for (qos, shared) in shares.take_out() {
            match qos {
                Qos::ExactlyOnce => {
                    self.cx.drop_shared(
                        &shared,
                        Drop::Unfinished,
                        "its member's session has ended",
                    );
                }
                _ => self.pass_on(self.cx.member(id), Shared { notice, ..shared }),
            }
        }
        while let Some(item) = session.queue.pop() {
            match item.body {
                Body::Shared(shared) => {
                    self.pass_on(self.cx.member(id), Shared { notice, ..*shared })
                }
                _ => self.cx.drop_unsent(&session.client, &item),
            }
        }
        // Publishers may notice the end of the session only now, so that their next messages follow
        // these.
        drop(shares);
    }

    #[cold]
    fn route_orphan(&mut self, publisher: ConnectionId, orphan: &Orphan) {
        let Orphan {
            publication,
            matched,
            picks,
            ..
        } = orphan;
        self.route_shared(publisher, publication, matched, picks);
        let services = &self.cx.edge.services;
        if services.others.is_some() {
            let members =
                Elsewhere::default().with_members(services.node, publication, matched, picks);
            let backlog = self.cx.route_to_others(publication, members, None);
            self.slow_publisher(publisher, backlog);
        }
    }
}
