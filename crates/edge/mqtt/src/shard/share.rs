//! Shared subscriptions: sends a message to the chosen member of each group, or to another member
//! if that one cannot take it (5.0, 4.8.2).

use std::sync::Arc;

use bifrust_dist::{
    Group, LiveMember, MatchError, Matched, MemberId, Pick, Picks, Publication, PublishError,
    hash_publisher,
};
use bifrust_model::{Event, EventKind, Qos, SubscriptionOptions, TenantNumber, TopicFilter};
use bifrust_mqtt_codec::PacketId;

use super::Shard;
use super::deliver::{OUT_MAX, dropped_kind};
use crate::diagnosis::{Entry, Subject};
use crate::mailbox::{Handoff, Mail, Seat};
use crate::metrics::Drop;
use crate::session::Session;
use crate::session::queue::{Body, Outgoing};
use crate::session::share::{Shared, Shares};
use crate::session::window::packet_id;
use crate::subscriptions::RouteStep;

/// Maximum number of members that a message is offered to.
const MEMBERS_TRIED_MAX: usize = 8;

impl Shard {
    /// Chooses the receiving member of each matching group.
    pub(super) fn pick_members(
        &mut self,
        seat: Seat,
        publication: &Publication,
        matched: &Matched,
    ) -> Picks {
        if matched.groups.is_empty() {
            return Picks::new();
        }
        let max = publication.tenant.settings.load().max_group_fanout as usize;
        self.leave_out_groups(seat, &publication.message.topic, matched, max);
        let seed = self.next_seed();
        matched.pick_members(&publication.message.publisher, seed, max)
    }

    /// Counts and reports the matching groups beyond the first `max`, which do not get a message.
    pub(crate) fn leave_out_groups(
        &mut self,
        seat: Seat,
        topic: &bifrust_model::Topic,
        matched: &Matched,
        max: usize,
    ) {
        let left_out = matched.groups.len().saturating_sub(max);
        if left_out == 0 {
            return;
        }
        self.metrics.dropped_several(Drop::Fanout, left_out);
        self.emit(seat, EventKind::GroupFanoutThrottled, |event| {
            event.topic(topic).detail(format!(
                "{left_out} shared subscriptions did not get the message: MaxGroupFanout is {max}"
            ))
        });
    }

    /// The next seed for choosing members.
    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(1);
        self.seed
    }

    /// Sends a publication to those chosen members that are connected to this node.
    pub(crate) fn route_shared(
        &mut self,
        seat: Seat,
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
            if live.node != self.edge.services.node {
                continue; // `route_to_others` sends these.
            }
            let shared = Shared::new(publication, &group.filter);
            if live.shard == self.id {
                self.deliver_shared(seat_of(live), shared);
                continue;
            }
            let shard = usize::from(live.shard);
            let Some(outgoing) = self.outgoing.get_mut(shard) else {
                continue;
            };
            outgoing.push(Handoff::mail(live, shared));
            self.sent_outgoing(shard, seat, publication.tenant.number);
        }
    }

    /// Delivers a message to a member in this shard, or passes it on if the member cannot take it.
    pub(crate) fn deliver_shared(&mut self, to: Seat, shared: Shared) {
        if to.slot == Handoff::NO_SLOT {
            return self.move_shared(shared);
        }
        // Also if it moves on from here: its repetition must not reach a second member.
        if (self.repeats).is_repeated(&shared.publication, (to, shared.filter.as_str())) {
            return;
        }
        self.copy_series();
        if self.tallies.has_limits() && self.session(to).is_some() {
            self.charge_copies(to.slot, 1, &shared.publication.message);
        }
        if let Some(shared) = self.offer_shared(to, shared) {
            self.pass_on(self.member(to), shared);
        }
    }

    /// Delivers a message to a member in this shard. Returns the message if the member is gone, has
    /// left the group, may not receive the message or has no room.
    fn offer_shared(&mut self, to: Seat, mut shared: Shared) -> Option<Shared> {
        let message = &shared.publication.message;
        let Ok(expiry) = self.left_of(message) else {
            self.metrics.dropped(Drop::Expired);
            return None;
        };
        if self.withholds(to.slot, message) {
            return Some(shared);
        }
        let Some(connection) = self.connection(to) else {
            return Some(shared);
        };
        let pending = connection.pending();
        let Some(session) = connection.session() else {
            return Some(shared);
        };
        let Some(options) = session.subscriptions.get(&shared.filter) else {
            return Some(shared);
        };
        let qos = message.qos.min(options.qos);
        let retain = message.retain && options.retain_as_published;
        if message.retain
            && let Some(scans) = &mut session.scans
        {
            scans.note_shared(&message.topic, message.stamp);
        }
        let seq = session.next_seq;
        let is_free =
            session.queue.is_empty() && (qos == Qos::AtMostOnce || session.window.has_room(seq));
        if is_free && pending < OUT_MAX {
            let ids = options.id.map(u32::from);
            let (ids, id) = (ids.as_slice(), packet_id_of(qos, seq));
            let publication = shared.publication.clone();
            let message = &publication.message;
            let written = self.write_now(to.slot, message, qos, retain, expiry, ids, false, id);
            if written.is_ok() {
                self.note_sent(to.slot, seq, qos, Some(shared));
            }
            return None;
        }
        let (weight, ids) = (message.weight() as u64, options.id);
        let charge = self.room.charge(message);
        let is_taken = self.session(to).is_some_and(|session| {
            let settings = session.tenant.settings.load();
            session.queue.takes(weight, &charge, &settings)
        });
        if !is_taken {
            shared.found_full = true;
            return Some(shared);
        }
        let item = Outgoing {
            qos,
            retain,
            ids: ids.map(|id| [u32::from(id)].as_slice().into()),
            body: Body::Shared(Box::new(shared)),
        };
        if is_free {
            // The buffer filled up within this turn: write it to the socket first.
            self.flush_connection(to.slot);
        }
        self.offer_charged(to.slot, item, charge);
        self.note_load(to.slot);
        None
    }

    /// Records that a QoS 1 or 2 message was written with this sequence number.
    pub(super) fn note_sent(&mut self, slot: u32, seq: u64, qos: Qos, shared: Option<Shared>) {
        if qos == Qos::AtMostOnce {
            return;
        }
        let Some(session) = self.session_at(slot) else {
            return;
        };
        session.next_seq += 1;
        session.window.sent(seq, qos);
        if let (Some(shares), Some(shared)) = (&mut session.shares, shared) {
            shares.sent(seq, qos, shared);
        }
        session.note_load();
    }

    /// Reports a member's load to publishers.
    pub(super) fn note_load(&mut self, slot: u32) {
        if let Some(session) = self.session_at(slot) {
            session.note_load();
        }
    }

    /// Passes a message on to another member, behind those that are already moving. The first
    /// member's socket did not get any of it, or its session ended without acknowledging it (5.0,
    /// 4.8.2).
    pub(crate) fn pass_on(&mut self, from: LiveMember, mut shared: Shared) {
        shared.avoid.push(from);
        self.move_shared(shared);
    }

    /// Passes a message on to a member that it does not avoid, unless it waits for one that may have it.
    pub(crate) fn move_shared(&mut self, mut shared: Shared) {
        if shared.is_in_doubt {
            let Some(returned) = self.wait_for_member(shared) else {
                return;
            };
            shared = returned;
            shared.is_in_doubt = false;
        }
        self.copy_series();
        self.moving.push_back(shared);
        self.move_on();
    }

    /// Moves messages in order while their members are cached. Then looks up the members for the
    /// next one.
    fn move_on(&mut self) {
        if self.is_moving {
            return;
        }
        self.is_moving = true;
        let edge = self.edge.clone();
        while let Some(shared) = self.moving.pop_front() {
            let tenant = shared.publication.tenant.number;
            let topic = shared.publication.message.topic.clone();
            if edge.services.dist.may_match(shared.publication.message.qos)
                && let Some(matched) = edge.services.dist.matched(tenant, topic.as_str())
            {
                self.pass_to(&matched, shared);
                continue;
            }
            self.moving.push_front(shared);
            let (mailboxes, shard) = (edge.mailboxes.clone(), usize::from(self.id));
            let done = Box::new(move |result| mailboxes.post(shard, Mail::Rematched { result }));
            edge.services.dist.match_topic(tenant, &topic, done);
            return;
        }
        self.is_moving = false;
    }

    /// Continues after the members for the first moving message have been looked up.
    pub(crate) fn rematched(&mut self, result: Result<Arc<Matched>, MatchError>) {
        if let Some(shared) = self.moving.pop_front() {
            match result {
                Ok(matched) => self.pass_to(&matched, shared),
                Err(error) => {
                    if let Some(shared) = self.wait_for_routes(shared) {
                        self.undelivered(&shared, &error.to_string());
                    }
                }
            }
        }
        self.is_moving = false;
        self.move_on();
    }

    fn pass_to(&mut self, matched: &Matched, mut shared: Shared) {
        let publisher = hash_publisher(&shared.publication.message.publisher);
        let is_stopping = self.is_stopping;
        let (own, others) = (self.edge.services.node, self.edge.services.others.clone());
        let group = matched
            .groups
            .iter()
            .find(|group| group.filter == shared.filter);
        let mut away = Vec::new();
        while shared.avoid.len() <= MEMBERS_TRIED_MAX {
            let seed = self.next_seed();
            let member = group.and_then(|group| {
                let picked = group.pick(publisher, seed, |member| match &member.id {
                    // The server is stopping, so all members that are connected to it are about to leave.
                    MemberId::Live(live) => {
                        let is_leaving = is_stopping && live.node == own;
                        !is_leaving && !away.contains(&live.node) && !shared.avoid.contains(live)
                    }
                    MemberId::Inbox { .. } => true,
                });
                group.members.get(picked?)
            });
            let Some(member) = member else {
                break;
            };
            member.load.add();
            match &member.id {
                MemberId::Live(live) if live.node != own => {
                    if others
                        .as_ref()
                        .is_some_and(|others| others.is_live(live.node))
                    {
                        return self.pass_to_node(*live, &shared);
                    }
                    if others
                        .as_ref()
                        .is_some_and(|others| others.may_return(live.node))
                    {
                        shared.unreached = Some(Box::new(*live));
                    }
                    away.push(live.node);
                }
                MemberId::Live(live) if live.shard == self.id => {
                    match self.offer_shared(seat_of(*live), shared) {
                        Some(refused) => shared = refused,
                        None => return,
                    }
                    shared.avoid.push(*live);
                }
                MemberId::Live(live) => {
                    let mailboxes = &self.edge.mailboxes;
                    return mailboxes.post(usize::from(live.shard), Handoff::mail(*live, shared));
                }
                MemberId::Inbox { .. } => {
                    let only = Group::new(shared.filter.clone(), vec![member.clone()]);
                    return self.pass_to_inbox(shared, only);
                }
            }
        }
        let Some(shared) = self.wait_for_member(shared) else {
            return;
        };
        if shared.found_full {
            self.drop_shared(&shared, Drop::Full, "no member has room")
        } else {
            self.drop_shared(&shared, Drop::Memberless, "no other member is left")
        }
    }

    fn pass_to_inbox(&mut self, shared: Shared, only: Group) {
        let only = Arc::new(Matched::default().with_groups(vec![only]));
        let picks = [Pick {
            group: 0,
            member: 0,
        }];
        let edge = self.edge.clone();
        // The publisher does not repeat this copy. With its key, a queue that has the message for another subscription
        // would refuse it as a repetition; with its chain, it would fail or hold up the publisher's later messages.
        let publication = Arc::new(Publication {
            key: None,
            chain: None,
            ..Publication::clone(&shared.publication)
        });
        let (mailboxes, shard) = (edge.mailboxes.clone(), usize::from(self.id));
        let done = Box::new(move |result: Result<(), PublishError>| {
            if let Err(error) = result {
                let shared = Box::new(shared);
                mailboxes.post(shard, Mail::Undelivered { shared, error });
            }
        });
        (edge.services.dist.durable()).deliver(&publication, &only, &picks, done);
    }

    /// Drops a moving message that no member could take.
    pub(crate) fn undelivered(&mut self, shared: &Shared, detail: &str) {
        self.drop_shared(shared, Drop::Undelivered, detail);
    }

    /// Handles the group messages of an ended session. Messages that were never sent and those with
    /// QoS 1 go to other members; QoS 2 messages that were sent must not (MQTT-4.8.2-5).
    pub(crate) fn leave_groups(&mut self, seat: Seat, session: &mut Session) {
        let Some(mut shares) = session.shares.take() else {
            return;
        };
        if session.durable.is_some() {
            return;
        }
        for (qos, shared) in shares.take_out() {
            match qos {
                Qos::ExactlyOnce => {
                    self.drop_shared(&shared, Drop::Unfinished, "its member's session has ended");
                }
                _ => self.pass_on(self.member(seat), shared),
            }
        }
        while let Some(item) = session.queue.pop() {
            match item.body {
                Body::Shared(shared) => self.pass_on(self.member(seat), *shared),
                _ => self.drop_unsent(&session.client, &item),
            }
        }
        // Publishers may notice the end of the session only now, so that their next messages follow
        // these.
        drop(shares);
    }

    fn drop_shared(&mut self, shared: &Shared, reason: Drop, detail: &str) {
        self.metrics.dropped(reason);
        let services = &self.edge.services;
        let publication = &shared.publication;
        let kind = dropped_kind(publication.message.qos);
        let (tenant, topic) = (&publication.tenant.name, &publication.message.topic);
        let event = || {
            Event::new(kind, services.clock.event_stamp())
                .tenant(tenant)
                .topic(topic)
                .detail(format!("{}: {detail}", shared.filter))
        };
        services.events.emit(kind, event);
        let subject = Subject {
            tenant,
            client: None,
            topic: Some(topic.as_str()),
        };
        (services.diagnosis).record_sample(subject, kind, || Entry::of_event(&event()));
    }

    /// Adds a filter of a transient session. Returns the filter's index and the next step for its
    /// route.
    pub(crate) fn add_filter(
        &mut self,
        seat: Seat,
        tenant: TenantNumber,
        filter: &TopicFilter,
        options: SubscriptionOptions,
    ) -> (usize, RouteStep) {
        if !filter.is_shared() {
            return self.subscriptions.add(seat.slot, tenant, filter, options);
        }
        let id = MemberId::Live(self.member(seat));
        self.attend(seat, &id);
        self.subscriptions.join(seat, tenant, filter, options)
    }

    /// Removes a filter of a transient session.
    pub(crate) fn remove_filter(
        &mut self,
        seat: Seat,
        tenant: TenantNumber,
        filter: &TopicFilter,
    ) -> Option<(usize, RouteStep)> {
        self.copy_series();
        let removed = if filter.is_shared() {
            self.subscriptions.leave(seat, filter)
        } else {
            self.subscriptions.remove(seat.slot, tenant, filter)
        };
        if removed.is_some() {
            self.count_filters(seat, [filter], -1);
        }
        removed
    }

    /// Reports a persistent session as connected, so that publishers prefer it.
    pub(crate) fn attend_inbox(&mut self, seat: Seat) {
        let Some(session) = self.session(seat) else {
            return;
        };
        let Some(durable) = &session.durable else {
            return;
        };
        let id = MemberId::Inbox {
            client: session.client.client.clone(),
            incarnation: durable.incarnation,
        };
        self.attend(seat, &id);
    }

    fn attend(&mut self, seat: Seat, id: &MemberId) {
        let edge = self.edge.clone();
        let Some(session) = self.session(seat) else {
            return;
        };
        if session.shares.is_none() {
            let attendance = edge.services.dist.attend(session.tenant.number, id);
            session.shares = Some(Box::new(Shares::new(attendance)));
        }
    }

    pub(crate) fn member(&self, seat: Seat) -> LiveMember {
        LiveMember {
            node: self.edge.services.node,
            shard: self.id,
            slot: seat.slot,
            generation: seat.generation,
        }
    }
}

pub(crate) fn seat_of(live: LiveMember) -> Seat {
    Seat {
        slot: live.slot,
        generation: live.generation,
    }
}

fn packet_id_of(qos: Qos, seq: u64) -> Option<PacketId> {
    match qos {
        Qos::AtMostOnce => None,
        _ => PacketId::new(packet_id(seq)),
    }
}
