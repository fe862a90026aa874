//! The tenants and topics of the messages that a node is owed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::patterns::{ANY, Patterns};
use crate::publishes::{Packed, topics_with_qos};

/// Maximum number of tenants that are named. Beyond it, the set has all tenants.
const TENANTS_MAX: usize = 16_384;

/// Maximum number of tenants whose topics are named. The set has all topics of further tenants.
const DETAILED_TENANTS_MAX: usize = 256;

/// A parcel with messages of QoS 1 or 2. Its topics are read only if it is dropped, or its node is away.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    tenant: u64,
    body: Bytes,
}

impl Content {
    pub(super) fn of(packed: &Packed) -> Option<Self> {
        packed.has_qos.then(|| Self {
            tenant: packed.parcel.tenant,
            body: packed.parcel.body.clone(),
        })
    }

    fn topics(&self) -> impl Iterator<Item = &str> {
        topics_with_qos(&self.body).map(|topic| topic.unwrap_or(ANY))
    }
}

/// Topics of several tenants. At its limits, the set grows by more topics than were added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Topics {
    pub(super) tenants: BTreeMap<u64, Patterns>,
    /// Whether the set has all topics of all tenants.
    pub(super) is_all: bool,
}

impl Topics {
    pub(super) fn all() -> Self {
        Self {
            tenants: BTreeMap::new(),
            is_all: true,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_all && self.tenants.is_empty()
    }

    pub(super) fn overlaps(&self, tenant: u64, filter: &str) -> bool {
        self.is_all || (self.tenants.get(&tenant)).is_some_and(|it| it.overlaps(filter))
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        let mut patterns = other.patterns();
        self.is_all || (!other.is_all && patterns.all(|(tenant, it)| self.names(tenant, it)))
    }

    pub(super) fn covers_parcel(&self, content: &Content) -> bool {
        self.is_all || content.topics().all(|it| self.names(content.tenant, it))
    }

    pub(super) fn add(&mut self, tenant: u64, pattern: &str) {
        let count = self.tenants.len();
        if let Some(patterns) = self.tenants.get_mut(&tenant) {
            patterns.add(pattern);
        } else if self.is_all || count == TENANTS_MAX {
            *self = Self::all();
        } else {
            let has_room = count < DETAILED_TENANTS_MAX;
            let patterns = self.tenants.entry(tenant).or_default();
            patterns.add(if has_room { pattern } else { ANY });
        }
    }

    pub(super) fn add_parcel(&mut self, content: &Content) {
        for topic in content.topics() {
            self.add(content.tenant, topic);
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        if other.is_all {
            *self = Self::all();
        }
        for (tenant, pattern) in other.patterns() {
            self.add(tenant, pattern);
        }
    }

    fn names(&self, tenant: u64, pattern: &str) -> bool {
        (self.tenants.get(&tenant)).is_some_and(|it| it.covers(pattern))
    }

    fn patterns(&self) -> impl Iterator<Item = (u64, &str)> {
        (self.tenants.iter()).flat_map(|(tenant, all)| all.iter().map(move |it| (*tenant, it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_too_many_tenants_the_set_has_all_their_topics_and_then_all_tenants() {
        let mut topics = Topics::default();
        (0..TENANTS_MAX as u64).for_each(|tenant| topics.add(tenant, "t"));
        let tenants = [DETAILED_TENANTS_MAX - 1, DETAILED_TENANTS_MAX, TENANTS_MAX];
        let has_other = tenants.map(|tenant| topics.overlaps(tenant as u64, "other"));
        assert_eq!(has_other, [false, true, false]);
        topics.add(u64::MAX, "t");
        assert_eq!(topics, Topics::all());
    }
}
