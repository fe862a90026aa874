//! Handles mail from other threads: answers at once; publishes, pages of retained messages and new connections in turns
//! by tenant. The mail of each tenant stays in order.

use std::collections::VecDeque;
use std::time::Instant;

use bifrust_fair_queue::{FairQueue, Weights};
use bifrust_transport::Transport;
use bifrust_transport::epoll::Source;

use super::Shard;
use crate::connection::Connection;
use crate::context::timer::Timer;
use crate::context::turns::{DELIVERY_WORK, Owner, SOCKET_WORK};
use crate::id::Seat;
use crate::mailbox::{Arrival, Completion, Handed, Mail};

/// Maximum work for waiting mail before the shard goes on to read, or to write.
const PER_TURN: u64 = 2048 * DELIVERY_WORK;

/// Work for the mail of a tenant of weight 1 before the next tenant gets a turn.
const QUANTUM: u32 = 256 * DELIVERY_WORK as u32;

type Lanes = FairQueue<Mail, Owner>;

type Visit = Box<dyn FnOnce(&mut Shard) + Send>;

/// The mail that a shard has taken from its mailbox and not handled yet.
#[derive(Default)]
pub(super) struct Post {
    /// Empty; exchanged with the mailbox's list.
    spare: Vec<Mail>,
    /// `None` before the first mail, and while the shard handles them.
    lanes: Option<Lanes>,
    visits: VecDeque<Visit>,
    /// Set once the shard was asked to stop.
    pub(super) stop_by: Option<Instant>,
}

impl Post {
    pub(super) fn has_waiting(&self) -> bool {
        !self.visits.is_empty() || self.lanes.as_ref().is_some_and(|lanes| !lanes.is_empty())
    }
}

impl Shard {
    /// Handles the mail of one turn.
    pub(super) fn take_mail(&mut self) {
        let mut mails = std::mem::take(&mut self.post.spare);
        self.edge.mailboxes.take(self.id.into(), &mut mails);
        if mails.is_empty() && !self.post.has_waiting() {
            self.post.spare = mails;
            return;
        }
        let weights = || Weights::clone(self.edge.services.registry.weights());
        let mut lanes = (self.post.lanes.take()).unwrap_or_else(|| Lanes::new(QUANTUM, weights()));
        for mail in mails.drain(..) {
            self.sort_mail(mail, &mut lanes);
        }
        self.post.spare = mails;
        self.hand_on(&mut lanes);
        // Deliver what was sent before the stop request first.
        let is_due = |deadline| lanes.is_empty() || self.edge.time.now() >= deadline;
        let must_stop = self.post.stop_by.is_some_and(is_due) && !self.is_stopping;
        self.post.lanes = Some(lanes);
        if must_stop {
            self.stop_all();
        }
        self.end_doomed();
        self.resume_publishers();
    }

    /// Handles an answer at once, and queues other mail.
    fn sort_mail(&mut self, mail: Mail, lanes: &mut Lanes) {
        if let Some(publication) = mail.publication() {
            return lanes.push(Some(publication.tenant.number), 1, mail);
        }
        match mail {
            // The page waits behind earlier publishes. Otherwise, its newer values would overtake older ones, and a
            // subscriber would go back to an older value (guarantee C3).
            Mail::Completed {
                what: Completion::RetainedPage(tenant, ..),
                ..
            } => lanes.push(Some(tenant), 1, mail),
            // The will may be among the earlier publishes, and the held ones must not overtake it (guarantee C10).
            Mail::Completed {
                what: Completion::HoldEnded(tenant, _),
                ..
            } => lanes.push(Some(tenant), 1, mail),
            // So may a will that was sent before its client connected again.
            Mail::Completed {
                to,
                what: Completion::Attached(_),
                ..
            } => {
                let tenant = self.connecting_tenant(to);
                if let Some(tenant) = tenant.filter(|tenant| lanes.cost_of(&Some(*tenant)) > 0) {
                    lanes.push(Some(tenant), 1, self.hold_behind_mail(to, tenant));
                }
                self.handle_mail(mail);
            }
            Mail::Arrived(arrival) => {
                let owner = self.owner_of_listener(arrival.listener);
                lanes.push(owner, 1, Mail::Arrived(arrival));
            }
            Mail::Visit(run) => self.post.visits.push_back(run),
            Mail::Stop { deadline } => self.post.stop_by = Some(deadline),
            mail => self.handle_mail(mail),
        }
    }

    /// Runs the visits after the connections have had their turn, so that a series of them cannot keep clients waiting.
    pub(super) fn run_visits(&mut self) {
        while let Some(run) = self.post.visits.pop_front() {
            self.refresh_clock();
            run(self);
            self.end_doomed();
        }
    }

    pub(crate) fn arrive(&mut self, arrival: Arrival) {
        let Arrival {
            stream,
            peer,
            listener,
        } = arrival;
        self.work += SOCKET_WORK;
        let settled = match self.edge.transports.get(listener) {
            Some(listener) if !self.is_stopping => listener,
            _ => return self.turn_away(listener),
        };
        let slot = u32::try_from(self.connections.vacant_key()).unwrap_or(u32::MAX);
        let shard = self.id;
        let source = Source::Socket { shard, slot };
        match Transport::new(settled, stream, peer, &self.epoll, source) {
            Ok(transport) => self.admit(listener, transport),
            Err(error) => {
                tracing::debug!(%peer, %error, "connection lost before it was served");
                self.turn_away(listener);
            }
        }
    }

    /// Handles waiting mail, tenant by tenant, until this turn is over or none is left.
    fn hand_on(&mut self, lanes: &mut Lanes) {
        let turn_ends = self.work + PER_TURN;
        while self.work < turn_ends {
            let mut handed = Handed::default();
            let served = lanes.serve((turn_ends - self.work) as usize, |mail| {
                let before = self.work;
                self.hand_on_one(mail, &mut handed);
                (self.work - before) as usize
            });
            let Some(owner) = served else {
                return;
            };
            self.turns.note(owner, self.now_ms);
            if let Some(tenant) = owner.filter(|_| handed.publishes > 0) {
                (self.edge.mailboxes).handed_on(self.id.into(), tenant, &handed);
            }
        }
    }

    fn hand_on_one(&mut self, mail: Mail, handed: &mut Handed) {
        let before = self.work;
        match mail {
            Mail::Publish(publication) => {
                let tenant = publication.tenant.number;
                let topic = publication.message.topic.as_str();
                let local = self.subscriptions.matches(tenant, topic);
                self.deliver_live(&publication, &local);
                handed.add(&publication, self.receivers_since(before));
            }
            Mail::Share(handoff) => {
                let publication = handoff.shared.publication.clone();
                self.deliver_shared(handoff.to, handoff.shared);
                handed.add(&publication, 1);
            }
            Mail::Arrived(arrival) => self.arrive(arrival),
            page => {
                self.copy_series();
                self.handle_mail(page);
            }
        }
        self.work += DELIVERY_WORK; // publishes without receivers cost a lookup too
    }

    fn receivers_since(&self, before: u64) -> usize {
        usize::try_from((self.work - before) / DELIVERY_WORK).unwrap_or(usize::MAX)
    }

    fn handle_mail(&mut self, mail: Mail) {
        match mail {
            Mail::Rematched { result } => self.rematched(result),
            Mail::Undelivered { shared, error } => self.undelivered(&shared, &error.to_string()),
            Mail::Push {
                to,
                epoch,
                deliveries,
            } => self.pushed(to, epoch, deliveries),
            Mail::Kick { to } => self.kicked(to),
            Mail::Ready { slot } => self.register_again(slot),
            Mail::Completed { to, what, ticket } => {
                self.stores.end(ticket);
                self.complete(to, what);
            }
            Mail::Routed {
                tenant,
                filters,
                result,
            } => self.routed(tenant, &filters, &result),
            // These are handled when they are taken from the mailbox.
            Mail::Publish(_)
            | Mail::Share(_)
            | Mail::Arrived(_)
            | Mail::Visit(_)
            | Mail::Stop { .. } => {}
            Mail::Nothing => {}
        }
    }

    pub(crate) fn admit(&mut self, listener: usize, transport: Transport) {
        self.next_generation = self.next_generation.wrapping_add(1);
        let generation = self.next_generation;
        let packet_max = self.edge.config.max_connect_bytes;
        let connection = Connection::new(generation, listener, transport, packet_max, self.now_ms);
        let slot = self.connections.insert(Box::new(connection));
        let seat = Seat {
            slot: u32::try_from(slot).unwrap_or(u32::MAX),
            generation,
        };
        self.metrics.connections(1);
        let timeout = self.edge.config.connect_timeout.as_millis();
        let due = self.now_ms + u64::try_from(timeout).unwrap_or(u64::MAX);
        self.wheel.arm(due, seat, Timer::Connect);
    }

    /// Corrects the counters for a connection that is closed before it is served.
    fn turn_away(&mut self, listener: usize) {
        let edge = &self.edge;
        edge.mailboxes.count_connections(usize::from(self.id), -1);
        edge.leave(listener);
    }
}
