//! Listening sockets. The first worker accepts connections and hands each to the shard with the fewest.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd as _};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bifrust_model::{Event, EventKind};
use bifrust_transport::buffers::{SHORT_QUEUE_BYTES, limit_unsent};
use bifrust_transport::{Refused, Stream, canonical};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use rustix::process::{Resource, getrlimit};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use crate::config::{Listener, TcpKeepAlive};
use crate::edge::Edge;
use crate::error::StartError;
use crate::mailbox::{Arrival, Mail};
use crate::metrics::refused_counter;

/// Maximum number of connections that the operating system queues until they are accepted.
const BACKLOG: i32 = 4096;

/// Pause after an error that will last for a while, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of attempts per listener before the shards get a turn. If all fail, the cause is not a single
/// connection.
const ATTEMPTS_MAX: u32 = 256;

const NO_DESCRIPTOR: &str =
    "the node is near its limit of open files; raise that limit, or add a node";

const NO_MEMORY: &str = "the node is low on memory; give it more memory, or add a node";

/// The sockets of a listener; the first one has its address.
pub(super) fn open(
    listener: &Listener,
    keep_alive: Option<TcpKeepAlive>,
) -> Result<Vec<TcpListener>, StartError> {
    let opened = bifrust_os::listen(listener.address, listener.is_localhost, |address| {
        bind(address, keep_alive)
    });
    opened.map_err(|(address, source)| match source.kind() {
        io::ErrorKind::AddrInUse => StartError::AddressInUse(address),
        _ => StartError::Listen { address, source },
    })
}

fn bind(address: SocketAddr, keep_alive: Option<TcpKeepAlive>) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Accepted sockets inherit these options.
    socket.set_tcp_nodelay(true)?;
    limit_unsent(&socket, SHORT_QUEUE_BYTES);
    if bifrust_os::INHERITS_KEEP_ALIVE {
        set_keep_alive(&socket, keep_alive)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn set_keep_alive(socket: &impl AsFd, keep_alive: Option<TcpKeepAlive>) -> io::Result<()> {
    keep_alive.map_or(Ok(()), |keep_alive| {
        let options = TcpKeepalive::new()
            .with_time(keep_alive.idle)
            .with_interval(keep_alive.interval)
            .with_retries(keep_alive.probes);
        SockRef::from(socket).set_tcp_keepalive(&options)
    })
}

/// The bound listeners.
pub(crate) struct Acceptor {
    /// Non-blocking, in the order of the config.
    pub(crate) sockets: Vec<TcpListener>,
    /// The index of each socket's listener. A listener on `localhost` has two sockets.
    listeners: Vec<usize>,
    /// Locked while connections are accepted.
    is_stopped: Mutex<bool>,
}

/// When to accept further connections of a listener.
pub(crate) enum Next {
    WhenReady,
    After(Duration),
    Never,
}

impl Acceptor {
    /// Each socket comes with the index of its listener.
    pub(crate) fn new(sockets: Vec<(TcpListener, usize)>) -> io::Result<Self> {
        let (sockets, listeners): (Vec<TcpListener>, Vec<usize>) = sockets.into_iter().unzip();
        (sockets.iter()).try_for_each(|socket| socket.set_nonblocking(true))?;
        let is_stopped = Mutex::new(false);
        Ok(Self {
            sockets,
            listeners,
            is_stopped,
        })
    }

    /// No connection is handed over after this. Linux refuses those that were not accepted yet; on macOS, they wait for the
    /// end of the process.
    pub(crate) fn stop(&self) {
        *self.is_stopped.lock() = true;
        for socket in &self.sockets {
            let _ = SockRef::from(socket).shutdown(Shutdown::Both); // macOS refuses this for a listener.
        }
    }

    /// Accepts waiting connections of the socket with this index.
    pub(crate) fn accept(&self, edge: &Edge, index: usize) -> Next {
        let is_stopped = self.is_stopped.lock();
        if *is_stopped {
            return Next::Never;
        }

        let (mut failures, reserved) = (0, first_reserved(getrlimit(Resource::Nofile).current));
        for _ in 0..ATTEMPTS_MAX {
            match bifrust_os::accept(&self.sockets[index]) {
                Ok((socket, peer)) => {
                    if let Some(peer) = peer {
                        let peer = canonical(peer);
                        if !bifrust_os::INHERITS_KEEP_ALIVE {
                            let _ = set_keep_alive(&socket, edge.config.tcp_keep_alive); // The connection may have ended.
                        }
                        if u64::from(socket.as_raw_fd().cast_unsigned()) < reserved {
                            hand_over(edge, Stream::Tcp(socket), peer, self.listeners[index]);
                        } else {
                            turn_away(
                                edge,
                                peer,
                                Refused::Full,
                                EventKind::ServerBusy,
                                NO_DESCRIPTOR,
                            );
                        }
                    }
                    if !has_waiting(&self.sockets[index]) {
                        return Next::WhenReady;
                    }
                }
                Err(Errno::AGAIN) => return Next::WhenReady,
                Err(error) => {
                    failures += 1;
                    if must_pause(error, failures) {
                        tracing::warn!(%error, "cannot accept connections");
                        return Next::After(ACCEPT_PAUSE);
                    }
                }
            }
        }
        // More connections may wait, which an edge-triggered poller reports only if the listener is registered anew.
        Next::After(Duration::ZERO)
    }
}

/// The lowest file descriptor that no MQTT connection gets, given the limit of open files. The kernel gives out the lowest
/// free one, so the rest stays for storage, links and the API. Without them the node would fail.
pub fn first_reserved(limit: Option<u64>) -> u64 {
    limit.map_or(u64::MAX, |limit| {
        limit - (limit / 16).clamp(128, 2048).min(limit / 2)
    })
}

/// Whether another connection waits. An `accept` that finds none costs several times as much, because the kernel creates
/// a socket for it first.
fn has_waiting(listener: &TcpListener) -> bool {
    let mut files = [PollFd::new(listener, PollFlags::IN)];
    poll(&mut files, Some(&Timespec::default())) != Ok(0)
}

/// Whether the next accept would fail too. Other errors, such as ECONNABORTED, concern a single
/// connection that failed before it was accepted.
fn must_pause(error: Errno, failures: u32) -> bool {
    let is_shortage = matches!(
        error,
        Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM
    );
    is_shortage || failures >= ATTEMPTS_MAX
}

/// Gives a new connection of the listener with this index to a shard, or closes it.
pub(crate) fn hand_over(edge: &Edge, stream: Stream, peer: SocketAddr, index: usize) {
    let listener = &edge.listeners[index];
    let proxies = &listener.proxies;
    if proxies.has_header && !proxies.trusted.iter().any(|n| n.contains(peer.ip())) {
        let event = EventKind::NotAuthorizedClient;
        return turn_away(
            edge,
            peer,
            Refused::UntrustedProxy,
            event,
            "the address is not in trusted_proxies",
        );
    }
    if (edge.services.memory).refuses_connection(edge.mailboxes.connections()) {
        return turn_away(edge, peer, Refused::Full, EventKind::ServerBusy, NO_MEMORY);
    }
    if edge.per_listener[index].fetch_add(1, Ordering::Relaxed) >= listener.max_connections {
        edge.leave(index);
        let event = EventKind::ServerBusy;
        let detail = "the listener is full (max_connections)";
        return turn_away(edge, peer, Refused::Full, event, detail);
    }
    let shard = edge.mailboxes.emptiest();
    edge.mailboxes.count_connections(shard, 1);
    let arrival = Arrival {
        stream,
        peer,
        listener: index,
    };
    edge.mailboxes.post(shard, Mail::Arrived(arrival));
}

fn turn_away(edge: &Edge, peer: SocketAddr, why: Refused, kind: EventKind, detail: &str) {
    let services = &edge.services;
    refused_counter(&*services.meters, why).add(1);
    let now_ms = u64::try_from(edge.time.elapsed().as_millis()).unwrap_or(u64::MAX);
    edge.refusals.connection(now_ms, Some(peer), detail);
    if kind == EventKind::ServerBusy {
        edge.mailboxes.admissions().refuse_as_busy();
    }
    services.events.emit(kind, || {
        let mut event = Event::new(kind, services.clock.event_stamp());
        event.peer = Some(peer);
        event.detail(detail)
    });
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpStream};

    use super::*;

    #[test]
    fn accepted_sockets_probe_silent_peers() {
        let keep_alive = TcpKeepAlive::default();
        let accepted = |keep_alive| {
            let listener = bind((Ipv4Addr::LOCALHOST, 0).into(), keep_alive).unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (listener.accept().unwrap().0, client)
        };
        let (socket, _client) = accepted(Some(keep_alive));
        let socket = SockRef::from(&socket);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), keep_alive.idle);
        assert_eq!(
            socket.tcp_keepalive_interval().unwrap(),
            keep_alive.interval
        );
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), keep_alive.probes);
        let (socket, _client) = accepted(None);
        assert!(!SockRef::from(&socket).keepalive().unwrap());
    }

    #[test]
    fn only_a_shortage_makes_other_clients_wait() {
        for error in [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM] {
            assert!(must_pause(error, 1), "{error}");
        }
        let of_one_connection = [
            Errno::CONNABORTED,
            Errno::INTR,
            Errno::PROTO,
            Errno::PERM,
            Errno::NETDOWN,
            Errno::NETUNREACH,
            Errno::HOSTUNREACH,
            Errno::TIMEDOUT,
        ];
        for error in of_one_connection {
            assert!(!must_pause(error, 1), "{error}");
            assert!(must_pause(error, ATTEMPTS_MAX), "it would never end");
        }
    }
}
