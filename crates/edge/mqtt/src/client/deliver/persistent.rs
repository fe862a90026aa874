//! Persistent sessions: sends messages from their queues, and stores what the client has
//! acknowledged.

use std::sync::Arc;

use bifrust_inbox::{Delivery, Fetched, InboxError, PageLimit, Settle, Source};
use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::ReasonCode;

use super::outflow::claim;
use super::recheck::Verdict;
use super::write::packet_id_of;
use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::outflow::{Feed, detach_from_page};
use crate::context::scheduler::DELIVERY_WORK;
use crate::context::timer::Timer;
use crate::mailbox::Completion;
use crate::metrics::Drop;
use crate::session::charge::is_large;
use crate::session::persistent::{Fetch, Pace, Persistent};
use crate::session::queue::{Body, Outgoing};
use crate::session::window::{Pubrec, packet_id};

/// Milliseconds until a refused call to the inbox service is repeated.
const RETRY_MS: u64 = 500;

impl Client<'_, Connected> {
    /// Takes new entries of the session's queue that became durable while the client is connected.
    pub(crate) fn pushed(&mut self, deliveries: Vec<Delivery>) {
        if deliveries.is_empty() {
            self.look_for_mark();
        }
        let is_direct = |it: &Delivery| it.seq == 0;
        if deliveries.is_sorted_by_key(|it| !is_direct(it)) {
            return self.take_pushed(deliveries);
        }
        for run in deliveries.chunk_by(|one, next| is_direct(one) || !is_direct(next)) {
            self.take_pushed(run.to_vec());
        }
    }

    /// Takes messages of QoS 0 that are in no queue, and then entries.
    fn take_pushed(&mut self, mut deliveries: Vec<Delivery>) {
        // The session's queue in memory is sent first, so its new messages would overtake the entries that have arrived.
        if deliveries.first().is_some_and(|it| it.seq == 0)
            && self.persistent().is_some_and(|it| it.front().is_some())
        {
            self.flush_connection();
        }
        if self.connection.is_write_blocked {
            self.make_way_for_push(&deliveries);
        }
        let (pace, asker) = (self.connection.pace(self.state), self.asker());
        let has_late = self.recheck_late(&deliveries);
        let is_deferring = self.state.queue.is_deferring();
        if let Some(scans) = &mut self.state.scans {
            scans.note_entries(&deliveries);
        }
        if let Some(seats) = self.state.seats_mut() {
            let of_groups = deliveries.iter().filter(|it| it.source == Source::Group);
            if let Some(last) = of_groups.map(|it| it.seq).max() {
                seats.note_own_entry(last);
            }
        }
        let Some(persistent) = &mut self.state.persistent else {
            return;
        };
        if deliveries.is_empty() {
            persistent.look_again();
        }
        let is_live = |it: &Delivery| it.seq != 0 && it.source != Source::Retained;
        // An empty push announces entries without showing them.
        let ends_deferral =
            is_deferring && (deliveries.is_empty() || deliveries.iter().any(is_live));
        let mut direct: Vec<_> = deliveries.extract_if(.., |it| it.seq == 0).collect();
        for overtaken in direct.extract_if(.., |it| !persistent.admits_unqueued(it)) {
            let why = "the QoS 0 message was published before the client connected, and a newer one overtook it";
            let topic = overtaken.message.topic.as_str();
            (self.cx).count_drop(&self.state.client, topic, Drop::Disconnected, why);
        }
        let is_declined = self.cx.memory.outflow.declines_pushes(asker);
        persistent.take_push(deliveries.into_iter(), pace, |delivery| {
            !is_declined && claim(self.cx, asker, Feed::Queue, &mut delivery.message)
        });
        for delivery in direct {
            if self.drops_unqueued(&delivery) {
                continue;
            }

            // QoS 0 messages for a connected client are not stored by the inbox service, so the
            // shard limits them.
            let ids = (!delivery.subscription_ids.is_empty())
                .then(|| delivery.subscription_ids.as_slice().into());
            let noted = (delivery.message.retain).then(|| delivery.message.clone());
            let item = Outgoing {
                body: Body::Stored(delivery.message),
                qos: Qos::AtMostOnce,
                retain: delivery.retain,
                ids,
            };
            if self.offer(item)
                && let Some(message) = noted
                && let Some(scans) = self.state.scans.as_mut()
            {
                scans.note_delivery(&message, delivery.source);
            }
        }
        // Entries do not wait behind retained messages, so the live messages that came before them must go first.
        if ends_deferral && self.state.queue.deferred().next().is_some() {
            self.release_live();
        }
        if has_late
            || self.state.dormancy().is_some()
            || self.state.recheck().is_some_and(|it| it.is_outdated)
        {
            self.state.queue.doubt_all();
        }
        self.mark_dirty();
    }

    /// Writes entries while the window and the socket have room.
    pub(super) fn fill_persistent(&mut self) {
        loop {
            let is_rechecked = self.state.recheck().is_some();
            let Some(verdict) = (if is_rechecked {
                self.recheck_entry()
            } else {
                Some(Verdict::Send)
            }) else {
                return;
            };
            let is_full = !self.connection.has_room();
            let Some(persistent) = &mut self.state.persistent else {
                return;
            };
            let is_busy = persistent.is_marking();
            let Some(front) = persistent.front().filter(|_| !is_busy) else {
                return;
            };
            if persistent.is_reserved_due() {
                let number = persistent.number_of(front.seq);
                if self.handle_reserved(number, verdict) {
                    continue;
                }
                return;
            }
            if front.is_held != (verdict == Verdict::Hold && !front.possibly_sent) {
                return self.correct_marks();
            }
            if verdict == Verdict::Hold {
                persistent.pass();
                continue;
            }
            let (seq, qos) = (front.seq, front.qos);
            if persistent.has_passed_id_of(seq, qos) {
                return self.reserve_id(seq);
            }
            if is_full {
                return;
            }
            let Some(number) = self.number_in_flight(seq, qos) else {
                return;
            };
            let Some(delivery) = self.persistent().and_then(Persistent::pop) else {
                return;
            };
            self.send_or_drop(&delivery, number, verdict);
        }
    }

    /// Sends, drops or passes the entry with a reserved identifier. Returns false if the entry has to wait.
    #[cold]
    fn handle_reserved(&mut self, number: u64, verdict: Verdict) -> bool {
        let is_passed = verdict == Verdict::Hold;
        // As with QoS 2, the entry must not take a spare identifier.
        let may_go = is_passed
            || self.connection.has_room()
                && self.number_in_flight(number, Qos::ExactlyOnce).is_some();
        let persistent = self.persistent().filter(|_| may_go);
        let Some(delivery) = persistent.and_then(|it| it.pop_reserved(is_passed)) else {
            return false;
        };
        if !is_passed {
            self.send_or_drop(&delivery, number, verdict);
        }
        true
    }

    #[inline]
    fn send_or_drop(&mut self, delivery: &Delivery, number: u64, verdict: Verdict) {
        self.cx.work += DELIVERY_WORK;
        if verdict == Verdict::Send {
            self.write_entry(delivery, number);
        } else {
            self.report_forbidden(&delivery.message, delivery.qos);
            self.skip(delivery, number, true);
        }
    }

    /// Sends an entry, which has this number in the window.
    fn write_entry(&mut self, delivery: &Delivery, number: u64) {
        if self.pass_over(delivery, number) {
            return;
        }
        if !delivery.possibly_sent
            && self.cx.left_of(&delivery.message).is_err()
            && let Some(persistent) = &mut self.state.persistent
        {
            // As in `skip`. The inbox service counts the drop, because it may have deleted the entry already.
            if delivery.qos > Qos::AtMostOnce {
                self.state.window.sent(number, delivery.qos);
            }
            return persistent.settle(Settle::Expired(delivery.seq));
        }
        let id = packet_id_of(delivery.qos, number);
        let written = self.write_stored(
            &delivery.message,
            delivery.qos,
            delivery.retain,
            &delivery.subscription_ids,
            delivery.possibly_sent,
            id,
        );
        self.drop_if_oversize(written, &delivery.message, delivery.qos);
        if written.is_ok() && delivery.qos != Qos::AtMostOnce {
            self.state.window.sent(number, delivery.qos);
        } else if let Some(persistent) = &mut self.state.persistent {
            // The message was written at QoS 0, has expired or is too large for the client: it is
            // finished.
            persistent.settle(Settle::Done(delivery.seq));
        }
    }

    /// Skips a retained message that a newer one has overtaken, and a message that the client may not receive.
    fn pass_over(&mut self, delivery: &Delivery, number: u64) -> bool {
        let is_withheld = self.withholds(&delivery.message);
        let scans = self.state.scans.as_ref();
        if !is_withheld && !scans.is_some_and(|scans| scans.passes_over(delivery)) {
            return false;
        }
        self.skip(delivery, number, is_withheld);
        true
    }

    /// Finishes an entry that is not sent.
    fn skip(&mut self, delivery: &Delivery, number: u64, is_forbidden: bool) {
        if delivery.qos > Qos::AtMostOnce {
            // It stays in the window until this is stored: after a crash, the first unsettled
            // entries count as sent.
            self.state.window.sent(number, delivery.qos);
        }
        // The client may hold its identifier, and would take a later message for a duplicate. PUBREL frees it.
        let needs_release =
            is_forbidden && delivery.possibly_sent && delivery.qos == Qos::ExactlyOnce;
        let settle = match needs_release.then(|| self.state.window.pubrec(packet_id(number))) {
            Some(Ok(Pubrec::New(seq))) => Settle::Received(seq),
            _ => Settle::Done(delivery.seq),
        };
        if let Some(persistent) = &mut self.state.persistent {
            persistent.settle(settle);
        }
    }

    /// Requests more entries and stores the collected results.
    pub(crate) fn pump_persistent(&mut self) {
        if !self.hold_acknowledgements() {
            self.call_inbox();
        }
        self.balance();
    }

    /// Lets the acknowledgements of a client that keeps up wait for others. In a cluster, each one would cost a log entry and
    /// a sync on every replica. Returns whether they wait.
    fn hold_acknowledgements(&mut self) -> bool {
        let edge = &self.cx.edge;
        if edge.services.others.is_none() || edge.config.is_low_latency {
            return false;
        }
        let persistent = self.state.persistent.as_mut();
        let Some(persistent) =
            persistent.filter(|it| it.may_hold_acknowledgements(&self.state.window))
        else {
            return false;
        };
        if persistent.hold_acknowledgements() {
            self.cx.agenda.held_acknowledgements.push(self.id);
        }
        true
    }

    /// Stores the acknowledgements that have waited.
    pub(crate) fn release_acknowledgements(&mut self) {
        if let Some(persistent) = self.persistent() {
            persistent.is_holding = false;
            self.call_inbox();
        }
    }

    /// Begins a fetch if the session needs one, and the shard has the memory for it.
    fn start_fetch(&mut self) -> Option<Fetch> {
        let pace = self.connection.pace(self.state);
        let persistent = self.state.persistent.as_ref()?;
        if !persistent.wants_fetch(pace) {
            return None;
        }
        let inbox = &self.cx.edge.services.inbox;
        if !inbox.may_have_entries(&persistent.session, persistent.next()) {
            return self.persistent()?.start_fetch(pace);
        }
        let is_caught_up = pace == Pace::KeepsUp && persistent.front().is_none();
        let bytes_max = self.page_bytes(Feed::Queue, persistent.is_at_start(), is_caught_up)?;
        let (mut fetch, asker) = (self.persistent()?.start_fetch(pace)?, self.asker());
        fetch.bytes = fetch.bytes.min(bytes_max);
        self.cx.memory.outflow.begin_read(asker, Feed::Queue);
        Some(fetch)
    }

    pub(super) fn call_inbox(&mut self) {
        if self.connection.is_retrying || self.state.persistent.is_none() {
            return;
        }
        let fetch = self.start_fetch();
        let Some(persistent) = self.state.persistent.as_mut() else {
            return;
        };
        let may_wait =
            self.state.inbound.beat.is_on() && persistent.may_store_later(&self.state.window);
        let settle = persistent.start_settle(&self.state.window);
        if fetch.is_none() && settle.is_none() {
            return;
        }
        let reference = persistent.session.clone();
        // The stored subscriptions decide what is skipped. During a review, they may lag behind a rewind.
        let skips = fetch.is_some() && persistent.start_skipping() && !self.state.awaits_review();
        let inbox = &self.cx.edge.services.inbox;
        if let Some(settled) = settle {
            let results = settled.clone();
            let done = self
                .cx
                .reply(self.id, |it| Completion::Settled(results, it));
            inbox.settle_within(self.until_beat(may_wait), &reference, settled, done);
        }
        if let Some(fetch) = fetch {
            let limit = PageLimit {
                messages: fetch.messages,
                bytes: fetch.bytes,
            };
            let done = self.cx.reply(self.id, Completion::Fetched);
            if skips {
                inbox.fetch_skipping(&reference, fetch.from, limit, done);
            } else {
                inbox.fetch(&reference, fetch.from, limit, done);
            }
        }
    }

    /// Ends a page before the first large message that finds no room.
    fn claim_page(&mut self, page: &mut Fetched) {
        if page.deliveries.iter().any(|it| is_large(&it.message)) {
            (page.deliveries.iter_mut())
                .for_each(|it| detach_from_page(Arc::make_mut(&mut it.message)));
        }
        let asker = self.asker();
        let is_refused = |it: &mut Delivery| !claim(self.cx, asker, Feed::Queue, &mut it.message);
        let Some(at) = page.deliveries.iter_mut().position(is_refused) else {
            return self.cx.memory.outflow.cancel(self.id, Feed::Queue);
        };
        let refused = &page.deliveries[at];
        (self.cx.memory.outflow).wait_for(asker, Feed::Queue, refused.message.weight());
        // The summary of skipped entries cannot be cut, so such a page is read again as a whole.
        let (kept, next) = match page.skipped.take() {
            Some(_) => (0, 0),
            None => (at, refused.seq),
        };
        page.deliveries.truncate(kept);
        (page.next, page.more) = (next, true);
    }

    pub(crate) fn fetched(
        &mut self,
        mut result: Result<Fetched, InboxError>,
    ) -> Result<(), Ending> {
        let pace = self.connection.pace(self.state);
        if let Ok(fetched) = &mut result {
            self.claim_page(fetched);
            self.recheck_late(&fetched.deliveries);
        }
        let Some(persistent) = &mut self.state.persistent else {
            return Ok(());
        };
        match result {
            Ok(Fetched {
                deliveries,
                next,
                more,
                skipped,
            }) => {
                if let Some(skipped) = skipped {
                    persistent.take_skipped(&skipped);
                }
                if let Some(scans) = &mut self.state.scans {
                    scans.note_entries(&deliveries);
                }
                persistent.take_fetched(deliveries, next, more, pace);
                self.mark_dirty();
            }
            Err(error) => {
                persistent.fetch_failed();
                self.inbox_failed(error)?;
            }
        }
        Ok(())
    }

    /// Handles stored results: frees places in the window and sends PUBRELs.
    pub(crate) fn settled(
        &mut self,
        results: Vec<Settle>,
        stored: Result<(), InboxError>,
    ) -> Result<(), Ending> {
        let Some(persistent) = self.persistent() else {
            return Ok(());
        };
        if let Err(error) = stored {
            // Storing a result twice does no harm, so the call is also repeated if its outcome is
            // unknown.
            persistent.settle_failed(results);
            return self.inbox_failed(error);
        }
        persistent.settled(&results);
        for settle in results {
            match settle {
                Settle::Done(seq) | Settle::Expired(seq) => {
                    let in_flight = self.state.window.in_flight();
                    self.state.window.done(seq);
                    if let Some(shares) = &mut self.state.shares {
                        let finished = in_flight - self.state.window.in_flight();
                        shares.balance.finish(finished as usize);
                    }
                }
                Settle::Received(seq) => {
                    let number = self.persistent().map_or(seq, |it| it.number_of(seq));
                    if self.state.window.received(number) {
                        self.send_pubrel(packet_id(number), ReasonCode::SUCCESS);
                    }
                }
            }
        }
        self.mark_dirty();
        Ok(())
    }

    /// Handles a failed call to the inbox service. Repeats it later, or ends the connection if a
    /// newer one has the session.
    pub(super) fn inbox_failed(&mut self, error: InboxError) -> Result<(), Ending> {
        self.report().error(EventKind::InboxTransientError, &error);
        if matches!(error, InboxError::Fenced | InboxError::OtherUser) {
            return Err(Ending::taken_over());
        }
        let due = self.cx.now_ms + RETRY_MS;
        if !self.connection.is_retrying {
            self.connection.is_retrying = true;
            self.cx.wheel.arm(due, self.id, Timer::Retry);
        }
        Ok(())
    }

    fn persistent(&mut self) -> Option<&mut Persistent> {
        self.state.persistent.as_deref_mut()
    }
}
