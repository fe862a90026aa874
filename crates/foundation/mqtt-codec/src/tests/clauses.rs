//! An invalid packet for each rule of the standard, ordered by clause.

mod connection;
mod message;
mod subscription;

use super::{decoded, packet};
use crate::DecodeError as E;
use crate::{DecodeError, PacketType, ReasonCode, Version, decode, decode_connect, peek};
use Version::{V5, V31, V311};

const MALFORMED: ReasonCode = ReasonCode::MALFORMED_PACKET;
const PROTOCOL: ReasonCode = ReasonCode::PROTOCOL_ERROR;

#[track_caller]
fn refused(clause: &str, version: Version, bytes: &[u8], error: DecodeError, reason: ReasonCode) {
    assert_eq!(decoded(version, bytes), Err(error), "{clause}");
    assert_eq!(error.reason(), reason, "{clause}");
}

#[track_caller]
fn accepted(version: Version, bytes: &[u8]) {
    decoded(version, bytes).expect("valid");
}

/// A v5 CONNECT with the given flags, properties and payload.
fn connect5(flags: u8, properties: &[u8], payload: &[u8]) -> Vec<u8> {
    let head = [
        0,
        4,
        b'M',
        b'Q',
        b'T',
        b'T',
        5,
        flags,
        0,
        60,
        properties.len() as u8,
    ];
    packet(0x10, &[&head, properties, payload].concat())
}

fn connect4(flags: u8, payload: &[u8]) -> Vec<u8> {
    packet(
        0x10,
        &[&[0, 4, b'M', b'Q', b'T', b'T', 4, flags, 0, 60], payload].concat(),
    )
}

/// A v5 QoS 0 PUBLISH to `t` with the given properties.
fn publish5(properties: &[u8]) -> Vec<u8> {
    packet(
        0x30,
        &[&[0, 1, b't', properties.len() as u8], properties].concat(),
    )
}

#[test]
fn flags_that_3_1_does_not_use_are_ignored() {
    let connect = b"\x10\x0f\0\x06MQIsdp\x03\x02\0\x3c\0\x01c";
    // Flags of the fixed header that are not allowed for the packet type.
    let cases: [(&[u8], &[u8]); 7] = [
        (&[0x82, 6, 0, 1, 0, 1, b'a', 1], &[0x83, 0x8A, 0x8B]),
        (&[0xA2, 5, 0, 1, 0, 1, b'a'], &[0xA3, 0xAA, 0xAB]),
        (&[0x62, 2, 0, 1], &[0x63, 0x6A, 0x6B]),
        (connect, &[0x11, 0x12, 0x18, 0x1F]),
        (&[0x40, 2, 0, 1], &[0x42, 0x4A]),
        (&[0xC0, 0], &[0xC1, 0xCF]),
        (&[0x30, 4, 0, 1, b'a', b'x'], &[0x38]),
    ];
    for (packet, others) in cases {
        let of = |first: u8, version| decode(version, first, &packet[2..]);
        let meant = of(packet[0], V31);
        assert!(meant.is_ok(), "{packet:02x?}");
        for &first in others {
            assert_eq!(peek(&[first, 0]).map(|frame| frame.is_some()), Ok(true));
            assert_eq!(of(first, V31), meant, "3.1, 2.1: {first:#04x}");
            assert!(of(first, V311).is_err(), "MQTT-2.2.2-2: {first:#04x}");
            assert!(of(first, V5).is_err(), "MQTT-2.1.3-1: {first:#04x}");
        }
    }
    // These packet types have QoS 1 in 3.1 too.
    for first in [0x60, 0x64, 0x80, 0x88, 0xA0, 0xA6] {
        assert!(peek(&[first]).is_err(), "3.1, 3: {first:#04x}");
    }
}

#[test]
fn fixed_header() {
    let length = E::InvalidVarint {
        field: "remaining length",
    };
    assert_eq!(
        peek(&[0x30, 0xff, 0xff, 0xff, 0xff, 0x01]),
        Err(length),
        "1.5.5: five bytes"
    );
    assert_eq!(
        peek(&[0x30, 0xff, 0xff, 0xff, 0xff]),
        Err(length),
        "1.5.5: known early"
    );
    assert_eq!(
        [Version::V311, Version::V5]
            .map(|it| peek(&[0x30, 0x80, 0x00]).unwrap().unwrap().check_length(it)),
        [Ok(()), Err(length)],
        "MQTT-1.5.5-1: not minimal"
    );
    assert_eq!(peek(&[0x00]), Err(E::ReservedPacketType(0)), "2.1.2");
    assert_eq!(
        peek(&[0x36]),
        Err(E::QosThree {
            field: "PUBLISH QoS"
        }),
        "MQTT-3.3.1-4"
    );
    for version in [V311, V5] {
        let again = decode(version, 0x38, &[0, 1, b't', 0]);
        assert_eq!(again, Err(E::DupWithQos0), "MQTT-3.3.1-2");
    }
    for first in 0x10..=0xff_u8 {
        let Some(packet) = PacketType::of(first) else {
            continue;
        };
        if packet == PacketType::Publish || first & 0x0f == packet.flags() {
            continue;
        }
        let error = E::InvalidFlags {
            packet,
            flags: first & 0x0f,
        };
        for version in [V311, V5] {
            assert_eq!(decode(version, first, &[]), Err(error), "MQTT-2.1.3-1");
        }
        assert_eq!(error.reason(), MALFORMED);
    }
    assert_eq!(peek(&[]), Ok(None));
    assert_eq!(peek(&[0x30]), Ok(None));
    assert_eq!(peek(&[0x30, 0x80]), Ok(None));
}

#[test]
fn an_error_quotes_the_string_that_is_wrong() {
    let error = E::InvalidUtf8 { field: "it", at: 1 };
    let words = "it is not well-formed UTF-8";
    let described = error.describe(b"x\0\x03a\xe4\nrest");
    assert_eq!(described, format!(r"{words}: a\xe4\n"));
    let overrun = error.describe(b"x\0\x09bob\x01\xf4pass");
    assert_eq!(overrun, format!(r"{words}: bob\x01"));
    assert_eq!(error.describe(&[]), words);
    let long = [&[0, 1, 0][..], &[b'a'; 256]].concat();
    assert_eq!(error.describe(&long).len(), words.len() + 102);
}

#[test]
fn strings() {
    let field = "topic name";
    let publish = |topic: &[u8]| packet(0x30, &[&[0, topic.len() as u8], topic].concat());
    let ill_formed: [(&str, &[u8]); 6] = [
        ("MQTT-1.5.4-1: surrogate D800", &[0xed, 0xa0, 0x80]),
        ("MQTT-1.5.4-1: surrogate DFFF", &[0xed, 0xbf, 0xbf]),
        ("MQTT-1.5.4-1: overlong slash", &[0xc0, 0xaf]),
        ("MQTT-1.5.4-1: lone continuation", &[0x80]),
        ("MQTT-1.5.4-1: cut short", &[0xe2, 0x82]),
        ("MQTT-1.5.4-1: beyond U+10FFFF", &[0xf4, 0x90, 0x80, 0x80]),
    ];
    for (clause, topic) in ill_formed {
        refused(
            clause,
            V311,
            &publish(topic),
            E::InvalidUtf8 { field, at: 0 },
            MALFORMED,
        );
    }
    refused(
        "MQTT-1.5.4-2",
        V311,
        &publish(b"a\0b"),
        E::NulCharacter { field, at: 0 },
        MALFORMED,
    );
    // All other characters are allowed: control characters, non-characters, a byte-order mark
    // (MQTT-1.5.4-3), emoji.
    for topic in [
        "\u{1}",
        "\u{9f}",
        "\u{ffff}",
        "\u{feff}a",
        "🦀",
        "\u{10ffff}",
    ] {
        accepted(V311, &publish(topic.as_bytes()));
    }
    refused(
        "1.5.4",
        V311,
        &packet(0x30, &[0, 5, b'a']),
        E::Truncated { field },
        MALFORMED,
    );
    refused(
        "1.5.4",
        V311,
        &packet(0x30, &[0]),
        E::Truncated { field },
        MALFORMED,
    );
    let name = E::NulCharacter {
        field: "user property name",
        at: 5,
    };
    refused(
        "MQTT-1.5.4-2",
        V5,
        &publish5(&[0x26, 0, 1, 0, 0, 0]),
        name,
        MALFORMED,
    );
    let value = E::InvalidUtf8 {
        field: "user property value",
        at: 7,
    };
    refused(
        "MQTT-1.5.4-1",
        V5,
        &publish5(&[0x26, 0, 0, 0, 1, 0xff]),
        value,
        MALFORMED,
    );
}

#[test]
fn property_sections() {
    let packet_type = PacketType::Publish;
    let unknown = |id| E::PropertyNotAllowed {
        id,
        packet: packet_type,
    };
    refused("2.2.2.2", V5, &publish5(&[0x04]), unknown(4), MALFORMED);
    refused("2.2.2.2", V5, &publish5(&[0x7f]), unknown(0x7f), MALFORMED);
    refused(
        "2.2.2.2",
        V5,
        &publish5(&[0x80, 0x01]),
        unknown(128),
        MALFORMED,
    );
    let padded = E::InvalidVarint {
        field: "property identifier",
    };
    refused(
        "MQTT-1.5.5-1",
        V5,
        &publish5(&[0x81, 0x00, 1]),
        padded,
        MALFORMED,
    );
    // A value must not extend beyond the property section, even if the packet continues.
    let expiry = E::Truncated {
        field: "message expiry interval",
    };
    let beyond = packet(0x30, &[0, 1, b't', 2, 0x02, 0, 0, 0, 1]);
    refused("2.2.2", V5, &beyond, expiry, MALFORMED);
    let section = E::Truncated {
        field: "properties",
    };
    refused(
        "2.2.2.1",
        V5,
        &packet(0x30, &[0, 1, b't', 9, 1]),
        section,
        MALFORMED,
    );
    let length = E::Truncated {
        field: "property length",
    };
    refused(
        "MQTT-2.2.2-1",
        V5,
        &packet(0x30, &[0, 1, b't']),
        length,
        MALFORMED,
    );
}
