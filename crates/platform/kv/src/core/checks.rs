//! The checks of a node's ranges: begins them as the leader, and exchanges digests with the other replicas.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_model::NodeId;
use bifrust_storage::Read;

use super::{Core, Event, RepairState, Work};
use crate::check::{Check, DigestReport, is_due_in_background, is_due_since};
use crate::group::{Body, Message};
use crate::{
    Compared, Comparison, Comparisons, Digest, Hashing, OpenError, RangeId, Replica, Round,
};

/// Milliseconds between two questions to a replica whose digest is missing.
const ASK_EVERY_MS: u64 = 1_000;

/// Milliseconds without an answer after which a comparison ends without that replica.
const PATIENCE_MS: u64 = 15_000;

/// Replaces [`PATIENCE_MS`] for a node that has a stuck replica of another range. Its other replicas are often stuck too.
const SHORT_PATIENCE_MS: u64 = 2 * ASK_EVERY_MS + 500;

/// Milliseconds after which a check entry that was not applied counts as lost.
const PROPOSAL_MS: u64 = 3_000;

/// An operator's request ends when no range here has needed a check for this many milliseconds. Until then, it also
/// holds for ranges that this node begins to lead.
const REQUEST_IDLE_MS: u64 = 10_000;

/// An operator's request ends after this many milliseconds, even if a replica misses each attempt.
const REQUEST_MS_MAX: u64 = 60 * 60 * 1_000;

#[derive(Default)]
pub(super) struct Checks {
    known: BTreeMap<RangeId, Comparisons>,
    /// Comparisons that wait for digests.
    running: BTreeMap<RangeId, Running>,
    /// Ranges whose comparisons the next turn writes.
    changed: BTreeSet<RangeId>,
    messages: Vec<(NodeId, Message)>,
    /// The range and time of a check entry that this node has proposed and not applied yet.
    proposed: Option<(RangeId, u64)>,
    request: Option<Request>,
}

/// The times of a running comparison; unknown until the first round after its beginning.
#[derive(Default)]
struct Running {
    asked_ms: Option<u64>,
    heard_ms: BTreeMap<NodeId, u64>,
}

/// An operator wants all ranges checked.
struct Request {
    /// Checks from before this time do not count.
    since_ms: u64,
    /// The time of the first round that knew the request, and of the last one that had work for it.
    began_ms: Option<u64>,
    busy_ms: Option<u64>,
}

/// A range with what its replica on this node knows of checks and repairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeChecks {
    /// Its id.
    pub id: RangeId,
    /// Name of its service.
    pub service: &'static str,
    /// Its replicas at present.
    pub replicas: Vec<Replica>,
    /// Its last comparisons.
    pub comparisons: Comparisons,
    /// The last repair since the start that was to keep the replica on this node.
    pub repair: Option<RepairState>,
}

/// The state of a node's checks after a round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChecksSummary {
    /// Ranges with a replica here whose replicas are known to differ.
    pub differing: usize,
    /// Whether an operator waits for a check or repair, so that the next round should come soon.
    pub is_awaited: bool,
    /// Whether a comparison is running.
    pub is_running: bool,
}

impl Checks {
    pub(super) fn has_work(&self) -> bool {
        !self.changed.is_empty() || !self.messages.is_empty()
    }

    pub(super) fn load(&mut self, read: &dyn Read, range: RangeId) -> Result<(), OpenError> {
        self.known.insert(range, Comparisons::load(read, range)?);
        Ok(())
    }

    /// The replica of a range was deleted.
    pub(super) fn forget(&mut self, range: RangeId) {
        self.known.remove(&range);
        self.running.remove(&range);
        self.changed.insert(range);
    }

    /// Adds the rows and messages that wait to a turn.
    pub(super) fn flush(&mut self, work: &mut Work) {
        for range in std::mem::take(&mut self.changed) {
            match self.known.get(&range) {
                Some(known) => known.put(&mut work.batch, range),
                None => Comparisons::delete(&mut work.batch, range),
            }
        }
        work.messages.append(&mut self.messages);
    }

    pub(super) fn difference(&self, range: RangeId) -> Option<&Comparison> {
        self.known.get(&range)?.difference.as_ref()
    }

    fn latest(&self, range: RangeId) -> Option<&Comparison> {
        self.known.get(&range)?.latest.as_ref()
    }

    fn send(&mut self, to: NodeId, range: RangeId, report: DigestReport) {
        let message = Message::about(range.0, Body::DigestReport(report));
        self.messages.push((to, message));
    }
}

impl Core {
    /// Checks each range that is led here, unless it was checked at `since_ms` or later.
    pub fn check_since(&mut self, since_ms: u64) {
        let earlier = self.checks.request.as_ref().map_or(0, |one| one.since_ms);
        self.checks.request = Some(Request {
            since_ms: since_ms.max(earlier),
            began_ms: None,
            busy_ms: None,
        });
    }

    /// Does what depends on the nodes that are up: announces recoveries, continues checks and repairs, and begins the
    /// next check. To be called at least once per second.
    pub fn handle_round(&mut self, round: &Round) -> ChecksSummary {
        self.announce_recoveries(round);
        self.find_stuck_replicas(round);
        for range in self.checks.running.keys().copied().collect::<Vec<_>>() {
            self.ask_for_digests(range, round);
        }
        let is_repairing = self.continue_repairs(round);
        (self.checks.proposed).take_if(|(_, at_ms)| round.now_ms.abs_diff(*at_ms) >= PROPOSAL_MS);
        if self.checks.proposed.is_none() {
            self.begin_next_check(round);
        }
        let known = self.checks.known.values();
        ChecksSummary {
            differing: known.filter(|one| one.difference.is_some()).count(),
            is_awaited: is_repairing || self.checks.request.is_some(),
            is_running: self.checks.proposed.is_some() || !self.checks.running.is_empty(),
        }
    }

    /// The rows of a check are hashed. Without a digest, they could not be read to their end.
    pub fn handle_hashed(&mut self, hashing: &Hashing, digest: Option<Digest>) {
        let (range, this) = (hashing.range, self.node);
        let is_latest =
            |one: &&Comparison| (one.index, one.time_ms) == (hashing.index, hashing.check.time_ms);
        if self.checks.latest(range).filter(is_latest).is_some() {
            self.settle(range, this, digest);
            self.tell_digest(range, |_| true);
        }
    }

    /// All ranges with a replica on this node.
    pub fn checks(&self) -> Vec<RangeChecks> {
        let of = |id: RangeId| RangeChecks {
            id,
            service: self.service_of(id).unwrap_or_default(),
            replicas: self.replicas(id),
            comparisons: self.checks.known.get(&id).cloned().unwrap_or_default(),
            repair: self.repairs.state(id),
        };
        self.ranges().map(of).collect()
    }

    /// The replica here has applied a check entry.
    pub(super) fn begin_comparison(&mut self, hashing: &Hashing) {
        let range = hashing.range;
        let latest = Comparison::begin(hashing.index, hashing.check, &self.replicas(range));
        self.checks.known.entry(range).or_default().latest = Some(latest);
        self.checks.running.insert(range, Running::default());
        self.checks.proposed.take_if(|one| one.0 == range);
    }

    pub(super) fn handle_digest_report(
        &mut self,
        from: NodeId,
        range: RangeId,
        report: DigestReport,
    ) {
        let latest = self.checks.latest(range);
        let own = latest.filter(|one| one.is_meant_by(&report));
        let own = own.map(|latest| latest.report_of(self.node));
        if own.is_some() && !report.is_pending {
            self.settle(range, from, report.digest);
        } else if own.is_some()
            && let Some(running) = self.checks.running.get_mut(&range)
        {
            running.heard_ms.remove(&from);
        }
        // A replica that has yet to apply the entry stays silent, unless it cannot. It reports when it has hashed its rows.
        let is_behind = !self.stuck.contains(range, self.node)
            && (self.status(range))
                .is_some_and(|own| (1..=report.index).contains(&own.applied) && !own.is_installing);
        let missed = DigestReport {
            index: report.index,
            time_ms: report.time_ms,
            ..DigestReport::default()
        };
        if report.is_question && (own.is_some() || !is_behind) {
            self.checks.send(from, range, own.unwrap_or(missed));
        }
    }

    fn settle(&mut self, range: RangeId, node: NodeId, digest: Option<Digest>) {
        let Some(known) = self.checks.known.get_mut(&range) else {
            return;
        };
        let differed = known.difference.is_some();
        if !known.settle(node, digest) {
            return;
        }
        self.checks.changed.insert(range);
        if known.difference.is_some() && !differed {
            self.events.push(Event::Differs(range));
        }
        if !known.latest.as_ref().is_some_and(Comparison::is_running) {
            self.checks.running.remove(&range);
        }
    }

    /// Sends this node's report to the chosen other replicas, and asks those without a known digest for theirs.
    fn tell_digest(&mut self, range: RangeId, is_chosen: impl Fn(&Compared) -> bool) {
        let Some(latest) = self.checks.latest(range).cloned() else {
            return;
        };
        let others = latest.replicas.iter().filter(|one| one.node() != self.node);
        for other in others.filter(|one| is_chosen(one)) {
            let report = DigestReport {
                is_question: other.digest.is_none(),
                ..latest.report_of(self.node)
            };
            self.checks.send(other.node(), range, report);
        }
    }

    /// Asks again for the digests that are missing, and stops waiting for nodes that are down or silent, and for stuck replicas.
    fn ask_for_digests(&mut self, range: RangeId, round: &Round) {
        let replicas = self.checks.latest(range).into_iter();
        let pending = replicas
            .flat_map(|one| &one.replicas)
            .filter(|one| one.is_pending);
        let mut silent: Vec<_> = pending.map(Compared::node).collect();
        let Some(running) = self.checks.running.get_mut(&range) else {
            return;
        };
        let now_ms = round.now_ms;
        silent.retain(|node| {
            let heard_ms = *running.heard_ms.entry(*node).or_insert(now_ms);
            let patience_ms = match self.stuck.has_any_on(*node) {
                true if self.stuck.contains(range, *node) => 0,
                true => SHORT_PATIENCE_MS,
                false => PATIENCE_MS,
            };
            let is_silent = !round.up.contains(node) || now_ms.abs_diff(heard_ms) >= patience_ms;
            *node != self.node && is_silent
        });
        if now_ms.abs_diff(*running.asked_ms.get_or_insert(now_ms)) >= ASK_EVERY_MS {
            running.asked_ms = Some(now_ms);
            self.tell_digest(range, |other| other.is_pending);
        }
        for node in silent {
            self.settle(range, node, None);
        }
    }

    /// A node leads one check at a time, because each holds a snapshot on all replicas until they have hashed it.
    fn begin_next_check(&mut self, round: &Round) {
        let since_ms = self.checks.request.as_ref().map(|one| one.since_ms);
        let (mut is_running, mut next) = (false, None);
        let never = Comparisons::default();
        for (range, replica) in &self.replicas {
            if !replica.status().is_leading {
                continue;
            }
            let known = self.checks.known.get(range).unwrap_or(&never);
            // An operator does not wait for an earlier check, which may be a slow one.
            let counts = |one: &Comparison| one.time_ms >= since_ms.unwrap_or_default();
            is_running |=
                (known.latest.as_ref()).is_some_and(|one| one.is_running() && counts(one));
            let is_due = match since_ms {
                Some(since_ms) => is_due_since(known, since_ms, round, |node| {
                    self.stuck.contains(*range, node)
                }),
                None => {
                    let mut replicas = replica.descriptor().replicas.iter();
                    replicas.all(|one| round.up.contains(&one.node))
                        && is_due_in_background(known, round)
                }
            };
            let last_ms = known.latest.as_ref().map_or(0, |one| one.time_ms);
            if is_due && next.is_none_or(|oldest| (last_ms, *range) < oldest) {
                next = Some((last_ms, *range));
            }
        }
        self.age_request(round.now_ms, is_running || next.is_some());
        let Some((_, range)) = next.filter(|_| !is_running) else {
            return;
        };
        let check = Check {
            time_ms: round.now_ms.max(since_ms.unwrap_or_default()),
            is_urgent: since_ms.is_some(),
        };
        if self.with(range, |replica| replica.check(check)) == Some(true) {
            self.checks.proposed = Some((range, round.now_ms));
        }
    }

    fn age_request(&mut self, now_ms: u64, is_busy: bool) {
        self.checks.request.take_if(|request| {
            request.busy_ms.take_if(|_| is_busy);
            now_ms.abs_diff(*request.busy_ms.get_or_insert(now_ms)) >= REQUEST_IDLE_MS
                || now_ms.abs_diff(*request.began_ms.get_or_insert(now_ms)) >= REQUEST_MS_MAX
        });
    }
}
