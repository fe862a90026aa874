//! A TLS session without its socket.

use std::io::{self, BufRead as _, IoSlice, Write as _};
use std::sync::Arc;

use bifrust_plugin_api::PeerTls;
use bytes::BytesMut;
use rustls::server::{Accepted, Acceptor};
use rustls::{ServerConfig, ServerConnection};

use super::Tls;
use super::choice::Offered;
use super::hello::{self, Hello};
use crate::certificate;
use crate::out::Sink as _;
use crate::socket::{COPY_MAX, Socket};

/// Maximum bytes before the end of the ClientHello, as in rustls.
const HELLO_BYTES_MAX: usize = 64 << 10;

/// Size of the header of a record, which rustls counts toward its limit.
const HEADER_BYTES: usize = 5;

pub(crate) struct TlsSession {
    connection: ServerConnection,
    /// Until the ClientHello is complete.
    start: Option<Box<Start>>,
    accepts_any_issuer: bool,
    /// The version of the listener's revocations that the client's certificate has passed.
    revocations_version: u32,
}

/// Reads the ClientHello, on which the settings of the connection depend.
struct Start {
    tls: Tls,
    acceptor: Acceptor,
    /// All bytes so far.
    bytes: Vec<u8>,
}

impl Start {
    fn feed(&mut self, mut wire: &[u8]) -> io::Result<Option<Accepted>> {
        self.bytes.extend_from_slice(wire);
        while !wire.is_empty() && self.acceptor.read_tls(&mut wire)? > 0 {
            if let Some(accepted) = self
                .acceptor
                .accept()
                .map_err(|(error, _)| io::Error::other(error))?
            {
                return Ok(Some(accepted));
            }
        }
        if self.bytes.len() > HELLO_BYTES_MAX {
            return Err(io::Error::other("the ClientHello is too large"));
        }
        Ok(None)
    }
}

fn connection(config: Arc<ServerConfig>) -> Result<ServerConnection, rustls::Error> {
    let mut connection = ServerConnection::new(config)?;
    connection.set_buffer_limit(Some(COPY_MAX));
    Ok(connection)
}

/// rustls prints the causes that it has no name for as `Other(OtherError(..))`.
fn in_words(error: rustls::Error) -> io::Error {
    match error {
        rustls::Error::InvalidCertificate(rustls::CertificateError::Other(why)) => {
            io::Error::other(format!("invalid peer certificate: {why}"))
        }
        error => io::Error::other(error),
    }
}

impl TlsSession {
    pub(crate) fn new(tls: &Tls) -> Result<Self, rustls::Error> {
        let start = Start {
            tls: tls.clone(),
            acceptor: Acceptor::default(),
            bytes: Vec::new(),
        };
        Ok(Self {
            connection: connection(tls.config())?,
            start: Some(Box::new(start)),
            accepts_any_issuer: false,
            revocations_version: tls.revocations_version(),
        })
    }

    /// Decrypts received bytes into `plain`. Returns false after the peer has closed its side.
    pub(crate) fn feed(&mut self, wire: &[u8], plain: &mut BytesMut) -> io::Result<bool> {
        let Some(mut start) = self.start.take() else {
            return self.decrypt(wire, plain);
        };
        match start.feed(wire) {
            Ok(None) => {
                self.start = Some(start);
                return Ok(true);
            }
            Ok(Some(accepted)) => {
                let (mut config, accepts_any_issuer) =
                    start.tls.choose(accepted.client_hello().server_name());
                if let Hello::RecordLimit(Some(bytes)) = hello::read(&start.bytes) {
                    Arc::make_mut(&mut config).max_fragment_size = Some(bytes + HEADER_BYTES);
                }
                self.connection = connection(config).map_err(io::Error::other)?;
                self.accepts_any_issuer = accepts_any_issuer;
            }
            // The connection finds the same fault in these bytes, and prepares the alert for it.
            Err(error) => return self.decrypt(&start.bytes, plain).and(Err(error)),
        }
        self.decrypt(&start.bytes, plain)
    }

    pub(crate) fn has_certificate(&self) -> bool {
        (self.connection.peer_certificates()).is_some_and(|chain| !chain.is_empty())
    }

    /// The certificates of a client whose issuer the handshake has not checked.
    pub(crate) fn offered(&self) -> Offered {
        let chain = self
            .connection
            .peer_certificates()
            .filter(|_| self.accepts_any_issuer);
        chain.unwrap_or_default().to_vec()
    }

    /// Whether the listener has revoked the client's certificate since the handshake or the last call.
    pub(crate) fn is_newly_revoked(&mut self, tls: &Tls) -> bool {
        let version = tls.revocations_version();
        std::mem::replace(&mut self.revocations_version, version) != version
            && (self.connection.peer_certificates()).is_some_and(|chain| tls.revokes(chain))
    }

    /// The hashes by which the lists of the listener can revoke the client's own certificate.
    pub(crate) fn revocable(&self, tls: &Tls) -> Vec<u128> {
        let chain = self
            .connection
            .peer_certificates()
            .filter(|_| tls.has_revocation_lists());
        let serials = bifrust_tls_files::Serial::of_chain(chain.unwrap_or_default(), 1);
        serials.iter().map(|it| u128::from_be_bytes(it.0)).collect()
    }

    /// Whether the peer has sent a part of the handshake, but not all of it.
    pub(crate) fn is_within_handshake(&self) -> bool {
        self.is_handshaking()
            && self
                .start
                .as_ref()
                .is_none_or(|start| !start.bytes.is_empty())
    }

    fn decrypt(&mut self, mut wire: &[u8], plain: &mut BytesMut) -> io::Result<bool> {
        while !wire.is_empty() {
            let n = self.connection.read_tls(&mut wire)?;
            let state = self.connection.process_new_packets();
            let state = state.map_err(in_words)?;
            if state.plaintext_bytes_to_read() > 0 {
                let mut reader = self.connection.reader();
                // An error means that there is no more data for now.
                while let Ok(chunk) = reader.fill_buf()
                    && !chunk.is_empty()
                {
                    plain.extend_from_slice(chunk);
                    let taken = chunk.len();
                    reader.consume(taken);
                }
            }
            if n == 0 || state.peer_has_closed() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    pub(crate) fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// Encrypts bytes until `max` wait for the socket.
    pub(crate) fn encrypt(&mut self, slices: &[IoSlice<'_>], max: usize) -> io::Result<usize> {
        self.connection.set_buffer_limit(Some(max));
        self.connection.writer().write_vectored(slices)
    }

    /// Writes encrypted bytes. The rest stays here, with an error of kind `WouldBlock`.
    pub(crate) fn write_to(&mut self, stream: &Socket) -> io::Result<()> {
        while self.connection.wants_write() {
            if self.connection.write_tls(&mut Writable(stream))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Like [`Out::press`](crate::Out::press), for encrypted bytes.
    pub(crate) fn press(&mut self, stream: &Socket) -> usize {
        self.connection.write_tls(&mut Full(stream)).unwrap_or(0) // as there
    }

    pub(crate) fn close(&mut self) {
        self.connection.send_close_notify();
    }

    /// The facts about the peer from the handshake.
    pub(crate) fn facts(&self) -> PeerTls {
        let certificate = self
            .connection
            .peer_certificates()
            .filter(|_| !self.accepts_any_issuer)
            .and_then(|chain| chain.first())
            .map(|leaf| certificate::read(leaf));
        let mut tls = PeerTls::default();
        tls.server_name = self.connection.server_name().map(str::to_owned);
        tls.version = self
            .connection
            .protocol_version()
            .and_then(|version| version.as_str())
            .unwrap_or_default()
            .to_owned();
        tls.cipher = self
            .connection
            .negotiated_cipher_suite()
            .and_then(|suite| suite.suite().as_str())
            .unwrap_or_default()
            .to_owned();
        tls.certificate = certificate;
        tls
    }
}

/// Writes to a socket that counts as full.
struct Full<'a>(&'a Socket);

impl io::Write for Full<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.press(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes to a socket unless it counts as full.
struct Writable<'a>(&'a Socket);

impl io::Write for Writable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
