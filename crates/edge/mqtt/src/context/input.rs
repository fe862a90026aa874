//! Limits the memory of what connected clients have sent and the shard has not passed on: incomplete packets, and
//! publishes in pipelines.
//!
//! When that memory is full, the connections that hold much of it are not read, if their tenant holds a large part. No
//! client loses anything. Incomplete packets free their memory only by growing, so one connection of each such tenant
//! may finish its packet.

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use super::Context;
use crate::connection::Connection;
use crate::id::ConnectionId;
use crate::mailbox::Mail;
use crate::mailbox::shares::Shares;
use crate::session::Session;

/// A connection that holds at most this many bytes is not counted, and never waits.
const SMALL: usize = 64 << 10;

pub(crate) struct Input {
    shares: Shares,
    held: HashMap<ConnectionId, (TenantNumber, usize), RandomState>,
    /// The connection that may finish its packet although its tenant has to wait.
    finishing: HashMap<TenantNumber, ConnectionId, RandomState>,
}

impl Input {
    pub(crate) fn of(bytes_max: usize) -> Self {
        Self {
            shares: Shares::of(bytes_max),
            held: HashMap::default(),
            finishing: HashMap::default(),
        }
    }
}

impl Context {
    /// Whether a connection may read more.
    pub(crate) fn has_input_room(
        &mut self,
        id: ConnectionId,
        connection: &Connection,
        session: &Session,
    ) -> bool {
        self.count_input(id, connection, session);
        let Input {
            shares,
            held,
            finishing,
        } = &mut self.memory.input;
        let is_over = |(tenant, _): &&(_, _)| shares.must_wait(*tenant);
        let Some(&(tenant, _)) = held.get(&id).filter(is_over) else {
            return true;
        };
        // A pipeline empties by itself.
        session.inbound.is_clear() && *finishing.entry(tenant).or_insert(id) == id
    }

    /// Counts what a connection holds now.
    #[inline]
    pub(crate) fn count_input(
        &mut self,
        id: ConnectionId,
        connection: &Connection,
        session: &Session,
    ) {
        let tail = connection.tail.len();
        let bytes = tail + session.inbound.bytes();
        let held = (bytes > SMALL).then(|| (session.tenant.number, bytes));
        if held.is_some() || !self.memory.input.held.is_empty() {
            self.set_input(id, held, tail == 0);
        }
    }

    /// Stops counting a connection that has released its session.
    pub(crate) fn forget_input(&mut self, id: ConnectionId) {
        self.set_input(id, None, true);
    }

    #[cold]
    fn set_input(
        &mut self,
        id: ConnectionId,
        now: Option<(TenantNumber, usize)>,
        is_finished: bool,
    ) {
        let input = &mut self.memory.input;
        let before = match now {
            Some((tenant, bytes)) => {
                input.shares.add(tenant, bytes);
                input.held.insert(id, (tenant, bytes))
            }
            None => input.held.remove(&id),
        };
        let Some((tenant, bytes)) = before else {
            return;
        };
        input.shares.subtract(tenant, bytes);
        if is_finished && input.finishing.get(&tenant) == Some(&id) {
            input.finishing.remove(&tenant);
        }
        if now.is_none() && !self.agenda.waiting_for_stores.is_empty() {
            // The shard looks at the waiting connections after its mail.
            self.edge.mailboxes.post(self.shard.into(), Mail::Nothing);
        }
    }
}
