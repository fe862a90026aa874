//! Connections to a node's API: the Unix socket if the node runs on this machine, else TCP or TLS.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvFlags, recv};
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

use crate::endpoint::tls;

/// Maximum time to connect to one address.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// The HTTP port of a node, if the address has no other.
const PORT: u16 = 8091;

/// Where a node's API is.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// An IPv6 address is in brackets.
    host: String,
    port: u16,
    pub(super) has_tls: bool,
    /// The authorities that may have signed the node's certificate; `None` for those of the system.
    pub(super) cafile: Option<PathBuf>,
}

impl Target {
    /// Parses `HOST:PORT` or a URL. As in browsers, a URL without a port means 80 or 443.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let expected = "expected HOST:PORT, http://HOST:PORT or https://HOST:PORT";
        let uri: Uri = text.parse().ok().context(expected)?;
        let (has_tls, port) = match uri.scheme_str() {
            None => (false, PORT),
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            Some(_) => bail!(expected),
        };
        let authority = uri.authority().context(expected)?;
        let is_plain = uri.path_and_query().is_none_or(|rest| rest == "/");
        let has_port = authority.as_str() != authority.host();
        let is_number = authority.host().bytes().all(|byte| byte.is_ascii_digit());
        ensure!(is_plain && !is_number && !text.contains('@'), expected);
        ensure!(has_port == authority.port().is_some(), expected);
        Ok(Self {
            host: authority.host().to_owned(),
            port: authority.port_u16().unwrap_or(port),
            has_tls,
            cafile: None,
        })
    }

    pub(super) fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Connects to the node's Unix socket, if it runs on this machine.
    pub(super) fn connect_locally(&self) -> Option<UnixStream> {
        let address = if self.host == "localhost" {
            SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
        } else {
            self.authority().parse().ok()?
        };
        bifrust_api::connect_locally(address)
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let mut result = Err(io::ErrorKind::NotFound.into());
        for address in self.authority().to_socket_addrs()? {
            result = result.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_WITHIN));
        }
        result.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
    }
}

/// Whether a socket's time limit has passed.
pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
    )
}

/// An HTTP client whose connections all go to `target`.
pub(super) fn agent(
    config: ureq::config::Config,
    target: &Target,
    prefers_socket: bool,
) -> anyhow::Result<ureq::Agent> {
    let host = target.host.trim_matches(['[', ']']);
    let read = || tls::Config::read(host, "http/1.1", target.cafile.as_deref(), None, false);
    let dialer = Dialer {
        tls: target.has_tls.then(read).transpose()?,
        target: target.clone(),
        prefers_socket,
    };
    Ok(ureq::Agent::with_parts(config, dialer, NoLookup))
}

/// Leaves the look-up of the host name to [`Dialer`].
#[derive(Debug)]
struct NoLookup;

impl Resolver for NoLookup {
    fn resolve(
        &self,
        _: &Uri,
        _: &ureq::config::Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        Ok(self.empty())
    }
}

struct Dialer {
    target: Target,
    tls: Option<tls::Config>,
    prefers_socket: bool,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.target.fmt(f)
    }
}

impl Connector for Dialer {
    type Out = Wire;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Wire>, ureq::Error> {
        let local = self.prefers_socket.then(|| self.target.connect_locally());
        let (socket, stream): (_, Box<dyn Duplex>) = if let Some(stream) = local.flatten() {
            (stream.as_fd().try_clone_to_owned()?, Box::new(stream))
        } else {
            let stream = self.target.connect()?;
            let socket = stream.as_fd().try_clone_to_owned()?;
            match &self.tls {
                Some(tls) => {
                    let connection = tls.connection().map_err(io::Error::other)?;
                    (
                        socket,
                        Box::new(rustls::StreamOwned::new(connection, stream)),
                    )
                }
                None => (socket, Box::new(stream)),
            }
        };
        let config = details.config;
        Ok(Some(Wire {
            socket,
            stream,
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
        }))
    }
}

trait Duplex: Read + Write + Send + Sync {}

impl<T: Read + Write + Send + Sync> Duplex for T {}

/// One connection.
struct Wire {
    /// The socket below `stream`, for its options.
    socket: OwnedFd,
    stream: Box<dyn Duplex>,
    buffers: LazyBuffers,
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(f)
    }
}

impl Wire {
    /// Limits both directions, because a TLS handshake reads while the request is written.
    fn limit(&self, timeout: NextTimeout) -> io::Result<()> {
        let limit = timeout.not_zero().map(|limit| *limit);
        set_socket_timeout(&self.socket, Timeout::Recv, limit)?;
        Ok(set_socket_timeout(&self.socket, Timeout::Send, limit)?)
    }
}

fn named_timeout(error: io::Error) -> io::Error {
    if is_timeout(&error) {
        io::ErrorKind::TimedOut.into()
    } else {
        error
    }
}

impl Transport for Wire {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.limit(timeout)?;
        let written = self.stream.write_all(&self.buffers.output()[..amount]);
        Ok(written
            .and_then(|()| self.stream.flush())
            .map_err(named_timeout)?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.limit(timeout)?;
        let amount = loop {
            match self.stream.read(self.buffers.input_append_buf()) {
                // After the process was stopped and continued.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read.map_err(named_timeout)?,
            }
        };
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        let peeked = recv(
            &self.socket,
            &mut [0],
            RecvFlags::PEEK | RecvFlags::DONTWAIT,
        );
        peeked == Err(rustix::io::Errno::AGAIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_an_address_or_a_url() {
        for (text, authority, has_tls) in [
            ("127.0.0.1:9", "127.0.0.1:9", false),
            ("[::1]:9", "[::1]:9", false),
            ("node.example", "node.example:8091", false),
            ("http://node.example:9/", "node.example:9", false),
            ("https://node.example", "node.example:443", true),
        ] {
            let target = Target::parse(text).unwrap();
            assert_eq!(
                (&target.authority()[..], target.has_tls),
                (authority, has_tls)
            );
        }
        for text in [
            "",
            "8091",
            "a:b",
            "a:70000",
            "mqtt://a:1",
            "http://a/v1",
            "http://u:p@a:1",
        ] {
            assert!(Target::parse(text).is_err(), "{text}");
        }
    }
}
