//! Writes the events of a node's replicas to the log.

use std::time::{Duration, Instant};

use crate::{Event, Refusal};

/// Least time between two lines about mismatching logs. Each heartbeat can show the same mismatch.
const MISMATCH_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct EventLog {
    last_mismatch: Option<Instant>,
}

impl EventLog {
    pub(super) fn write(&mut self, event: &Event) {
        if event.is_log_mismatch() {
            if (self.last_mismatch).is_some_and(|last| last.elapsed() < MISMATCH_EVERY) {
                return;
            }
            self.last_mismatch = Some(Instant::now());
        }
        write_line(event);
    }
}

fn write_line(event: &Event) {
    match event {
        Event::Stopped { range, why } => {
            tracing::error!(
                range = range.0,
                why,
                "the replica of a range on this node has stopped"
            );
        }
        Event::OpenFailed(why) => tracing::error!(why, "a replica could not be opened"),
        Event::Split { range, child } => {
            tracing::info!(range = range.0, child = child.0, "a range has been split");
        }
        Event::SplitRefused { range, why } => {
            tracing::info!(range = range.0, %why, "a split of a range was refused");
        }
        Event::Recovered { range, lost } => {
            tracing::warn!(
                range = range.0,
                ?lost,
                "an operator recovered a range: the replica here is its only voter"
            );
        }
        Event::Deleted(range) => tracing::info!(
            range = range.0,
            "deleted a replica that its range no longer needs"
        ),
        Event::Refused {
            range,
            from,
            why: Refusal::Beyond,
        } => tracing::error!(
            range = range.0,
            %from,
            "another node refers to log entries that this replica does not have, so the replicas of the range may \
             differ; run `bifrust cluster check`"
        ),
        Event::Differs(range) => tracing::error!(
            range = range.0,
            "the replicas of a range have different rows; `bifrust cluster check` shows them"
        ),
        Event::Repaired(range, Ok(())) => tracing::info!(
            range = range.0,
            "repaired a range: its replicas are now copies of the one on this node"
        ),
        Event::Repaired(range, Err(why)) => {
            tracing::warn!(range = range.0, %why, "the repair of a range has ended early");
        }
        Event::Withheld(range) => tracing::error!(
            range = range.0,
            "a message to a replica was not sent, because its log entries do not follow its index; this is a bug, \
             please report it"
        ),
        Event::Refused { range, from, why } => {
            tracing::debug!(range = range.0, %from, %why, "refused a message for a replica");
        }
    }
}
