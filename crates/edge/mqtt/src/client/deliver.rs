//! Sends messages to a client: directly into its buffer while there is room, otherwise through its session's queue.

mod member;
mod persistent;
mod queue;
mod retained;
pub(crate) mod templates;
mod write;

use std::rc::Rc;
use std::sync::Arc;

use bifrust_dist::Publication;
use bifrust_model::{Message, Qos};
use bifrust_mqtt_codec::{PacketId, PublishTemplate};

use crate::connection::encode::{Unsent, head, write_publish, write_template};
use crate::connection::receiver::{OUT_MAX, delivered_qos};
use crate::fault::{Fault, planted};
use crate::session::queue::{Body, Outgoing};
use crate::session::window::packet_id;
use crate::shard::Shard;
use crate::subscriptions::Target;
use templates::Templates;

impl Shard {
    /// Delivers to one session, unless its ACL or No Local forbids that.
    #[inline]
    pub(crate) fn deliver_if_wanted(
        &mut self,
        publication: &Arc<Publication>,
        target: &Target,
        templates: &mut Templates<'_>,
    ) {
        let message = &publication.message;
        if self.withholds(target.slot, message) {
            return;
        }
        if target.has_no_local && !planted(Fault::NoLocalIgnored) && self.is_own(target, message) {
            let (tenant, topic) = (publication.tenant.number, message.topic.as_str());
            if let Some(own) = self.subscriptions.own_target(target.slot, tenant, topic) {
                self.deliver_to(publication, &own, templates);
            }
            return;
        }
        self.deliver_to(publication, target, templates);
    }

    fn is_own(&mut self, target: &Target, message: &Message) -> bool {
        self.connections
            .get_mut(target.slot as usize)
            .and_then(|connection| connection.session())
            .is_some_and(|session| session.client.client == message.publisher)
    }

    fn deliver_to(
        &mut self,
        publication: &Arc<Publication>,
        target: &Target,
        templates: &mut Templates<'_>,
    ) {
        let is_taken = self.write_or_queue(publication, target, templates);
        if publication.message.retain && is_taken {
            self.note_live(target.slot, &publication.message);
        }
    }

    /// Returns false if the session has no room for the message.
    fn write_or_queue(
        &mut self,
        publication: &Arc<Publication>,
        target: &Target,
        templates: &mut Templates<'_>,
    ) -> bool {
        let slot = target.slot;
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return false;
        };
        let (version, pending) = (connection.version, connection.pending());
        let Some(session) = connection.session() else {
            return false;
        };
        let message = &publication.message;
        let qos = delivered_qos(message.qos, target);
        let retain =
            message.retain && (target.retain_as_published || planted(Fault::RetainPassedOn));
        let is_free = session.queue.is_empty()
            && (qos == Qos::AtMostOnce || session.window.has_room(session.next_seq));
        if is_free && pending < OUT_MAX {
            // Topic aliases and subscription identifiers differ between clients.
            let is_alike = session.known_topics().is_none() && target.ids.is_none();
            let template = is_alike.then(|| templates.get(version, qos, retain));
            let template = template.flatten().cloned();
            self.write_live(target, qos, retain, templates, template);
            return true;
        }
        let item = Outgoing {
            body: Body::Live(publication.clone()),
            qos,
            retain,
            ids: target.ids.clone(),
        };
        if is_free && pending >= OUT_MAX {
            // The buffer filled up within this turn: write it to the socket first.
            self.flush_connection(slot);
        }
        let room = &self.room;
        let charge = (templates.charge).get_or_insert_with(|| room.charge(&publication.message));
        let charge = charge.clone();
        self.offer_charged(slot, item, charge)
    }

    /// Writes a message that does not have to wait for earlier ones.
    fn write_live(
        &mut self,
        target: &Target,
        qos: Qos,
        retain: bool,
        templates: &Templates<'_>,
        template: Option<Rc<PublishTemplate>>,
    ) {
        let (slot, message, expiry) = (target.slot, templates.message, templates.expiry);
        self.lend_buffer(slot);
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        let version = connection.version;
        let Some(session) = connection.session() else {
            return;
        };
        let max = session.client_packet_max as usize;
        let seq = session.next_seq;
        let id = match qos {
            Qos::AtMostOnce => None,
            _ => PacketId::new(packet_id(seq)),
        };
        let written = match &template {
            Some(template) if template.len() > max => Err(Unsent::Oversize),
            Some(template) => {
                write_template(connection, template, false, id);
                Ok(())
            }
            None => {
                let ids = target.ids.as_deref().unwrap_or_default();
                let head = head(message, version, qos, retain, expiry, ids);
                write_publish(connection, head, message, false, id, max)
            }
        };
        if written.is_ok() {
            let _ = connection.number_deliveries(qos, 1); // It returns `id`.
            if self.metrics.sent(qos) {
                self.time_delivery(message);
            }
            if templates.is_broadcast {
                self.mark_broadcast(slot, qos);
            } else {
                self.mark_dirty(slot);
            }
            if self.is_tracing {
                self.trace_delivery(slot, message, (qos, retain, false), id);
            }
        } else {
            self.oversize(slot, message, qos);
        }
    }
}
