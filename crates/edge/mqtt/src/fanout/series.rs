//! Keeps consecutive broadcasts with the same receivers until their pass, and then copies all of them to one receiver
//! after the other.
//!
//! Copying each message as it arrives would visit every receiver once per message, and would fill a buffer for each. A series
//! checks a receiver once, and writes its bytes while they are in the processor's cache.
//!
//! Clients must not notice the delay. So [`Fanout::client`] copies the series before it hands out a possible receiver.

use std::sync::Arc;

use bifrust_dist::Publication;
use bifrust_model::Qos;
use bifrust_mqtt_codec::{PacketId, PublishTemplate, Version};
use bytes::BytesMut;

use super::Fanout;
use crate::client::deliver::templates::Templates;
use crate::client::{Client, Connected};
use crate::connection::Phase;
use crate::connection::encode::{COPY_MAX, head};
use crate::connection::receiver::delivered_qos;
use crate::subscriptions::{LocalMatch, Target};

/// Maximum number of messages in a series. It bounds the time for which the copies occupy the shard.
const MESSAGES_MAX: usize = 32;

/// Maximum bytes of the messages in a series.
const BYTES_MAX: usize = COPY_MAX;

/// A receiver gets a series before it can acknowledge any of it. So there is none unless a session's queue holds this many
/// series. By their bytes, the smallest queue does.
const PER_QUEUE_MIN: usize = 8;

/// Messages of one QoS, without RETAIN and expiry.
pub(crate) struct Series {
    receivers: Arc<LocalMatch>,
    publications: Vec<Arc<Publication>>,
    bytes: usize,
}

/// By whether the receiver speaks MQTT 5, and by its QoS.
type Encodings = [[Option<Encoded>; 3]; 2];

/// A series as packets, which differ between receivers only in their identifiers.
#[derive(Default)]
struct Encoded {
    packets: BytesMut,
    /// The positions of the packet identifiers; none at QoS 0.
    ids_at: Vec<usize>,
    /// Bytes of the longest packet.
    longest: usize,
}

impl Encoded {
    #[cold]
    fn new(publications: &[Arc<Publication>], version: Version, qos: Qos) -> Self {
        let mut encoded = Self::default();
        for publication in publications {
            let message = &publication.message;
            let head = head(message, version, qos, false, None, &[]);
            let Ok(template) = PublishTemplate::from_head(&head, &message.payload) else {
                encoded.longest = usize::MAX; // No receiver takes it at once.
                break;
            };
            let id_at = (template.packet_id_at()).map(|at| encoded.packets.len() + at);
            encoded.ids_at.extend(id_at);
            template.write(false, id_at.and(PacketId::new(1)), &mut encoded.packets);
            encoded.longest = encoded.longest.max(template.len());
        }
        encoded
    }
}

impl Fanout<'_> {
    /// Adds a broadcast to the series, or begins a new series with it. Returns false if the message has to be copied now.
    pub(super) fn join_series(
        &mut self,
        publication: &Arc<Publication>,
        receivers: &Arc<LocalMatch>,
    ) -> bool {
        let message = &publication.message;
        let (bytes, settings) = (message.weight(), publication.tenant.settings.load());
        if !self.cx.has_fast_paths
            || message.retain
            || message.expiry_seconds.is_some()
            || bytes > BYTES_MAX
            || (settings.memory_queue_messages() as usize) < PER_QUEUE_MIN * MESSAGES_MAX
        {
            return false;
        }
        if let Some(series) = &mut self.transit.series
            && Arc::ptr_eq(&series.receivers, receivers)
            && series.publications[0].message.qos == message.qos
            && series.publications.len() < MESSAGES_MAX
            && series.bytes + bytes <= BYTES_MAX
        {
            series.bytes += bytes;
            series.publications.push(publication.clone());
            return true;
        }
        self.copy_series();
        self.transit.series = Some(Series {
            receivers: receivers.clone(),
            publications: vec![publication.clone()],
            bytes,
        });
        true
    }

    /// Copies the series, if there is one, to the buffers or queues of its receivers.
    pub(super) fn copy_series(&mut self) {
        if let Some(series) = self.transit.series.take() {
            // A panic here would lose the messages of other clients, so it must not count as the reader's.
            let reading = self.cx.reads.current.take();
            self.deliver_series(&series, false);
            self.cx.reads.current = reading;
        }
    }

    /// With `is_pass`, each receiver's socket is written at once.
    pub(super) fn deliver_series(&mut self, series: &Series, is_pass: bool) {
        let (publications, targets) = (&series.publications, &series.receivers.targets);
        let mut templates: Vec<_> = (publications.iter())
            .map(|it| Templates::new(&it.message, None, targets.len(), true))
            .collect();
        let mut encodings = Encodings::default();
        for target in targets {
            let Some(mut client) = self.in_flow_at::<Phase>(target.slot) else {
                continue;
            };
            if let Some(mut client) = client.in_phase::<Connected>()
                && !write_series(&mut client, publications, target, &mut encodings)
            {
                for (publication, templates) in publications.iter().zip(&mut templates) {
                    client.deliver_if_wanted(publication, target, templates);
                }
            }
            if is_pass {
                client.flush_broadcast();
            }
        }
    }

    /// Copies the series if the connection in this slot may be one of its receivers.
    #[cold]
    pub(super) fn copy_series_before(&mut self, slot: u32) {
        let session = self.connections.at(slot).and_then(|it| it.phase.session());
        if session.is_some_and(|session| !session.subscriptions.is_empty()) {
            self.copy_series();
        }
    }
}

/// Writes all messages to a receiver's buffer. Returns false, and writes none, if the receiver needs a closer look.
fn write_series(
    client: &mut Client<'_, Connected>,
    publications: &[Arc<Publication>],
    target: &Target,
    encodings: &mut Encodings,
) -> bool {
    let (version, count) = (client.connection.version, publications.len());
    let qos = delivered_qos(publications[0].message.qos, target);
    let encoded = encodings[usize::from(version == Version::V5)][usize::from(qos.level())]
        .get_or_insert_with(|| Encoded::new(publications, version, qos));
    if client.cx.observers.is_tracing()
        || !client.takes_at_once(target, qos, count, encoded.longest)
    {
        return false;
    }
    client.lend_buffer();
    let ids = client.number_deliveries(qos, count);
    for (at, id) in encoded.ids_at.iter().zip(ids) {
        encoded.packets[*at..at + 2].copy_from_slice(&id.get().to_be_bytes());
    }
    client
        .connection
        .out
        .tail
        .extend_from_slice(&encoded.packets);
    if let Some(timed) = client.cx.metrics.sent_several(qos, count) {
        let id_at =
            |at: &usize| u16::from_be_bytes([encoded.packets[*at], encoded.packets[at + 1]]);
        let id = encoded.ids_at.get(timed).map(id_at).and_then(PacketId::new);
        let message = &publications[timed].message;
        (client.cx).time_delivery(client.id, client.state, message, id);
    }
    client.mark_broadcast(qos);
    true
}
