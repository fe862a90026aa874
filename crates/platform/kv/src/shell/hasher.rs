//! The thread that hashes the rows of checks. It pauses after each step, so that clients hardly notice it.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use bifrust_storage::Store;
use bifrust_threads::Thread;

use crate::{Digest, Hashing};

/// The pause after a step, as a multiple of the time that it took. A check that an operator waits for works a quarter of
/// the time, and one in the background a tenth.
const URGENT_PAUSE: u32 = 3;
const BACKGROUND_PAUSE: u32 = 9;

/// Longest pause. A step also takes long if the whole machine pauses.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Dropping it ends the thread, and releases all snapshots.
pub(super) struct Hasher {
    arrivals: Sender<Hashing>,
    /// After `arrivals`, whose drop ends the thread.
    _thread: Thread,
}

impl Hasher {
    /// `done` gets the rows that were hashed, and their digest unless they could not be read to their end.
    pub(super) fn start(
        store: Store,
        done: impl Fn(Hashing, Option<Digest>) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (arrivals, arrived) = mpsc::channel();
        let thread = Thread::job("kv-check", move |_| run(&arrived, &store, done))?;
        Ok(Self {
            arrivals,
            _thread: thread,
        })
    }

    /// Replaces the earlier check of the same range, so at most one per range waits.
    pub(super) fn add(&self, hashing: Hashing) {
        let _ = self.arrivals.send(hashing); // Fails only after a panic, which fails the node.
    }
}

fn run(arrived: &Receiver<Hashing>, store: &Store, done: impl Fn(Hashing, Option<Digest>)) {
    let mut waiting: VecDeque<Hashing> = VecDeque::new();
    let mut pause = Duration::ZERO;
    loop {
        let arrival = if waiting.is_empty() {
            arrived.recv().map_err(RecvTimeoutError::from)
        } else {
            arrived.recv_timeout(pause)
        };
        match arrival {
            Ok(hashing) => {
                waiting.retain(|earlier| earlier.range != hashing.range);
                waiting.push_back(hashing);
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let next = waiting.iter().position(|one| one.check.is_urgent);
        let factor = next.map_or(BACKGROUND_PAUSE, |_| URGENT_PAUSE);
        let (next, began) = (next.unwrap_or(0), Instant::now());
        let ended = step(&mut waiting[next], store);
        pause = (began.elapsed() * factor).min(PAUSE_MAX);
        if let Some(digest) = ended
            && let Some(hashing) = waiting.remove(next)
        {
            done(hashing, digest);
        }
    }
}

/// Returns something when the hashing has ended: its digest, if there is one.
fn step(hashing: &mut Hashing, store: &Store) -> Option<Option<Digest>> {
    if !hashing.check.is_urgent && !store.admits_writes() {
        return Some(None); // The snapshot would keep a full disk from getting free.
    }
    hashing.step().map_or_else(
        |error| {
            let range = hashing.range.0;
            tracing::error!(range, %error, "the rows of a replica could not be read for a check");
            Some(None)
        },
        |digest| digest.map(Some),
    )
}
