//! Keeps the totals of this node's accounts up to date with the levels of the other nodes.
//!
//! An account that needs totals asks all nodes for its tenant once. After that, the changes that each node reports twice
//! per round are enough. Changes of other tenants are dropped.
//!
//! Each node also reports the spans of the ranges that it has counted. A tenant's stored totals are complete if these
//! spans cover all of its keys.

pub(crate) mod by_tenant;
mod peer;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ahash::RandomState;
use bifrust_model::{NodeId, TenantNumber};
use bifrust_registry::Then;

use self::by_tenant::{LevelsWanted, NodeLevels, Row};
use self::peer::Peer;
use crate::spans::{Spans, cover};
use crate::usage::Questions;
use crate::{Account, Counts, Ledger, Levels, Service, Usage};

/// Time between two calls of [`Exchange::poll`]. News waits half a round at most.
pub const POLL_EVERY: Duration = Duration::from_millis(500);

/// Minimum time between two batches of questions.
const ASK_EVERY: Duration = Duration::from_millis(20);

/// Maximum time that an account waits for the answers to its question.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// The levels of a node count for this long after its last answer.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Maximum time that an account waits for a range to get a leader and be counted.
const UNCOUNTED_MAX: Duration = Duration::from_secs(30);

/// Polls between two searches for closed accounts.
const TIDY_EVERY: u64 = 120;

/// Decides what to ask the other nodes, and applies their answers. While none exists, no request waits for totals.
pub struct Exchange {
    usage: Usage,
    ledger: Ledger,
    peers: HashMap<NodeId, Peer, RandomState>,
    followed: HashMap<TenantNumber, Followed, RandomState>,
    /// The tenants whose totals are not complete.
    doubtful: HashSet<TenantNumber, RandomState>,
    /// Whether something has happened that may end the doubts.
    has_news: bool,
    /// The epoch of this node's counted ranges, and their spans.
    counted: (u64, Spans),
    /// When questions were last sent.
    asked_at: Option<Instant>,
    /// When the next account stops waiting for answers.
    deadline: Option<Instant>,
    polls: u64,
}

struct Followed {
    account: Weak<Account>,
    /// Set while the account waits for the answers to its question.
    deadline: Option<Instant>,
    /// For each service, since when some rows of the tenant are not counted.
    uncounted_since: [Option<Instant>; Service::ALL.len()],
}

impl Exchange {
    /// Call [`Self::poll`] first. `wake` asks for a call of [`Self::step`], and must not block.
    pub fn new(ledger: &Ledger, wake: impl Fn() + Send + 'static) -> Self {
        let usage = ledger.lock().usage.clone();
        *usage.notices().questions.lock() = Some(Questions {
            tenants: Vec::new(),
            wake: Box::new(wake),
        });
        usage.accounts().iter().for_each(|it| it.join_exchange());
        Self {
            usage,
            ledger: ledger.clone(),
            peers: HashMap::default(),
            followed: HashMap::default(),
            doubtful: HashSet::default(),
            has_news: false,
            counted: Default::default(),
            asked_at: None,
            deadline: None,
            polls: 0,
        }
    }

    /// Makes the next step ask each of the `others` for its changes, and stops counting nodes that no longer answer.
    pub fn poll(&mut self, others: &[NodeId], now: Instant) {
        for node in others {
            self.peers.entry(*node).or_default().is_due = true;
        }
        let (mut silent, mut has_lost_spans) = (Vec::new(), false);
        self.peers.retain(|_, peer| {
            if (peer.known).is_some_and(|(_, heard)| now.duration_since(heard) > SILENCE_MAX) {
                has_lost_spans |= !peer.spans.is_empty();
                silent.push(std::mem::take(&mut peer.levels));
                *peer = Peer {
                    asked: peer.asked.take(),
                    is_due: peer.is_due,
                    is_failing: true,
                    ..Peer::default()
                };
            }
            // A node that has left is not asked again, so no request fails.
            if !peer.is_due && !peer.is_failing {
                peer.is_failing = true;
                has_lost_spans |= !peer.spans.is_empty();
            }
            peer.is_due || peer.known.is_some() || peer.asked.is_some()
        });
        silent.into_iter().for_each(|it| self.subtract(it));
        if has_lost_spans {
            self.doubt_all();
        }
        self.has_news = true;
        self.polls += 1;
        if self.polls.is_multiple_of(TIDY_EVERY) {
            self.forget_closed();
        }
    }

    /// Lets requests go on whose totals are known, and returns what to send. Call this after each other method, after
    /// `wake`, and at [`Self::next_step`]. Each request needs a call of [`Self::handle_answer`].
    pub fn step(&mut self, now: Instant) -> Vec<(NodeId, LevelsWanted)> {
        self.take_questions(now);
        self.settle(now).into_iter().for_each(|done| done(()));
        let may_ask = self.asked_at.is_none_or(|at| now >= at + ASK_EVERY);
        let mut requests = Vec::new();
        for (node, peer) in &mut self.peers {
            let asks = may_ask && peer.has_questions();
            if peer.asked.is_some() || !(std::mem::take(&mut peer.is_due) || asks) {
                continue;
            }
            if asks {
                self.asked_at = Some(now);
            }
            requests.push((*node, peer.ask()));
        }
        requests
    }

    /// When [`Self::step`] has work, if nothing else happens.
    pub fn next_step(&self) -> Option<Instant> {
        let waits = |peer: &Peer| peer.asked.is_none() && peer.has_questions();
        let batch = self.asked_at.filter(|_| self.peers.values().any(waits));
        let batch = batch.map(|at| at + ASK_EVERY);
        batch.into_iter().chain(self.deadline).min()
    }

    /// Applies the answer of a node; `None` if it has given none.
    pub fn handle_answer(&mut self, node: NodeId, answer: Option<NodeLevels>, now: Instant) {
        let Some(mut peer) = self.peers.remove(&node) else {
            return;
        };
        let asked = peer.asked.take().unwrap_or_default();
        let was_failing = std::mem::replace(&mut peer.is_failing, answer.is_none());
        if was_failing != peer.is_failing && !peer.spans.is_empty() {
            self.doubt_all();
        }
        if let Some(levels) = answer {
            self.apply_levels(&mut peer, &asked, levels, now);
        }
        self.has_news = true;
        self.peers.insert(node, peer);
    }

    fn apply_levels(&mut self, peer: &mut Peer, asked: &[u64], answer: NodeLevels, now: Instant) {
        peer.known = Some((answer.position, now));
        if let Some(spans) = answer.spans {
            peer.spans = spans;
            peer.unknown = self.followed.keys().copied().collect();
            peer.outdated.clear();
            self.doubt_all();
        } else if !answer.has_changes {
            peer.outdated.extend(self.followed.keys());
        }
        let told: HashSet<_, RandomState> = answer.tenants.iter().map(Row::tenant).collect();
        let asked = asked.iter().map(|tenant| TenantNumber(*tenant));
        let unused = asked.filter(|tenant| !told.contains(tenant));
        let unused = unused.map(|tenant| (tenant, Levels::default(), Duration::ZERO));
        let rows = (answer.tenants.iter()).map(|row| (row.tenant(), row.levels(), row.wait()));
        for (tenant, levels, wait) in rows.chain(unused) {
            let Some(account) = self.account(tenant) else {
                peer.forget(tenant);
                continue;
            };
            let change = peer.set_levels(tenant, levels);
            peer.outdated.remove(&tenant);
            if peer.unknown.remove(&tenant) {
                account.recount(&change);
                self.doubtful.insert(tenant);
            } else {
                account.change_totals(&change);
            }
            if !wait.is_zero() {
                account.wait_for_others(wait, now);
            }
        }
        if !answer.active.is_empty() {
            self.ledger.lock().note_active_elsewhere(&answer.active);
        }
    }

    /// Takes back what a silent node has added. Its clients and ranges move to other nodes.
    fn subtract(&mut self, levels: Counts) {
        for (tenant, levels) in levels {
            if let Some(account) = self.account(tenant) {
                account.recount(&-levels);
                self.doubtful.insert(tenant);
            }
        }
    }

    fn take_questions(&mut self, now: Instant) {
        let mut questions = self.usage.notices().questions.lock();
        let tenants = (questions.as_mut()).map(|it| std::mem::take(&mut it.tenants));
        drop(questions);
        for tenant in tenants.into_iter().flatten() {
            let Some(account) = self.usage.find(tenant) else {
                continue;
            };
            for peer in self.peers.values_mut() {
                // These levels were added to an earlier account of the tenant.
                peer.levels.remove(&tenant);
                peer.unknown.extend(peer.known.map(|_| tenant));
            }
            let followed = Followed {
                account: Arc::downgrade(&account),
                deadline: Some(now + ANSWER_WITHIN),
                uncounted_since: Default::default(),
            };
            self.followed.insert(tenant, followed);
            self.doubtful.insert(tenant);
            self.has_news = true;
        }
    }

    /// Tells the accounts in doubt what is known now. Returns the callbacks of the requests that wait for them.
    fn settle(&mut self, now: Instant) -> Vec<Then<()>> {
        // Held to the end, so that the accounts have the levels that belong to this node's spans.
        let counted = self.usage.counted();
        if self.counted.0 != counted.epoch {
            self.counted = (counted.epoch, counted.spans());
            self.doubtful.extend(self.followed.keys());
            self.has_news = true;
        }
        let mut waiting = Vec::new();
        if !std::mem::take(&mut self.has_news) && self.deadline.is_none_or(|at| now < at) {
            return waiting;
        }
        self.deadline = None;
        let answering = || self.peers.values().filter(|peer| !peer.is_failing);
        self.doubtful.retain(|tenant| {
            let Some(followed) = self.followed.get_mut(tenant) else {
                return false;
            };
            if let Some(deadline) = followed.deadline.filter(|at| now < *at)
                && !answering().all(|peer| peer.has_told(*tenant))
            {
                self.deadline = Some(self.deadline.map_or(deadline, |it| it.min(deadline)));
                return true;
            }
            followed.deadline = None;
            let leaders = answering().filter(|it| !it.spans.is_empty() && it.has_told(*tenant));
            let spans = Vec::from_iter(leaders.map(|it| &it.spans).chain([&self.counted.1]));
            let is_counted = Service::ALL.map(|service| {
                let since = &mut followed.uncounted_since[service as usize];
                if cover(&spans, service, *tenant) {
                    *since = None;
                    return true;
                }
                now.duration_since(*since.get_or_insert(now)) >= UNCOUNTED_MAX
            });
            let Some(account) = followed.account.upgrade() else {
                return false;
            };
            waiting.extend(account.settle(true, is_counted));
            is_counted.contains(&false)
        });
        waiting
    }

    fn doubt_all(&mut self) {
        self.doubtful.extend(self.followed.keys());
    }

    fn forget_closed(&mut self) {
        let is_closed = |_: &_, followed: &mut Followed| followed.account.strong_count() == 0;
        for (tenant, _) in self.followed.extract_if(is_closed) {
            self.peers.values_mut().for_each(|peer| peer.forget(tenant));
        }
        self.followed.shrink_to(2 * self.followed.len());
        self.doubtful.shrink_to_fit();
        for peer in self.peers.values_mut() {
            peer.levels.shrink_to(2 * peer.levels.len());
        }
    }

    fn account(&self, tenant: TenantNumber) -> Option<Arc<Account>> {
        self.followed.get(&tenant)?.account.upgrade()
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        *self.usage.notices().questions.lock() = None;
        for account in self.usage.accounts() {
            (account.leave_exchange().into_iter()).for_each(|done| done(()));
        }
    }
}
