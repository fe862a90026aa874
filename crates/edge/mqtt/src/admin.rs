//! Lets operators see and change the connections of this node, from any tokio runtime.
//!
//! Shards keep no index of their clients, because it would cost memory for each idle connection. A search goes through
//! all slots in pieces, with one mail for each piece, and the shard serves its clients in between. A connection keeps
//! its slot, so a search finds every client that stays connected while it runs.

mod act;
mod busiest;
pub(crate) mod create;
mod list;
mod missed;
pub(crate) mod publisher;
mod selection;
pub(crate) mod stored;
pub(crate) mod sys;
mod totals;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bifrust_model::{ClientInfo, SessionKey, TenantNumber};
use bifrust_session_dict::ConnectionRef;
use bifrust_transport::ListenerKind;
use tokio::sync::oneshot;

pub use self::busiest::Rates;
pub use self::selection::{Addresses, Selection};
use crate::connection::Phase;
use crate::connection::table::Slot;
use crate::diagnosis::{Diagnosis, TooManyTraces, Watch};
use crate::id::ConnectionId;
use crate::mailbox::Mailboxes;
use crate::session::Session;
use crate::shard::Shard;

/// Maximum work for one piece of a search. Looking at a slot counts 1.
const PIECE: usize = 2048;

/// The shards have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping")]
pub struct Stopping;

/// A connected client.
#[derive(Clone, Debug)]
pub struct ConnectedClient {
    /// Its connection.
    pub connection: ConnectionRef,
    /// Its tenant.
    pub tenant: TenantNumber,
    /// Its identity and address.
    pub client: Arc<ClientInfo>,
    /// The kind and the configured address of its listener.
    pub listener: (ListenerKind, SocketAddr),
    /// The keep alive in seconds; 0 means none.
    pub keep_alive: u16,
    /// The number of the connection, which is the stamp of its beginning.
    pub epoch: u64,
    /// How long the session outlives the connection, in seconds.
    pub expiry_seconds: u32,
    /// Whether the inbox service has its subscriptions and its queue.
    pub is_persistent: bool,
    /// Number of messages that wait to be sent.
    pub queued_messages: u64,
    /// Bytes of those that wait in memory only.
    pub queued_bytes: u64,
    /// Number of messages that are sent and not acknowledged.
    pub in_flight: u32,
}

/// Looks at and changes the connections of this node.
#[derive(Clone, Copy, Debug)]
pub struct Admin<'a> {
    mailboxes: &'a Mailboxes,
}

impl<'a> Admin<'a> {
    /// For the shards with these mailboxes.
    pub fn of(mailboxes: &'a Mailboxes) -> Self {
        Self { mailboxes }
    }

    /// Starts a trace, which ends by itself after `duration`. Returns when all shards know of it.
    pub async fn start_trace(
        self,
        diagnosis: &Diagnosis,
        id: u64,
        watch: Watch,
        duration: Duration,
    ) -> Result<(), TooManyTraces> {
        diagnosis.start_trace(id, watch, duration)?;
        for shard in 0..self.mailboxes.shards() {
            // A shard that has stopped has nothing to trace.
            let _ = self.visit(shard, |shard| shard.cx.follow_traces()).await;
        }
        Ok(())
    }

    /// Closes all clients of a node that has lost its lease. No shard acknowledges a packet after this has returned.
    pub async fn end_without_lease(self) {
        for shard in 0..self.mailboxes.shards() {
            // A shard that has stopped has no clients.
            let _ = self.visit(shard, Shard::end_without_lease).await;
        }
    }

    /// The client with this key. With `connection`, looks only there; without, searches all shards.
    pub async fn find_client(
        self,
        key: SessionKey,
        connection: Option<ConnectionRef>,
    ) -> Result<Option<ConnectedClient>, Stopping> {
        if let Some(connection) = connection {
            let look = move |shard: &mut Shard, id| {
                shard
                    .connections
                    .session(id)
                    .filter(|session| session.key() == key)?;
                describe(shard, id)
            };
            return Ok(self.visit_client(connection, look).await?.flatten());
        }
        let search = self.search((key, None), |(key, found), shard, id| {
            let is_it = |session: &mut Session| {
                session.tenant.number == key.tenant && session.client.client == key.client
            };
            if shard.connections.session(id).is_some_and(is_it) {
                *found = describe(shard, id);
            }
            0
        });
        Ok(search.await?.1)
    }

    /// Runs a function on a shard's thread.
    async fn visit<T: Send + 'static>(
        self,
        shard: usize,
        run: impl FnOnce(&mut Shard) -> T + Send + 'static,
    ) -> Result<T, Stopping> {
        let (tell, told) = oneshot::channel();
        let visit = move |shard: &mut Shard| {
            if !tell.is_closed() {
                let _ = tell.send(run(shard)); // The caller may no longer wait.
            }
        };
        self.mailboxes.post(shard, Shard::visit(visit));
        told.await.map_err(|_| Stopping)
    }

    /// Runs a function on the shard of a connection. `None` if this node has no such connection.
    async fn visit_client<T: Send + 'static>(
        self,
        connection: ConnectionRef,
        run: impl FnOnce(&mut Shard, ConnectionId) -> T + Send + 'static,
    ) -> Result<Option<T>, Stopping> {
        let shard = usize::from(connection.shard);
        if shard >= self.mailboxes.shards() {
            return Ok(None);
        }
        let checked = move |shard: &mut Shard| {
            let id = shard.connections.id_at(connection.slot as usize)?;
            (shard.cx.reference(id) == connection).then(|| run(shard, id))
        };
        self.visit(shard, checked).await
    }

    /// Calls `step` for the connections of all shards. It returns the work that it did beyond looking at the slot.
    async fn search<S: Send + 'static>(
        self,
        mut state: S,
        step: fn(&mut S, &mut Shard, ConnectionId) -> usize,
    ) -> Result<S, Stopping> {
        for shard in 0..self.mailboxes.shards() {
            let mut next = Some(0);
            while let Some(mut slot) = next {
                let piece = move |shard: &mut Shard| {
                    let mut work = 0;
                    while slot < shard.connections.slots() {
                        if work >= PIECE {
                            return (state, Some(slot));
                        }
                        let id = shard.connections.id_at(slot);
                        work += 1 + id.map_or(0, |id| step(&mut state, shard, id));
                        slot += 1;
                    }
                    (state, None)
                };
                let _turn = self.mailboxes.searching.lock().await;
                (state, next) = self.visit(shard, piece).await?;
            }
        }
        Ok(state)
    }
}

fn describe(shard: &mut Shard, id: ConnectionId) -> Option<ConnectedClient> {
    let Slot { connection, phase } = shard.connections.get(id)?;
    let Phase::Serving(session) = &*phase else {
        return None;
    };
    let listener = shard
        .cx
        .edge
        .listeners
        .get(usize::from(connection.listener))?;
    let stored = session.persistent.as_ref().and_then(|persistent| {
        let end = shard
            .cx
            .edge
            .services
            .inbox
            .queue_end(&persistent.session)?;
        Some(end.saturating_sub(persistent.first_unsent()))
    });
    let passed = session.persistent.as_ref().map_or(0, |it| it.passed());
    Some(ConnectedClient {
        connection: shard.cx.reference(id),
        tenant: session.tenant.number,
        client: session.client.clone(),
        listener: (listener.kind, listener.address),
        keep_alive: connection.keep_alive,
        epoch: session.epoch,
        expiry_seconds: session.expiry_seconds,
        is_persistent: session.persistent.is_some(),
        queued_messages: (session.queue.len() + passed) as u64 + stored.unwrap_or(0),
        queued_bytes: session.queue.bytes(),
        in_flight: session.in_flight() + session.seats().map_or(0, |seats| seats.in_flight()),
    })
}
