//! Sends messages to a client: directly into its buffer while there is room, otherwise through its session's queue.

mod balance;
mod deferral;
mod held;
mod ids;
mod loans;
mod member;
mod outflow;
mod pacing;
mod persistent;
mod queue;
mod recheck;
pub(super) mod retained;
pub(crate) mod templates;
mod write;

use std::rc::Rc;
use std::sync::Arc;

use bifrust_dist::Publication;
use bifrust_model::Qos;
use bifrust_mqtt_codec::{PublishHead, PublishTemplate, encode_publish};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;

use super::{Client, Connected};
use crate::connection::encode::{Unsent, head, write_publish, write_template};
use crate::connection::receiver::delivered_qos;
use crate::context::scheduler::DELIVERY_WORK;
use crate::convert::codec_qos;
use crate::session::queue::{Body, Outgoing};
use crate::subscriptions::Target;
use templates::Templates;
use write::packet_id_of;

impl Client<'_, Connected> {
    /// Delivers a message, unless the client's ACL or No Local forbids that.
    #[inline]
    pub(crate) fn deliver_if_wanted(
        &mut self,
        publication: &Arc<Publication>,
        target: &Target,
        templates: &mut Templates<'_>,
    ) {
        let message = &publication.message;
        if self.withholds(message) {
            return;
        }
        match &target.copies {
            Some(copies) => self.deliver_copies(publication, copies, templates),
            None => self.deliver_unless_own(publication, target, templates),
        }
    }

    #[cold]
    fn deliver_copies(
        &mut self,
        publication: &Arc<Publication>,
        copies: &[Target],
        templates: &mut Templates<'_>,
    ) {
        self.cx.work += DELIVERY_WORK * copies.len() as u64;
        self.charge_copies(copies.len() - 1, &publication.message);
        for copy in copies {
            self.deliver_unless_own(publication, copy, templates);
        }
    }

    #[inline]
    fn deliver_unless_own(
        &mut self,
        publication: &Arc<Publication>,
        target: &Target,
        templates: &mut Templates<'_>,
    ) {
        let message = &publication.message;
        if target.has_no_local
            && !planted(Fault::NoLocalIgnored)
            && self.state.client.client == message.publisher
        {
            if let Some(own) = &target.own {
                self.deliver_to(publication, own, templates);
            }
            return;
        }
        self.deliver_to(publication, target, templates);
    }

    /// Whether `count` packets of at most `len` bytes can go straight into the buffer, as they are for every receiver: no
    /// rule may withhold one, they need no alias, identifiers or events, and they overtake nothing.
    #[inline]
    pub(crate) fn takes_at_once(
        &mut self,
        target: &Target,
        qos: Qos,
        count: usize,
        len: usize,
    ) -> bool {
        self.connection.has_room()
            && !target.has_no_local
            && !self.state.has_acl
            && !self.state.has_delivery_events
            && self.state.gets_common_packet(target)
            && len <= self.state.client_packet_max as usize
            && self.state.is_free_for(qos, count)
    }

    /// Writes a message without RETAIN and properties to a client that [takes it at once](Self::takes_at_once).
    #[inline]
    pub(crate) fn write_plain(&mut self, topic: &str, qos: Qos, payload: &[u8]) {
        self.lend_buffer();
        let head = PublishHead::new(self.connection.version, codec_qos(qos), false, topic);
        let id = self.number_deliveries(qos, 1).next();
        encode_publish(&head, false, id, payload, &mut self.connection.out.tail)
            .expect("the topic is valid, and the packet is small");
        self.cx.metrics.sent(qos);
        self.mark_dirty();
    }

    fn deliver_to(
        &mut self,
        publication: &Arc<Publication>,
        target: &Target,
        templates: &mut Templates<'_>,
    ) {
        let is_taken = self.write_or_queue(publication, target, templates);
        if publication.message.retain && is_taken {
            self.note_live(&publication.message);
        }
    }

    /// Returns false if the session has no room for the message.
    fn write_or_queue(
        &mut self,
        publication: &Arc<Publication>,
        target: &Target,
        templates: &mut Templates<'_>,
    ) -> bool {
        let version = self.connection.version;
        let message = &publication.message;
        let qos = delivered_qos(message.qos, target);
        let retain =
            message.retain && (target.retain_as_published || planted(Fault::RetainPassedOn));
        if self.state.is_free_for(qos, 1)
            && (self.connection.has_room() || self.makes_room(qos))
            && self.has_memory_for(message)
        {
            let is_alike = self.state.gets_common_packet(target);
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
        let (queues, tenant) = (&mut self.cx.memory.queues, publication.tenant.number);
        let charge = (templates.charge).get_or_insert_with(|| queues.room(tenant).charge(message));
        let charge = charge.clone();
        self.offer_charged(item, charge)
    }

    /// Writes a buffer that has filled up within this turn. Returns whether a message can follow at once.
    #[cold]
    fn makes_room(&mut self, qos: Qos) -> bool {
        self.flush_connection();
        self.connection.has_room() && self.state.is_free_for(qos, 1)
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
        let (message, expiry) = (templates.message, templates.expiry);
        self.lend_buffer();
        let version = self.connection.version;
        let max = self.state.client_packet_max as usize;
        let seq = self.state.next_seq;
        let id = packet_id_of(qos, seq);
        let written = match &template {
            Some(template) if template.len() > max => Err(Unsent::Oversize),
            Some(template) => {
                write_template(self.connection, template, false, id);
                Ok(())
            }
            None => {
                let ids = target.ids.as_deref().unwrap_or_default();
                let head = head(message, version, qos, retain, expiry, ids);
                write_publish(self.connection, self.state, head, message, false, id)
            }
        };
        if written.is_ok() {
            let _ = self.number_deliveries(qos, 1); // It returns `id`.
            self.note_if_large(message);
            if self.cx.metrics.sent(qos) {
                self.cx.time_delivery(self.id, self.state, message, id);
            }
            if templates.is_broadcast {
                self.mark_broadcast(qos);
            } else {
                self.mark_dirty();
            }
            if self.cx.observers.is_tracing() || self.state.has_delivery_events {
                self.observe_delivery(message, (qos, retain, false), id);
            }
        } else {
            self.oversize(message, qos);
        }
    }
}
