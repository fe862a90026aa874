//! The connections of a shard that get the news of groups.

use std::collections::BTreeSet;

use bifrust_inbox::GroupNews;
use bifrust_model::{TenantNumber, TopicFilter};

#[derive(Default)]
pub(crate) struct Members {
    /// The slots of the connections that have had a shared subscription.
    all: BTreeSet<u32>,
    /// The slots of the present and recent members of each group, so that the change of one group does not visit the members of all.
    by_group: BTreeSet<(TenantNumber, TopicFilter, u32)>,
}

impl Members {
    pub(crate) fn add(&mut self, slot: u32) {
        self.all.insert(slot);
    }

    pub(crate) fn remove<'a>(
        &mut self,
        tenant: TenantNumber,
        filters: impl Iterator<Item = &'a TopicFilter>,
        slot: u32,
    ) {
        self.all.remove(&slot);
        filters.for_each(|filter| self.quit(tenant, filter, slot));
    }

    /// Returns the copy of the filter that the group's members on this shard share.
    pub(crate) fn enter(
        &mut self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        slot: u32,
    ) -> TopicFilter {
        let with = |slot| (tenant, filter.clone(), slot);
        let shared = match self.by_group.range(with(0)..=with(u32::MAX)).next() {
            Some((_, shared, _)) => shared.clone(),
            // A filter from a packet would keep the memory of the whole packet alive.
            None => TopicFilter::new(filter.as_str().into()).unwrap_or_else(|_| filter.clone()),
        };
        self.by_group.insert((tenant, shared.clone(), slot));
        shared
    }

    pub(crate) fn quit(&mut self, tenant: TenantNumber, filter: &TopicFilter, slot: u32) {
        self.by_group.remove(&(tenant, filter.clone(), slot));
    }

    /// The slots of the connections that the news can concern.
    pub(crate) fn concerned_by(&self, news: &GroupNews) -> Vec<u32> {
        let GroupNews::Changed(tenant, filter) = news else {
            return self.all.iter().copied().collect();
        };
        let with = |slot| (*tenant, filter.clone(), slot);
        self.by_group
            .range(with(0)..=with(u32::MAX))
            .map(|(.., slot)| *slot)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_of_a_group_share_one_copy_of_its_filter() {
        let mut members = Members::default();
        let filters = [1, 2].map(|_| TopicFilter::new("$share/g/t".to_owned().into()).unwrap());
        let [first, second] =
            [0, 1].map(|slot| members.enter(TenantNumber(1), &filters[slot as usize], slot));
        assert_eq!(first.as_str().as_ptr(), second.as_str().as_ptr());
        assert_ne!(first.as_str().as_ptr(), filters[0].as_str().as_ptr());
    }
}
