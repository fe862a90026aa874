//! Finds the bounds that a command carries: the limits that somebody has chosen, and the [`Room`].

use bifrust_model::{Settings, Tenant, TenantNumber};

use super::Hub;
use super::outlook::Outlook;
use crate::store::{Bounds, PackedRoom, Room, TenantUse};

impl Hub {
    #[inline]
    fn sends_room(&self) -> bool {
        self.tenants.cluster_version() >= bifrust_versions::ROOM
    }

    /// A tenant's limits for the queue of a session: messages and bytes. Without a room in the commands, nothing else
    /// would stop a queue, so the standard applies then.
    pub(crate) fn chosen_limits(&self, settings: &Settings) -> (Option<u32>, Option<u64>) {
        match self.sends_room() {
            true => (settings.session_inbox_size, settings.session_inbox_bytes),
            false => (
                Some(settings.memory_queue_messages()),
                Some(settings.memory_queue_bytes()),
            ),
        }
    }

    /// The room of a tenant's queues; `None` while some nodes cannot read it in a command.
    pub(crate) fn room(&self, tenant: TenantNumber) -> Option<PackedRoom> {
        self.room_with(tenant, self.queue_quota(tenant))
    }

    fn queue_quota(&self, tenant: TenantNumber) -> Option<u64> {
        self.reporting.usage.as_ref()?.queue_quota(tenant)
    }

    /// The same room, given the tenant's quota.
    #[inline]
    pub(crate) fn room_with(&self, tenant: TenantNumber, quota: Option<u64>) -> Option<PackedRoom> {
        if !self.sends_room() {
            return None;
        }
        let disk = self.fullest_disk.if_crowded();
        let room = match (disk, quota) {
            (None, None) => Room::ample(self.standard_queue),
            _ => Room::of(self.standard_queue, disk, self.use_of(tenant, quota)),
        };
        Some(room.into())
    }

    /// How much the tenant and its queues can still grow.
    pub(crate) fn outlook(&self, tenant: TenantNumber) -> Outlook {
        Outlook {
            standard: self.standard_queue,
            disk: self.fullest_disk.get(),
            tenant: self.use_of(tenant, self.queue_quota(tenant)),
        }
    }

    /// Without counts, the tenant may be the owner of all that is stored.
    pub(super) fn use_of(&self, tenant: TenantNumber, quota: Option<u64>) -> TenantUse {
        let usage = self.reporting.usage.as_ref();
        let (queued, retained) = usage.map_or((u64::MAX, 0), |usage| usage.stored_bytes(tenant));
        TenantUse {
            queued,
            retained,
            quota,
        }
    }

    /// The bounds for the queues of a tenant's sessions.
    pub(crate) fn bounds(&self, tenant: &Tenant) -> Bounds {
        Bounds {
            now_ms: Some(self.expiry_time_ms()),
            ..self.bounds_with(&tenant.settings.load(), self.room(tenant.number))
        }
    }

    /// The bounds without the time, which a message for groups alone does not need.
    #[inline]
    pub(crate) fn bounds_with(&self, settings: &Settings, room: Option<PackedRoom>) -> Bounds {
        let (messages, bytes) = match room {
            Some(_) => (
                settings.session_inbox_size.unwrap_or(u32::MAX),
                settings.session_inbox_bytes.unwrap_or(u64::MAX),
            ),
            None => (
                settings.memory_queue_messages(),
                settings.memory_queue_bytes(),
            ),
        };
        Bounds {
            messages,
            bytes,
            queues_qos0: settings.qos0_offline_queue,
            drops_oldest_qos0: settings.qos0_drop_oldest,
            drops_held: true,
            now_ms: None,
            long_from: Some(self.long_queue_min),
            room,
        }
    }
}
