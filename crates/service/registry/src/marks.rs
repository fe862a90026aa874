//! What the registry remembers of things that are gone.
//!
//! A mark is an item, so nodes follow it, backups have it, and it counts towards the limits of size. But a full registry
//! refuses no mark, because a removal must always be possible. Each variant says what bounds its number instead.

use bifrust_model::TenantName;

use crate::{Change, Item, Kind, Registry, Target};

/// The registry remembers one deleted tenant for each this many bytes of its room, within [`DELETED_MAX`].
const ROOM_PER_DELETED: u64 = 16 << 10;

/// The lowest and the highest limit for the number of deleted tenants that the registry remembers.
const DELETED_MAX: (u64, u64) = (16, 32_768);

// The names of marks are stored, and must not change.
const TENANT: &str = "tenant";
const USER: &str = "user";
const SESSIONS: &str = "sessions";
const REVOCATIONS: &str = "revocations";

/// Names an [`Item::Mark`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// No login creates this tenant. A declared change that creates the tenant removes the mark, and
    /// [`Registry::forget_deletions`] bounds the number.
    DeletedTenant(TenantName),
    /// The user of this name in the users file has no effect. The mark belongs to the cluster, because the file outlives
    /// the tenant. Only names that a users file has get one.
    RemovedUser(TenantName, String),
    /// Like [`Self::RemovedUser`], for a name that a users file may stand for without having it. The mark takes the place of
    /// the user, in the room of its tenant.
    RemovedName(TenantName, String),
    /// The persistent sessions of this removed user stay until they expire. The mark takes the place of the user.
    KeptSessions(TenantName, String),
    /// The revocations that the tenant's next authority gets. The mark takes the place of the last authority.
    KeptRevocations(TenantName),
}

impl Mark {
    /// The place of the mark in the registry.
    pub fn target(&self) -> Target {
        let (owner, name) = match self {
            Self::DeletedTenant(tenant) => (None, format!("{TENANT}/{tenant}")),
            Self::RemovedUser(tenant, user) => (None, format!("{USER}/{tenant}/{user}")),
            Self::RemovedName(tenant, user) => (Some(tenant), format!("{USER}/{user}")),
            Self::KeptSessions(tenant, user) => (Some(tenant), format!("{SESSIONS}/{user}")),
            Self::KeptRevocations(tenant) => (Some(tenant), format!("{REVOCATIONS}/")),
        };
        Target::new(owner, Kind::Mark, &name)
    }

    /// The mark in this place; `None` for other items.
    pub fn of(target: &Target) -> Option<Self> {
        if target.kind != Kind::Mark {
            return None;
        }
        Some(
            match (target.tenant.clone(), target.name.split_once('/')?) {
                (None, (TENANT, tenant)) => Self::DeletedTenant(TenantName::new(tenant).ok()?),
                (None, (USER, rest)) => {
                    let (tenant, user) = rest.split_once('/')?;
                    Self::RemovedUser(TenantName::new(tenant).ok()?, user.to_owned())
                }
                (Some(tenant), (USER, user)) => Self::RemovedName(tenant, user.to_owned()),
                (Some(tenant), (SESSIONS, user)) => Self::KeptSessions(tenant, user.to_owned()),
                (Some(tenant), (REVOCATIONS, "")) => Self::KeptRevocations(tenant),
                _ => return None,
            },
        )
    }
}

impl Registry {
    /// Whether all nodes can read marks, and [`TenantState::is_suspended_by_apply`](crate::TenantState::is_suspended_by_apply).
    pub fn stores_marks(&self) -> bool {
        self.cluster_version() >= bifrust_versions::REMOVALS
    }

    /// Whether the registry has the mark.
    pub fn has_mark(&self, mark: &Mark) -> bool {
        self.get(&mark.target()).is_some()
    }

    /// The change that stores a mark without a text, unless the mark exists. `now` is in seconds since 1970.
    pub fn set_mark(&self, mark: &Mark, now: u64) -> Option<Change> {
        (!self.has_mark(mark)).then(|| Change {
            target: mark.target(),
            before: None,
            after: Some(Item::Mark {
                since: now,
                text: String::new(),
            }),
        })
    }

    /// The change that removes a mark, if the mark exists.
    pub fn clear_mark(&self, mark: &Mark) -> Option<Change> {
        let target = mark.target();
        Some(Change {
            before: Some(self.get(&target)?),
            target,
            after: None,
        })
    }

    /// The marks that belong to a tenant.
    pub fn marks_of(&self, tenant: &TenantName) -> Vec<Mark> {
        let target = |name: &str| Target::new(Some(tenant), Kind::Mark, name);
        let all = self.list(&target(""), usize::MAX).into_iter();
        all.filter_map(|(name, _)| Mark::of(&target(&name)))
            .collect()
    }

    /// The changes that forget the oldest deleted tenants, so that the registry can remember `more`.
    pub fn forget_deletions(&self, more: usize) -> Vec<Change> {
        let max = (self.config.bytes_max / ROOM_PER_DELETED).clamp(DELETED_MAX.0, DELETED_MAX.1);
        let excess = (self.tenants.deleted_name_count() + more).saturating_sub(max as usize);
        if excess == 0 {
            return Vec::new();
        }
        let target = |name: &str| Target::new(None, Kind::Mark, name);
        let mut all = self.list_where(&target(""), usize::MAX, |name| name.starts_with(TENANT));
        all.sort_by_key(|(_, item)| match item {
            Item::Mark { since, .. } => *since,
            _ => 0,
        });
        let oldest = all.into_iter().take(excess).map(|(name, item)| Change {
            target: target(&name),
            before: Some(item),
            after: None,
        });
        oldest.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NAME_BYTES_MAX;

    #[test]
    fn marks_read_back_also_with_the_longest_names() {
        let tenant = TenantName::new(&"t".repeat(64)).unwrap();
        let user = "a/".repeat(NAME_BYTES_MAX / 2);
        for mark in [
            Mark::DeletedTenant(tenant.clone()),
            Mark::RemovedUser(tenant.clone(), user.clone()),
            Mark::RemovedName(tenant.clone(), user.clone()),
            Mark::KeptSessions(tenant.clone(), user),
            Mark::KeptRevocations(tenant.clone()),
        ] {
            assert!(mark.target().is_valid());
            assert_eq!(Mark::of(&mark.target()), Some(mark));
        }
        assert_eq!(Mark::of(&Target::user(&tenant, "sessions/a")), None);
    }
}
