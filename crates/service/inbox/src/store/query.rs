//! Answers queries from the rows, on reader threads.

mod deadlines;
mod entries;
mod publishers;
mod subscriptions;

use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, NodeRef, SessionKey, Subscription, TopicFilter};
use bifrust_storage::{Direction, Read, StorageError};
use bifrust_text::search::Search;
use bytes::Bytes;

use self::deadlines::{deadlines, will};
use self::entries::shared;
pub(super) use self::entries::{entries, page_of};
use self::publishers::{publishers, records};
use self::subscriptions::route_change;
pub(super) use self::subscriptions::{subscription_page, subscriptions};
use super::group::{self, GroupAnswer, GroupQuery};
use super::old_queues::{self, Survey};
use super::{AtEnd, PublisherRecord, listing, skipping};
use crate::schema::{DEADLINE, Entry, META, Prefix, SessionDeadline, WillDeadline};
use crate::{Delivery, PageLimit, QueueSize, SessionLimits, SessionPage, Skipped, Will};

/// Queries to the range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// Asks whether the client has a stored session.
    Exists(SessionKey),
    /// Asks whether the client has a stored session or a will.
    HasRows(SessionKey),
    /// Returns the latest change of a session's subscriptions.
    RouteChange(SessionKey),
    /// Reads subscriptions of a session, after the given filter.
    Subscriptions {
        session: SessionKey,
        incarnation: u64,
        after: Option<TopicFilter>,
        limit: usize,
    },
    /// Reads a page of a session's queue.
    Entries(Page),
    /// Like `Entries`, but may leave out entries of dormant subscriptions.
    Skipping(Page),
    /// Like `Skipping` or `Entries`, for a connection that may have missed a push. The answer may be [`Answer::Closes`].
    CatchUp {
        page: Page,
        skips: bool,
    },
    /// Reads the messages of shared subscriptions among the first entries of an ended session.
    Shared {
        session: SessionKey,
        incarnation: u64,
        limit: usize,
        /// The answer ends before a further message would exceed this size.
        bytes_max: usize,
    },
    /// Reads publishers of which the session has records, after the given one.
    Publishers {
        session: SessionKey,
        incarnation: u64,
        after: Option<ClientId>,
        limit: usize,
    },
    /// Reads the session's records of publishers, after the given one.
    Records {
        session: SessionKey,
        incarnation: u64,
        after: Option<PublisherRecord>,
    },
    /// Reads a will that is due.
    Will {
        session: SessionKey,
        epoch: u64,
    },
    /// Reads deadlines, from the given key on.
    Deadlines {
        from: Option<Bytes>,
        limit: usize,
        /// Saves reading the rows from this key on. A node of release 0.5.0 ignores it.
        until: super::AtEnd<Option<Bytes>>,
    },
    /// Reads sessions whose keys start with `prefix`, from the given key on.
    Sessions {
        prefix: Bytes,
        from: Bytes,
        limit: usize,
    },
    /// Like `Sessions`, but only those whose client identifiers contain `part`.
    Search {
        prefix: Bytes,
        from: Bytes,
        limit: usize,
        part: Arc<str>,
    },
    /// Counts the messages in a session's queue.
    QueueSize {
        session: SessionKey,
        incarnation: u64,
    },
    /// Finds long queues, and queues that are not indexed, between two keys.
    Survey {
        from: Bytes,
        until: Option<Bytes>,
    },
    /// Reads the limits of a long queue, and its size without the tail.
    LongQueue(SessionKey),
    /// Counts the messages that the end of a marked session would free.
    Evictable(SessionKey),
    Group(GroupQuery),
    /// Reads the limits of a session.
    Limits(SessionKey),
}

/// The part of a session's queue to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) session: SessionKey,
    pub(crate) incarnation: u64,
    /// Number of the first entry; 0 for the oldest one.
    pub(crate) from: u64,
    /// Read only entries below this number. Later ones may not be durable yet.
    pub(crate) before: u64,
    /// Entries below this number may have been sent by an earlier connection.
    pub(crate) sent_before: u64,
    pub(crate) limit: PageLimit,
    pub(crate) now_ms: u64,
}

/// Answers to queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Exists(bool),
    /// The session is marked, and its connection with this epoch has to end.
    Closes(u64),
    Subscriptions {
        subscriptions: Vec<Subscription>,
        /// Those of `subscriptions` whose retained messages may not all be in the queue yet.
        owed: Vec<Subscription>,
        /// Ended subscriptions that may still have routes.
        leaving: Vec<TopicFilter>,
        /// The filter after which to continue; `None` after the last page.
        last: Option<TopicFilter>,
        marks: AtEnd<Marks>,
    },
    RouteChange(Option<RouteChange>),
    Entries {
        deliveries: Vec<Delivery>,
        /// Entries whose message expired before it was sent, or whose payload was lost with damaged data.
        expired: Vec<u64>,
        next: u64,
        /// Set only for [`Query::Skipping`].
        skipped: AtEnd<Option<Box<Skipped>>>,
    },
    Shared {
        entries: Vec<Entry>,
        /// The number of entries that were looked at, if the size has ended the answer; otherwise 0.
        cut_after: AtEnd<u32>,
    },
    Publishers(Vec<ClientId>),
    Records(Vec<PublisherRecord>),
    /// A will, and the node that is sending it.
    Will(Option<(Will, Option<NodeRef>)>),
    Deadlines {
        found: Vec<(SessionKey, Due)>,
        /// The key from which to continue; `None` after the last page of the range.
        next: Option<Bytes>,
    },
    Sessions(SessionPage),
    QueueSize(QueueSize),
    Limits(SessionLimits),
    Survey(Survey),
    LongQueue(Option<listing::LongQueue>),
    Group(GroupAnswer),
}

/// The marks of the subscriptions in a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// The dormant ones, each with its mark.
    pub(crate) dormant: Vec<(TopicFilter, crate::DormantMark)>,
    /// The groups in which the session may have seats, including those that it has left.
    pub(crate) seated: Vec<TopicFilter>,
    /// Whether the routes of all the session's subscriptions are confirmed. Only the first page tells.
    pub(crate) is_routed: AtEnd<bool>,
}

/// The latest change of a session's subscriptions, confirmed or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RouteChange {
    pub(crate) incarnation: u64,
    pub(crate) changed_at: u64,
    pub(crate) epoch: u64,
}

/// A row of `inbox_deadline`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Session(SessionDeadline),
    Will { epoch: u64, deadline: WillDeadline },
    Sweep { incarnation: u64 },
    Purge { at_ms: Option<u64> },
}

pub(crate) fn answer(read: &dyn Read, query: Query) -> Result<Answer, StorageError> {
    match query {
        Query::Exists(session) => {
            let meta = read.get(META, &Prefix::new(&session).meta())?;
            Ok(Answer::Exists(meta.is_some()))
        }
        Query::Limits(session) => listing::limits(read, &session).map(Answer::Limits),
        Query::HasRows(session) => has_rows(read, &session).map(Answer::Exists),
        Query::RouteChange(session) => route_change(read, &session).map(Answer::RouteChange),
        Query::Survey { from, until } => {
            old_queues::survey(read, &from, until.as_deref()).map(Answer::Survey)
        }
        Query::Evictable(session) => listing::evictable_size(read, &session).map(Answer::QueueSize),
        Query::LongQueue(session) => listing::long_queue(read, &session).map(Answer::LongQueue),
        Query::Subscriptions {
            session,
            incarnation,
            after,
            limit,
        } => subscriptions(read, &session, incarnation, after.as_ref(), limit),
        Query::Entries(page) => entries(read, &page),
        Query::Group(query) => group::answer(read, query).map(Answer::Group),
        Query::Skipping(page) => skipping::entries(read, page),
        Query::CatchUp { page, skips } => match listing::closing_epoch(read, &page.session)? {
            Some(epoch) => Ok(Answer::Closes(epoch)),
            None if skips => skipping::entries(read, page),
            None => entries(read, &page),
        },
        Query::Shared {
            session,
            incarnation,
            limit,
            bytes_max,
        } => shared(read, &session, incarnation, limit, bytes_max),
        Query::Publishers {
            session,
            incarnation,
            after,
            limit,
        } => publishers(read, &session, incarnation, after.as_ref(), limit),
        Query::Records {
            session,
            incarnation,
            after,
        } => records(read, &session, incarnation, after),
        Query::Will { session, epoch } => will(read, &session, epoch),
        Query::Deadlines { from, limit, until } => {
            deadlines(read, from.as_deref(), until.0.as_deref(), limit)
        }
        Query::Sessions {
            prefix,
            from,
            limit,
        } => listing::sessions(read, &prefix, &from, limit, &Search::default()),
        Query::Search {
            prefix,
            from,
            limit,
            part,
        } => listing::sessions(read, &prefix, &from, limit, &Search::new(&part)),
        Query::QueueSize {
            session,
            incarnation,
        } => listing::queue_size(read, &session, incarnation).map(Answer::QueueSize),
    }
}

pub(crate) fn has_rows(read: &dyn Read, session: &SessionKey) -> Result<bool, StorageError> {
    let prefix = Prefix::new(session);
    if read.get(META, &prefix.meta())?.is_some() {
        return Ok(true);
    }
    let range = prefix.all_due_wills();
    let mut wills = read.range(DEADLINE, range.start(), range.end(), Direction::Forward);
    Ok(wills.next().transpose()?.is_some())
}

pub(super) fn readable<T>(read: Result<T, RecordError>) -> Result<T, StorageError> {
    read.map_err(unreadable)
}

pub(super) fn unreadable(error: RecordError) -> StorageError {
    StorageError::Engine(format!(
        "a stored row of a persistent session is damaged: {error}"
    ))
}
