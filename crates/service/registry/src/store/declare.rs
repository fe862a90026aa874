//! Applies declared changes, and records each in the history that the nodes follow.

mod admission;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;

use bifrust_kv::{Rows, prefix_end};
use bifrust_model::record::RecordError;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_storage::Direction;
use bytes::Bytes;

use super::{REGISTRY, Refusal, Reply};
use crate::schema::command::{Bounds, Stage};
use crate::schema::history::{self, Head};
use crate::schema::item::{self, CLUSTER, ITEM_OVERHEAD, Id, Stored};
use crate::schema::{audit, sequence, tenant};
use crate::{Change, Item, Kind, Mark, TenantState};

/// Number of revisions in the history. A node that is further behind reads all items again.
pub(super) const HISTORY_MAX: u64 = 20_000;

/// Maximum number of rows that one command removes.
pub(super) const REMOVED_MAX: usize = 1_000;

/// What logs call a tenant whose name was lost in a rollback. A deleted tenant reserves no name.
const LOST_NAME: &str = "lost-in-recovery";

/// The row of a tenant's [`Mark::DeletedTenant`]. It exists only from [`bifrust_versions::REMOVALS`] on, so the commands
/// that read it have the same effect on all replicas.
fn deletion_mark(name: &TenantName) -> Id {
    Id {
        owner: CLUSTER,
        kind: Kind::Mark,
        name: Mark::DeletedTenant(name.clone()).target().name,
    }
}

/// The writes of one command. They reach the rows only if the whole command succeeds.
pub(super) struct Draft<'a, 'b> {
    rows: &'a mut Rows<'b>,
    writes: BTreeMap<Bytes, Option<Bytes>>,
    /// The rows that the command has read. Each change reads the rows of its tenant and plan, and a read of the store costs
    /// more the more rows the store has.
    known: RefCell<BTreeMap<Bytes, Option<Bytes>>>,
    head: Head,
}

impl<'a, 'b> Draft<'a, 'b> {
    pub(super) fn new(rows: &'a mut Rows<'b>) -> Result<Self, RecordError> {
        let head = rows.get(REGISTRY, &Head::key()).map(Head::read);
        Ok(Self {
            head: head.transpose()?.unwrap_or_default(),
            rows,
            writes: BTreeMap::new(),
            known: RefCell::default(),
        })
    }

    fn commit(self) {
        if self.head.revision > 0 && !self.writes.is_empty() {
            self.rows.put(REGISTRY, Head::key(), self.head.write());
        }
        for (key, value) in self.writes {
            match value {
                Some(value) => self.rows.put(REGISTRY, key, value),
                None => self.rows.delete(REGISTRY, key),
            }
        }
    }

    /// Whether only a declared change may create the tenant.
    pub(super) fn was_deleted(&self, name: &TenantName) -> Result<bool, RecordError> {
        Ok(self.number_of(name)?.is_none() && self.get(&deletion_mark(name).key()).is_some())
    }

    /// Gives a tenant that a client named its number. Also returns whether the tenant is new.
    pub(super) fn number(
        mut self,
        name: &TenantName,
        tenants_max: u64,
    ) -> Result<Option<(TenantNumber, bool)>, RecordError> {
        if let Some(number) = self.number_of(name)? {
            return Ok(Some((number, false)));
        }
        let Some(number) = self.add_tenant(name, tenants_max)? else {
            return Ok(None);
        };
        // Before the first declared change, replicas of older programs may apply this command, and all replicas must
        // write the same rows.
        if self.head.revision > 0 {
            self.write_tenant(name, number, TenantState::default(), false);
        }
        self.commit();
        Ok(Some((number, true)))
    }

    pub(super) fn declare(
        mut self,
        changes: Vec<Change>,
        bounds: Bounds,
        stage: Stage,
    ) -> Result<Reply, RecordError> {
        if stage == Stage::Converting && self.head.is_converted {
            let (index, why) = (0, Refusal::Conflict);
            return Ok(Reply::Refused { index, why });
        }
        for (index, change) in (0..).zip(changes) {
            if let Some(why) = self.change(change, bounds)? {
                return Ok(Reply::Refused { index, why });
            }
        }
        if stage == Stage::Converted && !self.head.is_converted && self.head.revision > 0 {
            self.head.is_converted = true;
            self.writes.insert(Head::key(), Some(self.head.write()));
        }
        self.commit();
        Ok(Reply::Done)
    }

    pub(super) fn finish_deletion(mut self, number: TenantNumber) -> Result<Reply, RecordError> {
        let id = Id::tenant(number);
        if !self.stored(&id)?.is_some_and(|stored| stored.is_deleted) {
            return Ok(Reply::Done);
        }
        let (first, end) = (id.key(), prefix_end(&item::prefix(number)));
        let (first, end) = (Bound::Excluded(&first[..]), end.as_ref().map(Vec::as_slice));
        let owned = self.rows.range(REGISTRY, first, end, Direction::Forward);
        // The history leaves these out: the nodes dropped them when they saw the deletion.
        let keys: Vec<_> = owned
            .take(REMOVED_MAX)
            .map(|(key, _)| Bytes::copy_from_slice(&key))
            .collect();
        for key in &keys {
            self.release_host(&Id::of_key(key)?)?;
            self.writes.insert(key.clone(), None);
        }
        if keys.len() == REMOVED_MAX || self.remove_audit_log(number, REMOVED_MAX - keys.len()) {
            self.commit();
            return Ok(Reply::More);
        }
        let size = history::size_key(number);
        self.head.bytes = self.head.bytes.saturating_sub(self.counter(&size)?);
        self.head.unfinished = self.head.unfinished.saturating_sub(1);
        self.writes.insert(size, None);
        self.remove_counts(number);
        self.write(&id, None);
        self.commit();
        Ok(Reply::Done)
    }

    /// Removes up to `max` rows of a tenant's audit log. Returns whether more may be left.
    fn remove_audit_log(&mut self, number: TenantNumber, max: usize) -> bool {
        let first = audit::prefix(number);
        let end = prefix_end(&first);
        let (first, end) = (Bound::Included(&first[..]), end.as_ref().map(Vec::as_slice));
        let mut removed = 0;
        for (key, _) in (self.rows.range(REGISTRY, first, end, Direction::Forward)).take(max) {
            self.writes.insert(Bytes::copy_from_slice(&key), None);
            removed += 1;
        }
        removed == max
    }

    /// Records these tenants, which have no name, as deleted, unless their deletion is already under way.
    pub(super) fn delete_lost(
        mut self,
        unnamed: impl IntoIterator<Item = TenantNumber>,
    ) -> Result<(), RecordError> {
        let name = TenantName::new(LOST_NAME).map_err(|_| RecordError::Invalid("tenant name"))?;
        for number in unnamed {
            if self.stored(&Id::tenant(number))?.is_none() {
                self.head.unfinished += 1;
                self.write_tenant(&name, number, TenantState::default(), true);
            }
        }
        self.commit();
        Ok(())
    }

    fn change(&mut self, change: Change, bounds: Bounds) -> Result<Option<Refusal>, RecordError> {
        let Change {
            target,
            before,
            after,
        } = change;
        let owner = match &target.tenant {
            Some(name) => self.number_of(name)?,
            None => Some(CLUSTER),
        };
        let id = owner.map(|owner| Id {
            owner,
            kind: target.kind,
            name: target.name,
        });
        let now = id.as_ref().map(|id| self.item(id)).transpose()?.flatten();
        if now == after {
            return Ok(None);
        }
        if now != before {
            return Ok(Some(Refusal::Conflict));
        }
        match (target.kind, &target.tenant, id) {
            (Kind::Tenant, Some(name), _) => self.change_tenant(name, owner, after, bounds),
            (_, _, Some(id)) => {
                let stored = after.map(|item| Stored {
                    tenant: target.tenant,
                    item,
                    is_deleted: false,
                });
                self.change_owned(&id, stored, bounds)
            }
            (_, _, None) => Ok(Some(Refusal::NoTenant)),
        }
    }

    fn change_tenant(
        &mut self,
        name: &TenantName,
        number: Option<TenantNumber>,
        after: Option<Item>,
        bounds: Bounds,
    ) -> Result<Option<Refusal>, RecordError> {
        if self.was_deleted(name)? {
            self.change_owned(&deletion_mark(name), None, bounds)?;
        }
        let number = match number {
            Some(number) => Some(number),
            None => self.add_tenant(name, bounds.tenants_max)?,
        };
        let Some(number) = number else {
            return Ok(Some(Refusal::TooManyTenants));
        };
        if let Some(Item::Tenant(state)) = after {
            self.write_tenant(name, number, state, false);
            return Ok(None);
        }
        if self.head.unfinished >= bounds.tenants_max {
            return Ok(Some(Refusal::TooManyDeletions));
        }
        self.head.deleted += 1;
        self.head.unfinished += 1;
        self.writes.insert(tenant::key(name), None);
        self.write_tenant(name, number, TenantState::default(), true);
        Ok(None)
    }

    /// Changes any item but a tenant. Only growth is refused, so that an operator can always make room.
    fn change_owned(
        &mut self,
        id: &Id,
        stored: Option<Stored>,
        bounds: Bounds,
    ) -> Result<Option<Refusal>, RecordError> {
        let (key, value) = (id.key(), stored.as_ref().map(item::encode));
        let size = |value: &Option<Bytes>| {
            (value.as_ref()).map_or(0, |value| (key.len() + value.len() + ITEM_OVERHEAD) as u64)
        };
        let (old, new) = (size(&self.get(&key)), size(&value));
        match (old, new) {
            (0, _) => {
                if let Some(refusal) = self.admit(id)? {
                    return Ok(Some(refusal));
                }
            }
            (_, 0) => self.release(id)?,
            _ => {}
        }
        let size_key = history::size_key(id.owner);
        let of_owner = (self.counter(&size_key)? + new).saturating_sub(old);
        self.head.bytes = (self.head.bytes + new).saturating_sub(old);
        // A removal may come with a mark.
        let needs_room = new > old && id.kind != Kind::Mark;
        if needs_room && of_owner > bounds.tenant_bytes_max {
            return Ok(Some(Refusal::TenantFull));
        }
        if needs_room && self.head.bytes > bounds.bytes_max {
            return Ok(Some(Refusal::RegistryFull));
        }
        let of_owner = (of_owner > 0).then(|| sequence::encode(of_owner));
        self.writes.insert(size_key, of_owner);
        self.write(id, value);
        Ok(None)
    }

    /// `None` if there are too many tenants.
    fn add_tenant(
        &mut self,
        name: &TenantName,
        tenants_max: u64,
    ) -> Result<Option<TenantNumber>, RecordError> {
        let last = self.counter(&sequence::key())?;
        if last.saturating_sub(self.head.deleted) >= tenants_max {
            return Ok(None);
        }
        let number = TenantNumber(last + 1);
        (self.writes).insert(sequence::key(), Some(sequence::encode(number.0)));
        (self.writes).insert(tenant::key(name), Some(tenant::encode(number)));
        Ok(Some(number))
    }

    fn write_tenant(
        &mut self,
        name: &TenantName,
        number: TenantNumber,
        state: TenantState,
        is_deleted: bool,
    ) {
        let stored = Stored {
            tenant: Some(name.clone()),
            item: Item::Tenant(state),
            is_deleted,
        };
        self.write(&Id::tenant(number), Some(item::encode(&stored)));
    }

    /// Writes or removes the row of an item, as the next revision.
    fn write(&mut self, id: &Id, value: Option<Bytes>) {
        self.writes.insert(id.key(), value);
        self.head.revision += 1;
        let revision = self.head.revision;
        (self.writes).insert(history::key(revision), Some(history::encode(id)));
        if revision > HISTORY_MAX {
            (self.writes).insert(history::key(revision - HISTORY_MAX), None);
        }
    }

    fn get(&self, key: &[u8]) -> Option<Bytes> {
        let mut known = self.known.borrow_mut();
        if let Some(value) = self.writes.get(key).or_else(|| known.get(key)) {
            return value.clone();
        }
        let value = self.rows.get(REGISTRY, key);
        known.insert(Bytes::copy_from_slice(key), value.clone());
        value
    }

    fn counter(&self, key: &[u8]) -> Result<u64, RecordError> {
        self.get(key).map_or(Ok(0), sequence::decode)
    }

    fn number_of(&self, name: &TenantName) -> Result<Option<TenantNumber>, RecordError> {
        self.get(&tenant::key(name)).map(tenant::decode).transpose()
    }

    fn stored(&self, id: &Id) -> Result<Option<Stored>, RecordError> {
        self.get(&id.key()).map(item::decode).transpose()
    }

    /// An item of an owner that exists. Tenants from before the first declared change have no row of their state.
    fn item(&self, id: &Id) -> Result<Option<Item>, RecordError> {
        let default = || (id.kind == Kind::Tenant).then(|| Item::Tenant(TenantState::default()));
        Ok(self.stored(id)?.map(|stored| stored.item).or_else(default))
    }
}
