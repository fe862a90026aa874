//! Reads and changes what operators declare.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::TrySendError;

use bifrust_kv::{Ack, ExecuteError};
use bifrust_model::{Tenant, TenantName, TenantNumber};

use super::OWN_LANE;
use crate::schema::command::{Bounds, Command};
use crate::schema::item::{CLUSTER, Id};
use crate::schema::tenant;
use crate::store::{Refusal, Reply};
use crate::{
    ApiKey, Change, ChangeError, Config, Item, Kind, Limits, Plan, Registry, Target, TenantState,
    TenantStatus, Then, Watcher,
};

/// Maximum size of most items in bytes. A user of this size has about a thousand rules.
pub const ITEM_BYTES_MAX: usize = 32 << 10;

/// Maximum number of changes in one call of [`Registry::change`]. That many items of that size fit into a command.
pub const CHANGES_MAX: usize = 200;

/// Number of items that [`Registry::each_where`] looks at under one lock.
const READ_AT_ONCE: usize = 64;

/// Divides changes into steps, each of which fits into one call of [`Registry::change`].
pub fn steps(mut changes: &[Change]) -> impl Iterator<Item = &[Change]> {
    std::iter::from_fn(move || {
        let (mut bytes, mut is_open) = (0, true);
        let fitting = changes.iter().take(CHANGES_MAX).take_while(|change| {
            let has_room = is_open && bytes < 2 * CHANGES_MAX * ITEM_BYTES_MAX;
            bytes += change.bytes();
            // The bounds of a command are those from before its changes.
            is_open = !raises_room(change);
            has_room
        });
        changes
            .split_off(..fitting.count())
            .filter(|step| !step.is_empty())
    })
}

/// Whether the change gives a tenant a quota of users that raises the limits of size.
fn raises_room(change: &Change) -> bool {
    let room = |item: &Option<Item>| match item {
        Some(Item::Tenant(state)) => Config::default().raised_room(Some(state)),
        _ => 0,
    };
    room(&change.after) > room(&change.before)
}

/// On whose behalf changes are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// May use all room of the registry.
    Operator,
    /// A key of one tenant. It leaves a quarter of the room free. A small tenant may use three quarters of that, so the
    /// last sixteenth is the operator's. Bans have a reserve beyond that.
    Tenant,
}

impl Registry {
    /// Makes all of the changes or none, as the operator. When `done` gets `Ok`, they are durable and in effect on this node.
    pub fn change(&self, changes: Vec<Change>, done: Then<Result<(), ChangeError>>) {
        self.change_as(Author::Operator, changes, done);
    }

    /// The same within the room that the author may use.
    pub fn change_as(
        &self,
        author: Author,
        mut changes: Vec<Change>,
        done: Then<Result<(), ChangeError>>,
    ) {
        if let Some(converter) = self.items.converter()
            && let Err(error) = converter.restrict(self, &mut changes)
        {
            return done(Err(error));
        }
        if let Err(error) = self.check_step(&changes) {
            return done(Err(error));
        }
        if let Some(bounds) = self.bounds_of_bans(author, &changes) {
            return self.declare(changes, bounds, done);
        }
        let tenants = changes.iter().filter_map(|it| it.target.tenant.as_ref());
        let (of_any, of_small) = self.bounds(author, tenants);
        let Some(of_small) = of_small else {
            return self.declare(changes, of_any, done);
        };
        let (registry, again) = (self.clone(), changes.clone());
        let declared = move |result| match result {
            Err(full @ ChangeError::Full { .. }) => {
                let declared = move |result| match result {
                    Err(ChangeError::Full { .. }) => done(Err(full)),
                    result => done(result),
                };
                registry.declare(again, of_small, Box::new(declared));
            }
            result => done(result),
        };
        self.declare(changes, of_any, Box::new(declared));
    }

    /// Checks what no item in the registry can make right.
    pub(super) fn check_step(&self, changes: &[Change]) -> Result<(), ChangeError> {
        if changes.len() > CHANGES_MAX {
            return Err(ChangeError::Invalid);
        }
        changes.iter().try_for_each(Change::check)?;
        let mut stored = changes.iter().flat_map(|change| &change.after);
        if stored.any(|item| item.protocol() > self.cluster_version()) {
            return Err(ChangeError::OlderNode);
        }
        Ok(())
    }

    fn declare(&self, changes: Vec<Change>, bounds: Bounds, done: Then<Result<(), ChangeError>>) {
        let targets: Vec<_> = changes.iter().map(|change| change.target.clone()).collect();
        let replied = move |reply: Result<_, _>| {
            done(reply.and_then(|reply| match reply {
                Reply::Done => Ok(()),
                Reply::Refused { index, why } => {
                    let target = targets.into_iter().nth(index as usize);
                    Err(target.map_or(ChangeError::Damaged, |it| refused(it, why, bounds)))
                }
                _ => Err(ChangeError::Damaged),
            }));
        };
        let command = Command::Declare {
            changes,
            bounds,
            stage: self.stage(),
        };
        self.execute(command, Box::new(replied));
    }

    /// Deleted tenants whose sessions and messages may still exist.
    pub fn unfinished_deletions(&self) -> Vec<Arc<Tenant>> {
        self.tenants.deleted()
    }

    /// Removes some rows of a deleted tenant. Call this once its sessions and messages are gone, and again until `done`
    /// gets true: then the deletion is finished.
    pub fn finish_deletion(&self, tenant: TenantNumber, done: Then<Result<bool, ChangeError>>) {
        let replied = move |reply: Result<_, _>| {
            done(reply.and_then(|reply| match reply {
                Reply::Done => Ok(true),
                Reply::More => Ok(false),
                _ => Err(ChangeError::Damaged),
            }));
        };
        self.execute(Command::FinishDeletion(tenant), Box::new(replied));
    }

    /// Executes a command, and brings this node's copy up to date before it passes on the reply.
    fn execute(&self, command: Command, done: Then<Result<Reply, ChangeError>>) {
        let registry = self.clone();
        let replied = move |reply: Result<Reply, ExecuteError>| match reply {
            Err(error) if error.is_known_not_applied() => done(Err(ChangeError::Refused(error))),
            reply => registry.catch_up(Box::new(move |is_current| {
                let reply = reply.ok().filter(|_| is_current);
                done(reply.ok_or(ChangeError::Unknown));
            })),
        };
        let replied = Box::new(replied);
        (self.range).execute(OWN_LANE, &tenant::PREFIX, command, Ack::Durable, replied);
    }

    /// Calls `done` with true when this node has all changes that any node acknowledged before this call; with false
    /// if the range does not answer, or too many callers wait.
    pub fn catch_up(&self, done: Then<bool>) {
        let Some(follower) = &self.follower else {
            return done(false);
        };
        if let Err(TrySendError::Full(done) | TrySendError::Disconnected(done)) =
            follower.waiters.try_send(done)
        {
            done(false);
        }
    }

    /// An item, as this node knows it.
    pub fn get(&self, target: &Target) -> Option<Item> {
        let id = self.id(target)?;
        if id.kind != Kind::Tenant {
            return self.items.get(&id);
        }
        Some(Item::Tenant(self.state(id.owner)))
    }

    /// Up to `limit` items with their names: those of the owner and kind of `after` whose names
    /// follow its name. An empty name starts the list.
    pub fn list(&self, after: &Target, limit: usize) -> Vec<(String, Item)> {
        self.list_where(after, limit, |_| true)
    }

    /// Like [`Self::list`], but copies only the items with wanted names. `limit` also counts the skipped items.
    /// `is_wanted` gets each name in order, under a lock, so it must not call the registry.
    pub fn list_where(
        &self,
        after: &Target,
        limit: usize,
        is_wanted: impl FnMut(&str) -> bool,
    ) -> Vec<(String, Item)> {
        (self.id(after)).map_or_else(Vec::new, |after| self.items.page(&after, limit, is_wanted))
    }

    /// Like [`Self::list_where`] without a limit, for any number of items: only a few are copied at a time.
    pub fn each_where<F: FnMut(&str) -> bool>(
        &self,
        after: Target,
        mut is_wanted: F,
    ) -> impl Iterator<Item = (String, Item)> {
        let mut next = Some(after);
        let pages = std::iter::from_fn(move || {
            let (after, mut count) = (next.take()?, 0);
            Some(self.list_where(&after, READ_AT_ONCE, |name| {
                count += 1;
                if count == READ_AT_ONCE {
                    next = Some(Target::new(after.tenant.as_ref(), after.kind, name));
                }
                is_wanted(name)
            }))
        });
        pages.flatten()
    }

    /// Up to `limit` tenants whose names follow `after`.
    pub fn tenants(&self, after: Option<&TenantName>, limit: usize) -> Vec<Arc<Tenant>> {
        self.tenants.page(after, limit)
    }

    /// Number of tenants.
    pub fn tenant_count(&self) -> usize {
        self.tenants.count()
    }

    /// Up to `limit` users whose old password has ended by this time, in seconds since 1970.
    pub fn with_ended_password(&self, now: u64, limit: usize) -> Vec<(Target, Item)> {
        self.items.with_ended_password(now, limit)
    }

    /// The API key whose secret has this hash, expired or not.
    pub fn key(&self, hash: &[u8; 32]) -> Option<(Target, ApiKey)> {
        self.items.key(hash)
    }

    /// What an operator has set for a tenant.
    pub fn state(&self, tenant: TenantNumber) -> TenantState {
        Arc::unwrap_or_clone(self.tenants.state(tenant).unwrap_or_default())
    }

    /// The plan of a tenant with this state; an empty one if there is not even a default plan.
    pub fn plan_of(&self, state: &TenantState) -> Arc<Plan> {
        self.tenants.plan_of(state)
    }

    /// The oldest tenant that names this plan.
    pub fn first_with_plan(&self, plan: &str) -> Option<Arc<Tenant>> {
        self.tenants.first_with_plan(plan)
    }

    /// The number of a tenant's items of one kind.
    pub fn count(&self, tenant: TenantNumber, kind: Kind) -> u64 {
        self.items.count(tenant, kind)
    }

    /// The number of a tenant's users that name this topic role.
    pub fn users_with_role(&self, tenant: &TenantName, role: &str) -> u64 {
        (self.known(tenant)).map_or(0, |it| self.items.users_with_role(it.number, role))
    }

    /// Whether the tenant's clients are served. Takes no lock.
    pub fn tenant_status(&self, tenant: TenantNumber) -> TenantStatus {
        self.tenants.tenant_status(tenant)
    }

    /// The number of the tenant that a name from an event stands for; `None` if that is unknown or deleted.
    pub fn owner_of(&self, name: &TenantName) -> Option<TenantNumber> {
        let number = name.number().or_else(|| Some(self.known(name)?.number))?;
        (self.tenant_status(number) != TenantStatus::Deleted).then_some(number)
    }

    /// Increases when a tenant is deleted.
    pub fn deletions_version(&self) -> u64 {
        self.tenants.versions.deletions.load(Ordering::Acquire)
    }

    /// Increases when a tenant is suspended or deleted.
    pub fn statuses_version(&self) -> u64 {
        self.tenants.versions.statuses.load(Ordering::Acquire)
    }

    /// The limits of a tenant and its plan. Takes no lock, and allocates only if the tenant has limits.
    pub fn limits(&self, tenant: TenantNumber) -> Limits {
        self.tenants.limits(tenant)
    }

    /// One of these limits. Takes no lock, and allocates nothing.
    pub fn limit(&self, tenant: TenantNumber, quota: crate::Quota) -> Option<u64> {
        self.tenants.limit(tenant, quota)
    }

    /// Increases when the limits of a tenant change, but not for a new or deleted tenant.
    pub fn limits_version(&self) -> u64 {
        self.tenants.versions.quotas.load(Ordering::Acquire)
    }

    /// Tells `watcher` of all items but tenants, and from then on of their changes. There is one watcher.
    pub fn watch(&self, watcher: Watcher) {
        self.items.watch(watcher);
    }

    fn id(&self, target: &Target) -> Option<Id> {
        Some(Id {
            owner: match &target.tenant {
                Some(name) => self.known(name)?.number,
                None => CLUSTER,
            },
            kind: target.kind,
            name: target.name.clone(),
        })
    }
}

pub(super) fn refused(target: Target, why: Refusal, bounds: Bounds) -> ChangeError {
    match why {
        Refusal::Conflict => ChangeError::Conflict(target),
        Refusal::Taken => ChangeError::Taken(target),
        Refusal::Quota => (target.kind.quota()).map_or(ChangeError::Damaged, |quota| {
            ChangeError::Quota(target, quota)
        }),
        Refusal::NoTenant => ChangeError::NoTenant(target),
        Refusal::TooManyTenants => ChangeError::TooManyTenants {
            target,
            max: bounds.tenants_max,
        },
        Refusal::TooManyDeletions => ChangeError::TooManyDeletions(target),
        Refusal::TenantFull => ChangeError::Full {
            target,
            scope: "one tenant",
            remedy: "set the tenant's quota TotalUsers, which gives it 1 KiB for each user",
            mib_max: bounds.tenant_bytes_max >> 20,
        },
        Refusal::RegistryFull => ChangeError::Full {
            target,
            scope: "all tenants",
            remedy: "raise limits.registry_bytes",
            mib_max: bounds.bytes_max >> 20,
        },
    }
}
