//! Delivers a message of a shared subscription to the chosen member.

use super::write::packet_id_of;
use crate::client::{Client, Connected};
use crate::session::queue::{Body, Outgoing};
use crate::session::share::{Notice, Shared};

impl Client<'_, Connected> {
    /// Delivers a message of a group that has not expired. Returns the message if the member has
    /// left the group, may not receive the message, or has no room and is not the last to be asked.
    pub(crate) fn offer_shared(
        &mut self,
        mut shared: Shared,
        expiry: Option<u32>,
    ) -> Option<Shared> {
        let message = &shared.publication.message;
        if self.withholds(message) {
            return Some(shared);
        }
        let Some(options) = self.state.subscriptions.get(&shared.filter) else {
            return Some(shared);
        };
        let qos = message.qos.min(options.qos);
        let retain = message.retain && options.retain_as_published;
        if message.retain
            && let Some(scans) = &mut self.state.scans
        {
            scans.note_shared(&message.topic, message.stamp);
        }
        let seq = self.state.next_seq;
        let is_free = self.state.is_free_for(qos, 1);
        if is_free && self.connection.has_room() && self.has_memory_for(message) {
            let ids = options.id.map(u32::from);
            let (ids, id) = (ids.as_slice(), packet_id_of(qos, seq));
            let publication = shared.publication.clone();
            let message = &publication.message;
            let written = self.write_now(message, qos, retain, expiry, ids, false, id);
            self.drop_if_oversize(written, message, qos);
            if written.is_ok() {
                self.note_sent(seq, qos, Some(shared));
            }
            return None;
        }
        let (weight, ids) = (message.weight() as u64, options.id);
        let charge = self
            .cx
            .memory
            .queues
            .room(shared.publication.tenant.number)
            .charge(message);
        let settings = self.state.tenant.settings.load();
        let mut has_room = self.state.queue.takes(weight, &charge, &settings);
        if !has_room {
            self.make_way(message, qos);
            has_room = self.state.queue.takes(weight, &charge, &settings);
        }
        if !has_room && shared.notice != Notice::Due {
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
            self.flush_connection();
        }
        self.offer_charged(item, charge);
        self.state.note_load();
        None
    }
}
