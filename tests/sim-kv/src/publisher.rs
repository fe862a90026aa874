//! A node that publishes into many sessions at once, and what must hold for its messages.
//!
//! | name | what |
//! |---|---|
//! | commands keep their order | a session has the messages in the order in which they were published, each once |
//! | answers are true | what was acknowledged is stored, and what was reported as not applied never is |
//! | healing | soon after the last fault, every message is acknowledged |

use std::time::{Duration, Instant};

use bifrust_kv::sender::{Command, Frame, Sender};
use bifrust_kv::stream::Span;
use bifrust_kv::testing::inserts::{Insert, Inserts};
use bifrust_kv::{Bounds, Coprocessor as _, ExecuteError, Wire as _};
use bifrust_model::TenantNumber;
use bifrust_storage::{Direction, Read};
use bytes::{BufMut, Bytes, BytesMut};

use crate::check::Broken;

/// Number of sessions. Their tenants take turns.
const SESSIONS: u64 = 8;
const TENANTS: u64 = 3;

/// Messages that may be under way to a range.
const WINDOW: usize = 64;

/// Messages that may wait or be under way; more than the window has.
const OPEN_MAX: usize = 150;

/// The reply to an insert: the number of the message in its session.
pub(crate) type Reply = Option<[u64; 2]>;

pub(crate) struct Publisher {
    pub(crate) sender: Sender<Reply>,
    /// The real time that stands for the beginning of the simulation.
    zero: Instant,
    /// All messages; their numbers are the tokens of their commands.
    messages: Vec<Message>,
    open: usize,
    /// Frames without an answer so far, by number.
    pub(crate) frames: std::collections::BTreeMap<u64, (usize, Frame)>,
    pub(crate) sent: u64,
    /// When the last frame reaches each node. The next one does not overtake it.
    pub(crate) arrivals: Vec<Duration>,
    /// When the sender is woken next.
    pub(crate) wakes: Option<Duration>,
}

struct Message {
    session: u64,
    at: Duration,
    outcome: Option<Result<Reply, ExecuteError>>,
}

impl Publisher {
    pub(crate) fn new(seed: u64, nodes: usize) -> Self {
        Self {
            sender: Sender::new(seed, 1_000, 1 << 20).with_window(WINDOW),
            zero: Instant::now(),
            messages: Vec::new(),
            open: 0,
            frames: std::collections::BTreeMap::new(),
            sent: 0,
            arrivals: vec![Duration::ZERO; nodes],
            wakes: None,
        }
    }

    /// Virtual time as the sender knows it.
    pub(crate) fn instant(&self, now: Duration) -> Instant {
        self.zero + now
    }

    /// The same moment in virtual time.
    pub(crate) fn moment(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.zero)
    }

    /// Publishes several messages at once.
    pub(crate) fn publish(&mut self, now: Duration, rng: &mut fastrand::Rng) {
        for _ in 0..rng.usize(1..100).min(OPEN_MAX - self.open) {
            let session = rng.u64(0..SESSIONS);
            let token = self.messages.len() as u64;
            let mut body = BytesMut::new();
            body.put_u64(token);
            body.put_bytes(0, if rng.u8(0..16) == 0 { 300 } else { 0 });
            let insert = Insert {
                session,
                body: body.freeze(),
            };
            let deadline = self.instant(now + Duration::from_millis(rng.u64(500..12_000)));
            let (tenant, keys) = (TenantNumber(session % TENANTS), Span::of(key(session)));
            self.sender.submit(Command {
                token,
                ..Command::new(tenant, keys, insert.encode(), deadline)
            });
            self.open += 1;
            self.messages.push(Message {
                session,
                at: now,
                outcome: None,
            });
        }
    }

    /// Handles the outcome of a message. Returns whether it was acknowledged.
    pub(crate) fn answered(
        &mut self,
        token: u64,
        outcome: Result<Reply, ExecuteError>,
        healed: Duration,
    ) -> Result<bool, Broken> {
        let message = &mut self.messages[token as usize];
        if message.outcome.is_some() {
            return Err((
                "answers are true",
                format!("message {token} has two outcomes"),
            ));
        }
        if let Err(why) = outcome
            && message.at >= healed
        {
            let what = format!("message {token} of {:.3?}: {why}", message.at);
            return Err(("healing", what));
        }
        message.outcome = Some(outcome);
        self.open -= 1;
        Ok(outcome.is_ok())
    }

    /// Whether all messages have an outcome.
    pub(crate) fn is_done(&self) -> bool {
        self.open == 0
    }

    /// Messages without a reply, although they were applied.
    pub(crate) fn replies_lost(&self) -> u64 {
        let lost = Some(Err(ExecuteError::AppliedBefore));
        let lost = self.messages.iter().filter(|one| one.outcome == lost);
        lost.count() as u64
    }

    /// Compares the rows of a range with the outcomes of all messages.
    pub(crate) fn check(&self, read: &dyn Read, bounds: &Bounds) -> Result<(), Broken> {
        for session in (0..SESSIONS).filter(|session| bounds.contains(&key(*session))) {
            let stored = stored(read, session);
            let is_rising = |pair: &[u64]| pair[0] < pair[1];
            if let Some(pair) = stored.windows(2).find(|pair| !is_rising(pair)) {
                let what = format!(
                    "session {session} has message {} before {}",
                    pair[0], pair[1]
                );
                return Err(("commands keep their order", what));
            }
            for (token, message) in (0..).zip(&self.messages) {
                if message.session != session {
                    continue;
                }
                let place = stored.binary_search(&token).ok();
                let is_true = match message.outcome {
                    Some(Ok(reply)) => reply.map(|[place, _]| place as usize - 1) == place,
                    Some(Err(ExecuteError::AppliedBefore)) => place.is_some(),
                    Some(Err(ExecuteError::Unknown)) | None => true,
                    Some(Err(_)) => place.is_none(),
                };
                if !is_true {
                    let what = format!(
                        "message {token} of session {session} is at {place:?}, but its sender heard {:?}",
                        message.outcome
                    );
                    return Err(("answers are true", what));
                }
            }
        }
        Ok(())
    }
}

/// The tokens of a session's messages, in the order of its queue.
fn stored(read: &dyn Read, session: u64) -> Vec<u64> {
    let start = key(session);
    let end = bifrust_kv::prefix_end(&start);
    let end = end.as_ref().map(Vec::as_slice);
    let start = std::ops::Bound::Included(&start[..]);
    let rows = read.range(Inserts::KEYSPACES[0], start, end, Direction::Forward);
    let token = |body: Bytes| body.first_chunk().copied().map(u64::from_be_bytes);
    rows.flatten().filter_map(|row| token(row.1)).collect()
}

/// First key of a session.
pub(crate) fn key(session: u64) -> Bytes {
    Bytes::copy_from_slice(&session.to_be_bytes())
}

/// A session at which a range may be split.
pub(crate) fn somewhere(rng: &mut fastrand::Rng) -> Bytes {
    key(rng.u64(0..SESSIONS))
}
