//! Delivers messages to the sessions of this shard: directly into the socket's buffer while there
//! is room, otherwise into the session's queue.

use std::rc::Rc;
use std::sync::Arc;

use bifrust_dist::Publication;
use bifrust_model::{Event, EventKind, Expiry, Message, Qos, Topic};
use bifrust_mqtt_codec::{
    PacketId, PublishHead, PublishTemplate, ReasonCode, Version, encode_publish,
};
use bytes::BytesMut;
use smallvec::SmallVec;

use super::Shard;
use super::receiver::delivered_qos;
use super::turns::DELIVERY_WORK;
use crate::connection::{Connection, Ending, codec_qos};
use crate::fault::{Fault, planted};
use crate::mailbox::Seat;
use crate::metrics::Drop;
use crate::session::charge::Charge;
use crate::session::queue::{Body, Offered, Outgoing};
use crate::session::window::packet_id;
use crate::subscriptions::{LocalMatch, Target};

/// Maximum bytes in a socket's buffer; above it, messages are queued.
pub(crate) const OUT_MAX: usize = 64 << 10;

/// Payloads above this size in bytes are not copied into the socket's buffer.
pub(crate) const COPY_MAX: usize = 8 << 10;

const QUEUE_FULL: &str = "the session's queue is full";
const OLDEST_REMOVED: &str = "the session's queue is full and removed its oldest QoS 0 message";

/// Why a message was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsent {
    Expired,
    Oversize,
    Withheld,
}

/// Caches the encoded message for receivers with equal options. Unused for a single receiver.
pub(super) struct Templates<'a> {
    message: &'a Message,
    expiry: Option<u32>,
    /// By version, QoS and RETAIN; `None` for a single receiver.
    made: Option<[Option<Rc<PublishTemplate>>; 12]>,
    /// Whether the copies wait for the shard's next pass of broadcasts.
    is_broadcast: bool,
    /// The memory of the message in the shard's queues, once it is queued.
    charge: Option<Charge>,
}

impl<'a> Templates<'a> {
    pub(super) fn new(
        message: &'a Message,
        expiry: Option<u32>,
        receivers: usize,
        is_broadcast: bool,
    ) -> Self {
        Self {
            message,
            expiry,
            made: (receivers > 1).then(Default::default),
            is_broadcast,
            charge: None,
        }
    }

    #[inline]
    fn get(&mut self, version: Version, qos: Qos, retain: bool) -> Option<&Rc<PublishTemplate>> {
        let is_v5 = version == Version::V5;
        let at = usize::from(is_v5) * 6 + usize::from(qos.level()) * 2 + usize::from(retain);
        let made = &mut self.made.as_mut()?[at];
        if made.is_none() {
            *made = template(self.message, version, qos, retain, self.expiry);
        }
        made.as_ref()
    }
}

#[cold]
fn template(
    message: &Message,
    version: Version,
    qos: Qos,
    retain: bool,
    expiry: Option<u32>,
) -> Option<Rc<PublishTemplate>> {
    let head = head(message, version, qos, retain, expiry, &[]);
    let template = PublishTemplate::from_head(&head, &message.payload);
    template.ok().map(Rc::new)
}

pub(super) fn head<'a>(
    message: &'a Message,
    version: Version,
    qos: Qos,
    retain: bool,
    expiry: Option<u32>,
    ids: &'a [u32],
) -> PublishHead<'a> {
    PublishHead {
        forward: &message.properties,
        message_expiry: expiry,
        subscription_ids: ids,
        ..PublishHead::new(version, codec_qos(qos), retain, message.topic.as_str())
    }
}

impl Shard {
    /// Delivers a publication to its matching sessions.
    pub(crate) fn deliver_live(&mut self, publication: &Arc<Publication>, local: &Arc<LocalMatch>) {
        if self.repeats.is_repeated(publication, ()) {
            return;
        }
        let message = &publication.message;
        let Ok(expiry) = self.left_of(message) else {
            (self.metrics).dropped_several(Drop::Expired, local.targets.len());
            return;
        };
        self.work += DELIVERY_WORK * local.targets.len() as u64;
        if self.tallies.has_limits()
            && let Some(first) = local.targets.first()
        {
            self.charge_copies(first.slot, local.targets.len(), message);
        }
        let is_broadcast = self.begin_broadcast(message, local.targets.len());
        if is_broadcast && self.join_series(publication, local) {
            return;
        }
        self.copy_series();
        let mut templates = Templates::new(message, expiry, local.targets.len(), is_broadcast);
        for target in &local.targets {
            self.deliver_if_wanted(publication, target, &mut templates);
        }
    }

    /// Delivers to one session, unless its ACL or No Local forbids that.
    #[inline]
    pub(super) fn deliver_if_wanted(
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

    /// Adds a message to the session's queue, within the limits of the session and the shard.
    /// Returns false if there is no room.
    pub(crate) fn offer(&mut self, slot: u32, item: Outgoing) -> bool {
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
    pub(crate) fn send_or_offer(&mut self, slot: u32, item: Outgoing) {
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

    fn send(&mut self, slot: u32, seq: u64, item: Outgoing) {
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

    /// Writes a message that has waited and may have expired meanwhile.
    #[expect(clippy::too_many_arguments, reason = "what a PUBLISH is made of")]
    pub(crate) fn write_stored(
        &mut self,
        slot: u32,
        message: &Message,
        qos: Qos,
        retain: bool,
        ids: &[u32],
        dup: bool,
        id: Option<PacketId>,
    ) -> Result<(), Unsent> {
        let expiry = match self.left_of(message) {
            Ok(expiry) => expiry,
            // MQTT-4.3.3-7: a message that may have been sent already must be completed, even if
            // expired.
            Err(_) if dup => Some(0),
            Err(unsent) => {
                self.metrics.dropped(Drop::Expired);
                self.record_expired(slot, message);
                return Err(unsent);
            }
        };
        self.write_now(slot, message, qos, retain, expiry, ids, dup, id)
    }

    /// Writes a message that has not expired.
    #[expect(clippy::too_many_arguments, reason = "what a PUBLISH is made of")]
    pub(super) fn write_now(
        &mut self,
        slot: u32,
        message: &Message,
        qos: Qos,
        retain: bool,
        expiry: Option<u32>,
        ids: &[u32],
        dup: bool,
        id: Option<PacketId>,
    ) -> Result<(), Unsent> {
        if self.withholds(slot, message) {
            return Err(Unsent::Withheld);
        }
        self.lend_buffer(slot);
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return Err(Unsent::Expired);
        };
        let version = connection.version;
        let max = connection
            .session()
            .map_or(usize::MAX, |session| session.client_packet_max as usize);
        let head = head(message, version, qos, retain, expiry, ids);
        let written = write_publish(connection, head, message, dup, id, max);
        match written {
            Ok(()) => {
                connection.untallied = connection.untallied.wrapping_add(1);
                if self.metrics.sent(qos) {
                    self.time_delivery(message);
                }
                self.mark_dirty(slot);
                if self.is_tracing {
                    self.trace_delivery(slot, message, (qos, retain, dup), id);
                }
            }
            Err(_) => self.oversize(slot, message, qos),
        }
        written
    }

    /// The remaining message expiry interval in seconds.
    pub(crate) fn left_of(&self, message: &Message) -> Result<Option<u32>, Unsent> {
        if message.expiry_seconds.is_none() {
            return Ok(None);
        }
        match message.expiry(self.edge.services.clock.now_for(message.stamp)) {
            Expiry::Never => Ok(None),
            _ if planted(Fault::ExpiryStands) => Ok(message.expiry_seconds),
            Expiry::Left(seconds) => Ok(Some(seconds)),
            Expiry::Expired => Err(Unsent::Expired),
        }
    }

    /// MQTT-3.1.2-24, -25: a message that is too large is not sent, and counts as delivered.
    fn oversize(&mut self, slot: u32, message: &Message, qos: Qos) {
        self.metrics.dropped(Drop::Oversize);
        let Some(seat) = self.seat(slot) else {
            return;
        };
        self.emit(seat, EventKind::OversizePacketDropped, |event| {
            event.topic(&message.topic).detail(format!(
                "a QoS {} message is larger than the client accepts",
                qos.level()
            ))
        });
    }

    /// Gives the connection a buffer for outgoing packets, if it has none.
    pub(crate) fn lend_buffer(&mut self, slot: u32) {
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        if connection.out.tail.capacity() == 0 {
            connection.out.tail = self.buffers.pop().unwrap_or_default();
        }
    }
}

fn write_template(
    connection: &mut Connection,
    template: &PublishTemplate,
    dup: bool,
    id: Option<PacketId>,
) {
    if template.payload().len() <= COPY_MAX {
        template.write(dup, id, &mut connection.out.tail);
    } else {
        template.head(dup, id, &mut connection.out.tail);
        connection.out.push(template.payload().clone());
    }
}

/// Writes a PUBLISH, with a topic alias if the client accepts one (3.3.2.3.4).
fn write_publish(
    connection: &mut Connection,
    head: PublishHead<'_>,
    message: &Message,
    dup: bool,
    id: Option<PacketId>,
    max: usize,
) -> Result<(), Unsent> {
    let known = |connection: &mut Connection| {
        let session = connection.session()?;
        session.known_topics()?.alias(&message.topic)
    };
    let Some((alias, is_known)) = known(connection) else {
        return write_head(connection, &head, message, dup, id, max);
    };
    let by_alias = PublishHead {
        topic: if is_known { "" } else { head.topic },
        topic_alias: Some(alias),
        ..head
    };
    let written = write_head(connection, &by_alias, message, dup, id, max);
    if is_known {
        return written;
    }
    if written.is_err() {
        // The packet may be too large only because of the alias.
        return write_head(connection, &head, message, dup, id, max);
    }
    if let Some(session) = connection.session()
        && let Some(known) = session.known_topics()
    {
        known.learn(alias, &message.topic);
    }
    Ok(())
}

fn write_head(
    connection: &mut Connection,
    head: &PublishHead<'_>,
    message: &Message,
    dup: bool,
    id: Option<PacketId>,
    max: usize,
) -> Result<(), Unsent> {
    if message.payload.len() > COPY_MAX {
        let template =
            PublishTemplate::from_head(head, &message.payload).map_err(|_| Unsent::Oversize)?;
        if template.len() > max {
            return Err(Unsent::Oversize);
        }
        write_template(connection, &template, dup, id);
        return Ok(());
    }
    let out: &mut BytesMut = &mut connection.out.tail;
    let start = out.len();
    encode_publish(head, dup, id, &message.payload, out).map_err(|_| Unsent::Oversize)?;
    if out.len() - start > max {
        out.truncate(start);
        return Err(Unsent::Oversize);
    }
    Ok(())
}

/// The event for a message that is not delivered to a receiver.
pub(crate) fn dropped_kind(qos: Qos) -> EventKind {
    match qos {
        Qos::AtMostOnce => EventKind::Qos0Dropped,
        Qos::AtLeastOnce => EventKind::Qos1Dropped,
        Qos::ExactlyOnce => EventKind::Qos2Dropped,
    }
}
