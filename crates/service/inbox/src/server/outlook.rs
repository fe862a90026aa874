//! How much a queue or a tenant can still grow before the [`Room`] stops it, if nothing else changes.

use bifrust_storage::Headroom;

use crate::QueueStandard;
use crate::store::{Holding, Room, TenantUse};

/// A growth of this many bytes counts as unlimited.
const GROWTH_MAX: u64 = 1 << 52;

/// What the room of a tenant follows from.
#[derive(Clone, Copy)]
pub(crate) struct Outlook {
    pub(super) standard: QueueStandard,
    pub(super) disk: Option<Headroom>,
    pub(super) tenant: TenantUse,
}

impl Outlook {
    /// The bytes at which the queue will be full; `None` if neither a disk nor a quota is known to stop it.
    pub(crate) fn bytes_of_full(self, queue: Holding) -> Option<u64> {
        let message_bytes = (queue.bytes / queue.messages.max(1)).max(1);
        let growth = least_growth(|more| {
            let Self {
                standard,
                disk,
                tenant,
            } = self.after(more);
            Room::of(standard, disk, tenant).is_full(Holding {
                messages: queue.messages.saturating_add(more / message_bytes),
                bytes: queue.bytes.saturating_add(more),
                ..queue
            })
        })?;
        Some(queue.bytes.saturating_add(growth))
    }

    /// The share of its room that the queue has used, in per cent.
    pub(crate) fn queue_percent(self, queue: Holding) -> u64 {
        (self.bytes_of_full(queue)).map_or(0, |full| percent(queue.bytes, full))
    }

    /// The share of its room on the disk that the tenant has used, in per cent.
    pub(crate) fn tenant_percent(self) -> u64 {
        let Some(disk) = self.disk else {
            return 0;
        };
        let growth = least_growth(|more| {
            let after = self.after(more);
            (after.disk).is_some_and(|disk| disk.is_crowded_by(after.tenant.bytes()))
        });
        let used = self.tenant.bytes().min(disk.stored);
        growth.map_or(0, |more| percent(used, used.saturating_add(more)))
    }

    fn after(mut self, more: u64) -> Self {
        self.tenant.queued = self.tenant.queued.saturating_add(more);
        if let Some(disk) = &mut self.disk {
            disk.free = disk.free.saturating_sub(more);
            disk.stored = disk.stored.saturating_add(more);
        }
        self
    }
}

/// The least growth that is too much. Searching keeps the rules in one place.
fn least_growth(is_too_much: impl Fn(u64) -> bool) -> Option<u64> {
    if !is_too_much(GROWTH_MAX) {
        return None;
    }
    let (mut low, mut high) = (0, GROWTH_MAX);
    while low < high {
        let middle = low.midpoint(high);
        if is_too_much(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Some(low)
}

fn percent(used: u64, all: u64) -> u64 {
    used.saturating_mul(100) / all.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1 << 30;

    /// A tenant with one queue of this size, alone on a disk of 90 GB.
    fn alone(bytes: u64, quota: Option<u64>) -> (Outlook, Holding) {
        let total = 90 * GB;
        let outlook = Outlook {
            standard: QueueStandard::DEFAULT,
            disk: Some(Headroom {
                free: total - bytes,
                total,
                stored: bytes,
                reserve: 0,
            }),
            tenant: TenantUse {
                queued: bytes,
                retained: 0,
                quota,
            },
        };
        let queue = Holding {
            messages: bytes / 1_000,
            bytes,
            spares_quota: true,
            ..Holding::default()
        };
        (outlook, queue)
    }

    #[test]
    fn a_lone_queue_and_its_tenant_have_two_thirds_of_the_disk() {
        for (bytes, percent) in [(7, 11), (31, 51), (61, 100)] {
            let (outlook, queue) = alone(bytes * GB, None);
            assert_eq!(outlook.queue_percent(queue), percent);
            assert_eq!(outlook.tenant_percent(), percent);
        }
    }

    #[test]
    fn a_lone_queue_has_half_of_the_quota() {
        let (outlook, queue) = alone(GB, Some(4 * GB));
        assert_eq!(outlook.bytes_of_full(queue), Some(2 * GB));
        let unknown = Outlook {
            disk: None,
            ..alone(GB, None).0
        };
        assert_eq!(unknown.bytes_of_full(queue), None);
    }
}
