//! How much the items of tenants may take. Every node holds all items in memory.

use bifrust_model::{TenantName, TenantNumber};
use parking_lot::Mutex;

use crate::schema::command::Bounds;
use crate::schema::item;
use crate::{Author, Change, Item, Quota, Registry};

/// A tenant whose users and keys take at most this part of its maximum is small: 1 MiB by default.
const SMALL_PART: u64 = 128;

/// The room for each user that the quota `TotalUsers` of a tenant allows, and the most users that get such room.
const BYTES_PER_USER: u64 = 1 << 10;
const USERS_MAX: u64 = 10_000_000;

/// The room that all tenants together have above their default, with the version of the quotas that it was summed for.
#[derive(Default)]
pub(super) struct RaisedRoom(Mutex<Option<(u64, u64)>>);

impl Change {
    /// By how many bytes the change lets the items of its owner grow.
    pub fn growth(&self) -> i64 {
        let charge = |item: &Option<Item>| {
            let bytes = item
                .as_ref()
                .map(|it| item::charge(&self.target.name, self.target.tenant.as_ref(), it));
            bytes.unwrap_or(0).cast_signed()
        };
        charge(&self.after) - charge(&self.before)
    }
}

impl Registry {
    /// By how many bytes the author may let the items of a tenant grow.
    pub fn room(&self, author: Author, tenant: &TenantName) -> u64 {
        let (own, all) = self.items.bytes(self.known(tenant).map(|it| it.number));
        let room = |it: Bounds| {
            (it.tenant_bytes_max.saturating_sub(own)).min(it.bytes_max.saturating_sub(all))
        };
        let (bounds, of_small) = self.bounds(author, [tenant].into_iter());
        room(bounds).max(of_small.map_or(0, room))
    }

    /// The bounds for changes of these tenants, and those for a second attempt if the first finds the registry full. A command
    /// has one bound for all its tenants, but only the operator can change several at once.
    pub(super) fn bounds<'a>(
        &self,
        author: Author,
        tenants: impl Iterator<Item = &'a TenantName>,
    ) -> (Bounds, Option<Bounds>) {
        let (config, raised) = (&self.config, self.raised_room());
        let known = tenants.filter_map(|name| self.known(name));
        let own = known.map(|it| self.raised_room_of(it.number)).max();
        let bounds = |bytes_max: u64| Bounds {
            tenants_max: config.tenants_max.get(),
            tenant_bytes_max: config.tenant_bytes_max + own.unwrap_or(0),
            bytes_max: bytes_max + raised,
        };
        if author == Author::Operator {
            return (bounds(config.bytes_max), None);
        }
        let of_small = Bounds {
            tenant_bytes_max: config.tenant_bytes_max / SMALL_PART,
            ..bounds(config.bytes_max / 16 * 15)
        };
        (bounds(config.bytes_max / 4 * 3), Some(of_small))
    }

    /// Only the tenant's own quota counts. The quota of a plan would multiply the memory by the number of its tenants.
    fn raised_room_of(&self, tenant: TenantNumber) -> u64 {
        let users = (self.tenants.state(tenant)).and_then(|it| it.quotas.get(Quota::TotalUsers));
        (users.unwrap_or(0).min(USERS_MAX) * BYTES_PER_USER)
            .saturating_sub(self.config.tenant_bytes_max)
    }

    fn raised_room(&self) -> u64 {
        let mut summed = self.raised_room.0.lock();
        let version = self.limits_version();
        if let Some((_, bytes)) = summed.filter(|it| it.0 == version) {
            return bytes;
        }
        let tenants = self.tenants(None, usize::MAX);
        let bytes = tenants
            .iter()
            .map(|it| self.raised_room_of(it.number))
            .sum();
        *summed = Some((version, bytes));
        bytes
    }
}
