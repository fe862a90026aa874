//! Opens the connections to one service: directly or through a proxy, with or without TLS.

use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use crate::{ConfigError, Location, Server, Wire, proxy, tls_config};

/// Maximum size of a proxy's answer to CONNECT.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// The service or its proxy.
struct Peer {
    location: Location,
    tls: Option<Arc<ClientConfig>>,
}

impl Peer {
    fn new(location: Location, ca_file: Option<&Path>) -> Result<Self, ConfigError> {
        let tls = location.has_tls.then(|| tls_config(ca_file)).transpose()?;
        Ok(Self { location, tls })
    }

    fn secure(&self, wire: Wire) -> io::Result<Wire> {
        let Some(tls) = &self.tls else {
            return Ok(wire);
        };
        let name = ServerName::try_from(self.location.host.clone()).map_err(io::Error::other)?;
        let tls = ClientConnection::new(tls.clone(), name).map_err(io::Error::other)?;
        Ok(wire.with_tls(tls))
    }
}

pub(crate) struct Dialer {
    service: Peer,
    proxy: Option<Peer>,
    /// The proxy if there is one, else the service.
    server: Server,
}

impl Dialer {
    pub(crate) fn new(service: &Location, ca_file: Option<&Path>) -> Result<Self, ConfigError> {
        let proxy = proxy::of(service, |name| std::env::var(name).ok());
        Ok(Self {
            server: Server::of(proxy.as_ref().unwrap_or(service)),
            service: Peer::new(service.clone(), ca_file)?,
            // As with curl, `ca_file` is not for the proxy's certificate.
            proxy: proxy.map(|proxy| Peer::new(proxy, None)).transpose()?,
        })
    }

    /// The proxy that gets the requests themselves, because they have no TLS.
    pub(crate) fn forwarding_proxy(&self) -> Option<&Location> {
        let proxy = self.proxy.as_ref().filter(|_| self.service.tls.is_none());
        proxy.map(|proxy| &proxy.location)
    }

    pub(crate) fn dial(&self, deadline: Instant) -> io::Result<Wire> {
        self.open(deadline).map_err(|error| match &self.proxy {
            Some(proxy) => {
                let proxy = proxy.location.host_and_port();
                io::Error::other(format!("proxy {proxy}: {error}"))
            }
            None => error,
        })
    }

    fn open(&self, deadline: Instant) -> io::Result<Wire> {
        let stream = self.server.connect(deadline)?;
        let address = stream.peer_addr()?;
        let mut wire = Wire::new(stream)?;
        wire.peer = Some((self.server.clone(), address));
        if let Some(proxy) = &self.proxy {
            wire = proxy.secure(wire)?;
            if self.service.tls.is_some() {
                wire.limit(deadline);
                tunnel(&mut wire, &proxy.location, &self.service.location).inspect_err(|_| {
                    if Instant::now() >= deadline {
                        wire.note_silence();
                    }
                })?;
            }
        }
        self.service.secure(wire)
    }
}

/// Asks a proxy for a connection to the service (RFC 9110, 9.3.6).
fn tunnel(wire: &mut Wire, proxy: &Location, service: &Location) -> io::Result<()> {
    let target = service.host_and_port();
    let login = (proxy.credentials.as_ref()).map(|it| format!("Proxy-Authorization: {it}\r\n"));
    let login = login.unwrap_or_default();
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
    wire.stream.write_all(request.as_bytes())?;
    wire.stream.flush()?;
    // Nothing follows the answer, because the client speaks first in TLS.
    let (mut answer, mut len) = (vec![0; ANSWER_BYTES_MAX], 0);
    loop {
        let read = wire.stream.read(&mut answer[len..])?;
        len += read;
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        match (response.parse(&answer[..len]), response.code) {
            (Ok(httparse::Status::Partial), _) if read > 0 => {}
            (Ok(httparse::Status::Complete(_)), Some(200..300)) => return Ok(()),
            (_, Some(status @ 300..)) => {
                return Err(io::Error::other(format!(
                    "it refuses CONNECT with the status {status}"
                )));
            }
            _ => return Err(io::Error::other("its answer to CONNECT is not HTTP")),
        }
    }
}
