//! Checks for property tests and the fuzzer, which must hold for any input.

use bytes::{Bytes, BytesMut};

use crate::{
    DecodeError, ForwardProperties, Packet, PublishHead, Version, decode, decode_connect,
    decode_owned, decode_publish, encode, encode_publish, peek, validate_forward,
};

/// Reads packets from a stream like a connection. Each one is decoded or refused.
pub fn check_stream(version: Version, mut bytes: &[u8]) {
    while let Ok(Some(frame)) = peek(bytes) {
        let Some(body) = bytes.get(frame.header_len..frame.total_len()) else {
            return;
        };
        check_packet(version, frame.first, body);
        bytes = &bytes[frame.total_len()..];
    }
}

/// All ways of decoding give the same result. A decoded packet can be encoded, and decodes to the
/// same packet again.
pub fn check_packet(version: Version, first: u8, body: &[u8]) {
    let copied = decode(version, first, body);
    let shared = decode_owned(version, first, Bytes::copy_from_slice(body));
    assert_eq!(copied, shared);
    if first >> 4 == crate::PacketType::Publish as u8 {
        let own = match &copied {
            Ok(Packet::Publish(publish)) => Some(publish.topic.clone()),
            _ => None,
        };
        for known in [None, own, Some("a".into())] {
            let decoded = decode_publish(version, first, body, known.as_ref());
            assert_eq!(decoded.map(Packet::Publish), copied);
        }
    }
    let _ = decode_connect(first, body); // no panic
    let Ok(packet) = copied else { return };
    let mut out = BytesMut::new();
    encode(&packet, version, &mut out).expect("what was decoded can be encoded");
    let spoken = match &packet {
        Packet::Connect(connect) => connect.version,
        _ => version,
    };
    if let Packet::Publish(publish) = &packet {
        check_forward(&publish.properties.forward);
        if publish.properties.topic_alias.is_none() {
            let head = PublishHead {
                forward: &publish.properties.forward,
                message_expiry: publish.properties.message_expiry,
                subscription_ids: &publish.properties.subscription_ids,
                ..PublishHead::new(version, publish.qos, publish.retain, &publish.topic)
            };
            let mut direct = BytesMut::new();
            let id = publish.packet_id;
            encode_publish(&head, publish.dup, id, &publish.payload, &mut direct)
                .expect("what was decoded can be sent on");
            assert_eq!(direct, out);
        }
    }
    assert_eq!(decoded(spoken, &out), Ok(packet));
}

/// Encoded properties, as stored and forwarded, are either valid up to the end or refused.
pub fn check_forward(body: &[u8]) {
    let properties = ForwardProperties::new(body).count();
    if validate_forward(body).is_ok() {
        assert_eq!(properties == 0, body.is_empty());
    }
}

/// Decodes exactly one packet, including its fixed header.
fn decoded(version: Version, bytes: &[u8]) -> Result<Packet, DecodeError> {
    let frame = peek(bytes)?.expect("a whole frame was encoded");
    assert_eq!(frame.total_len(), bytes.len(), "one packet, nothing else");
    decode(version, frame.first, &bytes[frame.header_len..])
}
