//! All items but tenants, in memory.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;

use bifrust_model::{TenantName, TenantNumber};
use parking_lot::{Mutex, MutexGuard};

use crate::schema::item::{self, Id};
use crate::{ApiKey, Converter, Item, Kind, Target};

/// Items that have changed, in the order of their changes; `None` if one was removed.
pub type Changed = Vec<(Target, Option<Item>)>;

/// The changes of users in small pieces, because there can be millions of them.
pub type ChangedUsers<'a> = &'a mut dyn Iterator<Item = Changed>;

/// Is told of changes, many at once: those of all items but users, and those of users.
pub type Watcher = Box<dyn Fn(Changed, ChangedUsers<'_>) + Send>;

/// Number of users in one piece of [`ChangedUsers`].
const PIECE_USERS: usize = 1_000;

/// Only the follower changes the items. Connection shards never take this lock.
#[derive(Default)]
pub(crate) struct Items {
    state: Mutex<State>,
    watcher: Mutex<Option<Watcher>>,
    converter: Mutex<Option<Arc<dyn Converter>>>,
}

#[derive(Default)]
struct State {
    all: BTreeMap<Id, Owned>,
    keys: HashMap<[u8; 32], Id>,
    counts: HashMap<(TenantNumber, Kind), u64>,
    /// The number of users that name each topic role.
    role_users: HashMap<(TenantNumber, String), u64>,
    /// The users with an old password, by its end.
    old_passwords: BTreeSet<(u64, Id)>,
    /// What the items of each owner count towards the limits of size, and the sum of that.
    bytes: HashMap<TenantNumber, Size>,
    all_bytes: Size,
    /// What the watcher has not been told yet.
    changed: Vec<(Target, Option<Kept>)>,
}

/// What some items count towards the limits of size, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) all: u64,
    /// The part of `all` that bans take.
    pub(crate) of_bans: u64,
}

impl Size {
    fn change(&mut self, kind: Kind, bytes: i64) {
        self.all = self.all.saturating_add_signed(bytes);
        if kind == Kind::Ban {
            self.of_bans = self.of_bans.saturating_add_signed(bytes);
        }
    }
}

struct Owned {
    tenant: Option<TenantName>,
    item: Kept,
}

/// An item in memory.
#[derive(Clone, PartialEq)]
enum Kept {
    /// Encoded, a user takes a fraction of the memory.
    User(Arc<[u8]>),
    Other(Arc<Item>),
}

impl Kept {
    fn new(item: &Item) -> Self {
        match item {
            Item::User(_) => Self::User(item::pack(item)),
            _ => Self::Other(Arc::new(item.clone())),
        }
    }

    fn get(&self) -> Item {
        match self {
            Self::User(bytes) => item::unpack(bytes),
            Self::Other(item) => Item::clone(item),
        }
    }
}

impl Owned {
    fn target(&self, id: &Id) -> Target {
        Target::new(self.tenant.as_ref(), id.kind, &id.name)
    }
}

fn tell(watcher: &Watcher, mut changed: Vec<(Target, Option<Kept>)>) {
    let open = |(target, kept): (Target, Option<Kept>)| (target, kept.as_ref().map(Kept::get));
    let others = changed.extract_if(.., |it| it.0.kind != Kind::User);
    let others = others.map(open).collect();
    let mut users = changed.into_iter().map(open);
    let mut pieces = std::iter::from_fn(|| {
        Some(Vec::from_iter(users.by_ref().take(PIECE_USERS))).filter(|it| !it.is_empty())
    });
    watcher(others, &mut pieces);
}

impl Items {
    /// Sets the watcher, and tells it of all items.
    pub(crate) fn watch(&self, watcher: Watcher) {
        let mut slot = self.watcher.lock();
        let mut state = self.lock();
        state.changed = Vec::new();
        let all = state.all.iter();
        let all = all.map(|(id, owned)| (owned.target(id), Some(owned.item.clone())));
        tell(slot.insert(watcher), all.collect());
    }

    /// Tells the watcher what has changed since the last call.
    pub(crate) fn tell_watcher(&self) {
        let watcher = self.watcher.lock();
        let changed = std::mem::take(&mut self.lock().changed);
        if let Some(watcher) = watcher.as_ref().filter(|_| !changed.is_empty()) {
            tell(watcher, changed);
        }
    }

    pub(crate) fn converter(&self) -> Option<Arc<dyn Converter>> {
        self.converter.lock().clone()
    }

    pub(crate) fn set_converter(&self, converter: Option<Arc<dyn Converter>>) {
        *self.converter.lock() = converter;
    }

    /// Shows the converter what the watcher has not been told yet. Returns whether it may have converted something.
    pub(crate) fn tell_converter(&self) -> bool {
        let Some(converter) = self.converter() else {
            return false;
        };
        let changed = self.lock().changed.clone();
        let open = |(target, kept): (Target, Option<Kept>)| (target, kept.as_ref().map(Kept::get));
        converter.complete(&mut changed.into_iter().map(open))
    }

    /// Keeps the watcher from the forms of users and authorities that were replaced before it was told of them.
    pub(crate) fn forget_replaced(&self) {
        let changed = &mut self.lock().changed;
        let mut later = BTreeSet::new();
        changed.reverse();
        changed.retain(|(target, kept)| {
            let may_skip = kept.is_some() && matches!(target.kind, Kind::User | Kind::Authority);
            !may_skip || later.insert(target.clone())
        });
        changed.reverse();
    }

    pub(crate) fn get(&self, id: &Id) -> Option<Item> {
        self.lock().all.get(id).map(|owned| owned.item.get())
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
            .map(|(id, owned)| (id.name.clone(), owned.item.get()))
            .collect()
    }

    pub(crate) fn count(&self, owner: TenantNumber, kind: Kind) -> u64 {
        self.lock().counts.get(&(owner, kind)).copied().unwrap_or(0)
    }

    /// What the items of the owner, and those of all owners, count towards the limits of size.
    pub(crate) fn bytes(&self, owner: Option<TenantNumber>) -> (Size, Size) {
        let state = self.lock();
        let own = owner.and_then(|owner| state.bytes.get(&owner));
        (own.copied().unwrap_or_default(), state.all_bytes)
    }

    pub(crate) fn users_with_role(&self, owner: TenantNumber, role: &str) -> u64 {
        let key = (owner, role.to_owned());
        self.lock().role_users.get(&key).copied().unwrap_or(0)
    }

    pub(crate) fn with_ended_password(&self, now: u64, limit: usize) -> Vec<(Target, Item)> {
        let state = self.lock();
        let ended = state.old_passwords.iter().take_while(|it| it.0 <= now);
        let users = ended.filter_map(|(_, id)| state.all.get_key_value(id));
        (users
            .take(limit)
            .map(|(id, it)| (it.target(id), it.item.get())))
        .collect()
    }

    pub(crate) fn key(&self, hash: &[u8; 32]) -> Option<(Target, ApiKey)> {
        let state = self.lock();
        let (id, owned) = state.all.get_key_value(state.keys.get(hash)?)?;
        match owned.item.get() {
            Item::Key(key) => Some((owned.target(id), key)),
            _ => None,
        }
    }

    pub(crate) fn put(&self, id: Id, tenant: Option<TenantName>, item: &Item) {
        let (kept, bytes) = (
            Kept::new(item),
            item::charge(&id.name, tenant.as_ref(), item),
        );
        let mut state = self.lock();
        if state.all.get(&id).is_some_and(|old| old.item == kept) {
            return;
        }
        state.take(&id);
        if let Item::Key(key) = item {
            state.keys.insert(key.hash, id.clone());
        }
        for role in roles_of(item) {
            *(state.role_users.entry((id.owner, role.clone()))).or_default() += 1;
        }
        state.old_passwords.extend(old_password_of(&id, item));
        state.change_size(&id, bytes.cast_signed());
        let owned = Owned { tenant, item: kept };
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

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().all.is_empty()
    }

    /// The items that are not among `seen`.
    pub(crate) fn others(&self, seen: &HashSet<Id>) -> Vec<Id> {
        let state = self.lock();
        (state.all.keys().filter(|id| !seen.contains(id)).cloned()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn roles_of(item: &Item) -> &[String] {
    match item {
        Item::User(user) => user.roles.as_deref().unwrap_or_default(),
        _ => &[],
    }
}

fn old_password_of(id: &Id, item: &Item) -> Option<(u64, Id)> {
    match item {
        Item::User(user) => Some((user.old_password.as_ref()?.until, id.clone())),
        _ => None,
    }
}

impl State {
    fn change_size(&mut self, id: &Id, bytes: i64) {
        self.all_bytes.change(id.kind, bytes);
        let own = self.bytes.entry(id.owner).or_default();
        own.change(id.kind, bytes);
        if own.all == 0 {
            self.bytes.remove(&id.owner);
        }
    }

    fn take(&mut self, id: &Id) -> Option<Owned> {
        debug_assert_ne!(id.kind, Kind::Tenant);
        let owned = self.all.remove(id)?;
        if let Some(count @ 2..) = self.counts.remove(&(id.owner, id.kind)) {
            self.counts.insert((id.owner, id.kind), count - 1);
        }
        let item = owned.item.get();
        let bytes = item::charge(&id.name, owned.tenant.as_ref(), &item);
        if let Some(old) = old_password_of(id, &item) {
            self.old_passwords.remove(&old);
        }
        self.change_size(id, -bytes.cast_signed());
        for role in roles_of(&item) {
            if let Some((key, count @ 2..)) =
                self.role_users.remove_entry(&(id.owner, role.clone()))
            {
                self.role_users.insert(key, count - 1);
            }
        }
        if let Item::Key(key) = &item
            && self.keys.get(&key.hash) == Some(id)
        {
            self.keys.remove(&key.hash);
        }
        Some(owned)
    }
}
