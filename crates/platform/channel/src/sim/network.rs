//! The connection of each lane. It keeps the order of messages; when it breaks, what the receiver's system
//! has already got may still be read, as late as the receiver pleases.

use super::schedule::{MS, Micros, SECOND};

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) number: u64,
    /// Messages are lost without notice until then.
    pub(super) silent_until: Micros,
    /// Bytes per millisecond.
    rate: u64,
    last_arrival: [Micros; 2],
}

/// The way of a message.
#[derive(Clone, Copy, Debug)]
pub(super) enum Way {
    There = 0,
    Back = 1,
}

impl Connection {
    pub(super) fn new(rng: &mut fastrand::Rng) -> Self {
        Self {
            number: 0,
            silent_until: 0,
            rate: rng.u64(300..20_000),
            last_arrival: [0; 2],
        }
    }

    /// Whether a full window takes more than two seconds.
    pub(super) fn is_slow(&self) -> bool {
        self.rate < 2_000
    }

    /// When a message arrives; `None` if it is lost.
    pub(super) fn send(
        &mut self,
        now: Micros,
        way: Way,
        bytes: usize,
        rng: &mut fastrand::Rng,
    ) -> Option<Micros> {
        if now < self.silent_until {
            return None;
        }
        let delay = match rng.u8(0..100) {
            0 => rng.u64(1..50) * MS,
            _ => rng.u64(50..2 * MS),
        };
        let last = &mut self.last_arrival[way as usize];
        *last = (*last).max(now + delay) + bytes as u64 * MS / self.rate;
        Some(*last)
    }

    /// The connection breaks and another one is made.
    pub(super) fn break_off(&mut self, now: Micros) {
        self.number += 1;
        self.last_arrival = [now; 2];
    }

    /// When a message of a broken connection arrives after all.
    pub(super) fn straggle(now: Micros, rng: &mut fastrand::Rng) -> Option<Micros> {
        match rng.u8(0..4) {
            0 => None,
            1 => Some(now + rng.u64(0..15 * SECOND)),
            _ => Some(now + rng.u64(0..100 * MS)),
        }
    }
}
