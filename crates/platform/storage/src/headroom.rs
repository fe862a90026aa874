//! How much of a disk is left for new data.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// What a compaction of messages can need until it deletes the old tables, unless that is more than a third of the disk.
const COMPACTION_BYTES: u64 = 512 << 20;

/// Space that vanishes without a growth of the store counts as that of a compaction for one to two of these periods.
const COMPACTION_PERIOD: Duration = Duration::from_secs(15);

/// The part of a disk above the [floor](crate::FreeSpaceFloor) at which writes stop, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headroom {
    /// The free space above the floor.
    pub free: u64,
    /// The size of the file system without the floor.
    pub total: u64,
    /// What the store takes on the disk.
    pub stored: u64,
    /// The part of the free space that compactions need. Without it, they would stop the writes of all tenants for a while.
    pub reserve: u64,
}

impl Headroom {
    /// A disk is tight while less than this part of it is free.
    pub const TIGHT_PART: u64 = 3;

    /// The free space at which a `part`th of the disk is left beside the reserve.
    pub fn threshold(self, part: u64) -> u64 {
        self.reserve + self.total.saturating_sub(self.reserve) / part
    }

    /// Whether less than a `part`th of the disk is left beside the reserve.
    pub fn is_below(self, part: u64) -> bool {
        self.free < self.threshold(part)
    }

    /// The size of data that takes as much as is free beside the room for its compaction. No compaction needs more than the
    /// size of its data, so a small tenant is not charged the whole reserve.
    pub fn share(self) -> u64 {
        self.free.saturating_sub(self.reserve).max(self.free / 2)
    }

    /// Whether the disk is tight, and data that counts as this many bytes exceeds the [share](Self::share).
    ///
    /// A payload counts once for each session that shares it, and before compression. So no count is believed beyond what
    /// the store really takes.
    pub fn is_crowded_by(self, counted: u64) -> bool {
        self.is_below(Self::TIGHT_PART) && counted.min(self.stored) > self.share()
    }
}

/// Turns measurements into a headroom that does not fall while a compaction has both old and new tables.
#[derive(Default)]
pub(crate) struct HeadroomMeter {
    /// The highest sum of free and stored bytes in the last period and in the present one.
    highest: [u64; 2],
    period_began: Option<Instant>,
}

impl HeadroomMeter {
    /// `free` and `total` are without the floor.
    pub(crate) fn measure(&mut self, now: Instant, free: u64, total: u64, stored: u64) -> Headroom {
        let (sum, reserve) = (free.saturating_add(stored), COMPACTION_BYTES.min(total / 3));
        if (self.period_began).is_none_or(|began| now >= began + COMPACTION_PERIOD) {
            (self.highest, self.period_began) = ([self.highest[1], 0], Some(now));
        }
        self.highest[1] = self.highest[1].max(sum);
        let compacting = (self.highest[0].max(self.highest[1]) - sum).min(reserve);
        Headroom {
            free: if free == 0 {
                0
            } else {
                free.saturating_add(compacting)
            },
            total,
            stored,
            reserve,
        }
    }
}

/// The latest measurement of a disk.
#[derive(Debug, Default)]
pub struct HeadroomGauge {
    /// Saves each message the lock while the disk has room.
    is_crowded: AtomicBool,
    latest: Mutex<Option<Headroom>>,
}

impl HeadroomGauge {
    /// Replaces the measurement.
    pub fn set(&self, headroom: Option<Headroom>) {
        let mut latest = self.latest.lock();
        *latest = headroom;
        let is_crowded = headroom.is_some_and(|it| it.is_crowded_by(it.stored));
        self.is_crowded.store(is_crowded, Ordering::Relaxed);
    }

    /// `None` if the free space is unknown.
    pub fn get(&self) -> Option<Headroom> {
        *self.latest.lock()
    }

    /// The measurement, if the store as a whole [crowds](Headroom::is_crowded_by) the disk. Otherwise no part of it does.
    #[inline]
    pub fn if_crowded(&self) -> Option<Headroom> {
        match self.is_crowded.load(Ordering::Relaxed) {
            true => self.get(),
            false => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_takes_free_space_at_once_and_other_files_only_if_they_stay() {
        let (mut meter, began) = (HeadroomMeter::default(), Instant::now());
        let mut free_at = |seconds, free, stored| {
            (meter.measure(began + Duration::from_secs(seconds), free, 900, stored)).free
        };
        assert_eq!(free_at(0, 800, 100), 800);
        assert_eq!(free_at(1, 500, 400), 500);
        assert_eq!(free_at(2, 300, 400), 500, "a compaction");
        assert_eq!(free_at(3, 100, 400), 400, "more than the reserve");
        assert_eq!(free_at(4, 0, 400), 0);
        assert_eq!(free_at(16, 300, 400), 500);
        assert_eq!(free_at(32, 300, 400), 300);
    }

    #[test]
    fn data_crowds_a_small_disk_while_there_is_still_room_to_compact_it() {
        let disk = |stored| Headroom {
            free: 900 - stored,
            total: 900,
            stored,
            reserve: 300,
        };
        assert!(!disk(400).is_crowded_by(400));
        assert!(disk(401).is_crowded_by(401));
        assert!(!disk(800).is_crowded_by(50), "a small tenant beside it");
    }
}
