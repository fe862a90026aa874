//! Handles mail from other threads: answers at once; publishes, their steps, pages of retained messages and new connections
//! in turns by tenant. The mail of each tenant stays in order.

use std::collections::VecDeque;
use std::time::Instant;

use bifrust_fair_queue::{FairQueue, Weights};
use bifrust_model::Message;
use bifrust_transport::Transport;

use super::Shard;
use crate::client::{Connected, late};
use crate::connection::Connection;
use crate::context::outflow::Feed;
use crate::context::scheduler::{DELIVERY_WORK, Owner};
use crate::context::timer::Timer;
use crate::id::ConnectionId;
use crate::mailbox::{Arrival, Completion, Handed, Mail, Visit};
use crate::metrics::Drop;

/// Maximum work for waiting mail before the shard goes on to read, or to write.
const PER_TURN: u64 = 2048 * DELIVERY_WORK;

/// Work for the mail of a tenant of weight 1 before the next tenant gets a turn.
const QUANTUM: u32 = 256 * DELIVERY_WORK as u32;

type Lanes = FairQueue<Mail, Owner>;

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
        self.cx
            .edge
            .mailboxes
            .take(self.cx.shard.into(), &mut mails);
        if mails.is_empty() && !self.post.has_waiting() {
            self.post.spare = mails;
            return;
        }
        let weights = || Weights::clone(self.cx.edge.services.registry.weights());
        let mut lanes = (self.post.lanes.take()).unwrap_or_else(|| Lanes::new(QUANTUM, weights()));
        for mail in mails.drain(..) {
            self.sort_mail(mail, &mut lanes);
        }
        self.post.spare = mails;
        self.hand_on(&mut lanes);
        // Deliver what was sent before the stop request first.
        let is_due = |deadline| lanes.is_empty() || self.cx.edge.time.now() >= deadline;
        let must_stop = self.post.stop_by.is_some_and(is_due) && !self.cx.is_stopping;
        self.post.lanes = Some(lanes);
        if must_stop {
            self.sweeper().stop_all();
        }
        self.fanout().close_marked();
        self.sweeper().resume_publishers(false);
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
                let connecting = self
                    .connections
                    .get(to)
                    .and_then(|it| it.phase.connecting());
                let tenant = connecting.and_then(|it| Some(it.accepted()?.tenant.number));
                if let Some(tenant) = tenant.filter(|tenant| lanes.cost_of(&Some(*tenant)) > 0) {
                    lanes.push(Some(tenant), 1, self.cx.hold_behind_mail(to, tenant));
                }
                self.handle_mail(mail);
            }
            // A step can let many publishes go to many receivers.
            Mail::Completed {
                to,
                what: Completion::Step(..),
                ..
            } if self.cx.scheduler.is_contended(self.cx.now_ms) => {
                let session = self.connections.get(to).and_then(|it| it.phase.publisher());
                lanes.push(session.map(|session| session.tenant.number), 1, mail);
            }
            Mail::Arrived(arrival) => {
                let owner = self.cx.owner_of_listener(arrival.listener);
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
            self.cx.refresh_clock();
            run(self);
            self.fanout().close_marked();
        }
    }

    pub(crate) fn arrive(&mut self, arrival: Arrival) {
        let Arrival {
            stream,
            peer,
            listener,
        } = arrival;
        let cx = &mut self.cx;
        cx.work += 2 * cx.scheduler.allowance(cx.now_ms).socket;
        let Some(layers) = cx.edge.transports.get(listener).filter(|_| !cx.is_stopping) else {
            return cx.uncount_connection(listener);
        };
        let source = cx.source(self.connections.vacant_slot());
        let transport = match Transport::new(layers, stream, peer, &cx.epoll, source) {
            Ok(transport) => transport,
            Err(error) => {
                tracing::debug!(%peer, %error, "connection lost before it was served");
                return cx.uncount_connection(listener);
            }
        };
        let packet_max = cx.edge.config.max_connect_bytes;
        let id = (self.connections).insert(|generation| {
            Connection::new(generation, listener, Some(transport), packet_max, cx.now_ms)
        });
        cx.metrics.connections(1);
        let timeout = cx.edge.config.connect_timeout.as_millis();
        let due = cx.now_ms + u64::try_from(timeout).unwrap_or(u64::MAX);
        cx.wheel.arm(due, id, Timer::Connect);
    }

    /// Passes the answer of a service to the connection that has asked.
    pub(crate) fn complete(&mut self, to: ConnectionId, what: Completion) {
        let mut is_kicked = false;
        match &what {
            Completion::RetainedPage(tenant, _, page) => {
                let messages = (**page).as_ref().map_or(&[][..], |page| &page.messages);
                let bytes = || {
                    page.is_ok()
                        .then(|| messages.iter().map(Message::weight).sum())
                };
                self.cx.memory.outflow.end_read(to, Feed::Retained, bytes);
                self.fanout().page_ended(*tenant, messages.len());
            }
            Completion::Fetched(page) => {
                let entries = page.iter().flat_map(|page| &page.deliveries);
                let bytes = || {
                    page.is_ok()
                        .then(|| entries.map(|it| it.message.weight()).sum())
                };
                self.cx.memory.outflow.end_read(to, Feed::Queue, bytes);
            }
            Completion::RuledOut(tenant, _) => self.fanout().page_ended(*tenant, 0),
            Completion::Attached(_) => {
                let connecting = self
                    .connections
                    .get(to)
                    .and_then(|it| it.phase.connecting());
                is_kicked = connecting.is_some_and(|connecting| connecting.is_kicked);
            }
            _ => {}
        }
        self.fanout().complete(to, what);
        // A client that was being let in when a newer one claimed its session has its CONNACK by now.
        if is_kicked {
            self.reader().kicked(to);
        }
    }

    /// Handles waiting mail, tenant by tenant, until this turn is over or none is left.
    fn hand_on(&mut self, lanes: &mut Lanes) {
        let turn_ends = self.cx.work + PER_TURN;
        while self.cx.work < turn_ends {
            let mut handed = Handed::default();
            let served = lanes.serve((turn_ends - self.cx.work) as usize, |mail| {
                let before = self.cx.work;
                self.hand_on_one(mail, &mut handed);
                (self.cx.work - before) as usize
            });
            let Some(owner) = served else {
                return;
            };
            self.cx.scheduler.note(owner, self.cx.now_ms);
            if let Some(tenant) = owner.filter(|_| handed.publishes > 0) {
                (self.cx.edge.mailboxes).handed_on(self.cx.shard.into(), tenant, &handed);
            }
        }
    }

    fn hand_on_one(&mut self, mail: Mail, handed: &mut Handed) {
        let before = self.cx.work;
        match mail {
            Mail::Publish(publication) => {
                let local = self.cx.local_match(&publication);
                self.fanout().deliver_live(&publication, &local);
                handed.add(&publication, self.receivers_since(before));
            }
            Mail::Share(handoff) => {
                let publication = handoff.shared.publication.clone();
                self.fanout().deliver_shared(handoff.to, handoff.shared);
                handed.add(&publication, 1);
            }
            Mail::Arrived(arrival) => self.arrive(arrival),
            page => self.handle_mail(page),
        }
        self.cx.work += DELIVERY_WORK; // publishes without receivers cost a lookup too
    }

    fn receivers_since(&self, before: u64) -> usize {
        usize::try_from((self.cx.work - before) / DELIVERY_WORK).unwrap_or(usize::MAX)
    }

    fn handle_mail(&mut self, mail: Mail) {
        match mail {
            Mail::Rematched { result } => self.fanout().rematched(result),
            Mail::Undelivered { shared, error } => {
                self.cx
                    .drop_shared(&shared, Drop::Undelivered, &error.to_string())
            }
            Mail::Push {
                to,
                epoch,
                deliveries,
            } => match self.fanout().client::<Connected>(to) {
                Some(mut client) if client.state.epoch == epoch => client.pushed(deliveries),
                _ => {
                    let phase = self.connections.get(to).map(|slot| &mut slot.phase);
                    late::drop_pushed(&mut self.cx, phase, &deliveries);
                }
            },
            // The partition takes back the loans of a connection that has ended.
            Mail::Lent(to, push) => {
                if let Some(mut client) = self
                    .fanout()
                    .client::<Connected>(to)
                    .filter(|it| it.state.epoch == push.epoch)
                {
                    client.lent(*push);
                }
            }
            Mail::GroupNews(news) => self.fanout().tell_members(&news),
            Mail::Kick { to } => self.reader().kicked(to),
            Mail::Ready { slot } => self.register_again(slot),
            Mail::Completed { to, what, ticket } => {
                self.cx.stores.end(ticket);
                self.complete(to, what);
            }
            Mail::Routed {
                tenant,
                filters,
                result,
            } => self.fanout().routes_changed(tenant, &filters, &result),
            // These are handled when they are taken from the mailbox.
            Mail::Publish(_)
            | Mail::Share(_)
            | Mail::Arrived(_)
            | Mail::Visit(_)
            | Mail::Stop { .. } => {}
            Mail::Nothing => {}
        }
    }
}
