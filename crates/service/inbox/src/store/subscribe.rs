//! Changes subscriptions. First the rows change, then the server changes the routes, and then it
//! confirms that both agree. The row of an ended subscription is marked and only deleted with this
//! confirmation, so that a crash in between leaves no route behind.

use bifrust_kv::Rows;
use bifrust_model::{RetainHandling, TenantNumber, TopicFilter};

use super::Reply;
use super::command::{ConfirmRoutes, EndRetained, MarkMember, MarkSeated, Subscribe, Unsubscribe};
use super::head::{Head, readable};
use super::heads::Heads;
use super::usage_counters::Change;
use crate::Subscribed;
use crate::schema::{SUB, SubscriptionRow};

/// Adds or replaces subscriptions. `head` is `None` if the command may not change the session.
pub(super) fn add(
    head: Option<&mut Head>,
    rows: &mut Rows<'_>,
    command: &Subscribe,
    changed: &mut Option<(TenantNumber, Change)>,
) -> Reply {
    let Some(head) = head else {
        return Reply::Fenced;
    };
    if command.stamp.0 < head.deadline.changed_at {
        return late(head);
    }
    let mut count = head.count_subscriptions(rows);
    let mut dormant = 0;
    let (_, change) = changed.insert((command.session.tenant, Change::default()));
    let mut results = Vec::with_capacity(command.subscriptions.len());
    for subscription in &command.subscriptions {
        let row = find(head, rows, &subscription.filter);
        let is_seated = row.is_some_and(|row| row.is_seated);
        head.left_groups
            .take_if(|_| row.is_some_and(|row| row.is_leaving));
        let row = row.filter(|row| !row.is_leaving);
        let result = if row.is_some() {
            Subscribed::Replaced
        } else if count >= command.max_filters
            || !is_seated
                && subscription.filter.is_shared()
                && left_groups(head, rows) >= command.max_filters.max(1)
        {
            Subscribed::QuotaExceeded
        } else {
            count += 1;
            change.subscription(&subscription.filter, 1);
            Subscribed::New
        };
        if result != Subscribed::QuotaExceeded {
            dormant -= i32::from(row.is_some_and(|row| row.dormant.is_some()));
            let is_owed = match subscription.options.retain_handling {
                RetainHandling::Send => true,
                RetainHandling::SendIfNew => result == Subscribed::New,
                RetainHandling::DoNotSend => false,
            };
            let row = SubscriptionRow {
                options: subscription.options,
                is_leaving: false,
                dormant: None,
                is_seated,
                owed_since: if is_owed && !subscription.filter.is_shared() {
                    command.stamp.0
                } else {
                    // Keep what is still missing from an earlier SUBSCRIBE.
                    row.map_or(0, |row| row.owed_since)
                },
            };
            put(head, rows, &subscription.filter, row);
        }
        results.push(result);
    }
    head.subscriptions = Some(count);
    head.note_subscriptions(rows, dormant);
    if head.dormant_count() > 0 && results.contains(&Subscribed::New) {
        head.doubt_marks(rows, head.tail.next_seq());
    }
    Reply::Subscribed {
        results,
        was_unrouted: note_change(head, rows, command.stamp.0),
    }
}

/// Number of groups that the session has left and may still have messages in. Each keeps a queue alive, so they are limited
/// like subscriptions.
fn left_groups(head: &mut Head, rows: &Rows<'_>) -> u32 {
    *head.left_groups.get_or_insert_with(|| {
        let range = head.prefix.all_subscriptions(head.meta.incarnation);
        let all = rows.range(
            SUB,
            range.start(),
            range.end(),
            bifrust_storage::Direction::Forward,
        );
        all.map(|(_, value)| readable(SubscriptionRow::decode(value)))
            .filter(|row| row.is_leaving && row.is_seated)
            .count() as u32
    })
}

/// The reply to a change that is older than the last one. Without a rollback, only a newer connection causes that.
fn late(head: &Head) -> Reply {
    if head.rollback() > 0 {
        Reply::Late
    } else {
        Reply::Fenced
    }
}

/// Ends subscriptions. The caller removes their routes next.
pub(super) fn remove(
    head: Option<&mut Head>,
    rows: &mut Rows<'_>,
    command: &Unsubscribe,
    changed: &mut Option<(TenantNumber, Change)>,
) -> Reply {
    let Some(head) = head else {
        return Reply::Fenced;
    };
    if command.stamp.0 < head.deadline.changed_at {
        return late(head);
    }
    let mut count = head.count_subscriptions(rows);
    let mut dormant = 0;
    let (_, change) = changed.insert((command.session.tenant, Change::default()));
    let mut existed = Vec::with_capacity(command.filters.len());
    for filter in &command.filters {
        let row = find(head, rows, filter);
        // A subscription that was already ended counts too, because its route still has to be
        // removed.
        existed.push(row.is_some());
        if let Some(row) = row.filter(|row| !row.is_leaving) {
            let row = SubscriptionRow {
                is_leaving: true,
                ..row
            };
            put(head, rows, filter, row);
            count = count.saturating_sub(1);
            head.left_groups.take_if(|_| row.is_seated);
            dormant -= i32::from(row.dormant.is_some());
            change.subscription(filter, -1);
        }
    }
    head.subscriptions = Some(count);
    head.note_subscriptions(rows, dormant);
    let was_unrouted = if existed.contains(&true) {
        note_change(head, rows, command.stamp.0)
    } else {
        head.deadline.is_unrouted
    };
    Reply::Unsubscribed {
        existed,
        was_unrouted,
    }
}

/// Records that routes and rows agree as of a change.
pub(super) fn confirm(heads: &mut Heads, rows: &mut Rows<'_>, command: &ConfirmRoutes) -> Reply {
    let Some(head) = heads.get(rows, &command.session) else {
        return Reply::Fenced;
    };
    let is_current = head.meta.incarnation == command.incarnation
        && head.deadline.changed_at == command.changed_at;
    if !is_current || !head.deadline.is_unrouted {
        return Reply::Done;
    }
    for filter in &command.gone {
        if find(head, rows, filter).is_some_and(|row| row.is_leaving && !row.is_seated) {
            let key = head.prefix.subscription(head.meta.incarnation, filter);
            rows.delete(SUB, key);
        }
    }
    head.deadline.is_unrouted = false;
    head.write_deadline(rows);
    Reply::Done
}

/// Records whether the session may have seats in a group's queue. The mark stays while the subscription does.
pub(super) fn mark_seated(heads: &mut Heads, rows: &mut Rows<'_>, command: &MarkSeated) -> Reply {
    let MarkSeated {
        session,
        epoch,
        filter,
        is_seated,
    } = command;
    let Some(head) = heads.owned(rows, session, *epoch) else {
        return Reply::Fenced;
    };
    let found = find(head, rows, filter);
    head.left_groups
        .take_if(|_| found.is_some_and(|row| row.is_leaving));
    match found {
        None if *is_seated => return Reply::Refused,
        // Its route is gone, so no confirmation will delete the row.
        Some(row) if !is_seated && row.is_leaving && !head.deadline.is_unrouted => {
            rows.delete(SUB, head.prefix.subscription(head.meta.incarnation, filter));
        }
        Some(row) if *is_seated || row.is_leaving => {
            put(
                head,
                rows,
                filter,
                SubscriptionRow {
                    is_seated: *is_seated,
                    ..row
                },
            );
        }
        _ => {}
    }
    Reply::Done
}

pub(super) fn mark_member(heads: &mut Heads, rows: &mut Rows<'_>, command: &MarkMember) -> Reply {
    let head = heads.get(rows, &command.session);
    if let Some(head) = head.filter(|head| head.meta.incarnation == command.incarnation)
        && let Some(row) = find(head, rows, &command.filter)
    {
        head.left_groups.take_if(|_| row.is_leaving);
        put(
            head,
            rows,
            &command.filter,
            SubscriptionRow {
                is_seated: true,
                ..row
            },
        );
    }
    Reply::Done
}

/// Records that retained messages are in the queue, except for those of a later SUBSCRIBE.
pub(super) fn end_retained(heads: &mut Heads, rows: &mut Rows<'_>, command: &EndRetained) -> Reply {
    let Some(head) = heads.get(rows, &command.session) else {
        return Reply::Fenced;
    };
    for (filter, begun) in &command.queued {
        let row = find(head, rows, filter);
        if let Some(row) = row.filter(|row| (1..=begun.0).contains(&row.owed_since)) {
            let row = SubscriptionRow {
                owed_since: 0,
                ..row
            };
            put(head, rows, filter, row);
        }
    }
    Reply::Done
}

pub(super) fn find(head: &Head, rows: &Rows<'_>, filter: &TopicFilter) -> Option<SubscriptionRow> {
    let key = head.prefix.subscription(head.meta.incarnation, filter);
    let value = rows.get(SUB, &key)?;
    Some(readable(SubscriptionRow::decode(value)))
}

pub(super) fn put(head: &Head, rows: &mut Rows<'_>, filter: &TopicFilter, row: SubscriptionRow) {
    let key = head.prefix.subscription(head.meta.incarnation, filter);
    rows.put(SUB, key, row.encode());
}

/// Records that the rows have changed and the routes have not yet. Returns whether they already
/// differed before.
fn note_change(head: &mut Head, rows: &mut Rows<'_>, changed_at: u64) -> bool {
    let before = head.deadline;
    head.deadline.is_unrouted = true;
    head.deadline.changed_at = changed_at;
    if head.deadline != before {
        head.write_deadline(rows);
    }
    before.is_unrouted
}
