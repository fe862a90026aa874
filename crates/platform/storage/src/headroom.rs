//! How much of a disk is left for new data.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

/// The part of a disk above the [floor](crate::FreeSpaceFloor) at which writes stop, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headroom {
    /// The free space above the floor.
    pub free: u64,
    /// The size of the file system without the floor.
    pub total: u64,
    /// What the store takes on the disk.
    pub stored: u64,
}

impl Headroom {
    /// A disk is tight while less than this part of it is free.
    pub const TIGHT_PART: u64 = 3;

    /// Whether less than a `part`th of the disk is free.
    pub fn is_below(self, part: u64) -> bool {
        self.free < self.total / part
    }

    /// Whether the disk is tight, and data that counts as this many bytes takes more than is free.
    ///
    /// A payload counts once for each session that shares it, and before compression. So no count is believed beyond what
    /// the store really takes.
    pub fn is_crowded_by(self, counted: u64) -> bool {
        self.is_below(Self::TIGHT_PART) && counted.min(self.stored) > self.free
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
