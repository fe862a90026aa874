//! Connections made by other nodes.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::LinkHandle;
use super::connection::Connection;
use crate::event::Event;
use crate::hello::{Peer, Reason, Refusal, Role};
use crate::rpc::Inner;

/// Pause after `accept` failed, which usually means that the process has no free file descriptor.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// One of the links that other nodes may have to this one. Dropping it frees the slot.
struct LinkSlot(Arc<AtomicU32>);

impl LinkSlot {
    fn take(used: &Arc<AtomicU32>, max: u32) -> Option<Self> {
        let before = used.fetch_add(1, Ordering::Relaxed);
        let slot = Self(used.clone());
        (before < max).then_some(slot)
    }
}

impl Drop for LinkSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Connections whose handshake is not finished, oldest first. A new connection replaces the oldest
/// one when the limit is reached, so that connections which send nothing cannot keep nodes out.
struct PendingHandshakes {
    all: VecDeque<oneshot::Sender<()>>,
    max: usize,
}

impl PendingHandshakes {
    /// Adds a connection. The returned receiver resolves when the connection must be closed for a
    /// newer one.
    fn add(&mut self) -> oneshot::Receiver<()> {
        self.all.retain(|one| !one.is_closed());
        if self.all.len() >= self.max {
            self.all.pop_front();
        }
        let (keep_open, evicted) = oneshot::channel();
        self.all.push_back(keep_open);
        evicted
    }
}

/// Accepts connections until the task is cancelled.
pub(crate) async fn accept(inner: Arc<Inner>, listener: TcpListener) {
    let mut handshakes = PendingHandshakes {
        all: VecDeque::new(),
        max: inner.config.handshakes_max.get() as usize,
    };
    let links = Arc::new(AtomicU32::new(0));
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "accepting a connection from another node failed");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        // The socket has to report to the thread that serves it.
        let (stream, evicted) = (stream.into_std(), handshakes.add());
        let (served_by, links) = (inner.clone(), links.clone());
        inner.spawn_link(async move {
            match stream.and_then(TcpStream::from_std) {
                Ok(stream) => serve(served_by, stream, address, evicted, links).await,
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection from another node failed");
                }
            }
        });
    }
}

async fn serve(
    inner: Arc<Inner>,
    stream: TcpStream,
    address: SocketAddr,
    evicted: oneshot::Receiver<()>,
    links: Arc<AtomicU32>,
) {
    let tls = match inner.tls_for(address).map(|tls| tls.accept()).transpose() {
        Ok(tls) => tls,
        Err(error) => return inner.refused(address, &Refusal::own(Reason::Tls, error.to_string())),
    };
    let _ = stream.set_nodelay(true); // without it the link is only slower
    let mut connection = Connection::new(stream, tls, &inner.dispatcher.clock);
    let link = LinkSlot::take(&links, inner.config.accepted_max.get());
    let (timeout, identity) = (inner.config.hello_timeout, inner.identity());
    let handshake = async {
        match &link {
            Some(_) => {
                connection
                    .handshake(Role::Listener, identity, inner.too_old())
                    .await
            }
            None => {
                connection
                    .refuse_full("this node has reached its limit of accepted links")
                    .await
            }
        }
    };
    let handshake = tokio::select! {
        handshake = tokio::time::timeout(timeout, handshake) => handshake,
        _ = evicted => {
            // No message is sent: there may be very many of these connections.
            let text = "too many connections had not finished the handshake";
            return inner.refused(address, &Refusal::own(Reason::Full, text));
        }
    };
    let refusal = match handshake {
        Ok(Ok(peer)) => return serve_link(&inner, connection, peer, address).await,
        Ok(Err(refusal)) => refusal,
        Err(_) => {
            let refusal = Refusal::own(Reason::Timeout, "the handshake took too long");
            let sent = connection.refuse(refusal.reason(), "the handshake took too long");
            let _ = tokio::time::timeout(timeout, sent).await;
            refusal
        }
    };
    inner.refused(address, &refusal);
    let _ = tokio::time::timeout(timeout, connection.close()).await;
}

async fn serve_link(
    inner: &Arc<Inner>,
    mut connection: Connection,
    peer: Peer,
    address: SocketAddr,
) {
    let handle = LinkHandle::new(inner.clock, &inner.config);
    let Some(key) = inner.add_accepted(&handle) else {
        // This node is stopping.
        let _ = tokio::time::timeout(inner.config.hello_timeout, connection.leave()).await;
        return;
    };
    inner.dispatcher.metrics.accepted.add(1);
    inner.observe(&Event::Connected {
        node: peer.node,
        address,
        is_dialled: false,
    });
    let mut effects = Vec::new();
    let now_ms = handle.clock.now_ms();
    handle.update_from_task(|core| core.link.connect(now_ms, &peer.limits, &mut effects));
    let ended = connection
        .serve(&handle, &inner.dispatcher, peer.node)
        .await;
    handle.end(inner, peer.node);
    inner.dispatcher.metrics.accepted.add(-1);
    inner.remove_accepted(key);
    inner.ended(peer.node, address, &ended);
    let _ = tokio::time::timeout(inner.config.hello_timeout, connection.close()).await;
}
