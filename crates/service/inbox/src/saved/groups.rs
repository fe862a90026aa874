//! The queues of groups in a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{Message, TenantNumber};
use bifrust_storage::Keyspace;
use bytes::Bytes;

use crate::schema::{self, EntryId, GroupPrefix, lane_at_end};
use crate::store::Row;
use crate::store::group::{EntryValue, HeadRow, LaneRow, SET_ASIDE};
use crate::{Declaration, PartitionKey};

/// The keyspace with a row for each partition of a group, among others.
pub const GROUPS: Keyspace = schema::GROUP;

/// The keyspace of the messages of groups.
pub const GROUP_MESSAGES: Keyspace = schema::GROUP_ENTRY;

/// A partition of a group's queue.
#[derive(Clone, Debug)]
pub struct SavedPartition {
    /// The partition, with the tenant's number in the backup.
    pub key: PartitionKey,
    /// The declaration of the group, as this partition knew it.
    pub declaration: Declaration,
    /// Equal in all partitions of a group, unless one of them is left from a deleted group.
    pub created: u64,
    prefix: GroupPrefix,
    /// For each lane, the numbers of purged messages whose rows still exist.
    purged: BTreeMap<u16, Vec<(u64, u64)>>,
}

impl SavedPartition {
    /// What the keys of a tenant's rows in [`GROUPS`] begin with.
    pub fn prefix_of_tenant(tenant: TenantNumber) -> Bytes {
        GroupPrefix::of_tenant(tenant)
    }

    /// Decodes a row of [`GROUPS`]; `None` unless it is the first row of a partition that is not deleted.
    pub fn decode(key: &[u8], value: Bytes) -> Result<Option<Self>, RecordError> {
        if !GroupPrefix::is_head(key) {
            return Ok(None);
        }
        let key = GroupPrefix::parse(key).ok_or(RecordError::Invalid("key of a group"))?;
        let declared = HeadRow::from_row(value)?.declared;
        Ok((!declared.is_deleted).then(|| Self {
            prefix: GroupPrefix::new(&key),
            key,
            declaration: declared.declaration,
            created: declared.created,
            purged: BTreeMap::new(),
        }))
    }

    /// What the keys of the partition's [`GROUP_MESSAGES`] begin with.
    pub fn prefix(&self) -> &[u8] {
        self.prefix.as_bytes()
    }

    /// Takes note of one of the rows of [`GROUPS`] that follow the first. Returns false for a row of another partition.
    pub fn add_row(&mut self, key: &[u8], value: &Bytes) -> Result<bool, RecordError> {
        if let Some(lane) = lane_at_end(key).filter(|lane| self.prefix.lane(*lane) == key) {
            self.purged
                .insert(lane, LaneRow::from_row(value.clone())?.garbage);
        }
        Ok(key.starts_with(self.prefix()))
    }

    /// Whether an operator had purged the message with this key.
    pub fn is_purged(&self, key: &[u8]) -> bool {
        EntryId::at_end(key).is_some_and(|id| {
            let mut purges = self.purged.get(&id.lane).into_iter().flatten();
            purges.any(|(first, end)| (*first..*end).contains(&id.number))
        })
    }
}

/// A message in the queue of a group.
#[derive(Clone, Debug)]
pub struct SavedGroupMessage {
    /// The message.
    pub message: Arc<Message>,
    pub(crate) lane: u16,
    /// How often the message came back, if it is set aside.
    pub set_aside_after: Option<u32>,
}

impl SavedGroupMessage {
    /// Whether the row of [`GROUP_MESSAGES`] with this key has a message that is set aside.
    pub fn is_set_aside(key: &[u8]) -> bool {
        EntryId::at_end(key).is_some_and(|id| id.lane == SET_ASIDE)
    }

    /// Decodes the value of a row of [`GROUP_MESSAGES`].
    pub fn decode(value: Bytes, is_set_aside: bool) -> Result<Self, RecordError> {
        let EntryValue {
            home,
            returns,
            message,
            ..
        } = EntryValue::from_row(value)?;
        Ok(Self {
            message,
            lane: home,
            set_aside_after: is_set_aside.then_some(returns),
        })
    }
}
