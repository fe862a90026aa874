//! What a new item needs besides room: a place within its tenant's quota, and for a host, a name that no other tenant has.
//! The range decides both, so that requests to several nodes at once cannot get around them.

use std::ops::Bound;

use bifrust_kv::prefix_end;
use bifrust_model::TenantNumber;
use bifrust_model::record::RecordError;
use bifrust_storage::Direction;

use super::Draft;
use crate::schema::history::{count_key, host_key};
use crate::schema::item::{CLUSTER, Id};
use crate::schema::sequence;
use crate::store::{REGISTRY, Refusal};
use crate::{DEFAULT_PLAN, Item, Kind};

impl Draft<'_, '_> {
    /// Counts an item that is about to be created.
    pub(super) fn admit(&mut self, id: &Id) -> Result<Option<Refusal>, RecordError> {
        let (limit, key) = (self.limit(id)?, count_key(id.owner, id.kind));
        // Counting begins with the first limit: programs of cluster version 3 write no counts, and know no such limits.
        let stored = self.get(&key).map(sequence::decode).transpose()?;
        if let Some(count) = stored.or_else(|| limit.map(|_| self.begin_count(id))) {
            if limit.is_some_and(|limit| count >= limit) {
                return Ok(Some(Refusal::Quota));
            }
            self.writes.insert(key, Some(sequence::encode(count + 1)));
        }
        if id.kind == Kind::Host {
            let holder = TenantNumber(self.counter(&host_key(&id.name))?);
            if holder != CLUSTER
                && !self
                    .stored(&Id::tenant(holder))?
                    .is_some_and(|it| it.is_deleted)
            {
                return Ok(Some(Refusal::Taken));
            }
            (self.writes).insert(host_key(&id.name), Some(sequence::encode(id.owner.0)));
        }
        Ok(None)
    }

    /// Undoes [`Self::admit`] for an item that is about to be removed.
    pub(super) fn release(&mut self, id: &Id) -> Result<(), RecordError> {
        let key = count_key(id.owner, id.kind);
        if let Some(count) = self.counter(&key)?.checked_sub(1) {
            self.writes.insert(key, Some(sequence::encode(count)));
        }
        self.release_host(id)
    }

    /// The name of a deleted tenant's host may belong to another tenant by now.
    pub(super) fn release_host(&mut self, id: &Id) -> Result<(), RecordError> {
        if id.kind == Kind::Host && self.counter(&host_key(&id.name))? == id.owner.0 {
            self.writes.insert(host_key(&id.name), None);
        }
        Ok(())
    }

    pub(super) fn remove_counts(&mut self, owner: TenantNumber) {
        for key in Kind::all().map(|kind| count_key(owner, kind)) {
            if self.get(&key).is_some() {
                self.writes.insert(key, None);
            }
        }
    }

    fn limit(&self, id: &Id) -> Result<Option<u64>, RecordError> {
        let quota = id.kind.quota().filter(|_| id.owner != CLUSTER);
        let Some((quota, Item::Tenant(state))) = quota.zip(self.item(&Id::tenant(id.owner))?)
        else {
            return Ok(None);
        };
        let mut limit = state.quotas.get(quota);
        for name in state.plan.into_iter().chain([DEFAULT_PLAN.to_owned()]) {
            if let Some(Item::Plan(plan)) = self.item(&Id {
                owner: CLUSTER,
                kind: Kind::Plan,
                name,
            })? {
                limit = limit.or_else(|| plan.quotas.get(quota));
                break;
            }
        }
        Ok(limit.or_else(|| quota.default_limit()))
    }

    /// Counts the items of this owner and kind. The count of the rows is stored even if the command is refused, so that a
    /// tenant above its quota cannot make the range count them again and again.
    fn begin_count(&mut self, id: &Id) -> u64 {
        let prefix = Id {
            name: String::new(),
            ..*id
        }
        .key();
        let end = prefix_end(&prefix);
        let (start, end) = (
            Bound::Included(&prefix[..]),
            end.as_ref().map(Vec::as_slice),
        );
        let mut count = self
            .rows
            .range(REGISTRY, start, end, Direction::Forward)
            .count() as u64;
        (self.rows).put(
            REGISTRY,
            count_key(id.owner, id.kind),
            sequence::encode(count),
        );
        self.known.get_mut().clear(); // One of the rows has changed.
        for (key, value) in self.writes.range::<[u8], _>((start, end)) {
            count += u64::from(value.is_some());
            count -= u64::from(self.rows.get(REGISTRY, key).is_some());
        }
        count
    }
}
