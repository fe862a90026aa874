//! Samples a node's counters, and keeps their history in the data folder, because the drops that matter most happen just
//! before a restart. The file is not synced, so a loss of power may leave no history.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use bifrust_formats::fields::Time;
use bifrust_mqtt::Mailboxes;
use bifrust_threads::JobStatus;
use bifrust_usage::STEP;
use parking_lot::{Mutex, MutexGuard};

use super::history::{Counts, History, Recent, Sample};
use crate::metrics::meters::MeterRegistry;
use crate::metrics::{logins, process};

const FILE: &str = "last-hour.json";

/// Time between two samples of the counters while no request reads the dashboard. A step is a multiple of it.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);

/// A node's traffic, clients, drops and refused logins of the last hour.
pub struct LastHour {
    counters: Counters,
    path: PathBuf,
    history: Mutex<History>,
}

struct Counters {
    meters: Arc<MeterRegistry>,
    mailboxes: Arc<Mailboxes>,
    started: Instant,
}

impl Counters {
    /// Reads the counters of the metrics, so that the dashboard and Prometheus cannot differ.
    fn sample(&self) -> Sample {
        let meters = &self.meters;
        Sample {
            step: Time::now().0 / STEP.as_secs(),
            clients: self.mailboxes.admissions().connected(),
            cpu_seconds: process::cpu_seconds().unwrap_or_default(),
            totals: Counts {
                seconds: self.started.elapsed().as_secs_f64(),
                messages_in: meters.sum("bifrust_messages_received"),
                messages_out: meters.sum("bifrust_messages_sent"),
                dropped: (meters.values("bifrust_messages_dropped").into_iter()).collect(),
                refused_logins: logins::refused(meters),
            },
        }
    }
}

/// All nodes take a sample when a step begins, so that a client which moves between them counts once.
fn until_next_sample() -> Duration {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let every = SAMPLE_EVERY.as_secs();
    Duration::from_secs((now.as_secs() / every + 1) * every).saturating_sub(now)
}

impl LastHour {
    /// Goes on with the history that an earlier start has left in the data folder.
    pub fn open(folder: &Path, meters: Arc<MeterRegistry>, mailboxes: Arc<Mailboxes>) -> Self {
        let (path, started) = (folder.join(FILE), Instant::now());
        let counters = Counters {
            meters,
            mailboxes,
            started,
        };
        let saved = fs::read(&path).unwrap_or_default();
        let history = Mutex::new(History::new(counters.sample(), &saved));
        Self {
            counters,
            path,
            history,
        }
    }

    /// Takes a sample, and writes the history to the data folder. Blocks.
    pub fn save(&self) -> io::Result<()> {
        let mut history = self.sampled();
        let json = history.to_json()?;
        history.mark_saved();
        // The dashboard must answer while the disk hangs.
        drop(history);
        let new = self.path.with_extension("new");
        bifrust_storage::write_private(&new, json)?;
        fs::rename(new, &self.path)
    }

    pub(super) fn recent(&self) -> Recent {
        self.sampled().recent()
    }

    /// Samples the counters and saves the history until the future is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        let status = JobStatus::new("saving the dashboard's history");
        loop {
            tokio::time::sleep(until_next_sample()).await;
            if !self.needs_saving() {
                continue;
            }
            let this = self.clone();
            let saved = tokio::task::spawn_blocking(move || this.save()).await;
            match saved.ok().and_then(Result::err) {
                None => status.succeed(),
                Some(error) => {
                    if status.fail(&error) {
                        tracing::warn!(%error, "could not save the dashboard's figures of the last hour");
                    }
                }
            }
        }
    }

    fn needs_saving(&self) -> bool {
        self.sampled().needs_saving()
    }

    /// The history with a new sample.
    fn sampled(&self) -> MutexGuard<'_, History> {
        let mut history = self.history.lock();
        history.record(self.counters.sample());
        history
    }
}
