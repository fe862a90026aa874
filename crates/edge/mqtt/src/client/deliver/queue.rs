//! The queue of messages that wait in memory for room in the window or in the socket.

use bifrust_model::{Event, EventKind, Qos, Settings, Topic};
use bifrust_mqtt_codec::ReasonCode;
use smallvec::SmallVec;

use super::write::packet_id_of;
use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::scheduler::DELIVERY_WORK;
use crate::metrics::Drop;
use crate::reports::dropped_kind;
use crate::session::Session;
use crate::session::charge::{Charge, is_large};
use crate::session::queue::{Body, Offered, Outgoing};

const QUEUE_FULL: &str = "the session's queue is full";

const OLDEST_REMOVED: &str = "the session's queue is full and removed its oldest QoS 0 message";

impl Client<'_, Connected> {
    /// Adds a message to the session's queue, within the limits of the session and the shard.
    /// Returns false if there is no room.
    pub(super) fn offer(&mut self, item: Outgoing) -> bool {
        let charge = (self.cx.memory).charge_stored(self.state.tenant.number, &item.body);
        self.offer_charged(item, charge)
    }

    pub(super) fn offer_charged(&mut self, item: Outgoing, charge: Charge) -> bool {
        if self.state.queue.is_deferring() {
            self.defer_or_release(&item, &charge);
            if self.state.queue.is_idle()
                && !matches!(item.body, Body::Shared(_))
                && let Some(seq) = self.free_seq(item.qos)
            {
                self.send(seq, item);
                return true;
            }
        }
        let settings = self.state.tenant.settings.load();
        let weight = item.body.weight() as u64;
        let is_short = !self.state.queue.has_room(1, weight, &settings) || charge.is_scarce();
        // Pushed messages may still have to be checked against new rules, so their push has made way before them.
        if is_short && !matches!(item.body, Body::Stored(_)) {
            self.make_way(&item.body, item.qos);
            if self.state.queue.is_idle()
                && let Some(seq) = self.free_seq(item.qos)
                && self.has_memory_for(&item.body)
            {
                self.send(seq, item);
                return true;
            }
        }
        self.append(item, charge, &settings)
    }

    fn append(&mut self, item: Outgoing, charge: Charge, settings: &Settings) -> bool {
        let qos = item.qos;
        let topic = item.body.topic.clone();
        let mut oldest: SmallVec<Topic, 1> = SmallVec::new();
        let removed = |item: Outgoing| oldest.push(item.body.topic.clone());
        let offered = self.state.queue.offer(item, charge, settings, removed);
        for topic in oldest {
            let describe = |event: Event| event.topic(&topic).detail(OLDEST_REMOVED);
            self.emit_drop(EventKind::Qos0Dropped, Drop::Full, describe);
        }
        let describe = |event: Event| event.topic(&topic).detail(QUEUE_FULL);
        match offered {
            Offered::Taken => self.mark_dirty(),
            Offered::Refused => {
                self.emit_drop(dropped_kind(qos), Drop::Full, describe);
                self.mark_dirty();
            }
            Offered::Overflow => {
                self.emit_drop(dropped_kind(qos), Drop::Full, describe);
                self.close_later(Ending::of(
                    EventKind::Overflowed,
                    ReasonCode::QUOTA_EXCEEDED,
                    QUEUE_FULL,
                ));
            }
        }
        offered == Offered::Taken
    }

    /// Moves queued messages to the socket's buffer while there is room.
    pub(crate) fn fill(&mut self) {
        if self.connection.reads_first() {
            return;
        }
        self.fill_loans();
        self.fill_queue();
        self.fill_persistent();
    }

    fn fill_queue(&mut self) {
        while let Some(qos) = self.state.queue.front().map(|front| front.qos)
            && self.state.queue.ready() > 0
            && let Some(seq) = self.free_seq(qos)
        {
            let is_unchecked = self.state.queue.is_front_unchecked();
            if is_unchecked && self.state.awaits_review() {
                return;
            }
            let asker = self.asker();
            if let Some(front) = self.state.queue.front().filter(|it| is_large(&it.body))
                && !self.cx.memory.outflow.claim_live(asker, &front.body)
            {
                return;
            }
            let mut item = self.state.queue.pop();
            if let Some(shares) = &mut self.state.shares {
                shares.balance.finish(usize::from(qos == Qos::AtMostOnce));
            }
            self.cx.work += DELIVERY_WORK;
            if is_unchecked {
                item = item.and_then(|item| self.recheck_queued(item));
            }
            if let Some(item) = item {
                self.send(seq, item);
            }
        }
    }

    /// Sends a retained message at once if only deferred messages are queued, so that it needs no room in the queue.
    pub(super) fn send_or_offer(&mut self, item: Outgoing) {
        let is_first = self.state.queue.ready() == 0;
        if is_first && !self.connection.has_room() {
            // The buffer filled up within this turn: write it to the socket first.
            self.flush_connection();
        }
        match self.free_seq(item.qos).filter(|_| is_first) {
            Some(seq) => self.send(seq, item),
            None => {
                let charge = (self.cx.memory).charge_stored(self.state.tenant.number, &item.body);
                let settings = self.state.tenant.settings.load();
                if self.append(item, charge, &settings) {
                    self.state.queue.advance_newest();
                }
            }
        }
    }

    /// The next sequence number, if a message can be written now.
    fn free_seq(&mut self, qos: Qos) -> Option<u64> {
        let lacks_id = |state: &Session| {
            state.window.lacks_id(state.next_seq)
                || state.own_places() > 0 && !state.loans_leave_room(state.next_seq, 1)
        };
        // Loans and the window together may have all identifiers.
        for _ in (0..u16::MAX).take_while(|_| qos > Qos::AtMostOnce) {
            if !lacks_id(self.state) {
                break;
            }
            self.state.next_seq += 1;
        }
        let has_room = self.connection.has_room();
        (has_room && self.state.has_window_for(qos, 1)).then_some(self.state.next_seq)
    }

    fn send(&mut self, seq: u64, item: Outgoing) {
        let qos = item.qos;
        let id = packet_id_of(qos, seq);
        let ids = item.ids.as_deref().unwrap_or_default();
        let written = self.write_stored(&item.body, qos, item.retain, ids, false, id);
        self.drop_if_oversize(written, &item.body, qos);
        if written.is_ok() {
            let shared = match item.body {
                Body::Shared(shared) => Some(*shared),
                Body::Live(_) | Body::Stored(_) => None,
            };
            self.note_sent(seq, qos, shared);
        }
    }
}
