//! Nodes ask each other what has changed, so that each knows the totals of the cluster.
//!
//! An answer has absolute levels, not differences, so a lost or repeated one does no harm.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bifrust_model::{NodeId, TenantNumber};
use serde::{Deserialize, Serialize};

use crate::ledger::ROUNDS_KEPT;
use crate::{Counts, Ledger, Level, Levels, Usage};

/// Maximum number of tenants in an answer.
pub(crate) const PAGE: usize = 5_000;

/// The levels of a node count for this long after its last answer.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Asks a node for its levels that have changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangesWanted {
    /// The id of the ledger that asks.
    from: u64,
    /// The id of the asked ledger if the asking node knows it, and up to which round. Version 0.2.0 lists all ledgers.
    known: Vec<(u64, u64)>,
    /// The first tenant of the page.
    first: u64,
}

/// A page of a node's levels.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Changes {
    ledger: u64,
    round: u64,
    /// Whether the pages have all tenants, not only those that have changed.
    is_complete: bool,
    /// Tenant, levels, and the wait for its fan-out in milliseconds.
    tenants: Vec<(u64, Vec<i64>, u64)>,
    /// The first tenant of the next page.
    next: Option<u64>,
    /// Up to two tenants that have traffic on the node. Nodes of version 0.2.0 neither send nor read this.
    #[serde(default)]
    active: Option<Vec<u64>>,
}

impl Changes {
    /// The request for the next page; `None` after the last one.
    pub fn rest(&self, wanted: &ChangesWanted) -> Option<ChangesWanted> {
        let first = self.next?;
        Some(ChangesWanted {
            first,
            ..wanted.clone()
        })
    }

    /// Appends the next page. Returns false if the node has restarted in between.
    pub fn append(&mut self, page: Self) -> bool {
        self.tenants.extend(page.tenants);
        self.next = page.next;
        self.ledger == page.ledger
    }
}

impl Ledger {
    /// Answers another node.
    pub fn changes(&self, wanted: &ChangesWanted, now: Instant) -> Changes {
        let book = self.lock();
        let known = wanted.known.iter().find(|(id, _)| *id == book.id);
        // A node that is far behind may have missed that an account was closed.
        let is_recent = |round: &u64| book.round.saturating_sub(*round) < ROUNDS_KEPT / 2;
        let since = known.map(|(_, round)| *round).filter(is_recent);
        let entries = book.entries.range(TenantNumber(wanted.first)..);
        let entries = entries.take_while(|_| wanted.from != book.id);
        let mut changed = entries.filter(|(_, entry)| since.is_none_or(|it| entry.changed > it));
        let tenants = changed.by_ref().take(PAGE).map(|(tenant, entry)| {
            let (levels, wait) = entry.account.own(now);
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            (tenant.0, levels.0.to_vec(), wait_ms)
        });
        Changes {
            ledger: book.id,
            round: book.round,
            is_complete: since.is_none(),
            tenants: tenants.collect(),
            next: changed.next().map(|(tenant, _)| tenant.0),
            active: Some(book.active.iter().map(|tenant| tenant.0).collect()),
        }
    }
}

/// What this node knows of the levels of the others.
pub struct Peers {
    usage: Usage,
    own: u64,
    peers: HashMap<NodeId, Peer>,
}

struct Peer {
    ledger: u64,
    round: u64,
    heard: Instant,
    /// What the node has added to the accounts.
    counts: Counts,
}

impl Peers {
    /// Knows no other node yet.
    pub fn new(usage: Usage, ledger: &Ledger) -> Self {
        Self {
            usage,
            own: ledger.lock().id,
            peers: HashMap::new(),
        }
    }

    /// The request for a node.
    pub fn wanted(&self, node: NodeId) -> ChangesWanted {
        let known = self.peers.get(&node).map(|peer| (peer.ledger, peer.round));
        ChangesWanted {
            from: self.own,
            known: Vec::from_iter(known),
            first: 0,
        }
    }

    /// Applies all pages of a node's answer.
    pub fn apply(&mut self, node: NodeId, changes: Changes, now: Instant) {
        let known = self.peers.remove(&node).map(|peer| peer.counts);
        let (mut counts, mut gone) = (known.unwrap_or_default(), Counts::default());
        if changes.is_complete {
            std::mem::swap(&mut counts, &mut gone);
        }
        for (tenant, values, wait_ms) in changes.tenants {
            let tenant = TenantNumber(tenant);
            let mut levels = Levels::default();
            (levels.0.iter_mut().zip(values)).for_each(|(level, value)| *level = value);
            let before = counts.remove(&tenant).or_else(|| gone.remove(&tenant));
            let mut change = -before.unwrap_or_default();
            change += levels;
            if !levels.is_zero() {
                counts.insert(tenant, levels);
            }
            if !change.is_zero() || wait_ms > 0 {
                let wait = Duration::from_millis(wait_ms);
                self.usage.account(tenant).change_others(change, wait, now);
            }
        }
        self.subtract(gone, now);
        // A node that does not report traffic may have some for each tenant with clients there.
        let active = changes.active.unwrap_or_else(|| {
            let connected = counts.iter().filter(|(_, it)| it[Level::Connections] > 0);
            connected.map(|(tenant, _)| tenant.0).take(2).collect()
        });
        for tenant in active {
            (self.usage.account(TenantNumber(tenant))).note_active_elsewhere();
        }
        let peer = Peer {
            ledger: changes.ledger,
            round: changes.round,
            heard: now,
            counts,
        };
        self.peers.insert(node, peer);
    }

    /// Stops counting nodes that no longer answer. Their clients and ranges move to other nodes.
    pub fn forget_silent(&mut self, now: Instant) {
        let is_silent = |_: &_, peer: &mut Peer| now.duration_since(peer.heard) > SILENCE_MAX;
        let silent: Vec<_> = self.peers.extract_if(is_silent).collect();
        for (_, peer) in silent {
            self.subtract(peer.counts, now);
        }
    }

    fn subtract(&self, counts: Counts, now: Instant) {
        for (tenant, levels) in counts {
            (self.usage.account(tenant)).change_others(-levels, Duration::ZERO, now);
        }
    }
}
