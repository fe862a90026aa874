//! Counts the work of a range and samples its keys, so that a busy range can be split where its work is.
//!
//! A unit of work is a read, a command, or each further session of a command with several. The time that a request
//! waits does not count: a slow disk would cause splits, and a split cannot be undone.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::Bounds;
use crate::group::mix;
use crate::stream::Span;

/// Length of a window. A range is split only if two windows in a row call for it.
pub(crate) const WINDOW_SECONDS: u32 = 10;

/// Number of samples in a window. They find the middle of the work to about 3 %.
const SAMPLES: u64 = 256;

/// Longer keys are shortened, which limits the memory of the samples.
const KEY_BYTES_MAX: usize = 512;

/// One in this many commands may have keys on both sides of a split that is to reduce commands. Both ranges get these
/// commands, so the split saves little if there are many.
const DIVIDED_ONE_IN: usize = 4;

/// Each side of a split has at least one in this many units of work.
const SIDE_ONE_IN: usize = 8;

/// The work stays in place if the shares of two windows below any key differ by at most one in this many.
const DRIFT_ONE_IN: usize = 4;

/// The limit that a range exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    /// The range gets more than this many commands per second.
    Commands(u32),
    /// The range does more than this many units of work per second.
    Work(u32),
}

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    commands: AtomicU64,
    work: AtomicU64,
    /// The value of `work` when the open window began.
    window_start: AtomicU64,
    windows: Mutex<Windows>,
}

#[derive(Debug, Default)]
struct Windows {
    older: Window,
    newer: Window,
    open: Vec<Sample>,
}

#[derive(Debug, Default)]
struct Window {
    work: u64,
    samples: Vec<Sample>,
}

/// A unit of work.
#[derive(Debug)]
struct Sample {
    key: Bytes,
    /// The keys of the whole command, if it has several.
    span: Option<Box<Span>>,
}

impl Traffic {
    pub(super) fn count_commands(&self, commands: usize) {
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
    }

    /// Counts the units of a command with these keys. `key_of` gives the key of a unit, if the units differ in that.
    pub(super) fn count_work(
        &self,
        units: usize,
        keys: &Span,
        key_of: impl Fn(usize) -> Option<Bytes>,
    ) {
        self.count(units, |unit| Sample {
            key: shortened(key_of(unit).as_ref().unwrap_or(&keys.first)),
            span: (keys.first != keys.last).then(|| {
                let (first, last) = (shortened(&keys.first), shortened(&keys.last));
                Box::new(Span { first, last })
            }),
        });
    }

    pub(super) fn count_read(&self, key: &[u8]) {
        self.count(1, |_| Sample {
            key: shortened(key),
            span: None,
        });
    }

    /// Reservoir sampling. Taking every n-th unit instead would always hit one client of several that take turns.
    fn count(&self, units: usize, sample: impl Fn(usize) -> Sample) {
        let start = self.window_start.load(Ordering::Relaxed);
        let first = self.work.fetch_add(units as u64, Ordering::Relaxed);
        for (unit, number) in (0..units).zip(first..) {
            let seen = number.saturating_sub(start);
            let place = if seen < SAMPLES {
                seen
            } else {
                mix(number) % (seen + 1)
            };
            if place < SAMPLES {
                let (sample, open) = (sample(unit), &mut self.lock().open);
                match open.get_mut(place as usize) {
                    Some(replaced) => *replaced = sample,
                    None => open.push(sample),
                }
            }
        }
    }

    /// Number of commands since the replica was opened.
    pub(crate) fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }

    /// Units of work since the replica was opened.
    pub(crate) fn work(&self) -> u64 {
        self.work.load(Ordering::Relaxed)
    }

    /// Closes the open window. Call this every [`WINDOW_SECONDS`].
    pub(crate) fn end_window(&self) {
        let (windows, end) = (&mut *self.lock(), self.work());
        let closed = Window {
            work: end - self.window_start.swap(end, Ordering::Relaxed),
            samples: std::mem::take(&mut windows.open),
        };
        windows.older = std::mem::replace(&mut windows.newer, closed);
    }

    /// Forgets all samples, because the range has other keys now.
    pub(super) fn restart(&self) {
        let mut windows = self.lock();
        *windows = Windows::default();
        self.window_start.store(self.work(), Ordering::Relaxed);
    }

    /// The key at which a split divides the work most equally, if the excess has lasted and a split would reduce it.
    pub(crate) fn split_key(
        &self,
        excess: Excess,
        bounds: &Bounds,
        align: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Option<Vec<u8>> {
        let (Excess::Commands(limit) | Excess::Work(limit)) = excess;
        let Windows { older, newer, .. } = &mut *self.lock();
        if older.work.min(newer.work) <= u64::from(limit) * u64::from(WINDOW_SECONDS) {
            return None;
        }
        for window in [&mut *older, &mut *newer] {
            (window.samples).sort_unstable_by(|one, other| one.key.cmp(&other.key));
        }
        let possible = (older.samples.iter().map(|sample| align(&sample.key)))
            .filter(|key| bounds.contains(key) && *key != bounds.start);
        // With rising keys, no key divides both windows. All further work would go to one side of a split.
        let smaller_side = |key: &[u8]| older.smaller_side(key).min(newer.smaller_side(key));
        let key = possible.max_by_key(|key| smaller_side(key))?;
        let samples = newer.samples.len();
        let saves_work = match excess {
            Excess::Commands(_) => newer.divided_by(&key) * DIVIDED_ONE_IN <= samples,
            // Clients with rising ids connect at one key and disconnect at an earlier one. A key between the two divides both
            // windows, but soon all work is behind it again.
            Excess::Work(_) => newer.drift_from(older) * DRIFT_ONE_IN <= samples,
        };
        (saves_work && smaller_side(&key) * SIDE_ONE_IN >= samples).then_some(key)
    }

    fn lock(&self) -> MutexGuard<'_, Windows> {
        self.windows.lock()
    }
}

impl Window {
    /// Number of samples before `key`. The samples have to be sorted.
    fn before(&self, key: &[u8]) -> usize {
        self.samples.partition_point(|sample| *sample.key < *key)
    }

    /// Number of samples on the side of `key` that has fewer.
    fn smaller_side(&self, key: &[u8]) -> usize {
        let before = self.before(key);
        before.min(self.samples.len() - before)
    }

    /// The largest difference between the numbers of samples that the two windows have before a key.
    fn drift_from(&self, other: &Self) -> usize {
        let keys = self
            .samples
            .iter()
            .chain(&other.samples)
            .map(|one| &one.key);
        let differences = keys.map(|key| self.before(key).abs_diff(other.before(key)));
        differences.max().unwrap_or_default()
    }

    /// Number of samples whose command has keys on both sides of `key`.
    fn divided_by(&self, key: &[u8]) -> usize {
        let spans = self.samples.iter().flat_map(|sample| &sample.span);
        spans
            .filter(|span| *span.first < *key && *key <= *span.last)
            .count()
    }
}

/// Copies the key, because a slice would keep its whole frame in memory.
fn shortened(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)])
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Excess = Excess::Work(200);

    fn key(number: u32) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    /// The number at which a range is split after two windows. `fill` gets the number of the window.
    fn split(excess: Excess, fill: impl Fn(&Traffic, u32)) -> Option<u32> {
        let traffic = Traffic::default();
        for window in 0..2 {
            fill(&traffic, window);
            traffic.end_window();
        }
        let found = traffic.split_key(excess, &Bounds::default(), <[u8]>::to_vec)?;
        Some(u32::from_be_bytes(found.try_into().unwrap()))
    }

    fn read(traffic: &Traffic, keys: impl Iterator<Item = u32>) {
        keys.for_each(|number| traffic.count_read(&key(number)));
    }

    #[test]
    fn a_busy_range_is_split_in_the_middle_of_its_work_also_if_clients_take_turns() {
        let at = split(WORK, |traffic, _| {
            read(traffic, (0..65_536).map(|at| at % 256));
        });
        assert!((108..=148).contains(&at.unwrap()), "{at:?}");
        // Half of the work has keys below 10.
        let skewed = |at: u32| [at % 10, at * 100][at as usize % 2];
        let at = split(WORK, |traffic, _| read(traffic, (0..3_000).map(skewed)));
        assert!((8..=40_000).contains(&at.unwrap()), "{at:?}");
    }

    #[test]
    fn a_range_stays_whole_for_one_key_for_rising_keys_and_for_a_burst() {
        let one_key = split(WORK, |traffic, _| read(traffic, (0..3_000).map(|_| 7)));
        let rising = split(WORK, |traffic, window| {
            read(traffic, window * 3_000..(window + 1) * 3_000);
        });
        let burst = split(WORK, |traffic, window| {
            let units = if window == 0 { 100_000 } else { 1_000 };
            read(traffic, (0..units).map(|at| at % 100));
        });
        let two_fronts = split(WORK, |traffic, window| {
            let front = window * 3_000..(window + 1) * 3_000;
            read(traffic, front.flat_map(|at| [at, at + 100_000]));
        });
        assert_eq!([one_key, rising, two_fronts, burst], [None; 4]);
    }

    #[test]
    fn a_split_divides_the_work_of_broadcasts_but_not_their_commands() {
        let broadcast = |traffic: &Traffic, _| {
            let (first, last) = (key(0), key(4_999));
            let key_of = |unit| Some(key(u32::try_from(unit).unwrap()));
            traffic.count_work(5_000, &Span { first, last }, key_of);
        };
        let at = split(WORK, broadcast);
        assert!((2_100..=2_900).contains(&at.unwrap()), "{at:?}");
        assert_eq!(split(Excess::Commands(200), broadcast), None);
    }

    #[test]
    fn samples_from_before_a_split_are_forgotten() {
        let found = split(WORK, |traffic, _| {
            traffic.restart();
            read(traffic, 0..3_000);
        });
        assert_eq!(found, None);
    }
}
