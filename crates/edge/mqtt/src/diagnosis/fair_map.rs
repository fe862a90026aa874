//! A bounded map that tenants share.
//!
//! When the map is full, the tenant with the most entries loses its oldest one. So no tenant can push out the entries of
//! one that has fewer.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

/// A known tenant. Anybody can claim any tenant name in a CONNECT, so all other names are the one owner `None`.
pub(super) type Owner = Option<TenantNumber>;

/// Stands for what an entry is about. It is a keyed hash, so that the map needs no copy of a client id.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key(u64);

pub(super) struct FairMap<V> {
    entries_max: usize,
    /// By owner, then from old to new.
    entries: BTreeMap<(Owner, u64), (Key, V)>,
    /// The place in `entries` of each key.
    places: HashMap<Key, (Owner, u64), RandomState>,
    /// The number of entries of each owner, and the owners ordered by that number.
    sizes: BTreeMap<Owner, usize>,
    by_size: BTreeSet<(usize, Owner)>,
    next: u64,
}

impl<V> FairMap<V> {
    pub(super) fn new(entries_max: usize) -> Self {
        Self {
            entries_max,
            entries: BTreeMap::new(),
            places: HashMap::default(),
            sizes: BTreeMap::new(),
            by_size: BTreeSet::new(),
            next: 0,
        }
    }

    pub(super) fn key(&self, owner: Owner, about: impl Hash) -> Key {
        Key(self.places.hasher().hash_one((owner, about)))
    }

    pub(super) fn get(&self, key: Key) -> Option<&V> {
        Some(&self.entries.get(self.places.get(&key)?)?.1)
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut V> {
        Some(&mut self.entries.get_mut(self.places.get(&key)?)?.1)
    }

    /// Adds or replaces an entry, which becomes the newest of its owner. Returns the entry that had to make room.
    pub(super) fn insert(&mut self, owner: Owner, key: Key, value: V) -> Option<(Owner, V)> {
        let place = (owner, self.next);
        self.next += 1;
        match self.places.insert(key, place) {
            Some(earlier) => drop(self.entries.remove(&earlier)),
            None => self.resize(owner, 1),
        }
        self.entries.insert(place, (key, value));
        if self.entries.len() <= self.entries_max {
            return None;
        }
        let (_, largest) = *self.by_size.last()?;
        let (&oldest, _) = self.entries.range((largest, 0)..).next()?;
        let (key, value) = self.entries.remove(&oldest)?;
        self.places.remove(&key);
        self.resize(largest, -1);
        Some((largest, value))
    }

    fn resize(&mut self, owner: Owner, change: isize) {
        let before = self.sizes.remove(&owner).unwrap_or(0);
        self.by_size.remove(&(before, owner));
        let after = before.saturating_add_signed(change);
        if after > 0 {
            self.sizes.insert(owner, after);
            self.by_size.insert((after, owner));
        }
    }

    pub(super) fn has_owner(&self, owner: Owner) -> bool {
        self.sizes.contains_key(&owner)
    }

    /// The entries of an owner from old to new, each with a number that orders the entries of all owners.
    pub(super) fn of(&self, owner: Owner) -> impl Iterator<Item = (u64, &V)> {
        let entries = self.entries.range((owner, 0)..=(owner, u64::MAX));
        entries.map(|((_, number), (_, value))| (*number, value))
    }
}
