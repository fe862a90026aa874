//! Connections that this node makes: on demand, with pauses after failures.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bifrust_cluster::NodeRef;
use tokio::net::TcpStream;

use super::LinkHandle;
use super::connection::{Connection, with_deadlines};
use crate::error::CallError;
use crate::event::Event;
use crate::hello::{Peer, Reason, Refusal, Role};
use crate::rpc::{Inner, PeerLinks};

/// Runs one link to a peer, over one connection after another, until it is closed.
pub(crate) async fn dial(inner: Arc<Inner>, peer: Arc<PeerLinks>, handle: Arc<LinkHandle>) {
    let node = peer.node;
    let mut failures = 0;
    loop {
        let is_wanted =
            with_deadlines(&handle, &inner.dispatcher, node, wait_for_calls(&handle)).await;
        if !is_wanted {
            break;
        }
        let made = connect(&inner, peer.address(), Some(node), |stream| {
            handle.note(stream)
        });
        let made = with_deadlines(&handle, &inner.dispatcher, node, made).await;
        match made {
            Ok((connection, found)) => {
                failures = 0;
                serve(&inner, &peer, &handle, connection, &found).await;
            }
            Err(refusal) => {
                inner.refused(peer.address(), &refusal);
                let delay = retry_delay(&inner, failures);
                failures += 1;
                handle.fail(&inner, node, delay);
                with_deadlines(&handle, &inner.dispatcher, node, tokio::time::sleep(delay)).await;
            }
        }
    }
    handle.fail(&inner, node, Duration::ZERO);
}

/// Waits until a call needs a connection. Returns false once the link is closed.
async fn wait_for_calls(handle: &LinkHandle) -> bool {
    poll_fn(|context| {
        handle.update_from_task(|core| {
            if core.is_closing {
                return Poll::Ready(false);
            }
            if core.link.has_waiting() {
                return Poll::Ready(true);
            }
            core.sleep(context.waker());
            Poll::Pending
        })
    })
    .await
}

/// Finds out which node is at an address, and closes the connection.
pub(crate) async fn identify(inner: &Inner, address: SocketAddr) -> Result<Peer, Refusal> {
    let (mut connection, found) = connect(inner, address, None, |_| ()).await?;
    connection.leave().await;
    Ok(found)
}

/// `note` gets the result of the TCP handshake.
async fn connect(
    inner: &Inner,
    address: SocketAddr,
    wanted: Option<NodeRef>,
    note: impl FnOnce(&io::Result<TcpStream>),
) -> Result<(Connection, Peer), Refusal> {
    let made = async {
        let stream = TcpStream::connect(address).await;
        note(&stream);
        let stream = stream.map_err(|error| {
            Refusal::own(
                Reason::Timeout,
                format!("no connection to {address}: {error}"),
            )
        })?;
        let _ = stream.set_nodelay(true); // without it the link is only slower
        let tls = inner.tls_for(address).map(|tls| tls.dial()).transpose();
        let tls = tls.map_err(|error| Refusal::own(Reason::Tls, error.to_string()))?;
        let mut connection = Connection::new(stream, tls, &inner.dispatcher.clock);
        let role = Role::Dialler(wanted);
        match connection
            .handshake(role, inner.identity(), inner.too_old())
            .await
        {
            Ok(found) => Ok((connection, found)),
            Err(refusal) => {
                connection.close().await;
                Err(refusal)
            }
        }
    };
    let timeout = inner.config.hello_timeout;
    match tokio::time::timeout(timeout, made).await {
        Ok(made) => made,
        Err(_) => Err(Refusal::own(
            Reason::Timeout,
            format!("{address} did not finish the handshake in time"),
        )),
    }
}

async fn serve(
    inner: &Arc<Inner>,
    peer: &PeerLinks,
    handle: &Arc<LinkHandle>,
    mut connection: Connection,
    found: &Peer,
) {
    let (node, address) = (found.node, peer.address());
    inner.dispatcher.metrics.dialled.add(1);
    inner.observe(&Event::Connected {
        node,
        address,
        is_dialled: true,
    });
    let mut effects = Vec::new();
    let now_ms = handle.clock.now_ms();
    handle.update_from_task(|core| core.link.connect(now_ms, &found.limits, &mut effects));
    inner
        .dispatcher
        .perform(handle, node, &mut effects, &mut [0; 3]);
    let ended = connection.serve(handle, &inner.dispatcher, node).await;
    handle.end(inner, node);
    inner.dispatcher.metrics.dialled.add(-1);
    inner.ended(node, address, &ended);
    connection.close().await;
}

/// Pause after a failure. It doubles each time and is partly random, so that nodes do not reconnect
/// all at once.
fn retry_delay(inner: &Inner, failures: u32) -> Duration {
    let config = &inner.config;
    let longest = config.retry_delay_min.saturating_mul(1 << failures.min(16));
    let longest = longest.min(config.retry_delay_max);
    longest.mul_f64(fastrand::f64().mul_add(0.5, 0.5))
}

impl LinkHandle {
    fn note(&self, stream: &io::Result<TcpStream>) {
        let ends = stream.as_ref().ok();
        let ends = ends.and_then(|stream| stream.local_addr().ok().zip(stream.peer_addr().ok()));
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        self.update_from_task(|core| {
            core.ends = ends;
            core.is_port_closed = stream.as_ref().is_err_and(is_refused);
        });
    }

    /// Tells the link that its connection has ended.
    pub(super) fn end(self: &Arc<Self>, inner: &Inner, node: NodeRef) {
        let mut effects = Vec::new();
        self.update_from_task(|core| core.link.disconnect(&mut effects));
        inner
            .dispatcher
            .perform(self, node, &mut effects, &mut [0; 3]);
    }

    /// Fails queued calls because no connection can be made, and new ones until `delay` has passed.
    fn fail(self: &Arc<Self>, inner: &Inner, node: NodeRef, delay: Duration) {
        let mut effects = Vec::new();
        let until = self.clock.now_ms() + u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.update_from_task(|core| {
            core.unreachable_until_ms = until;
            core.link
                .refuse_waiting(&CallError::Unreachable, &mut effects);
        });
        inner
            .dispatcher
            .perform(self, node, &mut effects, &mut [0; 3]);
    }
}
