//! Delivers a message of a shared subscription to the chosen member.

use bifrust_model::Qos;

use super::write::packet_id_of;
use crate::connection::receiver::OUT_MAX;
use crate::id::Seat;
use crate::metrics::Drop;
use crate::session::queue::{Body, Outgoing};
use crate::session::share::Shared;
use crate::shard::Shard;

impl Shard {
    /// Delivers a message to a member in this shard. Returns the message if the member is gone, has
    /// left the group, may not receive the message or has no room.
    pub(crate) fn offer_shared(&mut self, to: Seat, mut shared: Shared) -> Option<Shared> {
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
}
