//! Reads and replaces the record of the nodes in maintenance.

use bifrust_kv::Rows;
use bifrust_model::record::RecordError;
use bifrust_storage::{Read, StorageError};
use bytes::Bytes;

use super::{REGISTRY, Refusal, Reply, damaged};
use crate::Maintenance;
use crate::schema::maintenance::{KEY, decode, encode};

fn of_row(row: Option<Bytes>) -> Result<Maintenance, RecordError> {
    Ok(row.map(decode).transpose()?.unwrap_or_default())
}

pub(super) fn read(read: &dyn Read) -> Result<Maintenance, StorageError> {
    of_row(read.get(REGISTRY, &KEY)?).map_err(|error| damaged(&KEY, &error))
}

/// Stores the entries under the next revision, if the stored revision is still that of `record`.
pub(super) fn replace(rows: &mut Rows<'_>, mut record: Maintenance) -> Result<Reply, RecordError> {
    if of_row(rows.get(REGISTRY, &KEY))?.revision != record.revision {
        let why = Refusal::Conflict;
        return Ok(Reply::Refused { index: 0, why });
    }
    record.revision = record.revision.wrapping_add(1);
    rows.put(REGISTRY, KEY.to_vec(), encode(&record));
    Ok(Reply::Done)
}

#[cfg(test)]
mod tests {
    use bifrust_kv::testing::Bed;
    use bifrust_model::{Incarnation, NodeId, NodeRef};

    use super::*;
    use crate::MaintenanceEntry;
    use crate::schema::command::Command;
    use crate::store::{Answer, Names, Query};

    fn record(revision: u64, id: u128) -> Maintenance {
        let node = NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        };
        let entries = vec![MaintenanceEntry { node, by: node }];
        Maintenance { revision, entries }
    }

    #[test]
    fn of_two_changes_of_the_same_revision_only_the_first_is_made() {
        let mut bed = Bed::new(Names);
        let (replies, _) = bed.apply_batch([1, 2].map(|id| Command::Maintain(record(0, id))));
        let why = Refusal::Conflict;
        assert_eq!(replies, [Reply::Done, Reply::Refused { index: 0, why }]);
        let found = bed.query(Query::Maintenance);
        assert_eq!(found, Answer::Maintenance(record(1, 1)));
        assert_eq!(bed.apply(Command::Maintain(record(1, 2))).0, Reply::Done);
    }
}
