//! A server without sockets, threads and clocks, for tests and simulations.
//!
//! It runs the same shards with the same turns as [`start`](crate::start). The caller supplies what the system supplies
//! otherwise: connections, the time and a random seed. Wall time and stamps come from [`Services::clock`]. Services and
//! other nodes reach the shards through the [`Mailboxes`], as always. The same calls with the same seed give the same
//! bytes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bifrust_transport::Stream;
use bifrust_transport::epoll::{Epoll, Source};
use bifrust_transport::pipe::Reports;

use crate::config::Config;
use crate::edge::{Edge, Host};
use crate::mailbox::Mailboxes;
use crate::runtime::listener::hand_over;
use crate::services::Services;
use crate::shard::Shard;
use crate::shard::set::ShardSet;
use crate::time::Time;

pub use crate::late::LateAnswers;
pub use crate::will::will_sender_in_memory as will_sender;
pub use bifrust_transport::pipe::ClientEnd as Socket;

/// All shards of a node. Times are durations since any moment that the caller chooses. Dropping the server is like a
/// crash: its connections close, and no session is detached.
pub struct Server {
    edge: Arc<Edge>,
    set: ShardSet,
    reports: Reports,
    late: LateAnswers,
    /// The caller's time at the start.
    started: Duration,
}

impl Server {
    /// Creates a shard for each mailbox. The listeners are not bound.
    pub fn start(
        config: Config,
        services: Services,
        mailboxes: Arc<Mailboxes>,
        late: LateAnswers,
        seed: u64,
        now: Duration,
    ) -> Self {
        let time = Time::manual(services.clock.clone());
        let mut set = ShardSet::new(time.started, Waker::noop().clone());
        let host = Host::Memory(late.clone());
        let edge = Edge::new(config, services, mailboxes, time, host);
        let mut seeds = fastrand::Rng::with_seed(seed);
        for id in 0..edge.mailboxes.shards() {
            let shard = Shard::new(id, edge.clone(), Epoll::without_sockets(), seeds.fork());
            set.shards.push(Box::new(shard));
        }
        Self {
            edge,
            set,
            reports: Reports::default(),
            late,
            started: now,
        }
    }

    /// Opens a connection from `peer` to the listener with this index. The server's writes block while the client has
    /// not read `room` bytes. A listener with TLS, WebSocket or the PROXY protocol closes the connection.
    ///
    /// # Panics
    ///
    /// If the config has no such listener.
    pub fn connect(&self, listener: usize, peer: SocketAddr, room: usize) -> Socket {
        let (client, server) = self.reports.pipe(room);
        hand_over(&self.edge, Stream::Memory(Box::new(server)), peer, listener);
        client
    }

    /// Advances the time to `now`, and gives a turn to each shard that needs one. A turn that comes more than a second
    /// after [`Self::next_turn`] looks to the shards as if their process had stood still.
    ///
    /// # Panics
    ///
    /// If a shard panics, whatever the cause.
    pub fn turn(&mut self, now: Duration) {
        self.edge.time.advance_to(now.saturating_sub(self.started));
        let now = self.edge.time.now();
        self.late.poll(now);
        for (source, flags) in self.reports.take() {
            if let Source::Socket { shard, slot } = source
                && let Some(shard) = self.set.get_mut(shard)
            {
                shard.note_ready(slot, flags);
            }
        }
        bifrust_kv::gather_wakes(|| self.set.run(now));
    }

    /// When the next turn is due: the time of the last one if there is work, and [`Duration::MAX`] after a stop. Calls
    /// of sockets, answers and mail can make it earlier.
    pub fn next_turn(&self) -> Duration {
        let time = &self.edge.time;
        let Some(due) = self.set.due() else {
            return Duration::MAX;
        };
        let due = if self.set.has_work() || !self.reports.is_empty() || self.late.is_woken() {
            time.now()
        } else {
            self.late.due().map_or(due, |late| late.min(due))
        };
        self.started + (due.max(time.now()) - time.started)
    }

    /// Lets every message take the full path, without the shortcut and without series. Clients must see no difference.
    pub fn turn_off_fast_paths(&mut self) {
        for shard in &mut self.set.shards {
            shard.cx.has_fast_paths = false;
        }
    }

    /// Steps of all searches for filters and routes so far, whether they were charged or not.
    pub fn search_steps(&self) -> u64 {
        let shards = self.set.shards.iter();
        shards
            .map(|it| it.cx.subscriptions.steps() + it.cx.route_steps)
            .sum()
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.edge.mailboxes.connections()
    }

    /// Lets the next turns disconnect all clients and detach their sessions, for at most `within` after the last turn.
    pub fn stop(&self, within: Duration) {
        self.edge.mailboxes.stop(self.edge.time.now() + within);
    }

    /// Whether all shards have ended after [`Self::stop`].
    pub fn has_stopped(&self) -> bool {
        self.set.shards.is_empty()
    }
}

impl Drop for Server {
    /// Waiting mail and answers refer to the services, which refer to the mailboxes: they would never be freed.
    fn drop(&mut self) {
        for shard in self.set.shards.drain(..) {
            shard.close();
        }
        self.late.clear();
    }
}
