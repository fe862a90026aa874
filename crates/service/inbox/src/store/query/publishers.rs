//! Reads the records with which a session recognises the repeated messages of publishers.

use std::ops::Bound;

use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, SessionKey};
use bifrust_storage::{Direction, Read, StorageError};

use super::{Answer, readable, unreadable};
use crate::schema::{META, Prefix};
use crate::store::PublisherRecord;

pub(super) fn publishers(
    read: &dyn Read,
    session: &SessionKey,
    incarnation: u64,
    after: Option<&ClientId>,
    limit: usize,
) -> Result<Answer, StorageError> {
    let prefix = Prefix::new(session);
    let range = prefix.all_seen(incarnation);
    // This is the last of the publisher's rows.
    let after = after.map(|publisher| prefix.seen_wills(incarnation, publisher));
    let start = after
        .as_deref()
        .map_or_else(|| range.start(), Bound::Excluded);
    let rows = read.range(META, start, range.end(), Direction::Forward);
    let mut publishers = Vec::new();
    for row in rows.take(limit) {
        let publisher = prefix.publisher_of(&row?.0);
        publishers
            .push(publisher.ok_or_else(|| unreadable(RecordError::Invalid("publisher key")))?);
    }
    publishers.dedup();
    Ok(Answer::Publishers(publishers))
}

pub(super) fn records(
    read: &dyn Read,
    session: &SessionKey,
    incarnation: u64,
    after: Option<PublisherRecord>,
) -> Result<Answer, StorageError> {
    const PAGE: usize = 64;
    let prefix = Prefix::new(session);
    let range = prefix.all_seen(incarnation);
    let after = after.map(|record| record.key(&prefix, incarnation));
    let start = after
        .as_deref()
        .map_or_else(|| range.start(), Bound::Excluded);
    let mut records = Vec::new();
    for row in read
        .range(META, start, range.end(), Direction::Forward)
        .take(PAGE)
    {
        let (key, value) = row?;
        let publisher = prefix.publisher_of(&key);
        records.push(PublisherRecord {
            publisher: readable(publisher.ok_or(RecordError::Invalid("publisher key")))?,
            is_of_wills: key.ends_with(&[0]),
            value,
        });
    }
    Ok(Answer::Records(records))
}
