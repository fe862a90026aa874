//! All items but tenants, in memory.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bifrust_model::{TenantName, TenantNumber};

use crate::schema::item::Id;
use crate::{ApiKey, Item, Kind, Target};

/// Items that have changed, in the order of their changes; `None` if one was removed.
pub type Changed = Vec<(Target, Option<Item>)>;

/// Is told of changes, many at once.
pub type Watcher = Box<dyn Fn(Changed) + Send>;

/// Only the follower changes the items. Connection shards never take this lock.
#[derive(Default)]
pub(crate) struct Items {
    state: Mutex<State>,
    watcher: Mutex<Option<Watcher>>,
}

#[derive(Default)]
struct State {
    all: BTreeMap<Id, Owned>,
    keys: HashMap<[u8; 32], Id>,
    counts: HashMap<(TenantNumber, Kind), u64>,
    /// The number of users that name each topic role.
    role_users: HashMap<(TenantNumber, String), u64>,
    /// What the watcher has not been told yet.
    changed: Changed,
}

struct Owned {
    tenant: Option<TenantName>,
    item: Item,
}

impl Owned {
    fn target(&self, id: &Id) -> Target {
        Target::new(self.tenant.as_ref(), id.kind, &id.name)
    }
}

impl Items {
    /// Sets the watcher, and tells it of all items.
    pub(crate) fn watch(&self, watcher: Watcher) {
        let mut slot = self.watcher.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.lock();
        state.changed.clear();
        let all = state.all.iter();
        let all = all.map(|(id, owned)| (owned.target(id), Some(owned.item.clone())));
        slot.insert(watcher)(all.collect());
    }

    /// Tells the watcher what has changed since the last call.
    pub(crate) fn tell_watcher(&self) {
        let watcher = self.watcher.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = std::mem::take(&mut self.lock().changed);
        if let Some(watcher) = watcher.as_ref().filter(|_| !changed.is_empty()) {
            watcher(changed);
        }
    }

    pub(crate) fn get(&self, id: &Id) -> Option<Item> {
        self.lock().all.get(id).map(|owned| owned.item.clone())
    }

    /// The items with wanted names among the next `limit` items of the owner and kind of `after`.
    pub(crate) fn page(
        &self,
        after: &Id,
        limit: usize,
        mut is_wanted: impl FnMut(&str) -> bool,
    ) -> Vec<(String, Item)> {
        let state = self.lock();
        (state.all.range((Bound::Excluded(after), Bound::Unbounded)))
            .take_while(|(id, _)| (id.owner, id.kind) == (after.owner, after.kind))
            .take(limit)
            .filter(|(id, _)| is_wanted(&id.name))
            .map(|(id, owned)| (id.name.clone(), owned.item.clone()))
            .collect()
    }

    pub(crate) fn count(&self, owner: TenantNumber, kind: Kind) -> u64 {
        self.lock().counts.get(&(owner, kind)).copied().unwrap_or(0)
    }

    pub(crate) fn users_with_role(&self, owner: TenantNumber, role: &str) -> u64 {
        let key = (owner, role.to_owned());
        self.lock().role_users.get(&key).copied().unwrap_or(0)
    }

    pub(crate) fn key(&self, hash: &[u8; 32]) -> Option<(Target, ApiKey)> {
        let state = self.lock();
        let (id, owned) = state.all.get_key_value(state.keys.get(hash)?)?;
        match &owned.item {
            Item::Key(key) => Some((owned.target(id), key.clone())),
            _ => None,
        }
    }

    pub(crate) fn put(&self, id: Id, tenant: Option<TenantName>, item: Item) {
        let mut state = self.lock();
        if state.all.get(&id).is_some_and(|old| old.item == item) {
            return;
        }
        state.take(&id);
        if let Item::Key(key) = &item {
            state.keys.insert(key.hash, id.clone());
        }
        for role in roles_of(&item) {
            *(state.role_users.entry((id.owner, role.clone()))).or_default() += 1;
        }
        let owned = Owned { tenant, item };
        (state.changed).push((owned.target(&id), Some(owned.item.clone())));
        *state.counts.entry((id.owner, id.kind)).or_default() += 1;
        state.all.insert(id, owned);
    }

    pub(crate) fn remove(&self, id: &Id) {
        let mut state = self.lock();
        if let Some(owned) = state.take(id) {
            state.changed.push((owned.target(id), None));
        }
    }

    pub(crate) fn remove_all_of(&self, owner: TenantNumber) {
        let first = || {
            let state = self.lock();
            let (id, _) = state.all.range(Id::tenant(owner)..).next()?;
            (id.owner == owner).then(|| id.clone())
        };
        while let Some(id) = first() {
            self.remove(&id);
        }
    }

    /// The items that are not among `seen`.
    pub(crate) fn others(&self, seen: &HashSet<Id>) -> Vec<Id> {
        let state = self.lock();
        (state.all.keys().filter(|id| !seen.contains(id)).cloned()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn roles_of(item: &Item) -> &[String] {
    match item {
        Item::User(user) => user.roles.as_deref().unwrap_or_default(),
        _ => &[],
    }
}

impl State {
    fn take(&mut self, id: &Id) -> Option<Owned> {
        debug_assert_ne!(id.kind, Kind::Tenant);
        let owned = self.all.remove(id)?;
        if let Some(count @ 2..) = self.counts.remove(&(id.owner, id.kind)) {
            self.counts.insert((id.owner, id.kind), count - 1);
        }
        for role in roles_of(&owned.item) {
            if let Some((key, count @ 2..)) =
                self.role_users.remove_entry(&(id.owner, role.clone()))
            {
                self.role_users.insert(key, count - 1);
            }
        }
        if let Item::Key(key) = &owned.item
            && self.keys.get(&key.hash) == Some(id)
        {
            self.keys.remove(&key.hash);
        }
        Some(owned)
    }
}
