//! The queues of groups in a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{Message, TenantNumber};
use bifrust_storage::Keyspace;
use bytes::Bytes;

use crate::schema::{self, EntryId, GroupPrefix, lane_at_end};
use crate::store::Row;
use crate::store::group::{EntryValue, HeadRow, LaneRow, LoanPage, SET_ASIDE};
use crate::{AsideNote, Declaration, PartitionKey};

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
    /// Whether the partition has lost messages for which the group's members were not marked yet.
    pub has_unmarked_losses: bool,
    prefix: GroupPrefix,
    lanes: BTreeMap<u16, LaneRow>,
    /// The entries that are lent or have come back.
    open: BTreeSet<EntryId>,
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
        let HeadRow {
            declared, losses, ..
        } = HeadRow::from_row(value)?;
        Ok((!declared.is_deleted).then(|| Self {
            prefix: GroupPrefix::new(&key),
            key,
            declaration: declared.declaration,
            created: declared.created,
            has_unmarked_losses: losses.are_unmarked(),
            lanes: BTreeMap::new(),
            open: BTreeSet::new(),
        }))
    }

    /// What the keys of the partition's [`GROUP_MESSAGES`] begin with.
    pub fn prefix(&self) -> &[u8] {
        self.prefix.as_bytes()
    }

    /// Takes note of one of the rows of [`GROUPS`] that follow the first. Returns false for a row of another partition.
    pub fn add_row(&mut self, key: &[u8], value: &Bytes) -> Result<bool, RecordError> {
        if let Some(lane) = lane_at_end(key).filter(|lane| self.prefix.lane(*lane) == key) {
            self.lanes.insert(lane, LaneRow::from_row(value.clone())?);
        } else if let Some(id) = EntryId::at_end(key).filter(|id| self.prefix.returned(*id) == key)
        {
            self.open.insert(id);
        } else if self.prefix.has_loans(key) {
            let loans = LoanPage::from_row(value.clone())?
                .into_iter()
                .filter(|(_, loan)| !loan.is_received);
            self.open.extend(loans.map(|(_, loan)| loan.entry));
        }
        Ok(key.starts_with(self.prefix()))
    }

    /// Whether the row with this key had left the queue: an operator had purged the message, or only the history had it.
    pub fn is_finished(&self, key: &[u8]) -> bool {
        let id = EntryId::at_end(key).filter(|id| !self.open.contains(id));
        id.and_then(|id| Some((id.number, self.lanes.get(&id.lane)?)))
            .is_some_and(|(number, lane)| {
                lane.history().is_some() && number < lane.first
                    || lane
                        .garbage
                        .iter()
                        .any(|(first, end)| (*first..*end).contains(&number))
            })
    }

    /// The part of a key of [`GROUP_MESSAGES`] that names the message within the partition.
    pub fn entry_in(&self, key: &Bytes) -> Bytes {
        key.slice(self.prefix().len()..)
    }
}

/// A message in the queue of a group.
#[derive(Clone, Debug)]
pub struct SavedGroupMessage {
    /// The message.
    pub message: Arc<Message>,
    pub(crate) lane: u16,
    pub(crate) entry: EntryId,
    /// How often the message has failed, and why, if it is set aside.
    pub(crate) aside: Option<(u32, Option<AsideNote>)>,
}

impl SavedGroupMessage {
    /// Whether the row of [`GROUP_MESSAGES`] with this key has a message that is set aside.
    pub fn is_set_aside(key: &[u8]) -> bool {
        EntryId::at_end(key).is_some_and(|id| id.lane == SET_ASIDE)
    }

    /// Decodes the value of a row of [`GROUP_MESSAGES`]. `entry` is from [`SavedPartition::entry_in`].
    pub fn decode(entry: &[u8], value: Bytes, is_set_aside: bool) -> Result<Self, RecordError> {
        let value = EntryValue::from_row(value)?;
        Ok(Self {
            lane: value.home,
            entry: EntryId::at_end(entry).ok_or(RecordError::Invalid("entry of a group"))?,
            aside: is_set_aside.then(|| (value.returns.blamed(), value.aside_note())),
            message: value.message,
        })
    }
}
