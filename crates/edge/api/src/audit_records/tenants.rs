//! The newest records that concern each tenant.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use bifrust_model::TenantNumber;
use serde::{Deserialize, Serialize};

use super::KEPT;
use crate::nodes::NodeRequest;
use crate::types::AuditRecord;

/// Maximum number of records of all tenants.
const RECORDS_MAX: usize = 50_000;

/// Asks a node for the records of the tenant with this number.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadTenantAudit(pub(crate) u64);

impl NodeRequest for ReadTenantAudit {
    const NAME: &'static str = "audit.read_tenant";
    type Answer = Vec<AuditRecord>;
}

/// Clones share the records.
#[derive(Clone, Default)]
pub(super) struct OfTenants(Arc<Mutex<Lists>>);

#[derive(Default)]
struct Lists {
    /// The newest first. Changes have a list of their own, so that a viewer's denied requests cannot push them out.
    all: HashMap<(TenantNumber, bool), VecDeque<AuditRecord>>,
    count: usize,
}

impl OfTenants {
    pub(super) fn add(&self, tenant: TenantNumber, is_change: bool, record: AuditRecord) {
        let lists = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = lists
            .all
            .entry((tenant, is_change))
            .or_insert_with(|| VecDeque::with_capacity(1));
        lists.count += usize::from(kept.len() < KEPT);
        kept.truncate(KEPT - 1);
        kept.push_front(record);
        if lists.count > RECORDS_MAX {
            lists.shrink();
        }
    }

    pub(super) fn read(&self, tenant: TenantNumber) -> Vec<AuditRecord> {
        let lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        [true, false]
            .iter()
            .filter_map(|it| lists.all.get(&(tenant, *it)))
            .flatten()
            .cloned()
            .collect()
    }
}

impl Lists {
    /// Drops a tenth of the records: the last ones of the longest lists, and among equals the oldest.
    fn shrink(&mut self) {
        let records = (self.all.iter()).flat_map(|(key, list)| {
            (0..)
                .zip(list)
                .map(move |(at, it)| (KEPT - at, &it.time, *key))
        });
        let mut records: Vec<_> = records.collect();
        let dropped: Vec<_> = records
            .select_nth_unstable(RECORDS_MAX / 10)
            .0
            .iter()
            .map(|it| it.2)
            .collect();
        self.count -= dropped.len();
        for key in dropped {
            self.all.entry(key).or_default().pop_back();
        }
        self.all.retain(|_, list| !list.is_empty());
        self.all.values_mut().for_each(VecDeque::shrink_to_fit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_tenants_do_not_push_out_the_records_of_a_quiet_one() {
        let record = r#"{"time": "", "from": "", "method": "PUT", "path": "/", "status": 200}"#;
        let (records, record) = (
            OfTenants::default(),
            serde_json::from_str::<AuditRecord>(record).unwrap(),
        );
        for tenant in std::iter::repeat_n(0, 20).chain((1..400).cycle().take(100_000)) {
            records.add(TenantNumber(tenant), true, record.clone());
        }
        assert_eq!(records.read(TenantNumber(0)).len(), 20);
        assert!(
            (0..400)
                .map(|it| records.read(TenantNumber(it)).len())
                .sum::<usize>()
                <= RECORDS_MAX
        );
    }
}
