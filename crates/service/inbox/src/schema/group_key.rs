//! Keys of the rows of groups' queues. All keys of a partition start with the tenant, 0xFF, the group's filter, 0xFF,
//! the partition's number plus one, and a zero byte. No text contains 0xFF, so these keys follow all sessions of the
//! tenant, and the zero byte makes [`align_split`](super::align_split) keep a partition in one range.
//!
//! | Keyspace | Key after that prefix | Row |
//! |---|---|---|
//! | `inbox_group` | 1 | the head: declaration and totals |
//! | `inbox_group` | 2, lane | the cursors and totals of a lane |
//! | `inbox_group` | 3, number | a seat |
//! | `inbox_group` | 4, page, seat | the loans of a seat among 64 consecutive numbers |
//! | `inbox_group` | 5, lane, number | an entry that has come back, and is lent before the others of its lane |
//! | `inbox_group` | 6, publisher | the QoS 2 publishes that were accepted from this publisher |
//! | `inbox_group` | 6, publisher, 0 | the wills that were accepted from this publisher |
//! | `inbox_group` | 7, incarnation, client | in partition 0, a present or former persistent member |
//! | `inbox_group` | 8, client | the end of the demotion of a member that has exceeded the time limit |
//! | `inbox_group` | 9, number | how far a restore has come with that partition of a backup |
//! | `inbox_group` | 10 | the checkpoints by which the leader trims the history |
//! | `inbox_group_entry` | lane, number | a message |

use bifrust_model::{ClientId, TenantNumber, TopicFilter};
use bifrust_storage::Keyspace;
use bytes::Bytes;
use smallvec::SmallVec;

use super::KeyRange;
use crate::{PartitionKey, SeatKey};

/// The rows of queues, except for their messages.
pub(crate) const GROUP: Keyspace = Keyspace("inbox_group");
/// The messages in these queues.
pub(crate) const GROUP_ENTRY: Keyspace = Keyspace("inbox_group_entry");

const SEPARATOR: u8 = 0xFF;

const HEAD: u8 = 1;
const LANE: u8 = 2;
const SEAT: u8 = 3;
const LOAN: u8 = 4;
const RETURNED: u8 = 5;
const SEEN: u8 = 6;
const MEMBER: u8 = 7;
const DEMOTION: u8 = 8;
const IMPORT: u8 = 9;
const CHECKPOINTS: u8 = 10;

/// The place of a message in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) lane: u16,
    pub(crate) number: u64,
}

impl EntryId {
    /// The entry at the end of a key from [`GroupPrefix::entry`] or [`GroupPrefix::returned`].
    pub(crate) fn at_end(key: &[u8]) -> Option<Self> {
        let (rest, number) = key.split_last_chunk()?;
        Some(Self {
            lane: lane_at_end(rest)?,
            number: u64::from_be_bytes(*number),
        })
    }
}

/// The lane at the end of a key from [`GroupPrefix::lane`].
pub(crate) fn lane_at_end(key: &[u8]) -> Option<u16> {
    Some(u16::from_be_bytes(*key.last_chunk()?))
}

/// The common prefix of all keys of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupPrefix(Box<[u8]>);

impl GroupPrefix {
    pub(crate) fn new(key: &PartitionKey) -> Self {
        Self(Self::bytes_of(key).into_boxed_slice())
    }

    /// The bytes of the prefix. Each message needs them to find its range, so a short prefix is not allocated.
    #[inline]
    pub(crate) fn bytes_of(key: &PartitionKey) -> SmallVec<u8, 128> {
        let mut bytes = SmallVec::new();
        bytes.extend_from_slice_copy(&key.tenant.key());
        bytes.push(SEPARATOR);
        bytes.extend_from_slice_copy(key.filter.as_str().as_bytes());
        bytes.extend_from_slice_copy(&[SEPARATOR, key.number.saturating_add(1), 0]);
        bytes
    }

    /// The lowest key of a tenant's groups.
    pub(crate) fn of_tenant(tenant: TenantNumber) -> Bytes {
        [&tenant.key()[..], &[SEPARATOR]].concat().into()
    }

    /// A key that is higher than all keys of a tenant's groups.
    pub(crate) fn after_tenant(tenant: TenantNumber) -> Bytes {
        [&tenant.key()[..], &[SEPARATOR; 2]].concat().into()
    }

    /// Whether this is the key of a partition's head.
    pub(crate) fn is_head(key: &[u8]) -> bool {
        key.ends_with(&[0, HEAD]) && super::align_split(key).len() + 1 == key.len()
    }

    /// The partition that a key belongs to.
    pub(crate) fn parse(key: &[u8]) -> Option<PartitionKey> {
        let (tenant, rest) = key.split_first_chunk()?;
        let rest = rest.strip_prefix(&[SEPARATOR])?;
        let (filter, rest) = rest.split_at(rest.iter().position(|byte| *byte == SEPARATOR)?);
        Some(PartitionKey {
            tenant: TenantNumber(u64::from_be_bytes(*tenant)),
            filter: TopicFilter::new(str::from_utf8(filter).ok()?.into()).ok()?,
            number: rest.get(1)?.checked_sub(1)?,
        })
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The lowest key that is higher than all keys of the partition.
    pub(crate) fn after(&self) -> Bytes {
        [&self.0[..self.0.len() - 1], &[1]].concat().into()
    }

    // Inlined, the parts have known lengths, and copying them needs no call.
    #[inline(always)]
    fn with(&self, parts: &[&[u8]]) -> Vec<u8> {
        let mut key =
            Vec::with_capacity(self.0.len() + parts.iter().map(|part| part.len()).sum::<usize>());
        key.extend_from_slice(&self.0);
        for part in parts {
            key.extend_from_slice(part);
        }
        key
    }

    pub(crate) fn head(&self) -> Bytes {
        self.with(&[&[HEAD]]).into()
    }

    pub(crate) fn lane(&self, lane: u16) -> Bytes {
        self.with(&[&[LANE], &lane.to_be_bytes()]).into()
    }

    pub(crate) fn all_lanes(&self) -> KeyRange {
        KeyRange::of(self.with(&[&[LANE]]))
    }

    pub(crate) fn seat(&self, number: u64) -> Bytes {
        self.with(&[&[SEAT], &number.to_be_bytes()]).into()
    }

    pub(crate) fn all_seats(&self) -> KeyRange {
        KeyRange::of(self.with(&[&[SEAT]]))
    }

    pub(crate) fn loans(&self, page: u64, seat: u64) -> Bytes {
        self.with(&[&[LOAN], &page.to_be_bytes(), &seat.to_be_bytes()])
            .into()
    }

    /// The loans of this page and of later ones.
    pub(crate) fn loans_from(&self, page: u64) -> KeyRange {
        let mut range = KeyRange::of(self.with(&[&[LOAN]]));
        range.start.extend_from_slice(&page.to_be_bytes());
        range
    }

    pub(crate) fn returned(&self, entry: EntryId) -> Bytes {
        self.with(&[
            &[RETURNED],
            &entry.lane.to_be_bytes(),
            &entry.number.to_be_bytes(),
        ])
        .into()
    }

    pub(crate) fn all_returned(&self) -> KeyRange {
        KeyRange::of(self.with(&[&[RETURNED]]))
    }

    /// The record of a publisher's QoS 2 publishes, or of its wills.
    pub(crate) fn seen(&self, publisher: &ClientId, is_of_wills: bool) -> Bytes {
        let end: &[u8] = if is_of_wills { &[0] } else { &[] };
        self.with(&[&[SEEN], publisher.as_str().as_bytes(), end])
            .into()
    }

    pub(crate) fn all_seen(&self) -> KeyRange {
        KeyRange::of(self.with(&[&[SEEN]]))
    }

    /// The client in a key from [`Self::seen`] or [`Self::demotion`].
    pub(crate) fn client_of(&self, key: &[u8]) -> Option<ClientId> {
        let name = key.get(self.0.len() + 1..)?;
        ClientId::new(str::from_utf8(name.strip_suffix(&[0]).unwrap_or(name)).ok()?).ok()
    }

    pub(crate) fn member(&self, member: &SeatKey) -> Bytes {
        self.with(&[
            &[MEMBER],
            &member.incarnation.to_be_bytes(),
            member.client.as_str().as_bytes(),
        ])
        .into()
    }

    pub(crate) fn all_members(&self) -> KeyRange {
        KeyRange::of(self.with(&[&[MEMBER]]))
    }

    /// The session in a key from [`Self::member`].
    pub(crate) fn member_of(&self, key: &[u8]) -> Option<SeatKey> {
        let (incarnation, client) = key.get(self.0.len() + 1..)?.split_first_chunk()?;
        Some(SeatKey {
            incarnation: u64::from_be_bytes(*incarnation),
            client: ClientId::new(str::from_utf8(client).ok()?).ok()?,
        })
    }

    pub(crate) fn demotion(&self, client: &ClientId) -> Bytes {
        self.with(&[&[DEMOTION], client.as_str().as_bytes()]).into()
    }

    pub(crate) fn all_demotions(&self) -> KeyRange {
        KeyRange::of(self.with(&[&[DEMOTION]]))
    }

    pub(crate) fn import(&self, partition: u8) -> Bytes {
        self.with(&[&[IMPORT, partition]]).into()
    }

    pub(crate) fn all_imports(&self) -> KeyRange {
        KeyRange::of(self.with(&[&[IMPORT]]))
    }

    pub(crate) fn checkpoints(&self) -> Bytes {
        self.with(&[&[CHECKPOINTS]]).into()
    }

    /// Whether this is the key of a page of loans.
    pub(crate) fn has_loans(&self, key: &[u8]) -> bool {
        key.starts_with(&self.with(&[&[LOAN]]))
    }

    pub(crate) fn entry(&self, entry: EntryId) -> Bytes {
        self.with(&[&entry.lane.to_be_bytes(), &entry.number.to_be_bytes()])
            .into()
    }

    /// This entry and the later ones of its lane.
    pub(crate) fn entries_from(&self, entry: EntryId) -> KeyRange {
        let mut range = KeyRange::of(self.with(&[&entry.lane.to_be_bytes()]));
        range.start.extend_from_slice(&entry.number.to_be_bytes());
        range
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::schema::{Prefix, align_split};

    proptest! {
        #[test]
        fn a_partition_follows_all_sessions_and_stays_in_one_range(
            tenant: u64, group in "[a-zß]{1,8}", client in "\\PC{1,8}", number in 0..64_u8, lane: u16, entry: u64,
        ) {
            let filter = TopicFilter::new(format!("$share/{group}/#").into()).unwrap();
            let key = PartitionKey { tenant: TenantNumber(tenant), filter, number };
            let (prefix, entry) = (GroupPrefix::new(&key), EntryId { lane, number: entry });
            let session = Prefix::of(key.tenant, &ClientId::new(&client).unwrap());
            for row in [prefix.head(), prefix.loans(entry.number, 1), prefix.returned(entry), prefix.entry(entry)] {
                prop_assert_eq!(GroupPrefix::parse(&row), Some(key.clone()));
                prop_assert_eq!(align_split(&row), prefix.as_bytes());
                prop_assert!(session.after() < row && row < prefix.after());
            }
            prop_assert_eq!(EntryId::at_end(&prefix.entry(entry)), Some(entry));
        }
    }
}
