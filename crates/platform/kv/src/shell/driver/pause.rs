//! Keeps a pause of the replicas' thread from blocking the node's links.
//!
//! A message holds credit of its link until the thread takes it, and a request holds credit until it is answered. Probes,
//! leases, takeovers and live messages need the same credit, so a paused thread must not keep any.
//!
//! Time is counted in the samples of the fitness monitor, so a process that stood still has no paused thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bifrust_rpc::{Body, HeldCredit, Reply, Status};
use parking_lot::{Mutex, MutexGuard};

use crate::fitness::SAMPLE_EVERY;

/// The thread is paused if it begins no turn for this long. An idle thread begins one with each tick, and a link counts as
/// broken after a second.
const PAUSED_AFTER: Duration = Duration::from_millis(500);

/// Requests are refused after a pause of this length. Other nodes are electing leaders by then.
const REFUSES_AFTER: Duration = Duration::from_millis(1_500);

/// Bytes of messages that may wait without credit. Further messages are dropped, and Raft sends them again.
const UNCREDITED_BYTES_MAX: usize = 8 << 20;

/// The messages and requests that wait for the replicas' thread; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct PauseWatch(Arc<Mutex<State>>);

/// Credits and replies are dropped after the lock is released, because they lock their links.
#[derive(Default)]
struct State {
    turn: Turn,
    replies: BTreeMap<u64, Reply>,
    /// Number of requests so far.
    requests: u64,
}

/// What has happened since the thread began its latest turn.
#[derive(Default)]
struct Turn {
    samples: u32,
    credits: Vec<HeldCredit>,
    /// Set once the credits are returned.
    uncredited_bytes: Option<usize>,
    refuses_requests: bool,
}

/// The reply to a request that waits for the thread. After a long pause, the caller has already got a refusal.
pub(crate) struct WatchedReply {
    watch: PauseWatch,
    number: u64,
}

impl PauseWatch {
    /// The thread has taken all waiting messages.
    pub(super) fn begin_turn(&self) {
        let earlier = std::mem::take(&mut self.lock().turn);
        drop(earlier);
    }

    /// Returns the credit of the waiting messages, and keeps no credit until the next turn.
    pub(super) fn return_credits(&self) {
        let mut state = self.lock();
        state.turn.uncredited_bytes.get_or_insert(0);
        let credits = std::mem::take(&mut state.turn.credits);
        drop(state);
        drop(credits);
    }

    /// Whether a message of this size may wait for the thread.
    pub(super) fn admit_message(&self, bytes: usize, credit: HeldCredit) -> bool {
        let mut state = self.lock();
        match &mut state.turn.uncredited_bytes {
            None => state.turn.credits.push(credit),
            Some(UNCREDITED_BYTES_MAX..) => return false,
            Some(waiting) => *waiting += bytes,
        }
        true
    }

    /// Returns `None` if the request is refused.
    pub(crate) fn admit_request(&self, reply: Reply) -> Option<WatchedReply> {
        let mut state = self.lock();
        if state.turn.refuses_requests {
            drop(state);
            // With this status, all releases know that the request had no effect, and ask another node.
            reply.fail(Status::NO_SERVICE, Body::default());
            return None;
        }
        state.requests += 1;
        let (watch, number) = (self.clone(), state.requests);
        state.replies.insert(number, reply);
        Some(WatchedReply { watch, number })
    }

    /// To be called every [`SAMPLE_EVERY`]. Returns the length of the present pause, or zero. If the node `leads_slowly`,
    /// requests keep waiting, because no other node would answer them sooner.
    pub(crate) fn sample(&self, leads_slowly: bool) -> Duration {
        let mut state = self.lock();
        let paused_for = SAMPLE_EVERY * state.turn.samples;
        state.turn.samples = state.turn.samples.saturating_add(1);
        if paused_for < PAUSED_AFTER {
            return Duration::ZERO;
        }
        let mut refused = BTreeMap::new();
        if paused_for >= REFUSES_AFTER && !leads_slowly {
            state.turn.refuses_requests = true;
            refused = std::mem::take(&mut state.replies);
        }
        drop(state);
        self.return_credits();
        for reply in refused.into_values() {
            // The outcome is unknown, because the thread may still carry out the request.
            reply.fail(Status::DROPPED, Body::default());
        }
        paused_for
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl WatchedReply {
    /// Takes the reply, unless the request was refused meanwhile.
    pub(crate) fn take(&self) -> Option<Reply> {
        self.watch.lock().replies.remove(&self.number)
    }
}

impl Drop for WatchedReply {
    fn drop(&mut self) {
        drop(self.take());
    }
}
