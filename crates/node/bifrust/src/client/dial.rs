//! Connects to a broker and waits until it accepts the CONNECT.

use std::fmt;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bifrust_client_transport::Transport;
use bifrust_mqtt_codec::{Connack, Connect, Packet, ReasonCode, encode};
use bytes::BytesMut;
use parking_lot::Mutex;

use super::reader::Reader;
use super::{reason, sent, write};
use crate::endpoint::Route;

/// A connection whose CONNECT the broker accepted.
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    pub(super) transport: Option<Arc<Mutex<Transport>>>,
    pub(super) reader: Reader,
    pub(super) connack: Connack,
}

/// The broker answered CONNECT with a refusal.
#[derive(Debug)]
pub(super) struct Refused {
    pub(super) reason: ReasonCode,
    told: String,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the broker refused the connection: {}", self.told)
    }
}

/// Connects and waits for CONNACK.
pub(super) fn dial(route: &Route, connect: &Connect, within: Duration) -> anyhow::Result<Accepted> {
    let version = connect.version;
    let mut stream = open(route, within)?;
    stream.set_read_timeout(Some(within))?;
    let mut transport = route.transport()?;
    let mut early = BytesMut::new();
    establish(&mut stream, &mut transport, &mut early)?;
    let transport = (!transport.is_plain()).then(|| Arc::new(Mutex::new(transport)));
    let mut out = BytesMut::new();
    encode(
        &Packet::Connect(Box::new(connect.clone())),
        version,
        &mut out,
    )?;
    write(&mut stream, transport.as_deref(), &out)?;
    let mut reader = Reader {
        stream: stream.try_clone()?,
        transport: transport.clone(),
        version,
        buffer: early,
    };
    let name = route.authority();
    let unlike = || format!("{name} does not answer like an MQTT broker");
    let ended = || format!("{name} closed the connection instead of answering CONNECT");
    while reader.buffer.is_empty() {
        // A refusal may arrive together with the end of the connection.
        let is_open = reader.read().with_context(unlike)?;
        ensure!(is_open || !reader.buffer.is_empty(), ended());
    }
    // Checked first, because such an answer can look like the start of a longer packet.
    if let Some(mend) = other_protocol(&reader.buffer) {
        bail!("{name} does not speak plain MQTT; {mend}");
    }
    let answer = reader.next().with_context(unlike)?;
    let connack = match answer {
        Some(Packet::Connack(connack)) => connack,
        Some(other) => bail!("{name} answered CONNECT with {}", other.packet_type()),
        None => bail!(ended()),
    };
    if connack.reason.is_error() {
        let properties = connack.properties.as_ref();
        let text = properties.and_then(|properties| properties.reason_string.as_deref());
        let told = reason(connack.reason.0, connack.reason.name(), text);
        let reason = connack.reason;
        return Err(anyhow::Error::msg(Refused { reason, told }));
    }
    let _ = stream.set_read_timeout(None); // macOS refuses this if the broker has closed the connection already.
    Ok(Accepted {
        stream,
        transport,
        reader,
        connack,
    })
}

/// What to do if these first bytes belong to another protocol; `None` if they do not.
fn other_protocol(bytes: &[u8]) -> Option<&'static str> {
    const TLS_ALERT: &[u8] = &[0x15, 0x03];
    if bytes.starts_with(b"HTTP/") {
        return Some("for WebSocket, use --url ws://HOST:PORT/mqtt");
    }
    let is_tls = bytes.starts_with(TLS_ALERT);
    is_tls.then_some("for TLS, use --url mqtts://HOST:PORT")
}

fn open(route: &Route, within: Duration) -> anyhow::Result<TcpStream> {
    let name = route.authority();
    let addresses = (route.host.as_str(), route.port)
        .to_socket_addrs()
        .with_context(|| name.clone())?;
    let mut failure = None;
    for address in addresses {
        match TcpStream::connect_timeout(&address, within) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) => Err(error).with_context(|| format!("cannot connect to {name}")),
        None => bail!("{name} has no address"),
    }
}

/// Completes the TLS and WebSocket handshakes.
fn establish(
    stream: &mut TcpStream,
    transport: &mut Transport,
    early: &mut BytesMut,
) -> anyhow::Result<()> {
    let mut wire = BytesMut::new();
    loop {
        transport.output(&mut wire)?;
        sent(stream.write_all(&wire))?;
        wire.clear();
        if transport.is_open() {
            return Ok(());
        }
        let mut chunk = [0; 4 << 10];
        let read = stream.read(&mut chunk)?;
        ensure!(
            read > 0,
            "the broker closed the connection instead of answering; check the port"
        );
        transport.feed(chunk.get(..read).unwrap_or_default(), early)?;
    }
}
