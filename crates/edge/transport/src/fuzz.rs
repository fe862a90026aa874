//! Properties that must hold for any received bytes: checks for the fuzz targets.

use std::net::{IpAddr, Ipv4Addr};

use bytes::BytesMut;

use crate::certificate;
use crate::config::{ListenerKind, TransportConfig};
use crate::proxy::{self, UNKNOWN, V1_START};
use crate::ws::{Fed, Ws};

/// Checks the PROXY header parser: an incomplete header waits for more bytes, and bytes after the
/// header do not matter.
pub fn check_proxy(bytes: &[u8]) {
    let parsed = proxy::parse(bytes);
    let Ok(Some(header)) = parsed else { return };
    let whole = &bytes[..header.len];
    assert_eq!(proxy::parse(whole), parsed);
    for len in 0..whole.len() {
        assert_eq!(proxy::parse(&whole[..len]), Ok(None), "{len}");
    }
    let Some(line) = whole.strip_prefix(V1_START) else {
        return;
    };
    if line.starts_with(UNKNOWN) {
        assert_eq!(header.source, None);
        return;
    }
    // Parse the line in a simple way, for comparison.
    let line = std::str::from_utf8(line).expect("it was read as text");
    let words: Vec<_> = line.trim_end_matches("\r\n").split(' ').collect();
    let source = match words[..] {
        ["TCP4", from, _, port, _] => (from.parse().map(IpAddr::V4), port),
        ["TCP6", from, _, port, _] => (from.parse().map(IpAddr::V6), port),
        _ => panic!("not a line: {line:?}"),
    };
    let ip = source.0.expect("an address of that family");
    let port: u16 = source.1.parse().expect("a port");
    assert_eq!(port.to_string(), source.1, "one way to write it");
    assert_eq!(header.source, Some((ip, port).into()));
}

/// Checks the certificate parser: names are text without U+0000, and no longer than the
/// certificate.
pub fn check_certificate(der: &[u8]) {
    let found = certificate::read(der);
    let single = [
        &found.common_name,
        &found.organization,
        &found.organizational_unit,
    ];
    let lists = [&found.emails, &found.dns_names, &found.uris];
    let names = single
        .into_iter()
        .flatten()
        .chain(lists.into_iter().flatten());
    let mut characters = 0;
    for name in names {
        assert!(!name.is_empty() && !name.contains('\0'), "{name:?}");
        characters += name.chars().count();
    }
    assert!(characters <= der.len());
}

/// The result of feeding bytes to a WebSocket.
#[derive(Debug, Default, PartialEq, Eq)]
struct Unframed {
    mqtt: Vec<u8>,
    answers: Vec<u8>,
    is_over: bool,
}

/// Checks that the same bytes give the same MQTT bytes and answers, however they are split into
/// reads. The first byte determines the split.
pub fn check_websocket(bytes: &[u8]) {
    let Some((cut, bytes)) = bytes.split_first() else {
        return;
    };
    let whole = unframed([bytes]);
    let pieces = unframed(bytes.chunks(usize::from(*cut % 32) + 1));
    assert_eq!(whole, pieces);
    // The output is never longer than the input; answers are the handshake, pongs and a close
    // frame.
    assert!(whole.mqtt.len() <= bytes.len());
    assert!(whole.answers.len() <= 2 * bytes.len() + 512);
}

fn unframed<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Unframed {
    let peer = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let mut config = TransportConfig::new(ListenerKind::Ws);
    config.proxies.has_forwarded_for = true;
    config.proxies.trusted = "127.0.0.0/8".parse().into_iter().collect();
    let mut ws = Ws::new();
    let mut found = Unframed::default();
    for piece in pieces {
        let mut decoded = BytesMut::new();
        found.is_over = !matches!(ws.feed(piece, &mut decoded, &config, peer), Fed::More(_));
        found.mqtt.extend_from_slice(&decoded);
        while !ws.output().is_empty() {
            found.answers.extend_from_slice(&ws.output().split());
        }
        if found.is_over {
            break;
        }
    }
    found
}
