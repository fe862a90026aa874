//! Handles mail from other threads: answers at once; publishes, pages of retained messages and new connections in turns
//! by tenant. The mail of each tenant stays in order.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Instant;

use bifrust_fair_queue::FairQueue;
use tokio::net::TcpStream;

use super::Shard;
use super::turns::{DELIVERY_WORK, Owner, SOCKET_WORK};
use crate::connection::Task;
use crate::mailbox::{Arrival, Completion, Handed, Mail, Seat};
use crate::server::Edge;
use crate::transport::Transport;

/// Maximum work for waiting mail before this shard's connections get a turn.
const PER_TURN: u64 = 2048 * DELIVERY_WORK;

/// Work for the mail of a tenant of weight 1 before the next tenant gets a turn.
const QUANTUM: u32 = 256 * DELIVERY_WORK as u32;

type Lanes = FairQueue<Mail, Owner>;

/// Handles mail until the shard has stopped.
pub(super) async fn take_mail(shard: Rc<RefCell<Shard>>) {
    let (id, edge) = {
        let shard = shard.borrow();
        (usize::from(shard.id), shard.edge.clone())
    };
    let mut mails = Vec::new();
    let mut lanes = Lanes::new(QUANTUM, edge.services.registry.weights().clone());
    let mut stop_by: Option<Instant> = None;
    loop {
        if lanes.is_empty() {
            let taken = poll_fn(|context| edge.mailboxes.poll_take(id, context, &mut mails));
            match stop_by {
                None => taken.await,
                Some(deadline) => {
                    if tokio::time::timeout_at(deadline.into(), taken)
                        .await
                        .is_err()
                    {
                        return;
                    }
                }
            }
        } else {
            // Let the connections run, and write what has been delivered to them.
            tokio::task::yield_now().await;
            edge.mailboxes.take(id, &mut mails);
        }
        shard.borrow_mut().refresh_clock();
        for mail in mails.drain(..) {
            if let Some(publication) = mail.publication() {
                lanes.push(Some(publication.tenant.number), 1, mail);
                continue;
            }
            match mail {
                // The page waits behind earlier publishes. Otherwise, its newer values would overtake older ones, and a
                // subscriber would go back to an older value (guarantee C3).
                Mail::Completed {
                    what: Completion::RetainedPage(tenant, ..),
                    ..
                } => lanes.push(Some(tenant), 1, mail),
                Mail::Arrived(arrival) => {
                    let owner = shard.borrow().owner_of_listener(arrival.listener);
                    lanes.push(owner, 1, Mail::Arrived(arrival));
                }
                Mail::Visit(run) => visit(shard.clone(), run),
                Mail::Stop { deadline } => stop_by = Some(deadline),
                mail => shard.borrow_mut().handle_mail(mail),
            }
        }
        let shared = &shard;
        let mut shard = shared.borrow_mut();
        shard.hand_on(&mut lanes, &edge, shared);
        // Deliver what was sent before the stop request first.
        if let Some(deadline) = stop_by
            && !shard.is_stopping
            && (lanes.is_empty() || Instant::now() >= deadline)
        {
            shard.stop_all();
        }
        shard.end_doomed();
        shard.resume_publishers();
        shard.wake_flusher();
        if shard.is_stopping && shard.connections.is_empty() {
            return;
        }
    }
}

/// Runs the function after the connections have had a turn, so that a series of visits cannot keep them waiting.
fn visit(shard: Rc<RefCell<Shard>>, run: Box<dyn FnOnce(&mut Shard) + Send>) {
    tokio::task::spawn_local(async move {
        tokio::task::yield_now().await;
        let mut shard = shard.borrow_mut();
        shard.refresh_clock();
        run(&mut shard);
        shard.end_doomed();
        shard.wake_flusher();
    });
}

fn arrive(shard: &mut Shard, shared: &Rc<RefCell<Shard>>, arrival: Arrival) {
    let Arrival {
        stream,
        peer,
        listener,
    } = arrival;
    shard.work += SOCKET_WORK;
    let settled = match shard.edge.listeners.get(listener) {
        Some(listener) if !shard.is_stopping => listener.clone(),
        _ => return shard.turn_away(listener),
    };
    let opened =
        TcpStream::from_std(stream).and_then(|stream| Transport::new(&settled, stream, peer));
    match opened {
        Ok(transport) => {
            let seat = shard.admit(listener, transport);
            let task = Task {
                shard: shared.clone(),
                seat,
            };
            tokio::task::spawn_local(task);
        }
        Err(error) => {
            tracing::debug!(%peer, %error, "connection lost before it was served");
            shard.turn_away(listener);
        }
    }
}

impl Shard {
    /// Handles waiting mail, tenant by tenant, until this turn is over or none is left.
    fn hand_on(&mut self, lanes: &mut Lanes, edge: &Edge, shared: &Rc<RefCell<Self>>) {
        let turn_ends = self.work + PER_TURN;
        while self.work < turn_ends {
            let mut handed = Handed::default();
            let served = lanes.serve((turn_ends - self.work) as usize, |mail| {
                let before = self.work;
                self.hand_on_one(mail, &mut handed, shared);
                (self.work - before) as usize
            });
            let Some(owner) = served else {
                return;
            };
            self.turns.note(owner, self.now_ms);
            if let Some(tenant) = owner.filter(|_| handed.publishes > 0) {
                let id = usize::from(self.id);
                edge.mailboxes.handed_on(id, tenant, &handed);
            }
        }
    }

    fn hand_on_one(&mut self, mail: Mail, handed: &mut Handed, shared: &Rc<RefCell<Self>>) {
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
            Mail::Arrived(arrival) => arrive(self, shared, arrival),
            other => self.handle_mail(other),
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
            Mail::Completed { to, what, ticket } => {
                self.stores.end(ticket);
                self.complete(to, what);
            }
            Mail::Routed {
                tenant,
                filter,
                result,
            } => self.routed(tenant, filter, &result),
            // These are handled when they are taken from the mailbox.
            Mail::Publish(_)
            | Mail::Share(_)
            | Mail::Arrived(_)
            | Mail::Visit(_)
            | Mail::Stop { .. } => {}
            Mail::Nothing => {}
        }
    }

    fn complete(&mut self, to: Seat, what: Completion) {
        match what {
            Completion::Authenticated(answer) => self.authenticated(to, *answer),
            Completion::Exchanged(answer) => self.exchanged(to, *answer),
            Completion::Tenant(result) => self.tenant_found(to, result),
            Completion::Claimed(claim) => self.claimed(to, claim),
            Completion::Attached(result) => self.attached(to, *result),
            Completion::Detached(result) => self.detached(to, result),
            Completion::PublishAccess(number, access) => self.publish_access(to, number, access),
            Completion::FilterAccess(at, access) => self.filter_access(to, at, access),
            Completion::Begun(number, result) => self.publish_begun(to, number, result),
            Completion::Retained(number, result) => self.publish_retained(to, number, result),
            Completion::RetainedUnasked(topic, is_cleared, result) => {
                self.retained_unasked(to, &topic, is_cleared, result);
            }
            Completion::Matched(number, result) => {
                self.lookups = self.lookups.saturating_sub(1);
                self.publish_matched(to, number, result);
            }
            Completion::Picked(number, orphan, result) => self.picked(to, number, orphan, result),
            Completion::Delivered(token, result) => self.delivered(to, token, result),
            Completion::DeliveredUnasked(result) => self.delivered_unasked(to, result),
            Completion::Released(token, id, reason, result) => {
                self.released(to, token, id, reason, result);
            }
            Completion::FilterReviewed(filter, access) => {
                self.filter_reviewed(to, filter, &access);
            }
            Completion::LookedUp(result) => self.looked_up(to, result),
            Completion::HeldRead(result) => self.held_read(to, result),
            Completion::Subscriptions(result) => self.subscriptions_read(to, result),
            Completion::TakenAway(result) => self.taken_away(to, result),
            Completion::Subscribed(result) => self.subscribed(to, result),
            Completion::Unsubscribed(result) => self.unsubscribed(to, result),
            Completion::Fetched(result) => self.fetched(to, result),
            Completion::Settled(result) => self.settled(to, result),
            Completion::ClocksAdvanced(begun) => self.acknowledge_filters(to, begun),
            Completion::ScanReady(number) => self.scan_ready(to, number),
            Completion::RetainedPage(tenant, number, result) => {
                self.retained_page(to, tenant, number, *result)
            }
            Completion::RetainedInserted(result) => self.retained_inserted(to, result),
        }
    }
}
