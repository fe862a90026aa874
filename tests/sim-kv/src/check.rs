//! Properties that must hold at any time, whatever faults occur.
//!
//! | name | what |
//! |---|---|
//! | election safety | a term of a range has one leader |
//! | log matching | entries of the same index and term are the same on all disks |
//! | commit rule | a leader moves the commit only to entries of its own term: entries of earlier terms may still be replaced |
//! | leader completeness | a leader's log has every entry that was committed before its term |
//! | committed entries stay | replicas agree on every committed entry, and a replica loses the knowledge of one only by a crash |
//! | state machine agreement | replicas that applied the same entries have the same keys and rows |
//! | checks find no difference | the product's own comparison of replicas agrees with that |
//! | one range per key | no key is owned by two ranges or by none, and no row of a node by two replicas or by none |
//! | stale steps do nothing | a range splits only if it has the bounds that it was asked for |
//! | sleepers have everything | when a leader sleeps, no replica lacks an entry of its log |
//! | nothing stops | no replica panics, refuses to open or finds entries missing |
//! | healing | soon after the last fault everything is done and all replicas are equal |
//!
//! `service.rs` lists the properties that clients of each service check.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::Bound;
use std::time::Duration;

use bifrust_kv::{Bounds, RangeId, Status};
use bifrust_storage::{Direction, Keyspace, Op, Read, WriteBatch};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::service::{Kind, fingerprint};

mod owners;

use owners::Owners;

const LOG: Keyspace = Keyspace("raft_log");
const META: Keyspace = Keyspace("kv_meta");

/// A broken property, with the seed that reproduces it.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The seed.
    pub seed: u64,
    /// Virtual time of the violation.
    pub at: Duration,
    /// The broken property.
    pub name: &'static str,
    /// How it was broken.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            at,
            name,
            what,
        } = self;
        write!(
            f,
            "seed {seed} after {at:.3?}: {name}: {what}\n\
             see it again: cargo run --profile quick -p bifrust-sim-kv -- replay {seed}"
        )
    }
}

/// Name and description of a broken property.
pub type Broken = (&'static str, String);

/// Everything observed of a range.
#[derive(Default)]
struct Range {
    leaders: BTreeMap<u64, usize>,
    /// Hashes of entries by index and term.
    entries: HashMap<(u64, u64), u64>,
    /// Hashes and terms of committed entries by index, and the term in which each was committed.
    committed: BTreeMap<u64, ((u64, u64), u64)>,
    /// The keys of the range, and a hash of its rows after all commands up to an index.
    applied: HashMap<u64, (Bounds, u64)>,
}

#[derive(Default)]
pub(crate) struct Checks {
    ranges: BTreeMap<RangeId, Range>,
    /// Index up to which the committed entries of a replica were compared, by node.
    compared: BTreeMap<(usize, RangeId), u64>,
    /// Index up to which a replica has known the log to be committed since its node started.
    known: BTreeMap<(usize, RangeId), u64>,
    /// Index of the entry at which the rows of a replica were last compared, by node.
    looked: BTreeMap<(usize, RangeId), u64>,
    /// The status with which a replica was last checked, by node.
    checked: BTreeMap<(usize, RangeId), Status>,
    /// Term and commit index of leading replicas, by node.
    leading: BTreeMap<(usize, RangeId), (u64, u64)>,
    /// The rows of replicas are compared only after one in this many entries, because that takes time; 0: after each.
    pub(crate) compares_one_in: u64,
    pub(crate) owners: Owners,
    /// A range that is being recovered. Its replicas rightly disagree.
    suspended: Option<RangeId>,
}

/// A replica as seen between two turns of its node.
pub(crate) struct View<'a> {
    pub(crate) node: usize,
    pub(crate) service: Kind,
    pub(crate) range: RangeId,
    pub(crate) bounds: Bounds,
    pub(crate) status: Status,
    pub(crate) read: &'a dyn Read,
}

impl Checks {
    /// Checks a batch that a node is about to write.
    pub(crate) fn batch(&mut self, batch: &WriteBatch) -> Result<(), Broken> {
        for op in batch.iter() {
            let Op::Put {
                ks: LOG,
                key,
                value,
            } = op
            else {
                continue;
            };
            let (range, index) = (number(key, 0), number(key, 8));
            if self.is_suspended(RangeId(range)) {
                continue;
            }
            let (term, hash) = (term(value), xxh3_64(value));
            let entries = &mut self.ranges.entry(RangeId(range)).or_default().entries;
            if *entries.entry((index, term)).or_insert(hash) != hash {
                let what = format!("range {range} has two entries {index} of term {term}");
                return Err(("log matching", what));
            }
        }
        Ok(())
    }

    /// Forgets the history of a range that is about to lose committed entries, and does not check the range until
    /// [`Self::resume`].
    pub(crate) fn suspend(&mut self, range: RangeId) {
        self.suspended = Some(range);
        self.ranges.remove(&range);
        for by_node in [&mut self.compared, &mut self.known, &mut self.looked] {
            by_node.retain(|at, _| at.1 != range);
        }
        self.checked.retain(|at, _| at.1 != range);
        self.leading.retain(|at, _| at.1 != range);
    }

    pub(crate) fn resume(&mut self) {
        self.suspended = None;
    }

    pub(crate) fn is_suspended(&self, range: RangeId) -> bool {
        self.suspended == Some(range)
    }

    /// Whether a replica has another status than at the last call. Otherwise its checks would find nothing new.
    pub(crate) fn has_changed(&mut self, node: usize, range: RangeId, status: Status) -> bool {
        self.checked.insert((node, range), status) != Some(status)
    }

    /// Checks a replica.
    pub(crate) fn replica(&mut self, view: &View<'_>) -> Result<(), Broken> {
        self.committed(view)?;
        self.commit_rule(view)?;
        let (node, status) = (view.node, view.status);
        let range = self.ranges.entry(view.range).or_default();
        if status.leader == Some(status.replica) && !range.leaders.contains_key(&status.term) {
            range.leaders.insert(status.term, node);
            range.complete(view)?;
        }
        if status.leader == Some(status.replica) && range.leaders[&status.term] != node {
            let what = format!(
                "nodes {} and {node} lead term {}",
                range.leaders[&status.term], status.term
            );
            return Err(("election safety", what));
        }
        // A replica that has not fetched its first rows knows its keys from an invitation.
        let has_rows = !status.is_installing && status.applied > 0;
        if status.has_deferred_rows {
            return Ok(());
        }
        let looked = self.looked.insert((node, view.range), status.applied);
        let is_due = status.applied.is_multiple_of(self.compares_one_in.max(1));
        if has_rows && is_due && looked != Some(status.applied) {
            let rows = fingerprint(view.read, view.service, &view.bounds) ^ view.streams();
            let found = (view.bounds.clone(), rows);
            let expected = range.applied.entry(status.applied);
            let expected = expected.or_insert_with(|| found.clone());
            if found != *expected {
                let what = format!(
                    "node {node} has {found:?} after entry {} of range {}, another had {expected:?}",
                    status.applied, view.range.0
                );
                return Err(("state machine agreement", what));
            }
        }
        Ok(())
    }

    fn commit_rule(&mut self, view: &View<'_>) -> Result<(), Broken> {
        let (at, status) = ((view.node, view.range), view.status);
        if status.leader != Some(status.replica) {
            self.leading.remove(&at);
            return Ok(());
        }
        let now = (status.term, status.commit);
        let before = self.leading.insert(at, now);
        let has_moved = before.is_some_and(|before| before.0 == now.0 && before.1 < now.1);
        if !has_moved {
            return Ok(());
        }
        let term = view
            .row(status.commit)
            .map_or(status.term, |row| term(&row));
        if term != status.term {
            let what = format!(
                "node {} leads term {} of range {} and commits entry {} of term {term} by itself",
                view.node, status.term, view.range.0, status.commit
            );
            return Err(("commit rule", what));
        }
        Ok(())
    }

    /// Compares newly committed entries of a replica with those of others.
    fn committed(&mut self, view: &View<'_>) -> Result<(), Broken> {
        let commit = view.status.commit;
        let known = self.known.insert((view.node, view.range), commit);
        if let Some(known) = known.filter(|known| commit < *known) {
            let what = format!(
                "node {} knew entry {known} of range {} to be committed, now only {commit}",
                view.node, view.range.0
            );
            return Err(("committed entries stay", what));
        }
        let compared = self.compared.entry((view.node, view.range)).or_default();
        let from = (*compared).min(commit) + 1;
        *compared = commit;
        let range = self.ranges.entry(view.range).or_default();
        for index in from..=commit {
            let Some(row) = view.row(index) else {
                continue; // the entry came with a snapshot, or was removed at once
            };
            let found = (xxh3_64(&row), term(&row));
            let first = range.committed.entry(index);
            let (expected, _) = *first.or_insert((found, view.status.term));
            if found != expected {
                let what = format!(
                    "entry {index} of range {} is of term {} on node {}, elsewhere of {}",
                    view.range.0, found.1, view.node, expected.1
                );
                return Err(("committed entries stay", what));
            }
        }
        Ok(())
    }

    /// A node has stopped and continues with what is on its disk.
    pub(crate) fn stopped(&mut self, node: usize) {
        self.known.retain(|at, _| at.0 != node);
        self.looked.retain(|at, _| at.0 != node);
        self.checked.retain(|at, _| at.0 != node);
        self.owners.stopped(node);
    }

    /// A replica was removed from the node.
    pub(crate) fn left(&mut self, node: usize, service: Kind, range: RangeId) {
        self.known.remove(&(node, range));
        self.looked.remove(&(node, range));
        self.checked.remove(&(node, range));
        self.owners.left(node, service, range);
    }

    /// Number of terms with a leader, without the first of each range.
    pub(crate) fn leader_changes(&self) -> u64 {
        let terms = self.ranges.values().map(|range| range.leaders.len() as u64);
        terms.map(|terms| terms.saturating_sub(1)).sum()
    }

    /// Number of terms with a leader.
    pub(crate) fn reigns(&self) -> usize {
        self.ranges.values().map(|range| range.leaders.len()).sum()
    }
}

impl Range {
    /// Checks that a leader has all entries that were committed before its term. It is enough to
    /// check the last one: the others follow by log matching.
    ///
    /// The entry's own term does not count. A node that stood still may get the votes of an old term after a later
    /// leader has committed entries from before that term.
    fn complete(&self, view: &View<'_>) -> Result<(), Broken> {
        let status = view.status;
        let mut committed = self.committed.iter().rev();
        let last = committed.find(|(_, (_, committed_in))| *committed_in < status.term);
        let Some((&index, &((hash, _), _))) = last else {
            return Ok(());
        };
        let is_there = view.row(index).map(|row| xxh3_64(&row) == hash);
        if status.last < index || is_there == Some(false) {
            let what = format!(
                "node {} leads term {} of range {} without entry {index}",
                view.node, status.term, view.range.0
            );
            return Err(("leader completeness", what));
        }
        Ok(())
    }
}

impl View<'_> {
    /// A hash of what the range remembers of streams.
    fn streams(&self) -> u64 {
        let start = [&b"stream/"[..], &self.range.0.to_be_bytes()].concat();
        let end = bifrust_kv::prefix_end(&start);
        let end = end.as_ref().map(Vec::as_slice);
        let start = Bound::Included(&start[..]);
        let rows = self.read.range(META, start, end, Direction::Forward);
        rows.flatten().fold(0, |hash, (key, value)| {
            xxh3_64_with_seed(&value, xxh3_64_with_seed(&key, hash))
        })
    }

    /// The stored row of a log entry.
    fn row(&self, index: u64) -> Option<bytes::Bytes> {
        let key = [self.range.0.to_be_bytes(), index.to_be_bytes()].concat();
        self.read.get(LOG, &key).ok().flatten()
    }
}

fn number(key: &[u8], at: usize) -> u64 {
    let bytes = key.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
    u64::from_be_bytes(bytes.expect("keys of the log are two numbers"))
}

/// Reads the term, the first field of an entry's row after the version and the field's tag.
fn term(row: &[u8]) -> u64 {
    let bytes = row.iter().skip(2);
    let mut term = 0;
    for (place, byte) in bytes.enumerate().take(10) {
        term |= u64::from(byte & 0x7f) << (7 * place);
        if byte & 0x80 == 0 {
            break;
        }
    }
    term
}
