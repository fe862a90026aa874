//! The shards that one worker runs, and the order of their turns.

use std::task::Waker;
use std::time::{Duration, Instant};

use super::Shard;
use crate::context::timer::STEP_MS;

/// Shards that take their turns together.
pub(crate) struct ShardSet {
    pub(crate) shards: Vec<Box<Shard>>,
    pub(crate) next_tick: Instant,
    /// Where the clocks of the shards begin.
    started: Instant,
    /// Woken by mail for a shard that has no work.
    waker: Waker,
}

impl ShardSet {
    /// No shards yet.
    pub(crate) fn new(started: Instant, waker: Waker) -> Self {
        Self {
            shards: Vec::new(),
            next_tick: started,
            started,
            waker,
        }
    }

    /// The shard with this number, if it is in the set.
    pub(crate) fn get_mut(&mut self, id: u16) -> Option<&mut Shard> {
        let shard = self.shards.iter_mut().find(|shard| shard.cx.shard == id)?;
        Some(shard)
    }

    /// Whether a shard needs a turn now. If not, the next mail wakes the waker.
    pub(crate) fn has_work(&self) -> bool {
        self.shards.iter().any(|shard| shard.has_work(&self.waker))
    }

    /// When a shard needs a turn although nothing arrives; `None` without shards.
    pub(crate) fn due(&self) -> Option<Instant> {
        let tick = (!self.shards.is_empty()).then_some(self.next_tick);
        let shards = self.shards.iter().filter_map(|shard| shard.due());
        shards.chain(tick).min()
    }

    /// Gives a turn to each shard that needs one. Returns the number of shards that have ended, which leave the set.
    pub(crate) fn run(&mut self, now: Instant) -> usize {
        let is_tick = now >= self.next_tick;
        if is_tick {
            // All shards tick at the same times, so that an idle worker wakes once for them.
            let steps = u64::try_from((now - self.started).as_millis()).unwrap_or(0) / STEP_MS;
            self.next_tick = self.started + Duration::from_millis((steps + 1) * STEP_MS);
        }
        // All shards read before any writes. What one sends to another then leaves in the same turn, and the writes follow
        // each other closely, which saves wake-ups of the clients' threads.
        let has_several = self.shards.len() > 1;
        for shard in &mut self.shards {
            let is_due = shard.due().is_some_and(|due| due <= now);
            if is_tick || is_due || shard.has_work(&self.waker) {
                shard.begin_turn(has_several);
            }
        }
        for shard in &mut self.shards {
            shard.end_turn(has_several.then_some(&self.waker));
        }
        let mut ended = 0;
        for shard in self.shards.extract_if(.., |shard| shard.has_ended()) {
            shard.close();
            ended += 1;
        }
        ended
    }
}
