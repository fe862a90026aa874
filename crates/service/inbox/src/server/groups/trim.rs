//! The leader decides which part of a partition's history is deleted.
//!
//! A message stays for the whole period after it was *finished*, so an old backlog also outlasts its purge. The leader
//! therefore stores checkpoints of how old the oldest unfinished message was, and cuts at the one that is a period old.

use bifrust_kv::Then;
use bifrust_model::TenantNumber;

use super::Groups;
use crate::server::{Hub, Outcome, Task};
use crate::store::group::{
    Action, Checkpoint, GroupAnswer, GroupQuery, GroupReply, PartitionState, Trim,
};
use crate::{HistoryCut, PartitionKey};

/// Checkpoints in one period. A history is thus longer than its period by at most this part.
const CHECKPOINTS_PER_PERIOD: u64 = 16;

/// Raising the period leaves more checkpoints for a while. Forgetting an old one only delays a trim.
const CHECKPOINTS_MAX: usize = 64;

/// A history that exceeds its limit is cut to this part below the limit, so that not every message causes a trim.
const SLACK_PART: u64 = 32;

/// Histories shrink from this percentage of the tenant's quota or of its room on the disk on, so that they take no room
/// from queues.
const ROOM_PERCENT: u64 = 90;

/// Milliseconds between two trims of a history that is too large.
const AGAIN_AFTER_MS: u64 = 100;

/// The checkpoints with a new one, and the time before which the history has had its period; `None` if no checkpoint is due.
fn next_checkpoints(state: &PartitionState, now_ms: u64) -> Option<(Vec<Checkpoint>, u64)> {
    let period_ms = u64::from(state.head.declared.declaration.options.keep_seconds) * 1_000;
    let mut all = state.extension.0.checkpoints.clone();
    let is_due = all
        .last()
        .is_none_or(|last| last.at_ms + period_ms / CHECKPOINTS_PER_PERIOD <= now_ms);
    if !is_due || state.head.stored().0 == 0 {
        return None;
    }
    let finished_before_ms = state.size.oldest_ms.unwrap_or(now_ms).min(now_ms);
    all.push(Checkpoint {
        at_ms: now_ms,
        finished_before_ms,
    });
    let old = all.partition_point(|it| it.at_ms + period_ms <= now_ms);
    // A later checkpoint can be lower, if an old message has come back since.
    let before_ms = old
        .checked_sub(1)
        .and_then(|last| all[last..].iter().map(|it| it.finished_before_ms).min());
    all.drain(..old.max(all.len().saturating_sub(CHECKPOINTS_MAX)));
    Some((all, before_ms.unwrap_or(0)))
}

impl Hub {
    /// The bytes that a history has to lose now, and why.
    fn excess_history(
        &self,
        tenant: TenantNumber,
        state: &PartitionState,
    ) -> Option<(u64, HistoryCut)> {
        let (kept, max) = (
            state.head.history.kept.bytes,
            state.head.history_bytes_max(),
        );
        let above_quota = || {
            self.reporting
                .usage
                .as_ref()
                .map_or(0, |it| it.queued_bytes_above(tenant, ROOM_PERCENT))
        };
        if kept == 0 {
            None
        } else if kept > max {
            Some((kept - max + max / SLACK_PART, HistoryCut::Size))
        } else if !self.store.admits_writes()
            || self.outlook(tenant).tenant_percent() >= ROOM_PERCENT
        {
            Some((kept.div_ceil(2), HistoryCut::Disk))
        } else {
            // Other partitions of the tenant see the same excess, so none of them cuts all of it at once.
            let excess = above_quota();
            (excess > 0).then(|| {
                (
                    excess.clamp(kept / SLACK_PART, kept.div_ceil(2)).max(1),
                    HistoryCut::Quota,
                )
            })
        }
    }

    pub(super) fn is_trim_due(&self, key: &PartitionKey, state: &PartitionState) -> bool {
        state.head.keeps_history()
            && (next_checkpoints(state, self.expiry_time_ms()).is_some()
                || self.excess_history(key.tenant, state).is_some())
    }
}

impl Groups {
    /// A failed trim is not repeated, because the next look at the partition finds it due again.
    pub(crate) fn trim_if_due(self, key: PartitionKey, done: Then<Outcome>) {
        let (hub, again) = (self.hub.clone(), Task::TrimGroup(key.clone()));
        let done: Then<bool> = Box::new(move |may_have_excess| {
            // First, because the schedule drops a task that is still running.
            done(Outcome::Done);
            if may_have_excess {
                hub.timer.add(hub.clock.now_ms() + AGAIN_AFTER_MS, again);
            }
        });
        let (groups, read) = (self.clone(), key.clone());
        let answered = move |state: Result<Option<Box<PartitionState>>, _>| match state {
            Ok(Some(state)) if state.head.keeps_history() && self.hub.clock.is_settled() => {
                self.choose_trim(key, &state, done)
            }
            _ => done(false),
        };
        groups.state(&read, false, Box::new(answered));
    }

    /// The result says whether the history has shrunk because of its size.
    fn choose_trim(self, key: PartitionKey, state: &PartitionState, done: Then<bool>) {
        let (checkpoints, before_ms) = next_checkpoints(state, self.hub.clock.now_ms()).unzip();
        let trim = Trim {
            before_ms: before_ms.unwrap_or(0),
            from_lane: 0,
            cause: HistoryCut::Age,
            rewind: state.head.history.rewind.stamp,
            checkpoints,
        };
        let Some((bytes, cause)) = self.hub.excess_history(key.tenant, state) else {
            return match trim.checkpoints {
                Some(_) => self.trim(key, trim, Box::new(move |_| done(false))),
                None => done(false),
            };
        };
        let (groups, read) = (self.clone(), key.clone());
        let answered = move |answer| match answer {
            Ok(GroupAnswer::Time(before_ms)) if before_ms > trim.before_ms => {
                // Free disk space appears only after a compaction.
                let done =
                    Box::new(move |is_done: bool| done(is_done && cause != HistoryCut::Disk));
                self.trim(
                    key,
                    Trim {
                        before_ms,
                        cause,
                        ..trim
                    },
                    done,
                )
            }
            Ok(_) => self.trim(key, trim, done),
            Err(_) => done(false),
        };
        groups.query(
            &read,
            GroupQuery::KeptBefore {
                key: read.clone(),
                bytes,
            },
            Box::new(answered),
        );
    }

    /// Trims all lanes. The result says whether that has succeeded.
    pub(crate) fn trim(self, key: PartitionKey, trim: Trim, done: Then<bool>) {
        let (groups, trimmed, action) = (self.clone(), key.clone(), Action::Trim(trim.clone()));
        let replied = move |reply| match reply {
            Ok(GroupReply::Advanced {
                next_lane: Some(from_lane),
                ..
            }) => self.trim(
                key,
                Trim {
                    from_lane,
                    checkpoints: None,
                    ..trim
                },
                done,
            ),
            reply => done(matches!(reply, Ok(GroupReply::Advanced { .. }))),
        };
        groups.execute(&trimmed, action, Box::new(replied));
    }
}
