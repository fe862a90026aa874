//! Carries out the requests of a connection's [seats](crate::session::seats), and passes on the replies.

use bifrust_inbox::{
    EndReason, FoundQueue, GroupNews, InboxError, ListedSubscription, SeatKey, SeatRef, SeatReply,
    Turn,
};
use bifrust_model::{EventKind, SubscriptionOptions, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;

use super::{Client, Connected};
use crate::connection::closing::Closing;
use crate::connection::ending::Ending;

use crate::context::outflow::Feed;
use crate::context::timer::{STEP_MS, Timer};

use crate::mailbox::Completion;
use crate::session::Session;
use crate::session::seats::{Capacity, Departure, OwnIds, Request, SeatId, Seats, Sequel};

impl Client<'_, Connected> {
    /// Takes the groups of a resumed session, and those in which it may have loans.
    pub(super) fn resume_groups(
        &mut self,
        subscriptions: &[ListedSubscription],
        seated: Vec<TopicFilter>,
    ) {
        let mut shared = subscriptions
            .iter()
            .filter(|it| it.filter.is_shared())
            .peekable();
        if shared.peek().is_none() && seated.is_empty() {
            return;
        }
        self.mark_persistent_online();
        shared.for_each(|it| self.enter_group(&it.filter, it.options));
        for filter in &seated {
            self.cx
                .agenda
                .members
                .enter(self.state.tenant.number, filter, self.id.slot);
        }
        if let Some(seats) = self.state.seats_mut() {
            seated.into_iter().for_each(|filter| seats.resume(filter));
        }
    }

    /// Takes a granted subscription to a group.
    pub(super) fn enter_group(&mut self, filter: &TopicFilter, options: SubscriptionOptions) {
        let tenant = &self.state.tenant;
        let members = &mut self.cx.agenda.members;
        let filter = members.enter(tenant.number, filter, self.id.slot);
        if let Some(seats) = self.state.seats_mut() {
            seats.subscribe(&filter, options);
            self.mark_dirty();
        }
    }

    /// Takes the end of a subscription, whether it is shared or not.
    pub(super) fn quit_group(&mut self, filter: &TopicFilter) {
        if let Some(seats) = self.state.seats_mut().filter(|_| filter.is_shared()) {
            seats.unsubscribe(filter);

            self.mark_dirty();
        }
    }

    pub(crate) fn hear(&mut self, news: &GroupNews) {
        let tenant = self.state.tenant.number;
        let Some(seats) = self.state.seats_mut() else {
            return;
        };
        match news {
            GroupNews::Changed(of, filter) if *of == tenant => seats.look_again(filter),
            GroupNews::AnyChanged(tenants) if tenants.contains(&tenant) => seats.look_at_all(),
            GroupNews::Changed(..) | GroupNews::AnyChanged(_) => return,
            GroupNews::PushesLost(ranges) => seats.doubt_pushes(ranges),
        }
        if !seats.is_idle() {
            self.mark_dirty();
        }
    }

    /// Sends the requests that the seats need. To be called after each flush.
    #[inline]
    pub(super) fn pump_seats(&mut self) {
        if self.state.seats().is_some_and(|seats| !seats.is_idle()) {
            self.send_seat_requests();
        }
    }

    fn send_seat_requests(&mut self) {
        let awaits_memory = self.awaits_room_for_loan();
        let is_memory_short = self.cx.memory.outflow.is_short(self.asker());
        let services = &self.cx.edge.services;
        let own_unsent = match &self.state.persistent {
            Some(persistent) => {
                persistent.possibly_sent(services.inbox.sent_before(&persistent.session))
            }
            None => self.state.next_seq..self.state.next_seq + 1,
        };
        let holds_outcomes = services.others.is_some() && !self.cx.edge.config.is_low_latency;
        let version = if self.state.has_acl {
            1 + self.state.judged_by.version(services.auth.version())
        } else {
            0
        };
        let may_send = self.connection.has_room() && !self.state.awaits_review() && !awaits_memory;
        let room = u32::from(may_send) * self.state.free_places();
        // Taken out, because the seats consult the rest of the session.
        let Some(mut shares) = self.state.shares.take() else {
            return;
        };
        let requests = shares.seats.plan(&Capacity {
            room,
            window: self.state.window.limit.get(),
            own_ids: OwnIds {
                window: &self.state.window,
                unsent: own_unsent,
            },
            own_unsent: self
                .state
                .persistent
                .as_ref()
                .map_or(0..0, |it| it.first_unsent()..it.end()),
            is_dormant: &|filter| self.state.is_dormant(filter),
            rights: rights_of(
                self.state,
                version + (u64::from(shares.seats.join_rule_changes) << 32),
            ),
            holds_outcomes,
            awaits_memory,
            is_memory_short,
        });
        if self.cx.memory.outflow.knows(self.id) && !shares.seats.expects_loans() {
            self.cx.memory.outflow.cancel(self.id, Feed::Groups);
        }
        let needs_timer = shares.seats.needs_timer();
        self.state.shares = Some(shares);
        self.watch_member_waits();
        requests
            .into_iter()
            .for_each(|request| self.send_seat_request(request));
        if needs_timer {
            // The wheel rounds up to its next step.
            self.cx
                .wheel
                .arm(self.cx.now_ms + STEP_MS / 2, self.id, Timer::Seats);
        }
    }

    fn send_seat_request(&mut self, request: Request) {
        if let Request::Forget { filter, .. } = &request {
            self.cx
                .agenda
                .members
                .quit(self.state.tenant.number, filter, self.id.slot);
        }
        let (inbox, is_persistent) = (
            &self.cx.edge.services.inbox,
            self.state.persistent.is_some(),
        );
        let reply = |seat| {
            self.cx.reply(self.id, move |result| {
                Completion::Seat(seat, Box::new(result))
            })
        };
        match request {
            Request::Find { filter, is_marked } => {
                let asked = filter.clone();
                let done = self.cx.reply(self.id, move |result| {
                    Completion::GroupFound(Box::new((asked, result)))
                });
                inbox.find_group(&self.state.reference(), &filter, is_marked, done);
            }
            Request::Forget {
                filter,
                is_marked: true,
            } if is_persistent => inbox.forget_seats(&self.state.reference(), filter),
            Request::Forget { .. } => {}
            Request::Join(seat, key, serial) => {
                let connection = (self.cx.reference(self.id), is_persistent);
                inbox.join_partition(&key, seat_of(self.state, serial), connection, reply(seat));
            }
            Request::Report(seat, key, serial, report, may_wait) => {
                let wait = self.until_beat(may_wait);
                inbox.report_seat(wait, &key, seat_of(self.state, serial), report, reply(seat))
            }
            Request::Leave(key, serial, leave) => {
                inbox.leave_partition(&key, seat_of(self.state, serial), leave, Box::new(drop))
            }
        }
    }

    pub(super) fn group_found(
        &mut self,
        filter: &TopicFilter,
        result: Result<Option<FoundQueue>, InboxError>,
    ) -> Result<(), Ending> {
        let (tenant, window) = (self.state.tenant.number, self.state.window.limit.max());
        match (self.state.seats_mut(), result) {
            (_, Err(InboxError::Fenced | InboxError::OtherUser)) => {
                return Err(Ending::taken_over());
            }
            (Some(seats), Ok(found)) => seats.take_declaration((tenant, filter), found, window),
            (Some(seats), Err(_)) => seats.lookup_failed(filter),
            (None, _) => {}
        }
        let lacks_qos = self.state.seats().is_some_and(|it| it.lacks_qos(filter));
        if lacks_qos && !self.state.is_dormant(filter) {
            self.review_groups()?;
        }
        self.mark_dirty();
        self.acknowledge_if_withdrawn()
    }

    pub(super) fn seat_replied(
        &mut self,
        seat: SeatId,
        result: Result<SeatReply, InboxError>,
    ) -> Result<(), Ending> {
        // No loan is sent while the seats resume, so only exchanges of earlier connections are released then.
        let is_forgotten = (self.state.persistent.as_ref()).is_some_and(|it| it.forgets_exchanges)
            && self.state.seats().is_some_and(Seats::is_resuming);
        let reply = result
            .inspect_err(|error| self.report().error(EventKind::InboxTransientError, error))
            .ok();
        match self
            .state
            .seats_mut()
            .map(|seats| seats.take_reply(seat, reply, self.cx.now_ms))
        {
            Some(Sequel::Release(ids)) if is_forgotten => {
                if let Some(seats) = self.state.seats_mut() {
                    ids.into_iter().for_each(|id| seats.finish(id));
                }
            }
            Some(Sequel::Release(ids)) => ids
                .into_iter()
                .for_each(|id| self.send_pubrel(id, ReasonCode::SUCCESS)),
            Some(Sequel::Close) => {
                let why = "the queue of a group has given this connection's messages to another connection";
                return Err(Ending::of(
                    EventKind::ServerBusy,
                    ReasonCode::SERVER_BUSY,
                    why,
                ));
            }
            None => {}
        }
        self.mark_dirty();
        self.acknowledge_if_withdrawn()
    }

    /// Handles [`Timer::Seats`].
    pub(super) fn tick_seats(&mut self) {
        if let Some(seats) = self.state.seats_mut() {
            seats.tick(self.cx.now_ms);
            self.mark_dirty();
        }
    }
}

impl Client<'_, Closing> {
    /// Gives up the seats of a connection that has ended. The session is released when the partitions have answered, so
    /// that its next connection finds what this one has sent.
    pub(crate) fn leave_seats(&mut self, session: &Session, seats: &mut Seats, ending: &Ending) {
        let ends_session = session.persistent.is_none()
            || ending.expiry_seconds.unwrap_or(session.expiry_seconds) == 0;
        for (key, serial, leave) in seats.leave_all(ends_session, departure_of(ending)) {
            self.state.seats_to_leave += 1;
            let done = self.cx.reply(self.id, |()| Completion::SeatLeft);
            self.cx.edge.services.inbox.leave_partition(
                &key,
                seat_of(session, serial),
                leave,
                done,
            );
        }
    }
}

fn departure_of(ending: &Ending) -> Departure {
    match ending.end_reason() {
        // A client that takes its own session over has restarted, and may have crashed or been deployed anew.
        EndReason::Disconnect | EndReason::TakenOver => Departure::Orderly,
        EndReason::DisconnectWithWill
        | EndReason::KeepAliveTimeout
        | EndReason::ConnectionLost
        | EndReason::ProtocolError => Departure::Failed,
        _ => Departure::ByBroker,
    }
}

fn seat_of(session: &Session, serial: u64) -> SeatRef {
    let incarnation = session
        .persistent
        .as_ref()
        .map_or(session.epoch, |it| it.incarnation);
    SeatRef {
        key: SeatKey {
            incarnation,
            client: session.client.client.clone(),
        },
        turn: Turn {
            epoch: session.epoch,
            serial,
        },
    }
}

/// A number that differs between connections, and between the versions of their topic rules.
fn rights_of(session: &Session, version: u64) -> u64 {
    bifrust_dist::hash_publisher(&session.client.client)
        ^ session.epoch.wrapping_add(version.rotate_right(16))
}
