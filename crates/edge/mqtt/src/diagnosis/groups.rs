//! What the groups of a client have lost. A group's queue drops messages without a client, and often after the sessions
//! of its members have ended.

use bifrust_model::TenantName;

use super::entry::shortened;
use super::fair_map::FairMap;
use super::{Audience, Diagnosis, Trouble};

/// Maximum number of memberships that a node remembers. Each has two texts of at most 256 bytes.
const MEMBERSHIPS_MAX: usize = 4_096;

/// The groups of ended persistent sessions, as pairs of client id and filter.
pub(super) struct FormerGroups(FairMap<(String, String)>);

impl Default for FormerGroups {
    fn default() -> Self {
        Self(FairMap::new(MEMBERSHIPS_MAX))
    }
}

impl Diagnosis {
    pub(super) fn remember_group(&self, tenant: &TenantName, client: &str, group: &str) {
        let Some(number) = self.0.registry.owner_of(tenant) else {
            return;
        };
        let pair = (shortened(client).to_owned(), shortened(group).to_owned());
        let mut former = self.0.former_groups.lock();
        let key = former.0.key(Some(number), &pair);
        former.0.insert(Some(number), key, pair);
    }

    /// The groups of the client's ended sessions, newest first, at most `max`.
    pub fn former_groups(&self, tenant: &TenantName, client: &str, max: usize) -> Vec<String> {
        let number = self.0.registry.known(tenant).map(|tenant| tenant.number);
        let (former, client) = (self.0.former_groups.lock(), shortened(client));
        let own = former.0.of(number).filter(|(_, (id, _))| id == client);
        let groups = Vec::from_iter(own.map(|(_, (_, group))| group));
        groups.into_iter().rev().take(max).cloned().collect()
    }

    /// What these groups have lost, newest first. The topics of one group and cause are added up.
    pub fn trouble_of_groups(
        &self,
        tenant: &TenantName,
        groups: &[String],
        audience: Audience,
    ) -> Vec<Trouble> {
        let found = self.find(tenant, audience, usize::MAX, |entry| {
            let group = entry.group.as_deref();
            group.is_some_and(|group| groups.iter().any(|it| shortened(it) == group))
        });
        let mut merged: Vec<Trouble> = Vec::new();
        for trouble in found {
            let is_alike = |it: &&mut Trouble| {
                it.last.group == trouble.last.group
                    && it.last.drop_reason == trouble.last.drop_reason
            };
            match merged.iter_mut().find(is_alike) {
                Some(newer) => {
                    newer.count += trouble.count;
                    newer.first_ms = newer.first_ms.min(trouble.first_ms);
                }
                None => merged.push(trouble),
            }
        }
        merged
    }
}
