//! The recent trouble of a node's clients: refusals, abnormal ends, drops.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ahash::RandomState;
use bifrust_model::{EventKind, TenantName};
use hashbrown::HashMap;

use super::fair_map::{FairMap, Key, Owner};
use super::{Entry, Step};

/// Maximum number of entries of a node. One takes about 400 bytes, and 1.7 KiB at most.
const ENTRIES_MAX: usize = 8_192;

/// One kind of trouble of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// Its latest occurrence.
    pub last: Entry,
    /// When it was first recorded, in milliseconds since 1970.
    pub first_ms: u64,
    /// The number of messages if the entry has a drop reason, and otherwise the number of occurrences.
    pub count: u64,
}

/// The trouble of a tenant that has the same step, event, reason code and drop reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cause {
    /// The newest entries, newest first.
    pub examples: Vec<Trouble>,
    /// Number of entries. Each is about one client, or about one topic if no client was involved.
    pub entries: u64,
    /// The sum of their counts, including the counts of evicted entries.
    pub count: u64,
}

/// What the entries of a [`Cause`] have in common.
type CauseKey = (Step, Option<EventKind>, Option<u8>, Option<&'static str>);

fn cause_of(entry: &Entry) -> CauseKey {
    (entry.step, entry.event, entry.reason, entry.drop_reason)
}

/// Where the history has put an entry.
#[derive(Clone, Copy)]
pub(super) struct Filed {
    owner: Owner,
    key: Key,
    cause: CauseKey,
}

struct Stored {
    tenant: TenantName,
    trouble: Trouble,
}

pub(super) struct History {
    entries: FairMap<Stored>,
    /// The counts of the entries that had to make room, so that the totals stay right for a fleet with more clients than
    /// the history has entries. Only for tenants that still have entries, which bounds it.
    forgotten: BTreeMap<Owner, HashMap<CauseKey, u64, RandomState>>,
    /// The time of the newest entry that had to make room, for the tenants in `forgotten`.
    forgotten_ms: BTreeMap<Owner, u64>,
}

impl Default for History {
    fn default() -> Self {
        Self {
            entries: FairMap::new(ENTRIES_MAX),
            forgotten: BTreeMap::new(),
            forgotten_ms: BTreeMap::new(),
        }
    }
}

impl History {
    /// Adds an entry that stands for `count` occurrences or messages.
    pub(super) fn add(
        &mut self,
        owner: Owner,
        tenant: &TenantName,
        last: Entry,
        count: u64,
    ) -> Filed {
        let (about, cause) = (last.client.as_ref().ok_or(&last.topic), cause_of(&last));
        let key = self.entries.key(owner, (tenant, about, &last.group, cause));
        let earlier = self.entries.get(key).map(|stored| &stored.trouble);
        let stored = Stored {
            tenant: tenant.clone(),
            trouble: Trouble {
                first_ms: earlier.map_or(last.at_ms, |it| it.first_ms),
                count: earlier.map_or(0, |it| it.count) + count,
                last,
            },
        };
        if let Some((owner, Stored { trouble, .. })) = self.entries.insert(owner, key, stored) {
            self.forget(
                owner,
                cause_of(&trouble.last),
                trouble.count,
                trouble.last.at_ms,
            );
        }
        Filed { owner, key, cause }
    }

    /// Adds further occurrences to an entry.
    pub(super) fn repeat(&mut self, filed: Filed, count: u64, last_ms: u64) {
        match self.entries.get_mut(filed.key) {
            Some(Stored { trouble, .. }) => {
                trouble.count += count;
                trouble.last.at_ms = trouble.last.at_ms.max(last_ms);
            }
            None => self.forget(filed.owner, filed.cause, count, last_ms),
        }
    }

    /// The counts of unknown tenants are not kept, because they belong to many names.
    fn forget(&mut self, owner: Owner, cause: CauseKey, count: u64, at_ms: u64) {
        if owner.is_some() && self.entries.has_owner(owner) {
            let counts = self.forgotten.entry(owner).or_default();
            *counts.entry(cause).or_default() += count;
            let until_ms = self.forgotten_ms.entry(owner).or_default();
            *until_ms = at_ms.max(*until_ms);
        } else {
            self.forgotten.remove(&owner);
            self.forgotten_ms.remove(&owner);
        }
    }

    pub(super) fn forgotten_ms(&self, owner: Owner) -> Option<u64> {
        self.forgotten_ms.get(&owner).copied()
    }

    /// The newest entries of these owners that have the name of the tenant, and fit.
    pub(super) fn find(
        &self,
        owners: &[Owner],
        tenant: &TenantName,
        max: usize,
        fits: impl Fn(&Entry) -> bool,
    ) -> Vec<Trouble> {
        let fitting = self
            .newest_first(owners, tenant)
            .filter(|it| fits(&it.last));
        fitting.take(max).cloned().collect()
    }

    /// All entries of these owners that have the name of the tenant, by cause.
    pub(super) fn causes(
        &self,
        owners: &[Owner],
        tenant: &TenantName,
        examples_max: usize,
    ) -> Vec<Cause> {
        let mut causes = HashMap::<_, Cause, RandomState>::default();
        for trouble in self.newest_first(owners, tenant) {
            let cause = causes.entry(cause_of(&trouble.last)).or_default();
            cause.entries += 1;
            cause.count += trouble.count;
            if cause.examples.len() < examples_max {
                cause.examples.push(trouble.clone());
            }
        }
        let forgotten = owners.iter().filter_map(|owner| self.forgotten.get(owner));
        for (key, count) in forgotten.flatten() {
            if let Some(cause) = causes.get_mut(key) {
                cause.count += count;
            }
        }
        causes.into_values().collect()
    }

    fn newest_first(&self, owners: &[Owner], tenant: &TenantName) -> std::vec::IntoIter<&Trouble> {
        let mut found: Vec<_> = (owners.iter())
            .flat_map(|owner| self.entries.of(*owner))
            .filter(|(_, stored)| stored.tenant == *tenant)
            .collect();
        found
            .sort_unstable_by_key(|(number, stored)| Reverse((stored.trouble.last.at_ms, *number)));
        Vec::from_iter(found.into_iter().map(|(_, stored)| &stored.trouble)).into_iter()
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantNumber;

    use super::*;

    fn name(name: &str) -> TenantName {
        TenantName::new(name).unwrap()
    }

    fn refused(client: &str, at_ms: u64) -> Entry {
        Entry {
            at_ms,
            client: Some(client.into()),
            ..Entry::new(Step::Refused)
        }
    }

    #[test]
    fn floods_of_one_tenant_and_of_invented_tenants_leave_the_entries_of_others() {
        let (quiet, noisy) = (Some(TenantNumber(1)), Some(TenantNumber(2)));
        let mut history = History::default();
        for n in 0..100 {
            history.add(quiet, &name("quiet"), refused(&format!("c{n}"), 0), 1);
        }
        for n in 0..2 * ENTRIES_MAX {
            history.add(noisy, &name("noisy"), refused(&format!("c{n}"), 1), 1);
            history.add(None, &name(&format!("t{n}")), refused("c", 1), 1);
        }
        let kept = [quiet, noisy, None].map(|owner| history.entries.of(owner).count());
        assert_eq!(kept.iter().sum::<usize>(), ENTRIES_MAX);
        let all = |number, tenant| history.find(&[number], &name(tenant), usize::MAX, |_| true);
        assert_eq!(all(quiet, "quiet").len(), 100);
        let newest = format!("c{}", 2 * ENTRIES_MAX - 1);
        assert_eq!(all(noisy, "noisy")[0].last.client, Some(newest));
    }

    #[test]
    fn repetitions_are_counted_in_one_entry() {
        let (mut history, tenant) = (History::default(), name("t"));
        for (client, at_ms) in [("a", 1), ("b", 2), ("a", 3)] {
            history.add(None, &tenant, refused(client, at_ms), 1);
        }
        let found = history.find(&[Some(TenantNumber(7)), None], &tenant, 10, |_| true);
        let figures = |it: &Trouble| (it.first_ms, it.last.at_ms, it.count);
        let found: Vec<_> = found.iter().map(figures).collect();
        assert_eq!(found, [(1, 3, 2), (2, 2, 1)]);
    }

    #[test]
    fn the_total_of_a_cause_includes_the_entries_that_had_to_make_room() {
        let (mut history, owner, tenant) = (History::default(), Some(TenantNumber(1)), name("t"));
        let first = history.add(owner, &tenant, refused("first", 0), 1);
        for n in 0..10_000 {
            history.add(owner, &tenant, refused(&format!("c{n}"), 1), 3);
        }
        history.repeat(first, 9, 2);
        let causes = history.causes(&[owner], &tenant, 1);
        assert_eq!((causes.len(), causes[0].count), (1, 30_010));
        assert_eq!(history.forgotten_ms(owner), Some(2));
    }
}
