//! Moves clients between nodes, no faster than the nodes admit them: for a drain, and to even out the nodes.
//!
//! ```text
//! each second:  ask all nodes for their load --> pace --> drain:     the rate of this node's shards
//!                                                     '-> rebalance: rounds --> a surplus for each crowded node
//! ```

mod pace;
mod rebalance;
mod rounds;

use std::future::ready;
use std::num::NonZeroU32;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bifrust_formats::types::Rebalance;
use bifrust_mqtt::{Drain, Mailboxes};
use bifrust_threads::supervised;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use self::pace::{Logins, Pace};
use crate::broker::Broker;
use crate::cluster::readiness::{Health, Readiness};
use crate::error::Error;
use crate::nodes::{NodeRequest, Nodes};

/// Time between two looks at the nodes.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long the shards may take to disconnect a surplus, and the pause between two checks.
const SURPLUS_WITHIN: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Asks a node for its [`Load`].
#[derive(Serialize, Deserialize)]
struct AskLoad;

impl NodeRequest for AskLoad {
    const NAME: &'static str = "moves.load";
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Load;
}

#[derive(Serialize, Deserialize)]
struct Load {
    /// Whether the node has the role `mqtt`.
    has_listeners: bool,
    /// The node's state in words, unless it is ready.
    unready: Option<String>,
    /// Number of clients that are logged in.
    clients: u64,
    logins: Logins,
    /// The last rebalance that the node has run.
    rebalance: Option<Rebalance>,
}

/// Lets a node disconnect this many clients. The answer is the number that it has disconnected.
#[derive(Serialize, Deserialize)]
struct PassOn(u32);

impl NodeRequest for PassOn {
    const NAME: &'static str = "moves.pass_on";
    type Answer = u32;
}

/// Stops the rebalance of a node. The answer is whether one was running.
#[derive(Serialize, Deserialize)]
struct StopRebalance;

impl NodeRequest for StopRebalance {
    const NAME: &'static str = "moves.stop";
    type Answer = bool;
}

/// Sets the rate of this node's drain, and runs rebalances.
pub struct Mover {
    nodes: Nodes,
    mailboxes: Arc<Mailboxes>,
    clients: Drain,
    health: Health,
    has_listeners: bool,
    /// Set while the task [`pace_drain`] runs.
    draining: Mutex<Option<Draining>>,
    rebalance: Mutex<Option<Rebalance>>,
}

struct Draining {
    pace: Pace,
    /// When the clients should be gone, even if the other nodes cannot keep up.
    due: Option<Instant>,
}

impl Draining {
    fn rate(&self, clients: u64, now: Instant) -> NonZeroU32 {
        let left = self.due.map(|due| due.saturating_duration_since(now));
        self.pace.of_drain(clients, left)
    }
}

/// Makes this node answer the requests of drains and rebalances. The handlers own the result, until the node stops.
pub fn serve_moves(broker: &Broker, health: Health) -> Weak<Mover> {
    let mover = Arc::new(Mover {
        nodes: broker.nodes.clone(),
        mailboxes: broker.mailboxes.clone(),
        clients: broker.services.drain.clone(),
        health,
        has_listeners: !broker.listeners.is_empty(),
        draining: Mutex::default(),
        rebalance: Mutex::default(),
    });
    let (nodes, asked, stopped) = (&broker.nodes, mover.clone(), mover.clone());
    nodes.serve(move |AskLoad| ready(asked.load()));
    nodes.serve(move |StopRebalance| ready(stopped.stop_own_rebalance()));
    let clients = mover.clients.clone();
    nodes.serve(move |PassOn(count)| pass_on(clients.clone(), count));
    Arc::downgrade(&mover)
}

async fn pass_on(clients: Drain, count: u32) -> u32 {
    let until = Instant::now() + SURPLUS_WITHIN;
    clients.set_surplus(count);
    while clients.surplus() > 0 && Instant::now() < until {
        tokio::time::sleep(CHECK_EVERY).await;
    }
    // A surplus that stayed would disconnect clients that come much later.
    count.saturating_sub(clients.set_surplus(0))
}

impl Mover {
    /// Calls `begin` with the first rate of a drain, and adapts the rate until the drain ends. The rate never exceeds
    /// `most`. It exceeds what the other nodes admit only if the drain would otherwise take longer than `within`.
    pub fn drain(
        self: &Arc<Self>,
        most: NonZeroU32,
        within: Option<Duration>,
        begin: impl FnOnce(NonZeroU32) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (now, mut guard) = (Instant::now(), self.draining());
        if guard.is_none() {
            tokio::spawn(supervised("drain", pace_drain(Arc::downgrade(self))));
        }
        // A repeated request keeps the rate that the drain has found.
        let draining = guard.get_or_insert_with(|| Draining {
            pace: Pace::new(most, now),
            due: None,
        });
        draining.pace.set_most(most);
        // The last quarter is for the sessions to close, and for the caller to see that.
        draining.due = within.and_then(|within| now.checked_add(within / 4 * 3));
        begin(draining.rate(self.mailboxes.admissions().connected(), now))
    }

    fn draining(&self) -> MutexGuard<'_, Option<Draining>> {
        self.draining.lock()
    }

    /// Sets the rate of the drain. Returns false if the drain has ended.
    async fn adapt_drain(&self) -> bool {
        let clients = self.mailboxes.admissions().connected();
        // A node can stay drained for hours, and then asks no other node.
        let look = if clients > 0 {
            Some(self.look().await)
        } else {
            None
        };
        let (now, mut guard) = (Instant::now(), self.draining());
        if self.clients.clients_per_second().is_none() {
            *guard = None;
        }
        let Some(draining) = guard.as_mut() else {
            return false;
        };
        if let Some(look) = look {
            draining.pace.observe(look.logins, true, now);
            self.clients.set_rate(draining.rate(clients, now));
        }
        true
    }

    fn load(&self) -> Load {
        let (admissions, readiness) = (self.mailboxes.admissions(), self.health.readiness());
        let rebalance = self.own_rebalance().clone();
        Load {
            has_listeners: self.has_listeners,
            unready: (readiness != Readiness::Ready).then(|| readiness.in_words().to_owned()),
            clients: admissions.connected(),
            logins: Logins {
                waiting: admissions.waiting(),
                admitted: admissions.admitted(),
                busy: admissions.busy(),
            },
            rebalance,
        }
    }
}

async fn pace_drain(mover: Weak<Mover>) {
    while let Some(mover) = mover.upgrade() {
        if !mover.adapt_drain().await {
            return;
        }
        drop(mover);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
