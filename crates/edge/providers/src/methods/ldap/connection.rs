//! The connection of one thread to a directory.
//!
//! A load balancer may drop an idle connection without a word, and a server may accept connections and answer nothing.
//! A bind cannot be repeated to find that out, because each wrong password counts toward locking the account. So a
//! connection in doubt first has to answer a request that changes nothing.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bifrust_http_client::{Location, Server};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, StdStream};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::LdapConfig;
use crate::methods::pool::Failure;

/// A connection that has answered within this time is not in doubt.
const TRUSTED_FOR: Duration = Duration::from_secs(1);

/// A connection in doubt has this part of the time limit to answer.
const PROBE_PART: u32 = 4;

/// Maximum number of addresses that are tried for one login, after they have accepted a connection.
const ADDRESSES_MAX: usize = 3;

/// How the threads of a method reach their directory.
pub(super) struct Dialer {
    url: String,
    settings: LdapConnSettings,
    server: Server,
    timeout: Duration,
}

/// Dropping it closes the connection.
pub(super) struct Connection {
    ldap: Ldap,
    /// Reads from the socket.
    runtime: Runtime,
    address: SocketAddr,
    heard: Instant,
}

impl Dialer {
    pub(super) fn new(config: &LdapConfig) -> Result<Self, String> {
        let location = Location::of_ldap(&config.url).ok_or("the URL is invalid")?;
        let mut settings = LdapConnSettings::new().set_starttls(config.uses_starttls);
        if config.uses_starttls || location.has_tls {
            let tls = bifrust_http_client::tls_config(config.ca_file.as_deref());
            settings = settings.set_config(tls.map_err(|error| error.to_string())?);
        }
        Ok(Self {
            url: config.url.clone(),
            settings,
            server: Server::of(&location),
            timeout: config.limits.timeout,
        })
    }

    /// Runs requests on the kept connection, or on a new one. After an error, `kept` has none.
    pub(super) fn run<T>(
        &self,
        kept: &mut Option<Connection>,
        requests: impl AsyncFn(&mut Ldap) -> Result<Result<T, Failure>, LdapError>,
    ) -> Result<T, Failure> {
        let mut old = kept.take().and_then(|it| self.if_alive(it));
        loop {
            let is_new = old.is_none();
            let connection = old.take().map_or_else(|| self.connect(), Ok);
            let mut connection = connection.map_err(Failure::Outage)?;
            match connection.call(self.timeout, &requests) {
                Some(Ok(answer)) => {
                    let answer = answer?;
                    *kept = Some(connection);
                    return Ok(answer);
                }
                // The server may have closed the connection while it was idle.
                Some(Err(_)) if !is_new => {}
                Some(Err(error)) => return Err(Failure::Outage(in_words(&error))),
                None => return Err(Failure::Outage(self.note_silence(connection.address))),
            }
        }
    }

    fn if_alive(&self, mut connection: Connection) -> Option<Connection> {
        let heard = connection.heard;
        let is_trusted = heard.elapsed() < TRUSTED_FOR && !self.server.was_silent_since(heard);
        (is_trusted || connection.probe(self.timeout / PROBE_PART)).then_some(connection)
    }

    /// Passes over addresses that accept a connection and do not answer, while there are others.
    fn connect(&self) -> Result<Connection, String> {
        let mut tried = Vec::new();
        loop {
            let stream = self.server.connect(Instant::now() + self.timeout);
            let stream = stream.map_err(|error| error.to_string())?;
            let address = stream.peer_addr().map_err(|error| error.to_string())?;
            // If all addresses are slow, the last one gets the whole time.
            let is_last = !self.server.has_other_addresses()
                || tried.contains(&address)
                || tried.len() + 1 == ADDRESSES_MAX;
            tried.push(address);
            let limit = self.timeout / if is_last { 1 } else { PROBE_PART };
            let settings = self.settings.clone().set_std_stream(StdStream::Tcp(stream));
            let why = match Connection::open(&self.url, settings, address, limit) {
                Ok(Some(mut connection)) => {
                    if is_last || connection.probe(limit) {
                        return Ok(connection);
                    }
                    None
                }
                Ok(None) => None,
                Err(error) => Some(in_words(&error)),
            };
            let silence = self.note_silence(address);
            if is_last {
                return Err(why.unwrap_or(silence));
            }
        }
    }

    /// Returns the error in words.
    fn note_silence(&self, address: SocketAddr) -> String {
        self.server.note_silence(address);
        format!("no response within {} ms", self.timeout.as_millis())
    }
}

impl Connection {
    /// `None` if TLS is not established in time.
    fn open(
        url: &str,
        settings: LdapConnSettings,
        address: SocketAddr,
        limit: Duration,
    ) -> Result<Option<Self>, LdapError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let opening = Box::pin(LdapConnAsync::with_settings(settings, url));
        let Ok(opened) = runtime.block_on(async { timeout(limit, opening).await }) else {
            return Ok(None);
        };
        let (driver, ldap) = opened?;
        runtime.spawn(driver.drive());
        Ok(Some(Self {
            ldap,
            runtime,
            address,
            heard: Instant::now(),
        }))
    }

    /// `None` if the requests are not answered in time.
    fn call<T>(&mut self, limit: Duration, requests: &impl AsyncFn(&mut Ldap) -> T) -> Option<T> {
        let requests = Box::pin(requests(&mut self.ldap));
        let answer = self
            .runtime
            .block_on(async { timeout(limit, requests).await });
        self.heard = Instant::now();
        answer.ok()
    }

    /// Whether the server answers a search for its root entry, with any result (RFC 4512, 5.1).
    fn probe(&mut self, limit: Duration) -> bool {
        let search = async |ldap: &mut Ldap| {
            ldap.search("", Scope::Base, "(objectClass=*)", ["1.1"])
                .await
        };
        self.call(limit, &search)
            .is_some_and(|answer| answer.is_ok())
    }
}

fn in_words(error: &LdapError) -> String {
    match error {
        LdapError::ResultRecv { .. } | LdapError::OpSend { .. } | LdapError::EndOfStream => {
            "the server closed the connection, or does not speak LDAP".to_owned()
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// The result "success" for the first request of a connection, if that is a search.
    const SEARCH_DONE: &[u8] = b"\x30\x0c\x02\x01\x01\x65\x07\x0a\x01\x00\x04\x00\x04\x00";

    fn listener() -> TcpListener {
        TcpListener::bind("127.0.0.1:0").unwrap()
    }

    /// The address of a server that answers the first search of each connection.
    fn alive() -> SocketAddr {
        let listener = listener();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = (stream.read(&mut [0; 256])).and_then(|_| stream.write_all(SEARCH_DONE));
            }
        });
        address
    }

    /// A dialer that has already looked up its addresses.
    fn dialer(addresses: Vec<SocketAddr>, timeout: Duration) -> Dialer {
        let server = Server::with_lookup("domain.test".to_owned(), move || Ok(addresses.clone()));
        server
            .connect(Instant::now() + Duration::from_secs(60))
            .unwrap();
        Dialer {
            url: "ldap://domain.test".to_owned(),
            settings: LdapConnSettings::new(),
            server,
            timeout,
        }
    }

    /// The last address that may be tried gets no probe, so no answer has to arrive within the short time limit.
    #[test]
    fn addresses_that_accept_and_never_answer_are_passed_over() {
        let (silent, alive) = ([(); ADDRESSES_MAX - 1].map(|()| listener()), alive());
        let addresses = silent.iter().map(|it| it.local_addr().unwrap());
        let dialer = dialer(addresses.chain([alive]).collect(), Duration::from_secs(1));
        assert_eq!(dialer.connect().unwrap().address, alive);
    }

    #[test]
    fn an_address_that_answers_its_probe_is_taken() {
        let (silent, alive, began) = (listener(), alive(), Instant::now());
        let addresses = vec![alive, silent.local_addr().unwrap()];
        let dialer = dialer(addresses, Duration::from_secs(60) * PROBE_PART);
        assert_eq!(dialer.connect().unwrap().address, alive);
        assert!(!dialer.server.was_silent_since(began));
    }
}
