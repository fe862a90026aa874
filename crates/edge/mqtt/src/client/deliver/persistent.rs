//! Persistent sessions: sends messages from their queues, and stores what the client has
//! acknowledged.

use bifrust_inbox::{Delivery, Fetched, InboxError, PageLimit, Settle};
use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::{PacketId, ReasonCode};

use crate::connection::Connection;
use crate::connection::ending::Ending;
use crate::connection::receiver::OUT_MAX;
use crate::context::timer::Timer;
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::metrics::Drop;
use crate::session::durable::Durable;
use crate::session::queue::{Body, Outgoing};
use crate::session::window::packet_id;
use crate::shard::Shard;

/// Milliseconds until a refused call to the inbox service is repeated.
const RETRY_MS: u64 = 500;

impl Shard {
    /// Takes new entries of the session's queue that became durable while the client is connected.
    pub(crate) fn pushed(&mut self, seat: Seat, epoch: u64, mut deliveries: Vec<Delivery>) {
        let pace = self.connection(seat).map(Connection::pace);
        let session = self.session(seat).filter(|session| session.epoch == epoch);
        let (Some(pace), Some(session)) = (pace, session) else {
            // The next connection finds the others in the queue.
            let unqueued = deliveries.iter().filter(|it| it.seq == 0).count();
            return self.metrics.dropped_several(Drop::Disconnected, unqueued);
        };
        if let Some(scans) = &mut session.scans {
            scans.note_entries(&deliveries);
        }
        let Some(durable) = &mut session.durable else {
            return;
        };
        if deliveries.is_empty() {
            durable.look_again();
        }
        let direct: Vec<_> = deliveries.extract_if(.., |it| it.seq == 0).collect();
        durable.take_push(deliveries.into_iter(), pace);
        for delivery in direct {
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
            if self.offer(seat.slot, item)
                && let Some(message) = noted
                && let Some(scans) = self.session(seat).and_then(|s| s.scans.as_mut())
            {
                scans.note_delivery(&message, delivery.source);
            }
        }
        self.mark_dirty(seat.slot);
    }

    /// Writes entries while the window and the socket have room.
    pub(super) fn fill_durable(&mut self, slot: u32) {
        loop {
            let Some(connection) = self.connections.get_mut(slot as usize) else {
                return;
            };
            let pending = connection.pending();
            let Some(session) = connection.session() else {
                return;
            };
            let Some(durable) = &mut session.durable else {
                return;
            };
            let Some(front) = durable.front() else {
                return;
            };
            let has_room = front.qos == Qos::AtMostOnce || session.window.has_room(front.seq);
            if pending >= OUT_MAX || !has_room {
                return;
            }
            let Some(delivery) = durable.pop() else {
                return;
            };
            self.write_entry(slot, &delivery);
        }
    }

    fn write_entry(&mut self, slot: u32, delivery: &Delivery) {
        if self.pass_over(slot, delivery) {
            return;
        }
        let id = match delivery.qos {
            Qos::AtMostOnce => None,
            _ => PacketId::new(packet_id(delivery.seq)),
        };
        let written = self.write_stored(
            slot,
            &delivery.message,
            delivery.qos,
            delivery.retain,
            &delivery.subscription_ids,
            delivery.possibly_sent,
            id,
        );
        let Some(session) = self.session_at(slot) else {
            return;
        };
        if written.is_ok() && delivery.qos != Qos::AtMostOnce {
            session.window.sent(delivery.seq, delivery.qos);
        } else if let Some(durable) = &mut session.durable {
            // The message was written at QoS 0, has expired or is too large for the client: it is
            // finished.
            durable.settle(Settle::Done(delivery.seq));
        }
    }

    /// Skips a retained message that a newer one has overtaken, and a message that the client may not receive.
    fn pass_over(&mut self, slot: u32, delivery: &Delivery) -> bool {
        let is_withheld = self.withholds(slot, &delivery.message);
        let Some(session) = self.session_at(slot) else {
            return false;
        };
        let scans = session.scans.as_ref();
        if !is_withheld && !scans.is_some_and(|scans| scans.passes_over(delivery)) {
            return false;
        }
        if delivery.qos > Qos::AtMostOnce {
            // It stays in the window until this is stored: after a crash, the first unsettled
            // entries count as sent.
            session.window.sent(delivery.seq, delivery.qos);
        }
        if let Some(durable) = &mut session.durable {
            durable.settle(Settle::Done(delivery.seq));
        }
        true
    }

    /// Requests more entries and stores the collected results, with one call of each kind at a
    /// time.
    pub(crate) fn pump_durable(&mut self, slot: u32) {
        let Some(seat) = self.seat(slot) else {
            return;
        };
        let Some(connection) = self.connection(seat) else {
            return;
        };
        if connection.is_retrying || connection.session().is_none_or(|it| it.durable.is_none()) {
            return;
        }
        let pace = connection.pace();
        let Some(durable) = connection
            .session()
            .and_then(|session| session.durable.as_mut())
        else {
            return;
        };
        let (fetch, settle) = (durable.start_fetch(pace), durable.start_settle());
        if fetch.is_none() && settle.is_none() {
            return;
        }
        let reference = durable.session.clone();
        let inbox = &self.edge.services.inbox;
        if let Some(settled) = settle {
            let done = self.reply(seat, Completion::Settled);
            inbox.settle(&reference, settled, done);
        }
        if let Some(fetch) = fetch {
            let limit = PageLimit {
                messages: fetch.messages,
                bytes: fetch.bytes,
            };
            let done = self.reply(seat, Completion::Fetched);
            inbox.fetch(&reference, fetch.from, limit, done);
        }
    }

    pub(crate) fn fetched(&mut self, seat: Seat, result: Result<Fetched, InboxError>) {
        let Some(session) = self.session(seat) else {
            return;
        };
        let Some(durable) = &mut session.durable else {
            return;
        };
        match result {
            Ok(Fetched {
                deliveries,
                next,
                more,
            }) => {
                if let Some(scans) = &mut session.scans {
                    scans.note_entries(&deliveries);
                }
                durable.take_fetched(deliveries, next, more);
                self.mark_dirty(seat.slot);
            }
            Err(error) => {
                durable.fetch_failed();
                self.inbox_failed(seat, error);
            }
        }
    }

    /// Handles stored results: frees places in the window and sends PUBRELs.
    pub(crate) fn settled(&mut self, seat: Seat, result: Result<(), InboxError>) {
        let Some(durable) = self.durable(seat) else {
            return;
        };
        if let Err(error) = result {
            // Storing a result twice does no harm, so the call is also repeated if its outcome is
            // unknown.
            durable.settle_failed();
            self.inbox_failed(seat, error);
            return;
        }
        for settle in durable.settled() {
            let Some(session) = self.session(seat) else {
                return;
            };
            match settle {
                Settle::Done(seq) => session.window.done(seq),
                Settle::Received(seq) => {
                    if session.window.received(seq) {
                        self.send_pubrel(seat, packet_id(seq), ReasonCode::SUCCESS);
                    }
                }
            }
        }
        self.mark_dirty(seat.slot);
    }

    /// Handles a failed call to the inbox service. Repeats it later, or ends the connection if a
    /// newer one has the session.
    pub(super) fn inbox_failed(&mut self, seat: Seat, error: InboxError) {
        self.emit(seat, EventKind::InboxTransientError, |event| {
            event.detail(error.to_string())
        });
        if matches!(error, InboxError::Fenced | InboxError::OtherUser) {
            let ending = Ending::taken_over();
            self.end(seat, ending);
            return;
        }
        let due = self.now_ms + RETRY_MS;
        if let Some(connection) = self.connection(seat)
            && !connection.is_retrying
        {
            connection.is_retrying = true;
            self.wheel.arm(due, seat, Timer::Retry);
        }
    }

    pub(crate) fn durable(&mut self, seat: Seat) -> Option<&mut Durable> {
        self.session(seat)?.durable.as_deref_mut()
    }
}
