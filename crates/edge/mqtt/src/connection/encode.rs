//! Encodes a PUBLISH into a connection's buffer.

use std::rc::Rc;

use bifrust_model::{Message, Qos};
use bifrust_mqtt_codec::origin::split;
use bifrust_mqtt_codec::{PacketId, PublishHead, PublishTemplate, Version, encode_publish};
use bytes::BytesMut;

use super::Connection;
use crate::convert::codec_qos;
use crate::origin;
use crate::session::Session;

/// Payloads above this size in bytes are not copied into the socket's buffer.
pub(crate) const COPY_MAX: usize = 8 << 10;

/// Why a message was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsent {
    Expired,
    Oversize,
    Withheld,
}

#[cold]
pub(crate) fn template(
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

pub(crate) fn head<'a>(
    message: &'a Message,
    version: Version,
    qos: Qos,
    retain: bool,
    expiry: Option<u32>,
    ids: &'a [u32],
) -> PublishHead<'a> {
    PublishHead {
        forward: split(&message.properties).1,
        message_expiry: expiry,
        subscription_ids: ids,
        ..PublishHead::new(version, codec_qos(qos), retain, message.topic.as_str())
    }
}

pub(crate) fn write_template(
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

/// Writes a PUBLISH, with the message's origin if a subscription asks for it.
#[inline]
pub(crate) fn write_publish(
    connection: &mut Connection,
    session: &mut Session,
    head: PublishHead<'_>,
    message: &Message,
    dup: bool,
    id: Option<PacketId>,
) -> Result<(), Unsent> {
    if !head.subscription_ids.iter().any(|id| origin::asks(*id)) {
        return write_by_alias(connection, session, head, message, dup, id);
    }
    let ids = head.subscription_ids.iter();
    let ids: Vec<u32> = ids.filter_map(|id| origin::identifier(*id)).collect();
    let head = PublishHead {
        forward: &origin::properties(message, session.records_origin),
        subscription_ids: &ids,
        ..head
    };
    write_by_alias(connection, session, head, message, dup, id)
}

/// Writes a PUBLISH, with a topic alias if the client accepts one (3.3.2.3.4).
fn write_by_alias(
    connection: &mut Connection,
    session: &mut Session,
    head: PublishHead<'_>,
    message: &Message,
    dup: bool,
    id: Option<PacketId>,
) -> Result<(), Unsent> {
    let max = session.client_packet_max as usize;
    let known = session.known_topics();
    let Some((alias, is_known)) = known.and_then(|known| known.alias(&message.topic)) else {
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
    if let Some(known) = session.known_topics() {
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
