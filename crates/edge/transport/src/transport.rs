//! One connection: its socket or pipe, and the layers between that and MQTT.

mod limits;

use std::borrow::Cow;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;

use bifrust_model::EventKind;
use bifrust_plugin_api::PeerTls;
use bytes::{Buf, BytesMut};

use crate::config::TransportConfig;
use crate::epoll::{Epoll, Source};
use crate::network::canonical;
use crate::out::{Out, Sink as _};
#[cfg(feature = "testing")]
use crate::pipe::ServerEnd;
use crate::proxy;
use crate::readiness::Readiness;
use crate::refusal::{Refusal, Refused};
use crate::socket::Socket;
use crate::tls::choice::Offered;
use crate::tls::session::TlsSession;
use crate::wire::Wire;
use crate::ws::{Fed, Ws};

/// The layers below MQTT, and the peer's address.
pub struct Transport {
    kind: Kind,
    /// The client's address. The header of a trusted proxy replaces that of the socket.
    pub peer: SocketAddr,
}

enum Kind {
    Tcp(Socket),
    Layered(Box<Layers>),
    #[cfg(feature = "testing")]
    Memory(Box<ServerEnd>),
}

/// An accepted connection that no shard serves yet.
pub enum Stream {
    /// A non-blocking socket.
    Tcp(TcpStream),
    /// A connection in memory.
    #[cfg(feature = "testing")]
    Memory(Box<ServerEnd>),
}

/// The result of a read.
pub enum Read {
    /// Number of MQTT bytes; 0 if only bytes of other layers arrived.
    Bytes(usize),
    /// The peer has closed its side.
    End,
    /// A layer refuses the connection. It may have an answer to write. Returned once.
    Refused(Refusal),
}

struct Layers {
    wire: Wire,
    config: Arc<TransportConfig>,
    /// The address at the other end of the socket, which is the last proxy if there are any. It
    /// determines whether proxy headers are trusted, whatever client the PROXY header names.
    sender: IpAddr,
    /// The incomplete PROXY header, at most 64 KiB; `None` after the header, or if none is
    /// expected.
    header: Option<BytesMut>,
    ws: Option<Ws>,
    /// Decoded MQTT bytes that have not been read yet.
    decoded: BytesMut,
    /// What to return after `decoded` has been read.
    end: End,
}

enum End {
    /// More may come.
    Open,
    /// A layer has signalled the end of the stream.
    Closed,
    Refused(Option<Refusal>),
}

impl Transport {
    /// The transport of an accepted connection. Its reports name `source`.
    pub fn new(
        config: &Arc<TransportConfig>,
        stream: Stream,
        peer: SocketAddr,
        epoll: &Epoll,
        source: Source,
    ) -> io::Result<Self> {
        let tls = match &config.tls {
            Some(tls) if config.kind.has_tls() => {
                Some(Box::new(TlsSession::new(tls).map_err(io::Error::other)?))
            }
            _ => None,
        };
        let ws = (config.kind.is_websocket()).then(Ws::new);
        let header = config.proxies.has_header.then(BytesMut::new);
        let is_plain = tls.is_none() && ws.is_none() && header.is_none();
        let kind = match stream {
            Stream::Tcp(stream) if is_plain => Kind::Tcp(Socket::register(stream, epoll, source)?),
            Stream::Tcp(stream) => {
                let stream = Socket::register(stream, epoll, source)?;
                Kind::Layered(Box::new(Layers {
                    wire: Wire { stream, tls },
                    config: config.clone(),
                    sender: peer.ip(),
                    header,
                    ws,
                    decoded: BytesMut::new(),
                    end: End::Open,
                }))
            }
            #[cfg(feature = "testing")]
            Stream::Memory(pipe) if is_plain => {
                pipe.register(source);
                Kind::Memory(pipe)
            }
            #[cfg(feature = "testing")]
            Stream::Memory(_) => {
                return Err(io::Error::other(
                    "a connection in memory needs a plain TCP listener",
                ));
            }
        };
        Ok(Self { kind, peer })
    }

    /// What has been reported about the socket.
    #[inline]
    pub fn readiness(&self) -> &Readiness {
        match &self.kind {
            Kind::Tcp(stream) => &stream.readiness,
            Kind::Layered(layers) => &layers.wire.stream.readiness,
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => &pipe.readiness,
        }
    }

    /// The same, to record a report.
    #[inline]
    pub fn readiness_mut(&mut self) -> &mut Readiness {
        match &mut self.kind {
            Kind::Tcp(stream) => &mut stream.readiness,
            Kind::Layered(layers) => &mut layers.wire.stream.readiness,
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => &mut pipe.readiness,
        }
    }

    /// Has the reports go to this worker from now on, beginning with the present state.
    pub fn register_again(&mut self, epoll: &Epoll, source: Source) -> io::Result<()> {
        match &mut self.kind {
            Kind::Tcp(stream) => stream.register_again(epoll, source)?,
            Kind::Layered(layers) => layers.wire.stream.register_again(epoll, source)?,
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => pipe.register(source),
        }
        Ok(())
    }

    /// Asks for a report whenever the full socket has room again.
    pub fn watch_writes(&mut self, epoll: &Epoll, source: Source) -> io::Result<()> {
        match &mut self.kind {
            Kind::Tcp(stream) => stream.watch_writes(epoll, source)?,
            Kind::Layered(layers) => layers.wire.stream.watch_writes(epoll, source)?,
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => pipe.watch_writes(),
        }
        Ok(())
    }

    /// Closes the sending direction.
    pub fn shutdown(&self) {
        match &self.kind {
            Kind::Tcp(stream) => stream.shutdown(),
            Kind::Layered(layers) => layers.wire.stream.shutdown(),
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => pipe.shutdown(),
        }
    }

    /// Reads up to `max` bytes of MQTT into `buffer`; `None` if nothing has arrived.
    #[inline]
    pub fn read(&mut self, buffer: &mut [u8], max: usize) -> Option<io::Result<Read>> {
        let read = match &mut self.kind {
            Kind::Tcp(stream) => stream.read(&mut buffer[..max])?,
            Kind::Layered(layers) => return layers.read(&mut self.peer, buffer, max),
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => pipe.read(&mut buffer[..max])?,
        };
        Some(read.map(|n| if n == 0 { Read::End } else { Read::Bytes(n) }))
    }

    /// Writes as much of `out` as the socket accepts. Returns `Ok` if nothing is left.
    #[inline]
    pub fn write(&mut self, out: &mut Out) -> io::Result<()> {
        match &mut self.kind {
            Kind::Tcp(stream) => out.write_to(stream),
            Kind::Layered(layers) => layers.write(out),
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => out.write_to(&**pipe),
        }
    }

    /// Tries to write to a socket that counts as full. Returns the number of bytes accepted, which
    /// proves that the peer still reads.
    pub fn press(&mut self, out: &mut Out) -> usize {
        let layers = match &mut self.kind {
            Kind::Tcp(stream) => return out.press(stream),
            Kind::Layered(layers) => layers,
            #[cfg(feature = "testing")]
            Kind::Memory(pipe) => return out.press(&**pipe),
        };
        let stream = &layers.wire.stream;
        match (&mut layers.wire.tls, &mut layers.ws) {
            (Some(tls), _) => tls.press(stream),
            (None, Some(ws)) => {
                let output = ws.output();
                let taken = stream.press(output).unwrap_or(0); // as in `Out::press`
                output.advance(taken);
                taken
            }
            (None, None) => out.press(stream),
        }
    }

    /// Bytes that the layers below MQTT still have to write. Encrypted bytes count as one.
    #[inline]
    pub fn unwritten(&self) -> usize {
        match &self.kind {
            Kind::Tcp(_) => 0,
            #[cfg(feature = "testing")]
            Kind::Memory(_) => 0,
            Kind::Layered(layers) => {
                layers.ws.as_ref().map_or(0, Ws::unwritten) + usize::from(layers.wire.has_output())
            }
        }
    }

    /// Whether the next bytes belong to a TLS handshake, which is expensive.
    #[inline]
    pub fn is_handshaking(&self) -> bool {
        match &self.kind {
            Kind::Tcp(_) => false,
            #[cfg(feature = "testing")]
            Kind::Memory(_) => false,
            Kind::Layered(layers) => {
                let tls = layers.wire.tls.as_ref();
                tls.is_some_and(|tls| tls.is_handshaking())
            }
        }
    }

    /// Whether the peer has begun a TLS handshake and not finished it. A health check that only connects has not.
    pub fn is_within_handshake(&self) -> bool {
        let Kind::Layered(layers) = &self.kind else {
            return false;
        };
        (layers.wire.tls.as_ref()).is_some_and(|tls| tls.is_within_handshake())
    }

    /// The facts from the TLS handshake; `None` without TLS.
    pub fn tls_facts(&self) -> Option<PeerTls> {
        match &self.kind {
            Kind::Tcp(_) => None,
            #[cfg(feature = "testing")]
            Kind::Memory(_) => None,
            Kind::Layered(layers) => layers.wire.tls.as_ref().map(|tls| tls.facts()),
        }
    }

    /// The certificates that the client has offered without a check of their issuer. They are not among the facts.
    pub fn offered_certificates(&self) -> Offered {
        let Kind::Layered(layers) = &self.kind else {
            return Offered::new();
        };
        layers
            .wire
            .tls
            .as_ref()
            .map(|tls| tls.offered())
            .unwrap_or_default()
    }

    /// Whether the listener, whose settings `tls` are, has revoked the client's certificate since the handshake or the last call.
    pub fn is_newly_revoked(&mut self, tls: &crate::Tls) -> bool {
        let Kind::Layered(layers) = &mut self.kind else {
            return false;
        };
        (layers.wire.tls.as_mut()).is_some_and(|it| it.is_newly_revoked(tls))
    }

    /// The hashes by which the lists of the listener can revoke the client's own certificate.
    pub fn revocable_certificate(&self, tls: &crate::Tls) -> Vec<u128> {
        let Kind::Layered(layers) = &self.kind else {
            return Vec::new();
        };
        (layers.wire.tls.as_ref()).map_or_else(Vec::new, |it| it.revocable(tls))
    }

    /// Prepares the closing messages of TLS and WebSocket; [`write`](Self::write) sends them.
    pub fn close_layers(&mut self, code: u16) {
        if let Kind::Layered(layers) = &mut self.kind {
            if let Some(ws) = &mut layers.ws {
                ws.close(code);
                // Must be written before the end of the TLS stream. If the socket is full, it is
                // lost.
                let _ = layers.wire.write_bytes(ws.output());
            }
            if let Some(tls) = &mut layers.wire.tls {
                tls.close();
            }
        }
    }
}

impl Layers {
    fn read(
        &mut self,
        peer: &mut SocketAddr,
        buffer: &mut [u8],
        max: usize,
    ) -> Option<io::Result<Read>> {
        if self.decoded.is_empty() {
            match &mut self.end {
                End::Open | End::Refused(None) => {}
                End::Closed => return Some(Ok(Read::End)),
                End::Refused(refusal) => {
                    if let Some(refusal) = refusal.take() {
                        return Some(Ok(Read::Refused(refusal)));
                    }
                }
            }
            match self.wire.stream.read(buffer)? {
                Ok(0) => return Some(Ok(Read::End)),
                Ok(n) => self.end = self.feed(peer, &buffer[..n]),
                Err(error) => return Some(Err(error)),
            }
        }
        let n = max.min(self.decoded.len());
        self.decoded.copy_to_slice(&mut buffer[..n]);
        if self.decoded.is_empty() {
            self.decoded = BytesMut::new();
        }
        Some(Ok(Read::Bytes(n)))
    }

    /// Passes received bytes through the layers and adds the MQTT bytes to `decoded`.
    fn feed(&mut self, peer: &mut SocketAddr, bytes: &[u8]) -> End {
        if matches!(self.end, End::Refused(_)) {
            // Discard what the peer sends, so that it can read the refusal.
            return End::Refused(None);
        }
        let Some(mut header) = self.header.take() else {
            return self.feed_tls(peer, bytes);
        };
        header.extend_from_slice(bytes);
        match proxy::parse(&header) {
            Ok(None) => {
                self.header = Some(header);
                End::Open
            }
            Ok(Some(found)) => {
                if let Some(source) = found.source {
                    *peer = canonical(source);
                }
                header.advance(found.len);
                self.feed_tls(peer, &header)
            }
            Err(error) => End::refused(
                Refused::ProxyHeader,
                EventKind::ProtocolError,
                error.to_string(),
            ),
        }
    }

    fn feed_tls(&mut self, peer: &mut SocketAddr, bytes: &[u8]) -> End {
        let Some(tls) = &mut self.wire.tls else {
            return self.feed_ws(peer, bytes);
        };
        let mut plain = BytesMut::new();
        let is_websocket = self.ws.is_some();
        let target = if is_websocket {
            &mut plain
        } else {
            &mut self.decoded
        };
        let was_handshaking = tls.is_handshaking();
        let fed = tls.feed(bytes, target);
        if was_handshaking && let Some(ws) = &mut self.ws {
            ws.has_certificate = tls.has_certificate();
        }
        let end = match is_websocket {
            true if !plain.is_empty() => self.feed_ws(peer, &plain),
            _ => End::Open,
        };
        match (fed, end) {
            (Ok(true), end) | (_, end @ End::Refused(_)) => end,
            (Ok(false), _) => End::Closed,
            (Err(error), _) => {
                let step = if was_handshaking {
                    "handshake"
                } else {
                    "record"
                };
                End::refused(
                    Refused::Tls,
                    EventKind::ChannelError,
                    format!("TLS {step}: {error}"),
                )
            }
        }
    }

    fn feed_ws(&mut self, peer: &mut SocketAddr, bytes: &[u8]) -> End {
        let Some(ws) = &mut self.ws else {
            self.decoded.extend_from_slice(bytes);
            return End::Open;
        };
        match ws.feed(bytes, &mut self.decoded, &self.config, self.sender) {
            Fed::More(source) => {
                // `X-Forwarded-For` rarely has a port, but the PROXY header of the same client has one.
                if let Some(source) = source.map(canonical)
                    && source.ip() != peer.ip()
                {
                    *peer = source;
                }
                End::Open
            }
            Fed::Closed => End::Closed,
            Fed::Refused(refusal) => End::Refused(Some(refusal)),
        }
    }

    fn write(&mut self, out: &mut Out) -> io::Result<()> {
        if let Some(ws) = &mut self.ws {
            while ws.unwritten() > 0 || !out.is_empty() {
                if ws.unwritten() == 0 {
                    ws.frame(out, self.wire.stream.copy_max())?;
                }
                self.wire.write_bytes(ws.output())?;
            }
            return self.wire.flush();
        }
        if matches!(self.end, End::Refused(_)) {
            // MQTT bytes cannot be sent any more, but a TLS alert can.
            out.drain().for_each(drop);
        }
        self.wire.write_out(out)
    }
}

impl End {
    fn refused(why: Refused, event: EventKind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::Refused(Some(Refusal {
            why,
            event,
            detail: detail.into(),
        }))
    }
}
