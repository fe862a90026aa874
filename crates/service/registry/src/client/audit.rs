//! Writes and reads the audit logs.

use bifrust_kv::Ack;
use bifrust_model::TenantNumber;
use bytes::Bytes;

use super::OWN_LANE;
use crate::schema::command::Command;
use crate::schema::item::CLUSTER;
use crate::schema::tenant;
use crate::store::{Answer, Query, Reply};
use crate::{AuditAppend, Registry, Then};

impl Registry {
    /// Stores records durably, and tells `done` whether that is certain. A repetition may store them a second time.
    pub fn append_audit_records(&self, mut appends: Vec<AuditAppend>, done: Then<bool>) {
        for append in &mut appends {
            append.section = append.section.at_version(self.cluster_version());
        }
        let replied = Box::new(move |reply| done(matches!(reply, Ok(Reply::Done))));
        let command = Command::Audit(appends);
        (self.range).execute(OWN_LANE, &tenant::PREFIX, command, Ack::Durable, replied);
    }

    /// Reads the newest `limit` records of each section of a tenant's log, or of the cluster's log. `done` gets `None` if
    /// the registry cannot be read.
    pub fn audit_records(
        &self,
        tenant: Option<TenantNumber>,
        limit: u32,
        done: Then<Option<Vec<Bytes>>>,
    ) {
        let answered = Box::new(move |answer| {
            done(match answer {
                Ok(Answer::Audit(records)) => Some(records),
                _ => None,
            });
        });
        let owner = tenant.unwrap_or(CLUSTER);
        (self.range).query(&tenant::PREFIX, Query::Audit { owner, limit }, answered);
    }
}
