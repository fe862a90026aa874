//! Delivers a message of a shared subscription to the chosen member.

use super::Delivering;
use super::write::packet_id_of;
use crate::session::queue::{Body, Outgoing};
use crate::session::share::Shared;

impl Delivering<'_> {
    /// Delivers a message of a group. Returns the message if the member is gone, has
    /// left the group, may not receive the message or has no room.
    pub(crate) fn offer_shared(&mut self, mut shared: Shared) -> Option<Shared> {
        let message = &shared.publication.message;
        let Ok(expiry) = self.cx.left_of(message) else {
            self.cx.drop_expired_copies(&shared.publication, 1);
            return None;
        };
        if self.client().withholds(message) {
            return Some(shared);
        }
        let has_room = self.connection.has_room();
        let Some(session) = self.connection.session() else {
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
        let is_free = session.is_free_for(qos, 1);
        if is_free && has_room {
            let ids = options.id.map(u32::from);
            let (ids, id) = (ids.as_slice(), packet_id_of(qos, seq));
            let publication = shared.publication.clone();
            let message = &publication.message;
            let written = self.write_now(message, qos, retain, expiry, ids, false, id);
            if written.is_ok() {
                self.note_sent(seq, qos, Some(shared));
            }
            return None;
        }
        let (weight, ids) = (message.weight() as u64, options.id);
        let charge = self
            .cx
            .queues
            .room(shared.publication.tenant.number)
            .charge(message);
        let is_taken = self.connection.session().is_some_and(|session| {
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
            self.client().flush_connection();
        }
        self.offer_charged(item, charge);
        if let Some(session) = self.connection.session() {
            session.note_load();
        }
        None
    }
}
