//! What operators read about sessions.

use bifrust_kv::Then;
use bifrust_model::{SessionKey, TopicFilter};
use bifrust_text::search::Search;
use bytes::Bytes;

use super::{CLIENT_BYTES_MAX, FILTER_BYTES_MAX, Inbox};
use crate::schema::Prefix;
use crate::store::{Answer, Page, Query};
use crate::{
    Delivery, InboxError, ListedSubscription, PageLimit, QueueSize, SessionLimits, SessionPage,
    SessionRef, Sessions, StoredSession, Will,
};

/// Maximum number of reads of one peek. Each passes 1,024 expired entries.
const PEEK_READS_MAX: u32 = 64;

/// Subscriptions in the order of their filters, and the filter after which the list goes on.
pub type SubscriptionPage = (Vec<ListedSubscription>, Option<TopicFilter>);

impl Inbox {
    /// Reads about `limit` persistent sessions, in the order of tenant numbers and client identifiers. Leaves out those
    /// that have expired.
    pub fn stored_sessions(
        &self,
        which: &Sessions,
        after: Option<&SessionKey>,
        limit: usize,
        done: Then<Result<SessionPage, InboxError>>,
    ) {
        self.search_sessions(which, &Search::default(), after, limit, done);
    }

    /// Like [`Self::stored_sessions`], but only those whose client identifiers match the search. The node that has the
    /// rows compares them, as soon as all nodes can do that.
    pub fn search_sessions(
        &self,
        which: &Sessions,
        search: &Search,
        after: Option<&SessionKey>,
        limit: usize,
        done: Then<Result<SessionPage, InboxError>>,
    ) {
        let prefix = match which {
            Sessions::All => Vec::new(),
            Sessions::Of(_, start) if start.len() > CLIENT_BYTES_MAX || start.contains('\0') => {
                return done(Ok(SessionPage::default()));
            }
            Sessions::Of(tenant, start) => [&tenant.key()[..], start.as_bytes()].concat(),
        };
        let from = after.map(|after| {
            let mut from = Prefix::new(after).after();
            from.truncate(2 * CLIENT_BYTES_MAX); // The engine limits keys, and no session has such a long one.
            from
        });
        let from = from.unwrap_or_default().max(prefix.clone());
        self.read_sessions(prefix.into(), from.into(), search.clone(), limit, done);
    }

    /// The client's persistent session, if it has one.
    pub fn stored_session(
        &self,
        key: &SessionKey,
        done: Then<Result<Option<StoredSession>, InboxError>>,
    ) {
        if key.client.as_str().len() > CLIENT_BYTES_MAX {
            return done(Ok(None));
        }
        let prefix = Bytes::copy_from_slice(Prefix::new(key).as_bytes());
        let read = move |page: Result<SessionPage, _>| done(page.map(|mut it| it.sessions.pop()));
        self.read_sessions(prefix.clone(), prefix, Search::default(), 1, Box::new(read));
    }

    /// Reads a page from the range that has `from`, and goes on in the next range if the page has room.
    fn read_sessions(
        &self,
        prefix: Bytes,
        from: Bytes,
        search: Search,
        limit: usize,
        done: Then<Result<SessionPage, InboxError>>,
    ) {
        let query = if search.is_empty() {
            Query::Sessions {
                prefix: prefix.clone(),
                from: from.clone(),
                limit,
            }
        } else {
            Query::Search {
                prefix: prefix.clone(),
                from: from.clone(),
                limit,
                part: search.as_str().into(),
            }
        };
        let inbox = self.clone();
        let answered = move |answer| {
            let Ok((Answer::Sessions(mut page), range_end)) = answer else {
                return done(Err(InboxError::Refused));
            };
            let now_ms = inbox.hub().clock.now_ms();
            (page.sessions).retain(|session| session.expires_ms.is_none_or(|at| at > now_ms));
            let range_end: Option<Bytes> = range_end;
            let goes_on = |end: &Bytes| page.last.is_none() && end.starts_with(&prefix);
            let Some(next) = range_end.filter(goes_on) else {
                return done(Ok(page));
            };
            let left = limit.saturating_sub(page.sessions.len());
            let joined = move |rest: Result<SessionPage, _>| {
                done(rest.map(|rest| {
                    page.sessions.extend(rest.sessions);
                    page.last = rest.last;
                    page
                }));
            };
            inbox.read_sessions(prefix, next, search, left, Box::new(joined));
        };
        (self.inner.client).query_range(&from, query, Box::new(answered));
    }

    /// Reads up to `limit` subscriptions of a session.
    pub fn stored_subscriptions(
        &self,
        session: &StoredSession,
        after: Option<TopicFilter>,
        limit: usize,
        done: Then<Result<SubscriptionPage, InboxError>>,
    ) {
        if (after.as_ref()).is_some_and(|after| after.as_str().len() > FILTER_BYTES_MAX) {
            return done(Ok((Vec::new(), None)));
        }
        let query = Query::Subscriptions {
            session: session.key.clone(),
            incarnation: session.incarnation,
            after,
            limit,
        };
        self.read(&session.key, query, done, |answer| match answer {
            Answer::Subscriptions {
                subscriptions,
                last,
                marks,
                ..
            } => Some((
                ListedSubscription::join(subscriptions, marks.0.dormant).collect(),
                last,
            )),
            _ => None,
        });
    }

    /// The age of a queue's oldest message in seconds.
    pub fn oldest_age(&self, size: &QueueSize) -> Option<u64> {
        self.hub().oldest_age(size)
    }

    /// Counts the messages in a session's queue. Of a long queue, this reads only the oldest message and the tail.
    pub fn queue_size(&self, session: &StoredSession, done: Then<Result<QueueSize, InboxError>>) {
        let query = Query::QueueSize {
            session: session.key.clone(),
            incarnation: session.incarnation,
        };
        self.read(&session.key, query, done, |answer| match answer {
            Answer::QueueSize(size) => Some(size),
            _ => None,
        });
    }

    /// Reads the limits of a session.
    pub fn limits(&self, session: &SessionKey, done: Then<Result<SessionLimits, InboxError>>) {
        self.read(
            session,
            Query::Limits(session.clone()),
            done,
            |answer| match answer {
                Answer::Limits(limits) => Some(limits),
                _ => None,
            },
        );
    }

    /// Reads the beginning of a session's queue, and changes nothing. Leaves out messages that have expired.
    pub fn peek(
        &self,
        session: &StoredSession,
        limit: PageLimit,
        done: Then<Result<Vec<Delivery>, InboxError>>,
    ) {
        let page = Page {
            session: session.key.clone(),
            incarnation: session.incarnation,
            from: 0,
            before: u64::MAX,
            sent_before: 0,
            limit,
            now_ms: self.hub().clock.now_ms(),
        };
        self.peek_from(page, PEEK_READS_MAX, done);
    }

    /// Reads on while pages have only expired entries.
    fn peek_from(&self, page: Page, reads: u32, done: Then<Result<Vec<Delivery>, InboxError>>) {
        let (inbox, key, query) = (
            self.clone(),
            page.session.clone(),
            Query::Entries(page.clone()),
        );
        let answered = move |result: Result<(Vec<Delivery>, Option<u64>), InboxError>| match result
        {
            Ok((_, Some(from))) if reads > 1 => {
                inbox.peek_from(Page { from, ..page }, reads - 1, done)
            }
            result => done(result.map(|(deliveries, _)| deliveries)),
        };
        self.read(&key, query, Box::new(answered), |answer| match answer {
            Answer::Entries {
                deliveries,
                expired,
                next,
                ..
            } => {
                let from = (deliveries.is_empty() && !expired.is_empty()).then_some(next);
                Some((deliveries, from))
            }
            _ => None,
        });
    }

    /// The will of a client's connection with this number, unless it has been sent or dropped.
    pub fn will(&self, key: &SessionKey, epoch: u64, done: Then<Result<Option<Will>, InboxError>>) {
        let query = Query::Will {
            session: key.clone(),
            epoch,
        };
        self.read(key, query, done, |answer| match answer {
            Answer::Will(found) => Some(found.map(|(will, _)| will)),
            _ => None,
        });
    }

    /// The position after the last message in the queue of a session that is connected to this node. Reads no row.
    pub fn queue_end(&self, session: &SessionRef) -> Option<u64> {
        let session_state = self
            .hub()
            .online
            .session_state(&session.key(), session.epoch)?;
        Some(session_state.durable_next)
    }

    /// The same, but the highest number while this node may not have heard of all messages.
    pub fn queue_end_at_most(&self, session: &SessionRef) -> u64 {
        let state = self
            .hub()
            .online
            .session_state(&session.key(), session.epoch);
        state
            .filter(|it| it.may_lack.is_none())
            .map_or(u64::MAX, |it| it.durable_next)
    }

    fn read<T: 'static>(
        &self,
        session: &SessionKey,
        query: Query,
        done: Then<Result<T, InboxError>>,
        take: fn(Answer) -> Option<T>,
    ) {
        let answered = move |answer: Result<Answer, _>| {
            done(answer.ok().and_then(take).ok_or(InboxError::Refused));
        };
        let key = Prefix::new(session);
        (self.inner.client).query(key.as_bytes(), query, Box::new(answered));
    }
}
