//! The load that a node puts on its ranges.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use bifrust_kv::testing::inserts::{Insert, Inserts};
use bifrust_kv::{ExecuteError, Handle, Router};
use bifrust_model::TenantNumber;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinSet};

use crate::Error;

const TENANT: TenantNumber = TenantNumber(1);

/// Deadline of a write.
const PATIENCE: Duration = Duration::from_secs(30);

/// Writes under way at the same time while a range is filled.
const FILLING: usize = 256;

/// Bytes of each write of a steady load.
const STEADY_BYTES: usize = 256;

/// Sends commands to the leader's replica, `outstanding` at a time.
pub(crate) fn flood(
    handle: &Handle<Inserts>,
    commands: usize,
    size: usize,
    outstanding: usize,
) -> Result<Duration, Error> {
    // One notice for all commands of a log entry, because the sender's CPU time counts too.
    let together = crate::ENTRY_COMMANDS;
    let (tell, told) = channel();
    let body = Bytes::from(vec![b'x'; size]);
    let begun = Instant::now();
    for n in 0..commands {
        if n >= outstanding && n % together == 0 {
            told.recv()??;
        }
        let command = Insert {
            session: n as u64 % 100,
            body: body.clone(),
        };
        let tell = (n % together == together - 1 || n == commands - 1).then(|| tell.clone());
        let done = move |outcome: Result<_, ExecuteError>| {
            if let Some(tell) = tell {
                // Fails after an error, when the receiver is gone.
                let _ = tell.send(outcome.map(|_| ()));
            } else if outcome.is_err() {
                eprintln!("a command was refused");
            }
        };
        handle.execute(TENANT, b"", command, Box::new(done));
    }
    drop(tell);
    told.iter().collect::<Result<(), _>>()?;
    Ok(begun.elapsed())
}

/// Writes `rows` messages into each of these sessions.
pub(crate) async fn fill(
    router: &Router<Inserts>,
    sessions: std::ops::Range<u64>,
    rows: u64,
    size: usize,
) -> Result<(), Error> {
    let mut writes = JoinSet::new();
    let all = sessions.flat_map(|session| (0..rows).map(move |row| (session, row)));
    for (session, row) in all {
        let router = router.clone();
        writes
            .spawn(async move { write(&router, session, noise(session ^ row << 40, size)).await });
        if writes.len() >= FILLING {
            writes.join_next().await.ok_or("a write is missing")???;
        }
    }
    while let Some(written) = writes.join_next().await {
        written??;
    }
    Ok(())
}

/// Bytes that the engine cannot compress.
fn noise(seed: u64, size: usize) -> Bytes {
    let mut state = seed | 1;
    let words = (0..size.div_ceil(8)).flat_map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.take(size).collect()
}

async fn write(router: &Router<Inserts>, session: u64, body: Bytes) -> Result<(), ExecuteError> {
    let insert = Insert { session, body };
    let key = session.to_be_bytes();
    let written = router.execute(TENANT, &key, insert, Instant::now() + PATIENCE);
    written.await.map(|_| ())
}

/// Writes at a steady rate, even while earlier writes are still unanswered. Dropping this ends the
/// load.
pub(crate) struct Steady {
    name: String,
    taken: Arc<Mutex<Taken>>,
    task: AbortHandle,
}

#[derive(Default)]
struct Taken {
    /// When each write was acknowledged, and how long that was after it was due.
    writes: Vec<(Instant, Duration)>,
    refused: usize,
}

impl Steady {
    pub(crate) fn start(
        name: &str,
        router: Router<Inserts>,
        sessions: std::ops::Range<u64>,
        per_second: u64,
    ) -> Self {
        let taken = Arc::new(Mutex::new(Taken::default()));
        let own = taken.clone();
        let run = async move {
            let mut due = tokio::time::interval(Duration::from_secs(1) / per_second as u32);
            let body = noise(1, STEADY_BYTES);
            let mut writes = JoinSet::new();
            for session in sessions.cycle() {
                let at = due.tick().await.into_std();
                let (router, body, taken) = (router.clone(), body.clone(), own.clone());
                writes.spawn(async move {
                    let written = write(&router, session, body).await;
                    let now = Instant::now();
                    let mut taken = taken.lock();
                    match written {
                        Ok(()) => taken.writes.push((now, now - at)),
                        Err(_) => taken.refused += 1,
                    }
                });
                while writes.try_join_next().is_some() {}
            }
        };
        Self {
            name: name.to_owned(),
            taken,
            task: tokio::spawn(run).abort_handle(),
        }
    }

    /// The results since the last call: acknowledged and refused writes; then, in milliseconds, the
    /// median, 99th percentile and maximum of their times, and the longest time without an
    /// acknowledged write.
    pub(crate) fn mark(&self) -> String {
        let taken = std::mem::take(&mut *self.taken.lock());
        let mut at: Vec<_> = taken.writes.iter().map(|one| one.0).collect();
        at.sort_unstable();
        let gap = at.windows(2).map(|pair| pair[1] - pair[0]).max();
        let mut took: Vec<_> = taken.writes.iter().map(|one| one.1).collect();
        took.sort_unstable();
        let share = |share: f64| {
            let at = (took.len() as f64 * share) as usize;
            took.get(at).or_else(|| took.last()).copied()
        };
        let times = [share(0.5), share(0.99), share(1.0), gap];
        let times = times.map(|time| time.unwrap_or_default().as_secs_f64() * 1e3);
        let [p50, p99, longest, gap] = times;
        format!(
            "{} {} {p50} {p99} {longest} {gap}",
            took.len(),
            taken.refused
        )
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for Steady {
    fn drop(&mut self) {
        self.task.abort();
    }
}
