//! A connection shard: one event loop, and the connections that it owns.

mod event_loop;
mod mail;
mod read;
pub(crate) mod reports;
pub(crate) mod set;
mod sweep;
mod tick;

use std::collections::VecDeque;
use std::sync::Arc;

use bifrust_transport::epoll::Epoll;

use crate::connection::table::Connections;
use crate::context::Context;
use crate::context::timer::Timer;
use crate::edge::Edge;
use crate::fanout::{Fanout, Transit};
use crate::id::ConnectionId;
use crate::mailbox::Mail;
use mail::Post;
use read::Reader;
use reports::Reports;
use sweep::{Sweeper, Sweeps};

/// One shard. It decides what runs next, and leaves the rules of MQTT to [`Client`](crate::client::Client).
pub(crate) struct Shard {
    pub(crate) connections: Connections,
    pub(crate) cx: Context,
    transit: Transit,
    post: Post,
    sweeps: Sweeps,
    /// Timers that have fired and wait for a turn.
    due_timers: VecDeque<(ConnectionId, Timer)>,
    /// Since the worker last measured its load.
    pub(crate) reports: Reports,
    /// Whether the shard has read, and has not written yet.
    is_in_turn: bool,
}

impl Shard {
    pub(crate) fn new(number: usize, edge: Arc<Edge>, epoll: Epoll, rng: fastrand::Rng) -> Self {
        let mut shard = Self {
            connections: Connections::default(),
            cx: Context::new(number, edge, epoll, rng),
            transit: Transit::default(),
            post: Post::default(),
            sweeps: Sweeps::default(),
            due_timers: VecDeque::new(),
            reports: Reports::default(),
            is_in_turn: false,
        };
        shard.tick();
        shard
    }

    /// Mail that has a shard call `run`, after its connections have had a turn.
    pub(crate) fn visit(run: impl FnOnce(&mut Self) + Send + 'static) -> Mail {
        Mail::Visit(Box::new(|shard| {
            run(shard.downcast_mut().expect("only shards take mail"))
        }))
    }

    #[inline]
    pub(crate) fn fanout(&mut self) -> Fanout<'_> {
        Fanout {
            connections: &mut self.connections,
            cx: &mut self.cx,
            transit: &mut self.transit,
        }
    }

    #[inline]
    pub(crate) fn reader(&mut self) -> Reader<'_> {
        Reader {
            fanout: self.fanout(),
        }
    }

    /// Closes all clients now, instead of at the first tick after the node has lost its lease.
    pub(crate) fn end_without_lease(&mut self) {
        self.sweeper().end_without_lease();
    }

    fn sweeper(&mut self) -> Sweeper<'_> {
        let Self {
            connections,
            cx,
            transit,
            sweeps,
            ..
        } = self;
        let fanout = Fanout {
            connections,
            cx,
            transit,
        };
        Sweeper { fanout, sweeps }
    }
}
