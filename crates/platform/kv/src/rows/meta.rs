//! What a node knows about its ranges: rows of the keyspace `kv_meta`, each a versioned record.

use std::collections::BTreeSet;
use std::ops::Bound;

#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::{NodeId, record};
use bifrust_storage::{Direction, Read, StorageError, WriteBatch};
use bytes::Bytes;

use crate::descriptor::{Descriptor, RangeId};
use crate::{KV_META, OpenError, prefix_end};

const VERSION: u8 = 1;

const CREATED: &[u8] = b"founded/";

const EXCLUDED: &[u8] = b"left/";

const NEXT_RANGE_KEY: &[u8] = b"next-range";

const RULES_KEY: &[u8] = b"rules";

/// No row has this key.

#[derive(Clone, PartialEq, prost::Message)]
struct ServiceRecord {
    #[prost(uint64, repeated, tag = "1")]
    ranges: Vec<u64>,
}

/// Marks a range that was created on this node and is not yet in the list of its service.
#[derive(Clone, PartialEq, prost::Message)]
struct CreatedRecord {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NextRangeRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ExcludedRecord {
    #[prost(uint64, tag = "1")]
    replica: u64,
    #[prost(bool, tag = "2")]
    is_obsolete: bool,
    /// Record of the range's descriptor without the replica.
    #[prost(bytes = "bytes", tag = "3")]
    range: Bytes,
}

/// How far a range has come; written with every batch.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Progress {
    /// Index of the last entry whose changes are in the rows.
    #[prost(uint64, tag = "1")]
    pub(crate) applied: u64,
    /// Term of the replica.
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// Index of the first log entry that a start loads. A [held log](super::held) may precede it.
    #[prost(uint64, tag = "3")]
    pub(crate) log_first: u64,
    /// Term of the entry before that one.
    #[prost(uint64, tag = "4")]
    pub(crate) before_term: u64,
    /// Id of the replica that this one voted for in its term; 0: none.
    #[prost(uint64, tag = "5")]
    pub(crate) vote: u64,
    /// Commit index as far as known, never less than `applied`.
    #[prost(uint64, tag = "6")]
    pub(crate) commit: u64,
    /// Whether the replica joined without rows and has not received a snapshot yet.
    #[prost(bool, tag = "7")]
    pub(crate) is_blank: bool,
}

impl Progress {
    /// Progress of a range's first replicas. The log looks as if its first entry had been applied
    /// and cut. A replica that joins later therefore cannot start from the beginning of the log,
    /// which does not name the first replicas, and receives a snapshot instead.
    pub(crate) const FIRST: Self = Self {
        applied: 1,
        term: 1,
        log_first: 2,
        before_term: 1,
        vote: 0,
        commit: 1,
        is_blank: false,
    };

    pub(crate) fn encode(&self) -> Bytes {
        record::encode(VERSION, self)
    }
}

/// Key of a range's progress row.
pub(crate) fn progress_key(range: RangeId) -> Bytes {
    key(b"progress/", &range.0.to_be_bytes())
}

/// The progress of a range.
pub(crate) fn progress(read: &dyn Read, range: RangeId) -> Result<Progress, OpenError> {
    let found = load(read, &progress_key(range), "progress of a range")?;
    found.ok_or_else(|| {
        OpenError::Damaged(format!(
            "the row with the applied log position of range {} is missing",
            range.0
        ))
    })
}

/// The ranges of a service in the order of their keys. If there are none, creates one over all
/// keys.
pub(crate) fn ranges_of(
    read: &dyn Read,
    service: &str,
    node: NodeId,
    batch: &mut WriteBatch,
) -> Result<Vec<Descriptor>, OpenError> {
    let service_key = key(b"service/", service.as_bytes());
    let listed: Option<ServiceRecord> = load(read, &service_key, "ranges of a service")?;
    if listed.is_none() && created_ranges(read, service)?.is_empty() {
        return Ok(vec![create(read, service_key, node, batch)?]);
    }
    all_ranges(read, service)
}

/// The ranges of a service in the order of their keys; an error if this node does not have all of
/// them.
pub(crate) fn all_ranges(read: &dyn Read, service: &str) -> Result<Vec<Descriptor>, OpenError> {
    in_order(read, service, ranges(read, service)?.into_iter())
}

fn in_order(
    read: &dyn Read,
    service: &str,
    ranges: impl Iterator<Item = RangeId>,
) -> Result<Vec<Descriptor>, OpenError> {
    let mut descriptors = ranges
        .map(|id| descriptor(read, id))
        .collect::<Result<Vec<_>, _>>()?;
    descriptors.sort_by(|a, b| a.bounds.start.cmp(&b.bounds.start));
    check_cover(service, &descriptors)?;
    Ok(descriptors)
}

/// The descriptor of a range.
pub(crate) fn descriptor(read: &dyn Read, range: RangeId) -> Result<Descriptor, OpenError> {
    let id = range.0;
    let found = read.get(KV_META, &descriptor_key(range))?;
    let found = found.ok_or_else(|| OpenError::Damaged(format!("range {id} has no descriptor")))?;
    Descriptor::decode(found).map_err(|source| OpenError::Record {
        what: format!("descriptor of range {id}"),
        source,
    })
}

/// The first rows of a range with several replicas. They are written without reading anything, so
/// the list of the service's ranges stays as it is until the next start.
pub(crate) fn first_rows(service: &str, descriptor: &Descriptor) -> WriteBatch {
    let mut batch = WriteBatch::new();
    put_first_rows(&mut batch, descriptor);
    let record = CreatedRecord {
        service: service.to_owned(),
    };
    let row = record::encode(VERSION, &record);
    batch.put(KV_META, created_key(descriptor.id), row);
    batch
}

/// The ranges of a service that were created on this node and are not in its list yet.
pub(crate) fn created_ranges(read: &dyn Read, service: &str) -> Result<Vec<RangeId>, OpenError> {
    let mut ranges = Vec::new();
    let end = prefix_end(CREATED);
    let end = end.as_ref().map(Vec::as_slice);
    for row in read.range(KV_META, Bound::Included(CREATED), end, Direction::Forward) {
        let (key, _) = row?;
        let found: Option<CreatedRecord> = load(read, &key, "new range")?;
        let id = key[CREATED.len()..].try_into().map(u64::from_be_bytes);
        if let (Some(found), Ok(id)) = (found, id)
            && found.service == service
        {
            ranges.push(RangeId(id));
        }
    }
    Ok(ranges)
}

/// Removes the marks of ranges that are in the list of their service from now on.
pub(crate) fn forget_created(batch: &mut WriteBatch, ranges: &[RangeId]) {
    for range in ranges {
        batch.delete(KV_META, created_key(*range));
    }
}

fn created_key(range: RangeId) -> Bytes {
    key(CREATED, &range.0.to_be_bytes())
}

/// The first rows of a range that split off from another one, whose service is known.
pub(crate) fn put_first_rows(batch: &mut WriteBatch, descriptor: &Descriptor) {
    put_descriptor(batch, descriptor);
    let progress = Progress::FIRST.encode();
    batch.put(KV_META, progress_key(descriptor.id), progress);
}

/// The ranges of a service that have a replica on this node.
pub(crate) fn ranges(read: &dyn Read, service: &str) -> Result<BTreeSet<RangeId>, OpenError> {
    let service_key = key(b"service/", service.as_bytes());
    let found: Option<ServiceRecord> = load(read, &service_key, "ranges of a service")?;
    let ranges = found.unwrap_or_default().ranges.into_iter();
    let created_ranges = created_ranges(read, service)?;
    Ok(ranges.map(RangeId).chain(created_ranges).collect())
}

/// Whether this node has a replica of the range, running or not.
pub(crate) fn is_here(read: &dyn Read, range: RangeId) -> Result<bool, OpenError> {
    Ok(read.get(KV_META, &descriptor_key(range))?.is_some())
}

/// The first rows of a replica that joins an existing range: it has no rows and has made no
/// promises.
pub(crate) fn join(batch: &mut WriteBatch, descriptor: &Descriptor) {
    put_descriptor(batch, descriptor);
    let progress = Progress {
        log_first: 1,
        is_blank: true,
        ..Progress::default()
    };
    batch.put(KV_META, progress_key(descriptor.id), progress.encode());
}

/// Deletes the descriptor and progress of a replica that was removed.
pub(crate) fn delete_replica(batch: &mut WriteBatch, range: RangeId) {
    batch.delete(KV_META, descriptor_key(range));
    batch.delete(KV_META, progress_key(range));
}

/// Writes the list of a service's ranges with a replica on this node.
pub(crate) fn put_ranges(batch: &mut WriteBatch, service: &str, ranges: &BTreeSet<RangeId>) {
    let record = ServiceRecord {
        ranges: ranges.iter().map(|range| range.0).collect(),
    };
    let service_key = key(b"service/", service.as_bytes());
    batch.put(KV_META, service_key, record::encode(VERSION, &record));
}

/// Notes that `range` no longer includes the replica on this node, and whether the replica is
/// obsolete. A late invitation then cannot bring the replica back without the votes that it gave.
pub(crate) fn note_excluded(
    batch: &mut WriteBatch,
    range: &Descriptor,
    replica: u64,
    is_obsolete: bool,
) {
    let record = ExcludedRecord {
        replica,
        is_obsolete,
        range: range.encode(),
    };
    batch.put(
        KV_META,
        excluded_key(range.id),
        record::encode(VERSION, &record),
    );
}

/// The descriptor that was noted when the range stopped including the replica on this node.
pub(crate) fn range_after_exclusion(
    read: &dyn Read,
    range: RangeId,
) -> Result<Option<Descriptor>, OpenError> {
    let found: Option<ExcludedRecord> = load(read, &excluded_key(range), "excluded replica")?;
    Ok(found.and_then(|found| Descriptor::decode(found.range).ok()))
}

/// The last replica on this node that the range stopped including (0: none), and whether it is
/// obsolete.
pub(crate) fn excluded_replica(read: &dyn Read, range: RangeId) -> Result<(u64, bool), OpenError> {
    let found: Option<ExcludedRecord> = load(read, &excluded_key(range), "excluded replica")?;
    Ok(found.map_or((0, false), |found| (found.replica, found.is_obsolete)))
}

/// Whether any range has stopped including a replica on this node.
pub(crate) fn has_excluded_replicas(read: &dyn Read) -> Result<bool, StorageError> {
    let first = read.seek(KV_META, EXCLUDED, Bound::Unbounded)?;
    Ok(first.is_some_and(|(key, _)| key.starts_with(EXCLUDED)))
}

fn excluded_key(range: RangeId) -> Bytes {
    key(EXCLUDED, &range.0.to_be_bytes())
}

/// Writes the range's descriptor.
pub(crate) fn put_descriptor(batch: &mut WriteBatch, descriptor: &Descriptor) {
    batch.put(KV_META, descriptor_key(descriptor.id), descriptor.encode());
}

fn put_range(
    batch: &mut WriteBatch,
    service_key: Bytes,
    descriptor: &Descriptor,
    progress: Progress,
) {
    let service = ServiceRecord {
        ranges: vec![descriptor.id.0],
    };
    batch.put(KV_META, service_key, record::encode(VERSION, &service));
    put_descriptor(batch, descriptor);
    batch.put(KV_META, progress_key(descriptor.id), progress.encode());
}

/// Checks that the ranges of a service cover all keys, without gap or overlap.
fn check_cover(service: &str, descriptors: &[Descriptor]) -> Result<(), OpenError> {
    let mut expected = Some(Bytes::new());
    for descriptor in descriptors {
        if expected.as_ref() != Some(&descriptor.bounds.start) {
            break;
        }
        expected = descriptor.bounds.end.clone();
    }
    let is_covered = expected.is_none()
        && descriptors
            .iter()
            .filter(|range| range.bounds.end.is_none())
            .count()
            == 1;
    is_covered.then_some(()).ok_or_else(|| {
        OpenError::Damaged(format!(
            "the ranges of service {service:?} have a gap or overlap"
        ))
    })
}

/// The record of the operators' rules, if any were set.
pub(crate) fn rules(read: &dyn Read) -> Result<Option<Bytes>, StorageError> {
    read.get(KV_META, RULES_KEY)
}

pub(crate) fn put_rules(batch: &mut WriteBatch, record: Bytes) {
    batch.put(KV_META, RULES_KEY, record);
}

fn create(
    read: &dyn Read,
    service_key: Bytes,
    node: NodeId,
    batch: &mut WriteBatch,
) -> Result<Descriptor, OpenError> {
    let next: Option<NextRangeRecord> = load(read, NEXT_RANGE_KEY, "next range id")?;
    let id = next.map_or(1, |next| next.id);
    let next = NextRangeRecord { id: id + 1 };
    let descriptor = Descriptor::whole(RangeId(id), &[node]);
    let progress = Progress {
        applied: 0,
        term: 1,
        log_first: 1,
        ..Progress::default()
    };
    batch.put(KV_META, NEXT_RANGE_KEY, record::encode(VERSION, &next));
    put_range(batch, service_key, &descriptor, progress);
    Ok(descriptor)
}

fn descriptor_key(range: RangeId) -> Bytes {
    key(b"range/", &range.0.to_be_bytes())
}

fn key(kind: &[u8], name: &[u8]) -> Bytes {
    [kind, name].concat().into()
}

fn load<T: prost::Message + Default>(
    read: &dyn Read,
    key: &[u8],
    what: &str,
) -> Result<Option<T>, OpenError> {
    let Some(bytes) = read.get(KV_META, key)? else {
        return Ok(None);
    };
    let found = record::decode(bytes, VERSION).map_err(|source| OpenError::Record {
        what: what.to_owned(),
        source,
    })?;
    Ok(Some(found))
}

/// Fuzz check of all records in this file.
#[cfg(feature = "testing")]
pub(crate) fn check_rows(bytes: &Bytes) {
    check_plain::<ServiceRecord>(bytes);
    check_plain::<NextRangeRecord>(bytes);
    check_plain::<CreatedRecord>(bytes);
    check_plain::<ExcludedRecord>(bytes);
    check_plain::<Progress>(bytes);
}

#[cfg(feature = "testing")]
fn check_plain<T: prost::Message + std::fmt::Debug + Default + PartialEq>(bytes: &Bytes) {
    check_record(
        bytes,
        |bytes| record::decode::<T>(bytes, VERSION),
        |row| record::encode(VERSION, row),
    );
}

#[cfg(test)]
mod tests {
    use bifrust_storage::{Engine, open_memory};
    use proptest::prelude::*;

    use super::*;
    use crate::Bounds;

    fn whole(id: u64) -> Descriptor {
        Descriptor::whole(RangeId(id), &[NodeId(5)])
    }

    fn descriptor(id: u64, start: &'static str, end: Option<&'static str>) -> Descriptor {
        Descriptor {
            bounds: Bounds {
                start: start.into(),
                end: end.map(Bytes::from),
            },
            ..whole(id)
        }
    }

    #[test]
    fn a_service_keeps_its_range_and_new_ranges_get_higher_ids() {
        let engine = open_memory(crate::keyspaces());
        let open = |service| {
            let mut batch = WriteBatch::new();
            let found = ranges_of(&engine, service, NodeId(5), &mut batch).unwrap();
            engine.write(batch).unwrap();
            found
        };
        assert_eq!(open("dist"), [whole(1)]);
        assert_eq!(open("inbox"), [whole(2)]);
        assert_eq!(open("dist"), [whole(1)]);
        assert_eq!(progress(&engine, RangeId(2)).unwrap().applied, 0);
    }

    #[test]
    fn gaps_and_overlaps_between_ranges_are_damage() {
        let whole = |ranges: &[Descriptor]| check_cover("x", ranges).is_ok();
        assert!(whole(&[
            descriptor(1, "", Some("m")),
            descriptor(2, "m", None)
        ]));
        assert!(!whole(&[]));
        assert!(!whole(&[descriptor(1, "", Some("m"))]));
        assert!(!whole(&[
            descriptor(1, "", Some("m")),
            descriptor(2, "n", None)
        ]));
        assert!(!whole(&[descriptor(1, "", None), descriptor(2, "n", None)]));
    }

    proptest! {
        #[test]
        fn progress_round_trips(numbers: [u64; 6]) {
            let [applied, term, log_first, before_term, vote, commit] = numbers;
            let progress = Progress { applied, term, log_first, before_term, vote, commit, is_blank: vote == 0 };
            prop_assert_eq!(record::decode::<Progress>(progress.encode(), VERSION).unwrap(), progress);
        }
    }
}
