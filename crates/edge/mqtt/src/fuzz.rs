//! Properties that must hold for any input: entry points of the fuzz targets.

use bifrust_model::{Topic, TopicFilter};
use bifrust_transport as transport;

use crate::subscriptions;

/// Checks the bytes of a WebSocket client, including the handshake. The first byte determines how
/// the rest is split into reads.
pub fn check_websocket(bytes: &[u8]) {
    transport::fuzz::check_websocket(bytes);
}

/// The same for the frames after a valid handshake.
pub fn check_websocket_frames(bytes: &[u8]) {
    let Some((cut, frames)) = bytes.split_first() else {
        return;
    };
    transport::fuzz::check_websocket(&[&[*cut], HANDSHAKE, frames].concat());
}

const HANDSHAKE: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\n\
    Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// Checks a PROXY protocol header, version 1.
pub fn check_proxy_v1(bytes: &[u8]) {
    transport::fuzz::check_proxy(&[b"PROXY ", bytes].concat());
}

/// Checks a PROXY protocol header, version 2.
pub fn check_proxy_v2(bytes: &[u8]) {
    transport::fuzz::check_proxy(&[b"\r\n\r\n\0\r\nQUIT\n", bytes].concat());
}

/// Checks a client certificate.
pub fn check_certificate(der: &[u8]) {
    transport::fuzz::check_certificate(der);
}

/// The indexes of the filters that match the topic in a shard. Each filter needs a wildcard.
pub fn matching(filters: &[TopicFilter], topic: &Topic) -> Vec<usize> {
    subscriptions::matching(filters, topic.as_str())
}
