//! Reads the subscriptions of a session, and their latest change.

use std::ops::Bound;

use bifrust_model::record::RecordError;
use bifrust_model::{SessionKey, Subscription, TopicFilter};
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::{Answer, Marks, RouteChange, readable, unreadable};
use crate::schema::{DEADLINE, Prefix, SUB, SessionDeadline, SubscriptionRow};
use crate::store::AtEnd;

/// A page of subscriptions ends when its filters have this many bytes. An answer names a filter up to four times.
const FILTERS_BYTES_MAX: usize = 1 << 20;

pub(super) fn route_change(
    read: &dyn Read,
    session: &SessionKey,
) -> Result<Option<RouteChange>, StorageError> {
    let row = read.get(DEADLINE, &Prefix::new(session).due_session())?;
    let row = readable(row.map(SessionDeadline::decode).transpose())?;
    Ok(row.map(|row| RouteChange {
        incarnation: row.incarnation,
        changed_at: row.changed_at,
        epoch: row.epoch,
    }))
}

pub(in crate::store) fn subscriptions(
    read: &dyn Read,
    session: &SessionKey,
    incarnation: u64,
    after: Option<&TopicFilter>,
    limit: usize,
) -> Result<Answer, StorageError> {
    let prefix = Prefix::new(session);
    let range = prefix.all_subscriptions(incarnation);
    let is_first = after.is_none();
    let after = after.map(|filter| prefix.subscription(incarnation, filter));
    let start = after
        .as_deref()
        .map_or_else(|| range.start(), Bound::Excluded);
    let mut rows = (read.range(SUB, start, range.end(), Direction::Forward)).peekable();
    let is_routed = is_first
        && rows.peek().is_some()
        && is_routed(read.get(DEADLINE, &prefix.due_session())?, incarnation);
    subscription_page(&prefix, rows, limit, is_routed)
}

/// Whether a session's deadline row says that its routes are confirmed.
fn is_routed(deadline: Option<Bytes>, incarnation: u64) -> bool {
    let deadline = deadline.and_then(|row| SessionDeadline::decode(row).ok());
    deadline.is_some_and(|it| it.incarnation == incarnation && !it.is_unrouted)
}

/// Makes a page from the keys and values of subscriptions.
pub(in crate::store) fn subscription_page(
    prefix: &Prefix,
    mut rows: impl Iterator<Item = Result<(Bytes, Bytes), StorageError>>,
    limit: usize,
    is_routed: bool,
) -> Result<Answer, StorageError> {
    let mut subscriptions = Vec::new();
    let mut owed = Vec::new();
    let mut marks = Marks {
        is_routed: AtEnd(is_routed),
        ..Marks::default()
    };
    let mut leaving = Vec::new();
    let (mut last, mut bytes) = (None, 0);
    for row in rows.by_ref().take(limit) {
        let (key, value) = row?;
        let filter = prefix
            .filter_of(&key)
            .ok_or_else(|| unreadable(RecordError::Invalid("filter")))?;
        let row = readable(SubscriptionRow::decode(value))?;
        last = Some(filter.clone());
        bytes += filter.as_str().len();
        marks.seated.extend(row.is_seated.then(|| filter.clone()));
        if row.is_leaving {
            leaving.push(filter);
        } else {
            let options = row.options;
            marks
                .dormant
                .extend(row.dormant.map(|mark| (filter.clone(), mark)));
            let subscription = Subscription { filter, options };
            if row.owed_since > 0 {
                owed.push(subscription.clone());
            }
            subscriptions.push(subscription);
        }
        if bytes >= FILTERS_BYTES_MAX {
            break;
        }
    }
    if rows.next().transpose()?.is_none() {
        last = None;
    }
    Ok(Answer::Subscriptions {
        subscriptions,
        owed,
        leaving,
        last,
        marks: AtEnd(marks),
    })
}
