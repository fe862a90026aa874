//! `bifrust cluster check`: has all replicas compared, waits, and shows the result.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bifrust_api::service_word;
use bifrust_api::types::{
    CheckReport, CheckStart, CheckedRange, MissingNode, Outcome, ReplicaDigest,
};

use super::status::stuck_replicas;
use crate::escape;
use crate::manage::{Answer, Client, Unread};
use crate::node_names::with_names;

/// Time between two looks at a check or repair.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(300);

/// If no range is being checked for this long, the request is sent again: a node that has restarted has forgotten it.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// If no check begins or runs for this long, the other ranges have no leader.
const GIVE_UP_AFTER: Duration = Duration::from_secs(30);

/// The command gives up when the same ranges were checked this many times in vain.
const ATTEMPTS_MAX: usize = 10;

pub(super) struct Report {
    pub(super) answer: Answer<CheckReport>,
    /// Results from before this time do not count.
    since_ms: u64,
}

pub(super) fn run(node: &Client, is_json: bool) -> anyhow::Result<ExitCode> {
    let report = check(node)?;
    let text = if is_json {
        format!(
            "{}\n",
            escape::json(&serde_json::to_string(&report.answer)?)
        )
    } else {
        report.in_words()
    };
    std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes())?;
    Ok(ExitCode::from(u8::from(!report.is_clean())))
}

/// Checks all ranges, as far as their nodes run.
pub(super) fn check(node: &Client) -> anyhow::Result<Report> {
    let start: CheckStart = node.post("cluster/check", &())?;
    node.learn_node_names();
    let since_ms = start.since_ms.unwrap_or_default();
    let (mut active, mut asked) = (Instant::now(), Instant::now());
    let (mut last_left, mut last_begun, mut attempts) = (0, None, 0);
    let mut has_named_stuck = false;
    loop {
        std::thread::sleep(LOOK_EVERY);
        let report = Report {
            answer: read(node)?,
            since_ms,
        };
        let left = report
            .answer
            .items
            .iter()
            .filter(|one| !report.is_done(one))
            .count();
        if left == 0 {
            return Ok(report);
        }
        // The other ranges may take long.
        if !has_named_stuck && !report.answer.stuck_replicas.is_empty() {
            has_named_stuck = true;
            eprint!(
                "{}",
                with_names(&stuck_replicas(&report.answer.stuck_replicas))
            );
        }
        let begun = report
            .answer
            .items
            .iter()
            .filter_map(|one| one.checked_at_ms)
            .max();
        if left != last_left {
            let verb = if left == 1 { "is" } else { "are" };
            eprintln!(
                "{left} of {} ranges {verb} left to check",
                report.answer.items.len()
            );
            (last_left, attempts, active) = (left, 0, Instant::now());
        }
        if begun != last_begun {
            (last_begun, attempts, active) = (begun, attempts + 1, Instant::now());
        }
        if report
            .answer
            .items
            .iter()
            .any(|one| one.is_running && report.is_fresh(one))
        {
            active = Instant::now();
        } else if active.elapsed() >= GIVE_UP_AFTER || attempts > ATTEMPTS_MAX * left {
            return Ok(report);
        } else if active.max(asked).elapsed() >= ASK_AGAIN_AFTER {
            asked = Instant::now();
            node.post::<Unread>("cluster/check", &start)?;
        }
    }
}

pub(super) fn read(node: &Client) -> anyhow::Result<Answer<CheckReport>> {
    node.get("cluster/check", &[])
}

pub(super) fn differs(range: &CheckedRange) -> bool {
    range.outcome == Outcome::Different
}

impl Report {
    fn is_fresh(&self, range: &CheckedRange) -> bool {
        range.checked_at_ms >= Some(self.since_ms)
    }

    /// Whether the range was checked, and another attempt would reach no further replica.
    fn is_done(&self, range: &CheckedRange) -> bool {
        let is_missing = |node: &String| {
            self.answer
                .missing_nodes
                .iter()
                .any(|one| one.node == *node)
        };
        let is_stuck = |node: &String| {
            (self.answer.stuck_replicas.iter())
                .any(|one| one.node == *node && one.range == range.id)
        };
        let mut unchecked = range.unchecked_nodes.iter();
        self.is_fresh(range)
            && !range.is_running
            && unchecked.all(|node| is_missing(node) || is_stuck(node))
    }

    fn is_equal(&self, range: &CheckedRange) -> bool {
        self.is_fresh(range) && range.outcome == Outcome::Equal
    }

    /// Whether all replicas of all ranges were compared, and are equal.
    pub(super) fn is_clean(&self) -> bool {
        self.answer.missing_nodes.is_empty()
            && self.answer.items.iter().all(|one| self.is_equal(one))
    }

    pub(super) fn in_words(&self) -> String {
        let mut text = String::new();
        // A replica is still listed for a moment after it has caught up.
        if !self.is_clean() {
            text.push_str(&stuck_replicas(&self.answer.stuck_replicas));
        }
        for MissingNode { node, reason } in &self.answer.missing_nodes {
            let _ = writeln!(text, "node {node} {reason}");
        }
        let (differing, others): (Vec<_>, Vec<_>) =
            self.answer.items.iter().partition(|one| differs(one));
        let unchecked: Vec<_> = others.iter().filter(|one| !self.is_equal(one)).collect();
        for range in &unchecked {
            let why = if self.is_fresh(range) {
                format!(
                    "was compared without the replica on {}",
                    range.unchecked_nodes.join(" and ")
                )
            } else {
                "was not compared; `bifrust status --ranges` shows whether it has a leader"
                    .to_owned()
            };
            let _ = writeln!(
                text,
                "range {} ({}) {why}",
                range.id,
                service_word(&range.service)
            );
        }
        for range in &differing {
            let _ = writeln!(
                text,
                "range {} ({}): the replicas differ",
                range.id,
                service_word(&range.service)
            );
            for ReplicaDigest {
                node,
                hash,
                rows,
                bytes,
            } in &range.digests
            {
                let _ = writeln!(
                    text,
                    "  node {node}  hash {hash}  {rows} rows  {bytes} bytes"
                );
            }
        }
        let all = self.answer.items.len();
        let _ = match differing.len() {
            0 if self.is_clean() => writeln!(
                text,
                "no difference: the replicas of all {all} ranges are equal"
            ),
            0 => writeln!(
                text,
                "no difference so far, but the check is incomplete: {} of {all} ranges were compared on all their nodes",
                all - unchecked.len()
            ),
            count => writeln!(
                text,
                "the replicas of {count} of {all} ranges differ; choose the node whose rows are right, and run `bifrust \
                 cluster repair --keep NODE`"
            ),
        };
        with_names(&text)
    }
}
