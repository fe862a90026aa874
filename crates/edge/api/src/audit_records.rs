//! The newest records of this node's audit log, in memory, for `GET /v1/audit`.

mod tenants;

use std::collections::VecDeque;
use std::future::ready;
use std::sync::{Arc, Mutex, PoisonError};

use bifrust_model::TenantNumber;
use serde::{Deserialize, Serialize};

use self::tenants::OfTenants;
pub(crate) use self::tenants::ReadTenantAudit;
use crate::holder::{Account, Holder};
use crate::nodes::{NodeRequest, Nodes};
use crate::types::AuditRecord;

/// Number of records that are kept of each kind.
const KEPT: usize = 200;

/// Asks a node for its records.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadAudit;

impl NodeRequest for ReadAudit {
    const NAME: &'static str = "audit.read";
    type Answer = Vec<AuditRecord>;
}

/// Changes of operators, changes of tenants, and all other records are kept apart, so that nobody can push out what needs
/// more rights. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct AuditRecords(Arc<Mutex<[VecDeque<AuditRecord>; 3]>>, OfTenants);

impl AuditRecords {
    /// `author` is `None` for a request that has changed no data.
    pub(crate) fn add(&self, author: Option<&Holder>, record: AuditRecord) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = &mut all[match author {
            Some(Holder::Administrators | Holder::Account(Account::Key(_))) => 0,
            Some(Holder::Account(Account::Tenant(_))) => 1,
            Some(Holder::Address(_) | Holder::User(_)) | None => 2,
        }];
        kept.truncate(KEPT - 1);
        kept.push_front(record);
    }

    /// Adds a record that a tenant may read.
    pub(crate) fn add_for(&self, tenant: TenantNumber, is_change: bool, record: AuditRecord) {
        self.1.add(tenant, is_change, record);
    }

    pub(crate) fn serve(&self, nodes: &Nodes) {
        let of_tenants = self.1.clone();
        nodes.serve(move |ReadTenantAudit(tenant)| ready(of_tenants.read(TenantNumber(tenant))));
        let own = self.clone();
        nodes.serve(move |ReadAudit| {
            let all = own.0.lock().unwrap_or_else(PoisonError::into_inner);
            ready(all.iter().flatten().cloned().collect())
        });
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;

    use super::*;

    #[test]
    fn tenants_and_strangers_push_out_no_record_of_an_operator() {
        let records = AuditRecords::default();
        let record = |status| AuditRecord {
            time: String::new(),
            caller: None,
            from: String::new(),
            method: String::new(),
            path: String::new(),
            status,
            error: None,
        };
        records.add(Some(&Holder::Administrators), record(204));
        let tenant = Holder::Account(Account::Tenant(TenantName::new("t").unwrap()));
        for _ in 0..2 * KEPT {
            records.add(Some(&tenant), record(200));
            records.add(None, record(401));
        }
        let all = records.0.lock().unwrap();
        assert_eq!(all.each_ref().map(VecDeque::len), [1, KEPT, KEPT]);
    }
}
