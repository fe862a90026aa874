//! TLS and WebSocket for a client's connection, without the socket. The caller moves the bytes,
//! with blocking or non-blocking calls.

use std::io::{self, BufRead as _, Write as _};

use anyhow::{Context as _, ensure};
use bytes::{Buf, BytesMut};
use rustls::{CertificateError, ClientConnection};
use tungstenite::client::IntoClientRequest as _;
use tungstenite::handshake::client::ClientHandshake;
use tungstenite::handshake::{HandshakeError, MidHandshake};
use tungstenite::protocol::{Message, WebSocketConfig};
use tungstenite::{Error, WebSocket};

/// Maximum size of a WebSocket message: the largest MQTT packet.
const MESSAGE_MAX: usize = 256 << 20;

/// The layers between MQTT and the socket of one connection. Plain TCP adds none.
pub struct Transport {
    tls: Option<ClientConnection>,
    ws: Option<Ws>,
    is_closed: bool,
}

enum Ws {
    Request(Box<MidHandshake<ClientHandshake<Pipe>>>),
    Open(Box<WebSocket<Pipe>>),
    Ended,
}

/// Buffers for both directions.
#[derive(Debug, Default)]
struct Pipe {
    input: BytesMut,
    output: BytesMut,
}

impl io::Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let n = buffer.len().min(self.input.len());
        let (there, _) = buffer.split_at_mut(n);
        self.input.copy_to_slice(there);
        Ok(n)
    }
}

impl io::Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A TLS error in words, with the option that solves it.
fn explained(error: rustls::Error) -> anyhow::Error {
    let told = match &error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "TLS: no known authority signed the broker's certificate; name the one that did with \
             --cafile, or ca_file in a config"
        }
        // The library reports this reason only as text.
        rustls::Error::InvalidCertificate(CertificateError::Other(other))
            if other.to_string().contains("UnsupportedCertVersion") =>
        {
            "TLS: the broker's certificate is of X.509 version 1, which this program cannot check; \
             create one of version 3 for the same key, with OpenSSL 3: openssl req -x509 -config /dev/null \
             -key SERVER.key -CA CA.pem -CAkey CA.key -days 365 -subj /CN=HOST -addext subjectAltName=DNS:HOST \
             -addext basicConstraints=CA:FALSE -out SERVER.pem"
        }
        _ => "TLS",
    };
    anyhow::Error::new(error).context(told)
}

impl Transport {
    /// `websocket` is the host and path of the WebSocket request.
    pub fn new(
        tls: Option<ClientConnection>,
        websocket: Option<(&str, &str)>,
    ) -> anyhow::Result<Self> {
        let ws = match websocket {
            None => None,
            Some((host, path)) => {
                let mut request = format!("ws://{host}{path}").into_client_request()?;
                let protocol = tungstenite::http::HeaderValue::from_static("mqtt");
                request
                    .headers_mut()
                    .insert("Sec-WebSocket-Protocol", protocol);
                let config = WebSocketConfig::default()
                    .read_buffer_size(4096)
                    .write_buffer_size(0)
                    .max_message_size(Some(MESSAGE_MAX))
                    .max_frame_size(Some(MESSAGE_MAX));
                let handshake = ClientHandshake::start(Pipe::default(), request, Some(config))?;
                Some(Ws::Request(Box::new(handshake)))
            }
        };
        let mut transport = Self {
            tls,
            ws,
            is_closed: false,
        };
        transport.shake()?;
        Ok(transport)
    }

    /// Whether packets can be sent.
    pub fn is_open(&self) -> bool {
        let is_shaking = self.tls.as_ref().is_some_and(|tls| tls.is_handshaking());
        !is_shaking && !matches!(self.ws, Some(Ws::Request(_)))
    }

    /// Whether the other side has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Takes bytes from the socket and appends the MQTT bytes in them to `plain`.
    pub fn feed(&mut self, mut wire: &[u8], plain: &mut BytesMut) -> anyhow::Result<()> {
        let Some(tls) = &mut self.tls else {
            return self.feed_ws(wire, plain);
        };
        let mut decrypted = BytesMut::new();
        while !wire.is_empty() {
            let n = tls.read_tls(&mut wire)?;
            let state = tls.process_new_packets().map_err(explained)?;
            let mut reader = tls.reader();
            // An error means that there is no more data for now.
            while let Ok(chunk) = reader.fill_buf()
                && !chunk.is_empty()
            {
                decrypted.extend_from_slice(chunk);
                let taken = chunk.len();
                reader.consume(taken);
            }
            if n == 0 || state.peer_has_closed() {
                self.is_closed = true;
                break;
            }
        }
        self.feed_ws(&decrypted, plain)
    }

    fn feed_ws(&mut self, bytes: &[u8], plain: &mut BytesMut) -> anyhow::Result<()> {
        match &mut self.ws {
            None => {
                plain.extend_from_slice(bytes);
                return Ok(());
            }
            Some(Ws::Request(handshake)) => {
                handshake.get_mut().get_mut().input.extend_from_slice(bytes);
                self.shake()?;
            }
            Some(Ws::Open(ws)) => ws.get_mut().input.extend_from_slice(bytes),
            Some(Ws::Ended) => {}
        }
        let Some(Ws::Open(ws)) = &mut self.ws else {
            return Ok(());
        };
        loop {
            match ws.read() {
                Ok(Message::Binary(bytes)) => plain.extend_from_slice(&bytes),
                Ok(Message::Close(_)) | Err(Error::ConnectionClosed | Error::AlreadyClosed) => {
                    self.is_closed = true;
                    return Ok(());
                }
                Ok(_) => {}
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(());
                }
                Err(error) => return Err(error).context("the WebSocket connection failed"),
            }
        }
    }

    /// Continues the WebSocket handshake, if there is one.
    fn shake(&mut self) -> anyhow::Result<()> {
        let Some(Ws::Request(handshake)) = self.ws.take_if(|ws| matches!(ws, Ws::Request(_)))
        else {
            return Ok(());
        };
        self.ws = Some(match handshake.handshake() {
            Ok((ws, _)) => Ws::Open(Box::new(ws)),
            Err(HandshakeError::Interrupted(handshake)) => Ws::Request(Box::new(handshake)),
            Err(HandshakeError::Failure(error)) => {
                self.ws = Some(Ws::Ended);
                return Err(error).context("the WebSocket handshake with the broker failed");
            }
        });
        Ok(())
    }

    /// Takes MQTT bytes to send.
    pub fn send(&mut self, plain: &[u8]) -> anyhow::Result<()> {
        ensure!(self.is_open(), "the connection is not open yet");
        match (&mut self.ws, &mut self.tls) {
            (Some(Ws::Open(ws)), _) => ws.write(Message::Binary(plain.to_vec().into()))?,
            (Some(_), _) => {}
            (None, Some(tls)) => tls.writer().write_all(plain)?,
            (None, None) => {}
        }
        Ok(())
    }

    /// Tells the other side that nothing more is sent.
    pub fn close(&mut self) {
        if let Some(Ws::Open(ws)) = &mut self.ws {
            let _ = ws.close(None); // the socket is closed in any case
        }
    }

    /// Whether bytes are sent unchanged.
    pub fn is_plain(&self) -> bool {
        self.tls.is_none() && self.ws.is_none()
    }

    /// Appends the bytes for the socket to `wire`.
    pub fn output(&mut self, wire: &mut BytesMut) -> anyhow::Result<()> {
        let framed = match &mut self.ws {
            Some(Ws::Request(handshake)) => Some(&mut handshake.get_mut().get_mut().output),
            Some(Ws::Open(ws)) => Some(&mut ws.get_mut().output),
            Some(Ws::Ended) | None => None,
        };
        match (framed, &mut self.tls) {
            (Some(framed), None) => wire.extend_from_slice(&framed.split()),
            (Some(framed), Some(tls)) if !tls.is_handshaking() => {
                tls.writer().write_all(&framed.split())?;
            }
            _ => {}
        }
        if let Some(tls) = &mut self.tls {
            let mut sealed = io::Cursor::new(Vec::new());
            while tls.wants_write() {
                tls.write_tls(&mut sealed)?;
            }
            wire.extend_from_slice(sealed.get_ref());
        }
        Ok(())
    }
}
