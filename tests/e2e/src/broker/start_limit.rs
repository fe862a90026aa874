//! Limits the time of a start, without the time that other tests take from it.
//!
//! The kernel divides the cores among threads, so beside tests with many busy threads a start may get a tenth of a core
//! or less. Elapsed time then says nothing about the broker. A start that hangs either sleeps or computes, and each of
//! the two has its limit.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// Time between two samples of the threads' states.
const SAMPLE: Duration = Duration::from_millis(200);

pub(super) struct StartLimit {
    pid: u32,
    limit: Duration,
    last_sample: Instant,
    /// Time in which no thread of the process ran, or waited for a core or for the disk.
    asleep: Duration,
}

impl StartLimit {
    pub(super) fn new(pid: u32, limit: Duration) -> Self {
        Self {
            pid,
            limit,
            last_sample: Instant::now(),
            asleep: Duration::ZERO,
        }
    }

    /// Fails once the process has slept or computed for longer than the limit.
    pub(super) fn check(&mut self) -> Result<(), String> {
        let elapsed = self.last_sample.elapsed();
        if elapsed < SAMPLE {
            return Ok(());
        }
        self.last_sample += elapsed;
        if !is_working(self.pid) {
            self.asleep += elapsed;
        }
        let limit = self.limit;
        if self.asleep >= limit {
            Err(format!("not ready after sleeping for {limit:?}"))
        } else if processor_time(self.pid) >= limit {
            Err(format!("not ready after {limit:?} of processor time"))
        } else {
            Ok(())
        }
    }
}

/// The processor time that all threads of a process have used since its start.
pub(super) fn processor_time(pid: u32) -> Duration {
    let fields = stat_from_state(Path::new(&format!("/proc/{pid}"))).expect("the process exists");
    let user_and_system = fields.split_ascii_whitespace().skip(11).take(2);
    let ticks = user_and_system.map(|ticks| ticks.parse::<u64>().expect("a number"));
    Duration::from_millis(ticks.sum::<u64>() * 1000 / rustix::param::clock_ticks_per_second())
}

/// Whether a thread runs or waits for a core (state R), or waits for the disk (state D).
fn is_working(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
    // A thread may end while the list is read.
    let mut stats = threads.filter_map(|thread| stat_from_state(&thread.ok()?.path()));
    stats.any(|fields| fields.starts_with(['R', 'D']))
}

/// The fields of the file `stat` of a process or thread, from the third on, which is its state.
fn stat_from_state(folder: &Path) -> Option<String> {
    let stat = fs::read_to_string(folder.join("stat")).ok()?;
    // The second field is a name in parentheses and may contain any character.
    let (_, fields) = stat.rsplit_once(") ")?;
    Some(fields.to_owned())
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::thread;

    use super::*;

    /// Runs a shell script until it reaches a limit of 300 ms, and returns the error.
    fn error_of(script: &str) -> String {
        let mut child = Command::new("sh").args(["-c", script]).spawn().unwrap();
        let mut limit = StartLimit::new(child.id(), Duration::from_millis(300));
        let error = (0..1000).find_map(|_| {
            thread::sleep(SAMPLE);
            limit.check().err()
        });
        child.kill().unwrap();
        child.wait().unwrap();
        error.expect("the limit is reached")
    }

    #[test]
    fn a_process_that_sleeps_reaches_the_limit() {
        let error = error_of("exec sleep 300");
        assert_eq!(error, "not ready after sleeping for 300ms");
    }

    #[test]
    fn of_a_process_that_works_only_the_processor_time_counts() {
        let error = error_of("while :; do :; done");
        assert_eq!(error, "not ready after 300ms of processor time");
    }
}
