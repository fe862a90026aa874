//! What the disk and a tenant's quota leave to a stored queue.
//!
//! Free space decides when something is full, and counted bytes only decide what. The node that sends an insert computes
//! the [`Room`], and the command carries it, so all replicas decide alike.
//!
//! | Free space | Full are |
//! |---|---|
//! | a third or more, or unknown | no queues |
//! | below a third | queues beyond the standard size that exceed the free space; if a tenant exceeds the free space, its queues without a connected client, unless they are small |
//! | below a sixth | also these small ones, because many of them can fill a disk too |
//! | below a tenth | also that tenant's queues with a connected client, unless they are small |
//!
//! The equal queues of a fleet would all become full with one message, and their events and resynchronisations would come
//! at once. So the two steps for absent clients take hold of a growing share of them, until a further quarter of the free
//! space is gone.

use std::ops::Deref;
use std::sync::Arc;

use bifrust_storage::Headroom;

use crate::QueueStandard;

/// Below this part of free space, the absent clients of a tenant that crowds the disk get nothing more.
pub(crate) const ABSENT_STOP_PART: u64 = 6;

/// Below this part of free space, the broker takes the last steps before it would have to refuse all tenants.
pub(crate) const SCARCE_PART: u64 = 10;

/// The sessions are divided into this many lots, which become full one after the other.
const LOTS: u64 = 256;

/// The sizes in bytes from which a tenant's queues are full; `u64::MAX` for no such size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Room {
    /// See [`QueueStandard::messages`].
    pub(crate) standard_messages: u32,
    /// See [`QueueStandard::bytes`].
    pub(crate) standard_bytes: u64,
    /// For queues beyond the standard.
    pub(crate) on_disk: u64,
    /// For those of them that [spare the quota](Holding::spares_quota).
    pub(crate) in_quota: u64,
    /// For all queues without a connected client. Never above `connected`.
    pub(crate) absent: u64,
    /// For those of them whose lot is below `lots`. Never above `absent`.
    pub(crate) absent_in_lots: u64,
    pub(crate) lots: u8,
    /// For all queues.
    pub(crate) connected: u64,
}

/// A [`Room`] in a command. Each command is copied a dozen times on its way, so it has only a pointer, and none for the
/// usual [`Room::AMPLE`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PackedRoom(Option<Arc<Room>>);

impl PackedRoom {
    /// `None` for [`Room::AMPLE`].
    #[inline]
    pub(super) fn limited(&self) -> Option<&Room> {
        self.0.as_deref()
    }
}

impl From<Room> for PackedRoom {
    #[inline]
    fn from(room: Room) -> Self {
        Self((room != Room::AMPLE).then(|| Arc::new(room)))
    }
}

impl Deref for PackedRoom {
    type Target = Room;

    #[inline]
    fn deref(&self) -> &Room {
        self.limited().unwrap_or(&Room::AMPLE)
    }
}

/// A queue before it gets a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Holding {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// Whether the session, or a member of the group, has a connection.
    pub(crate) is_connected: bool,
    /// Whether the queue must not use up the tenant's quota, which would stop all publishers: it refuses no publishers
    /// itself, and nobody has chosen its size.
    pub(crate) spares_quota: bool,
    /// The session's number, from which its lot follows. 0 is in the first lot, as all groups are.
    pub(crate) incarnation: u64,
}

/// What a tenant has stored in the whole cluster, in counted bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TenantUse {
    pub(crate) queued: u64,
    pub(crate) retained: u64,
    /// The quota for `queued`.
    pub(crate) quota: Option<u64>,
}

impl TenantUse {
    pub(crate) fn bytes(self) -> u64 {
        self.queued.saturating_add(self.retained)
    }
}

impl Room {
    /// No queue is full, and the standard is the default one.
    pub(crate) const AMPLE: Self = Self::ample(QueueStandard::DEFAULT);

    pub(crate) const fn ample(standard: QueueStandard) -> Self {
        Self {
            standard_messages: standard.messages,
            standard_bytes: standard.bytes,
            on_disk: u64::MAX,
            in_quota: u64::MAX,
            absent: u64::MAX,
            absent_in_lots: u64::MAX,
            lots: 0,
            connected: u64::MAX,
        }
    }

    /// The room of a tenant's queues on the fullest `disk`.
    pub(crate) fn of(standard: QueueStandard, disk: Option<Headroom>, tenant: TenantUse) -> Self {
        let mut room = Self::ample(standard);
        let left = tenant.quota.map(|it| it.saturating_sub(tenant.queued));
        // No queue holds more than the tenant, so most commands need not carry this.
        if let Some(left) = left.filter(|left| *left <= tenant.queued) {
            room.in_quota = left;
        }
        let Some(disk) = disk.filter(|it| it.is_crowded_by(it.stored)) else {
            return room;
        };
        room.on_disk = disk.share();
        if !disk.is_crowded_by(tenant.bytes()) {
            return room;
        }
        let beside_reserve = |bytes: u64| bytes.saturating_sub(disk.reserve);
        let lots_below = |part| {
            lots_reached(
                beside_reserve(disk.threshold(part)),
                beside_reserve(disk.free),
            )
        };
        let by_tenant = lots_reached(tenant.bytes().min(disk.stored), disk.share());
        let of_first_step = lots_below(Headroom::TIGHT_PART)
            .into_iter()
            .chain(by_tenant)
            .min();
        let small = standard.small_bytes;
        (room.absent, room.absent_in_lots, room.lots) =
            match (of_first_step, lots_below(ABSENT_STOP_PART)) {
                (Some(lots), _) => (standard.bytes.max(small), small, lots),
                (None, Some(0)) => (small, small, 0),
                (None, Some(lots)) => (small, 0, lots),
                (None, None) => (0, 0, 0),
            };
        if disk.is_below(SCARCE_PART) {
            return room.below(small);
        }
        room
    }

    /// This room, in which only queues below this size take a message.
    pub(crate) fn below(self, bytes: u64) -> Self {
        Self {
            absent: self.absent.min(bytes),
            absent_in_lots: self.absent_in_lots.min(bytes),
            connected: self.connected.min(bytes),
            ..self
        }
    }

    /// Whether the queue takes no further message. A queue that is not full takes one of any size, so that firmware, whose
    /// payload is stored once, reaches a whole fleet.
    #[inline]
    pub(crate) fn is_full(&self, queue: Holding) -> bool {
        // The lowest of the sizes for all queues comes first, so a queue with ample room costs one comparison here.
        if queue.bytes >= self.absent_in_lots && queue.bytes >= self.size_for(queue) {
            return true;
        }
        let is_beyond_standard = queue.messages >= u64::from(self.standard_messages)
            || queue.bytes >= self.standard_bytes;
        is_beyond_standard
            && (queue.bytes >= self.on_disk || queue.spares_quota && queue.bytes >= self.in_quota)
    }

    fn size_for(&self, queue: Holding) -> u64 {
        let lot = queue.incarnation.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56;
        match queue.is_connected {
            true => self.connected,
            false if lot < u64::from(self.lots) => self.absent_in_lots,
            false => self.absent,
        }
    }
}

/// Number of lots that a step has reached, which begins when the free space falls below `threshold`; `None` for all.
fn lots_reached(threshold: u64, free: u64) -> Option<u8> {
    let below = u128::from(threshold.saturating_sub(free));
    u8::try_from((below * 4 * u128::from(LOTS)).div_ceil(threshold.max(1).into())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;
    const GB: u64 = 1 << 30;

    /// The room of a tenant on a disk of 120 GB that has nothing but the store.
    fn room(free: u64, queued: u64) -> Room {
        let total = 120 * GB;
        let stored = total - free;
        let tenant = TenantUse {
            queued,
            ..TenantUse::default()
        };
        Room::of(
            QueueStandard::DEFAULT,
            Some(Headroom {
                free,
                total,
                stored,
                reserve: 0,
            }),
            tenant,
        )
    }

    fn absent(bytes: u64) -> Holding {
        Holding {
            messages: bytes / 1_000,
            bytes,
            is_connected: false,
            spares_quota: true,
            incarnation: 0,
        }
    }

    fn connected(bytes: u64) -> Holding {
        Holding {
            is_connected: true,
            ..absent(bytes)
        }
    }

    #[test]
    fn nothing_is_full_while_a_third_is_free_or_the_space_is_unknown() {
        assert_eq!(room(40 * GB, 80 * GB), Room::AMPLE);
        let tenant = TenantUse {
            queued: u64::MAX,
            ..TenantUse::default()
        };
        assert_eq!(Room::of(QueueStandard::DEFAULT, None, tenant), Room::AMPLE);
        assert!(!Room::AMPLE.is_full(absent(1 << 60)));
    }

    #[test]
    fn each_threshold_stops_more_of_the_tenant_that_crowds_the_disk() {
        let queues = [
            absent(0),
            absent(MB),
            connected(1_000),
            connected(MB),
            connected(39 * GB),
        ];
        let full = |free| queues.map(|it| room(free * GB, 70 * GB).is_full(it));
        assert_eq!(full(39), [false, true, false, false, true]);
        assert_eq!(full(19), [true, true, false, false, true]);
        assert_eq!(full(11), [true, true, false, true, true]);
    }

    #[test]
    fn equal_queues_become_full_one_after_the_other() {
        let percent_full = |free, bytes| {
            let room = room(free * GB, 70 * GB);
            // Sessions that were created a millisecond apart.
            let queues = (0..10_000).map(|ms| Holding {
                incarnation: ms << 16,
                ..absent(bytes)
            });
            (queues.filter(|it| room.is_full(*it)).count() + 500) / 1_000 * 10
        };
        assert_eq!(
            [40, 38, 35, 32, 30].map(|free| percent_full(free, MB)),
            [0, 20, 50, 80, 100]
        );
        assert_eq!(
            [20, 19, 17, 15].map(|free| percent_full(free, 0)),
            [0, 20, 60, 100]
        );
        assert_eq!(percent_full(39, 64 * MB), 100);
    }

    #[test]
    fn a_tenant_that_takes_less_than_is_free_has_room_at_each_threshold() {
        for free in [39, 19, 11, 2] {
            assert!(!room(free * GB, GB).is_full(absent(GB)), "{free} GB");
        }
    }

    #[test]
    fn firmware_that_counts_as_more_than_the_free_space_makes_nothing_full() {
        let tenant = TenantUse {
            queued: 20_000 * 2 * MB,
            ..TenantUse::default()
        };
        let mut disk = Headroom {
            free: 20 * GB,
            total: 100 * GB,
            stored: GB,
            reserve: 0,
        };
        assert_eq!(
            Room::of(QueueStandard::DEFAULT, Some(disk), tenant),
            Room::AMPLE
        );
        // Beside the data of others, each device still gets the firmware.
        disk.stored = 80 * GB;
        assert!(!Room::of(QueueStandard::DEFAULT, Some(disk), tenant).is_full(absent(1_000)));
    }

    #[test]
    fn a_queue_beyond_the_standard_leaves_as_much_of_the_quota_as_it_holds() {
        let room = |queued| {
            let tenant = TenantUse {
                queued,
                retained: 0,
                quota: Some(GB),
            };
            Room::of(QueueStandard::DEFAULT, None, tenant)
        };
        assert!(!room(511 * MB).is_full(absent(511 * MB)));
        assert!(room(512 * MB).is_full(absent(512 * MB)));
        assert!(!room(GB - 1).is_full(absent(MB)), "within the standard");
        let refusing = Holding {
            spares_quota: false,
            ..absent(900 * MB)
        };
        assert!(!room(900 * MB).is_full(refusing));
    }
}
