//! The rules of MQTT for one connection.
//!
//! A [`Client`] borrows one connection and the shard's [`Context`], so it cannot reach another connection. A handler that
//! needs more returns it: an [`Ending`] closes the connection, and a [`Next`] routes its publishes. The caller acts on
//! these after the borrow has ended, so a client can also receive its own messages.
//!
//! `Client` itself reads, writes, acknowledges and closes. The larger topics have a handler each, which borrows the same
//! three things: [`Handshake`], [`Publishing`], [`Subscribing`], [`Delivering`] and [`Limiting`].

mod ack;
mod acl;
mod close;
mod connect;
pub(crate) mod deliver;
mod delivery_events;
mod dispatch;
mod events;
mod explain;
pub(crate) mod input;
mod leave;
pub(crate) mod memory;
mod observe;
mod output;
pub(crate) mod patience;
pub(crate) mod publish;
mod quotas;
mod rates;
pub(crate) mod subscribe;
mod timers;

use crate::connection::{Connection, Pause};
use crate::context::Context;
use crate::id::ConnectionId;
use connect::Handshake;
use deliver::Delivering;
use publish::Publishing;
use publish::route::Route;
use rates::Limiting;
use subscribe::Subscribing;

/// One connection, while the shard works on it.
pub(crate) struct Client<'a> {
    pub(crate) id: ConnectionId,
    pub(crate) connection: &'a mut Connection,
    pub(crate) cx: &'a mut Context,
}

/// What is left to do for other connections when a handler has returned.
pub(crate) enum Next {
    Continue,
    /// A publish goes to its receivers.
    Route(Route),
    /// Publishes in the pipeline may be ready: see [`Publishing::next_route`].
    Advance,
}

impl Client<'_> {
    #[inline]
    pub(crate) fn handshake(&mut self) -> Handshake<'_> {
        let Self { id, connection, cx } = self;
        Handshake {
            id: *id,
            connection,
            cx,
        }
    }

    #[inline]
    pub(crate) fn publishing(&mut self) -> Publishing<'_> {
        let Self { id, connection, cx } = self;
        Publishing {
            id: *id,
            connection,
            cx,
        }
    }

    #[inline]
    pub(crate) fn subscribing(&mut self) -> Subscribing<'_> {
        let Self { id, connection, cx } = self;
        Subscribing {
            id: *id,
            connection,
            cx,
        }
    }

    #[inline]
    pub(crate) fn delivering(&mut self) -> Delivering<'_> {
        let Self { id, connection, cx } = self;
        Delivering {
            id: *id,
            connection,
            cx,
        }
    }

    pub(crate) fn limiting(&mut self) -> Limiting<'_> {
        let Self { id, connection, cx } = self;
        Limiting {
            id: *id,
            connection,
            cx,
        }
    }

    /// Stops reading, until this reason is removed.
    pub(crate) fn pause(&mut self, pause: Pause) {
        self.connection.pause(pause, self.cx.now_ms);
        match pause {
            Pause::Unknown => self.watch_answers(),
            Pause::Publish | Pause::Store | Pause::Rate | Pause::Quota => {
                patience::watch_unread(self)
            }
            // These pauses are short, or `check_answers` notices that they last.
            Pause::Connect | Pause::Filters | Pause::Window | Pause::Output | Pause::Quantum => {}
        }
    }

    /// Removes one reason for a pause. Reading continues after the last one is removed.
    #[inline]
    pub(crate) fn resume(&mut self, pause: Pause) {
        if self.connection.unpause(pause, self.cx.now_ms) {
            self.wake();
        }
    }

    /// Has the connection read, or write what waited for its socket, in this turn or the next.
    #[inline]
    pub(crate) fn wake(&mut self) {
        if !std::mem::replace(&mut self.connection.is_woken, true) {
            self.cx.woken.push_back(self.id.slot);
        }
    }
}
