//! The queue of messages that wait in memory for room in the window or in the socket.

use bifrust_model::{Event, EventKind, Qos, Topic};
use bifrust_mqtt_codec::{PacketId, ReasonCode};
use smallvec::SmallVec;

use crate::connection::ending::Ending;
use crate::connection::receiver::OUT_MAX;
use crate::id::Seat;
use crate::metrics::Drop;
use crate::reports::dropped_kind;
use crate::session::charge::Charge;
use crate::session::queue::{Body, Offered, Outgoing};
use crate::session::window::packet_id;
use crate::shard::Shard;

const QUEUE_FULL: &str = "the session's queue is full";

const OLDEST_REMOVED: &str = "the session's queue is full and removed its oldest QoS 0 message";

impl Shard {
    /// Adds a message to the session's queue, within the limits of the session and the shard.
    /// Returns false if there is no room.
    pub(super) fn offer(&mut self, slot: u32, item: Outgoing) -> bool {
        let charge = self.room.charge(&item.body);
        self.offer_charged(slot, item, charge)
    }

    pub(super) fn offer_charged(&mut self, slot: u32, item: Outgoing, charge: Charge) -> bool {
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return false;
        };
        let generation = connection.generation;
        let Some(session) = connection.session() else {
            return false;
        };
        let settings = session.tenant.settings.load();
        let qos = item.qos;
        let topic = item.body.topic.clone();
        let mut oldest: SmallVec<[Topic; 1]> = SmallVec::new();
        let removed = |item: Outgoing| oldest.push(item.body.topic.clone());
        let offered = session.queue.offer(item, charge, &settings, removed);
        drop(settings);
        let seat = Seat { slot, generation };
        for topic in oldest {
            self.metrics.dropped(Drop::Full);
            let describe = |event: Event| event.topic(&topic).detail(OLDEST_REMOVED);
            self.emit(seat, EventKind::Qos0Dropped, describe);
        }
        let describe = |event: Event| event.topic(&topic).detail(QUEUE_FULL);
        match offered {
            Offered::Taken => self.mark_dirty(slot),
            Offered::Refused => {
                self.metrics.dropped(Drop::Full);
                self.emit(seat, dropped_kind(qos), describe);
                self.mark_dirty(slot);
            }
            Offered::Overflow => {
                self.metrics.dropped(Drop::Full);
                self.emit(seat, dropped_kind(qos), describe);
                self.doom(
                    seat,
                    Ending::of(
                        EventKind::Overflowed,
                        ReasonCode::QUOTA_EXCEEDED,
                        QUEUE_FULL,
                    ),
                );
            }
        }
        offered == Offered::Taken
    }

    /// Moves queued messages to the socket's buffer while there is room.
    pub(crate) fn fill(&mut self, slot: u32) {
        self.fill_queue(slot);
        self.fill_durable(slot);
    }

    fn fill_queue(&mut self, slot: u32) {
        while let Some(session) = self.session_at(slot)
            && let Some(qos) = session.queue.front().map(|front| front.qos)
            && let Some(seq) = self.free_seq(slot, qos)
        {
            let item = (self.session_at(slot)).and_then(|session| session.queue.pop());
            if let Some(item) = item {
                self.send(slot, seq, item);
            }
        }
    }

    /// Sends a message at once if no others are queued, so that it needs no room in the queue.
    pub(super) fn send_or_offer(&mut self, slot: u32, item: Outgoing) {
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        let pending = connection.pending();
        let is_first = (connection.session()).is_some_and(|session| session.queue.is_empty());
        if is_first && pending >= OUT_MAX {
            // The buffer filled up within this turn: write it to the socket first.
            self.flush_connection(slot);
        }
        match self.free_seq(slot, item.qos).filter(|_| is_first) {
            Some(seq) => self.send(slot, seq, item),
            None => {
                self.offer(slot, item);
            }
        }
    }

    /// The next sequence number, if a message can be written now.
    fn free_seq(&mut self, slot: u32, qos: Qos) -> Option<u64> {
        let connection = self.connections.get_mut(slot as usize)?;
        let pending = connection.pending();
        let session = connection.session()?;
        let seq = session.next_seq;
        let has_room = qos == Qos::AtMostOnce || session.window.has_room(seq);
        (pending < OUT_MAX && has_room).then_some(seq)
    }

    pub(crate) fn send(&mut self, slot: u32, seq: u64, item: Outgoing) {
        let qos = item.qos;
        let id = match qos {
            Qos::AtMostOnce => None,
            _ => PacketId::new(packet_id(seq)),
        };
        let ids = item.ids.as_deref().unwrap_or_default();
        let written = self.write_stored(slot, &item.body, qos, item.retain, ids, false, id);
        if written.is_ok() {
            let shared = match item.body {
                Body::Shared(shared) => Some(*shared),
                Body::Live(_) | Body::Stored(_) => None,
            };
            self.note_sent(slot, seq, qos, shared);
        }
    }
}
