//! Starts and stops the server: binds the listeners and starts the workers that run the shards.

pub(crate) mod listener;
mod waiter;
mod workers;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_threads::Thread;
use bifrust_transport::ListenerKind;

use crate::config::Config;
use crate::edge::{Edge, Host};
use crate::error::StartError;
use crate::mailbox::Mailboxes;
use crate::services::Services;
use crate::time::Time;
use listener::Acceptor;
use waiter::Waiter;
use workers::Workers;

/// A bound listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// The protocol below MQTT.
    pub kind: ListenerKind,
    /// The bound address, with the actual port.
    pub address: SocketAddr,
}

/// The running listeners and shards. End them with [`Server::stop`]; a drop or a failure of the node
/// closes all connections without detaching their sessions.
pub struct Server {
    addresses: Vec<Bound>,
    mailboxes: Arc<Mailboxes>,
    workers: Arc<Workers>,
    threads: Vec<Thread>,
    waiter: Waiter,
}

/// Binds all listeners and starts to serve clients.
pub fn start(
    config: Config,
    services: Services,
    mailboxes: Arc<Mailboxes>,
) -> Result<Server, StartError> {
    let mut sockets = Vec::new();
    let mut addresses = Vec::new();
    for (index, listener) in config.listeners.iter().enumerate() {
        if listener.kind.has_tls() && listener.tls.is_none() {
            return Err(StartError::NoCertificate(listener.address));
        }
        let opened = listener::open(listener, config.tcp_keep_alive)?;
        addresses.push(Bound {
            kind: listener.kind,
            address: opened[0].local_addr()?,
        });
        sockets.extend(opened.into_iter().map(|socket| (socket, index)));
    }
    let waiter = Waiter::start()?;
    let host = Host::Threads(waiter.runtime.clone());
    let edge = Edge::new(config, services, mailboxes.clone(), Time::of_system(), host);
    let (workers, threads) = Workers::start(&edge, Acceptor::new(sockets)?, &waiter.runtime)?;
    Ok(Server {
        addresses,
        mailboxes,
        workers,
        threads,
        waiter,
    })
}

impl Server {
    /// The bound listeners, in the order of the configuration.
    pub fn addresses(&self) -> &[Bound] {
        &self.addresses
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.mailboxes.connections()
    }

    /// The mailboxes of the shards.
    pub fn mailboxes(&self) -> &Mailboxes {
        &self.mailboxes
    }

    /// Accepts no more clients, disconnects the current ones and detaches their sessions. Returns
    /// when this is done or `within` has passed, with the number of connections that are left.
    pub fn stop(self, within: Duration) -> usize {
        let deadline = Instant::now() + within;
        self.workers.acceptor.stop();
        self.mailboxes.stop(deadline);
        self.threads.iter().for_each(Thread::join);
        drop(self.waiter);
        self.mailboxes.connections()
    }
}
