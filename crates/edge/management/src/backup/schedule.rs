//! Makes the backups that `[backup]` schedules.
//!
//! The target says whether a backup is due, because the names there contain the time and the cluster. So the schedule
//! survives the loss of any node, and needs no replicated state. When a scheduled time has passed, each node takes its
//! turn, lists the target, and makes the backup unless it is there.

mod attempt;
mod turns;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bifrust_backup_store::{Observer, Plan};
use bifrust_kv::Clock;
use bifrust_plugin_api::{Meter, Meters};
use bifrust_threads::{JobStatus, Stop, Thread, contain};
use tokio::runtime::Runtime;

use self::attempt::{Attempt, Failure, Reason, Unread};
use self::turns::Turns;
use super::BackupSlot;
use crate::cluster::calendar::{Calendar, agreed_time};
use crate::cluster::notices::ScheduleStatus;
use crate::cluster::slot::ClusterSlot;
use crate::nodes::Nodes;

/// The pause after a failure doubles from the first time to the second.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(15);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1800);

/// The time that a running backup has to abort its upload when the node stops.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// What scheduled backups need of a node.
pub struct BackupSchedule {
    /// The section of the config.
    pub plan: Plan,
    /// The values of that section as a text, for a comparison with the other nodes.
    pub section: String,
    /// The id of the node's cluster.
    pub cluster: String,
    /// The data folder.
    pub folder: PathBuf,
    /// Knows how far the system clock is ahead of the other nodes' clocks.
    pub clock: Clock,
    /// The other nodes.
    pub nodes: Nodes,
    /// Reads the data.
    pub backups: BackupSlot,
    /// Gets the status, for the health.
    pub slot: ClusterSlot,
    /// Gets the status too.
    pub meters: Arc<dyn Meters>,
}

/// The thread of a [`BackupSchedule`]. Dropping it ends the schedule.
pub struct Scheduler(Thread);

impl Drop for Scheduler {
    fn drop(&mut self) {
        self.0.request_stop();
        // A network file system may block the thread for good, which must not hold up the stop of the node.
        if !self.0.finishes_within(STOP_WITHIN) {
            tracing::warn!(
                "the scheduled backup does not stop, because its target does not answer"
            );
        }
    }
}

/// Tells a transfer that the node stops, and tells the health about an attempt that does not advance.
struct Watcher {
    is_stopping: AtomicBool,
    /// The result of an attempt is in the [`ScheduleStatus`] instead, because a success on any node ends a failure.
    attempt: JobStatus,
    deletion: JobStatus,
}

impl Observer for Watcher {
    fn is_cancelled(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    fn will_retry(&self, error: &bifrust_backup_store::Error) {
        self.attempt.fail(error);
        tracing::warn!(%error, "a request of the scheduled backup has failed, and is repeated for up to 10 minutes");
    }

    fn note_progress(&self) {
        self.attempt.progress();
    }
}

impl BackupSchedule {
    /// Starts the thread, which first looks for a missed backup.
    pub fn start(self) -> io::Result<Scheduler> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()?;
        let turns = Turns::serve(&self.folder, &self.nodes, self.section.clone());
        let watcher = Arc::new(Watcher {
            is_stopping: AtomicBool::new(false),
            attempt: JobStatus::new("the scheduled backup"),
            deletion: JobStatus::new("deleting old backups"),
        });
        let seen = watcher.clone();
        let thread = Thread::service("backup-schedule", move |stop| {
            self.run(&Arc::new(runtime), &turns, &seen, stop)
        })?;
        let thread = thread.on_stop(move || watcher.is_stopping.store(true, Ordering::Relaxed));
        Ok(Scheduler(thread.without_join_on_drop()))
    }

    fn run(&self, runtime: &Arc<Runtime>, turns: &Turns, watcher: &Arc<Watcher>, stop: &Stop) {
        let gauge = |name, help| self.meters.gauge(Meter::new(name, help));
        let succeeded = gauge(
            "bifrust_backup_last_success_timestamp_seconds",
            "When the newest scheduled backup that this node knows of began; 0 if there is none.",
        );
        let due = gauge(
            "bifrust_backup_due_timestamp_seconds",
            "When the next scheduled backup is or was due.",
        );
        let failures = Reason::ALL.map(|reason| {
            let meter = Meter::new(
                "bifrust_backup_failures",
                "Failed attempts of this node to make a scheduled backup.",
            );
            self.meters.counter(meter.label("reason", reason.name()))
        });
        let mut calendar = Calendar::new(agreed_time(&self.slot, &self.clock), Instant::now());
        let mut unread: Option<Unread> = None;
        let mut status = ScheduleStatus {
            due_at: calendar.now(),
            ..ScheduleStatus::default()
        };
        let (mut not_before, mut pause) = (Instant::now(), RETRY_AFTER_MIN);
        loop {
            succeeded.set(status.succeeded_at as i64);
            due.set(status.due_at as i64);
            self.slot.set_schedule_status(status.clone());
            // In short steps, because a clock may be corrected meanwhile.
            loop {
                if calendar.set(agreed_time(&self.slot, &self.clock), Instant::now()) {
                    // The time that was due may be from the wrong clock, so the target is asked again.
                    status.due_at = status.due_at.min(calendar.now());
                }
                let is_due = unread.is_some() || calendar.now() >= status.due_at;
                if is_due
                    && calendar.is_steady()
                    && Instant::now() >= not_before
                    && !stop.is_requested()
                {
                    break;
                }
                if !stop.sleep(Duration::from_millis(fastrand::u64(500..1000))) {
                    return;
                }
            }
            let Some(turn) = runtime.block_on(turns.take()) else {
                not_before = Instant::now() + Duration::from_millis(fastrand::u64(..5000));
                continue;
            };
            let attempt = Attempt {
                schedule: self,
                runtime,
                turn: &turn,
                calendar: &calendar,
                watcher,
            };
            // Another node may make the next backup, and delete what this one could not.
            watcher.deletion.succeed();
            watcher.attempt.begin();
            // Otherwise a fault in a library would end one node after the other.
            let result = contain(|| attempt.run(&mut status, &mut unread));
            watcher.attempt.succeed();
            match result.unwrap_or_else(|| {
                Err(Failure::of_node(
                    "the program has a fault; the log says more",
                ))
            }) {
                Ok(()) => (status.failure, pause) = (None, RETRY_AFTER_MIN),
                Err(_) if stop.is_requested() => return,
                Err(Failure { reason, message }) => {
                    tracing::error!(error = message, retry_in = ?pause, "the scheduled backup has failed");
                    failures[reason as usize].add(1);
                    // The health shows only a failure that is later than the newest backup.
                    let now = calendar.now();
                    status.failure = Some((now + u64::from(now == status.succeeded_at), message));
                    (not_before, pause) =
                        (Instant::now() + pause, (2 * pause).min(RETRY_AFTER_MAX));
                }
            }
        }
    }
}
