//! Reads what can still be used of an invalid packet.

use bifrust_mqtt_codec::{Ack, Frame, PacketId, PacketType, Publish, Qos, ReasonCode};
use bytes::Bytes;

/// Enough of an invalid PUBLISH to acknowledge it, with its body as the payload. Otherwise it would come again for ever.
pub(super) fn salvage(frame: Frame, body: Bytes) -> Option<Publish> {
    let qos = Qos::from_u8(frame.first >> 1 & 3)
        .filter(|_| frame.packet_type() == Some(PacketType::Publish))?;
    let (len, rest) = body.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
    let packet_id = match qos {
        Qos::AtMostOnce => None,
        _ => Some(PacketId::new(u16::from_be_bytes(*rest.first_chunk()?))?),
    };
    let topic = String::from_utf8_lossy(topic).into_owned().into();
    Some(Publish {
        dup: false,
        qos,
        retain: false,
        topic,
        packet_id,
        payload: body,
        properties: Default::default(),
    })
}

/// A PUBACK with an error code that MQTT does not allow there. Mosquitto sends 0x95 for its `message_size_limit`.
pub(super) fn salvage_puback(body: &[u8]) -> Option<Ack> {
    let [high, low, reason] = *body.first_chunk()?;
    let reason = Some(ReasonCode(reason)).filter(|it| it.is_error())?;
    Some(Ack::with_reason(
        PacketId::new(u16::from_be_bytes([high, low]))?,
        reason,
    ))
}
