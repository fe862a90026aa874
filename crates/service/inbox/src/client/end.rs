//! Ends sessions without a connection, at an operator's request.

use std::sync::Arc;
use std::time::Duration;

use bifrust_kv::Then;
use bifrust_model::{SessionKey, TenantNumber};
use bytes::Bytes;

use super::Inbox;
use crate::gather::{Start, gather};
use crate::store::{Answer, AtEnd, Command, Due, End, Query, WillSent};
use crate::{EndedSessions, InboxError, PendingWills, SessionPage, Sessions, StoredSession};

/// Sessions or deadlines read per page.
const PAGE: usize = 512;

impl Inbox {
    /// Ends a session durably; its will becomes due. Its routes and messages are removed afterwards. Fails with
    /// [`InboxError::Fenced`] if the session has a connection, has had one since it was read, or has ended.
    pub fn end_stored(&self, session: &StoredSession, done: Then<Result<(), InboxError>>) {
        let command = Command::End(End {
            session: session.key.clone(),
            epoch: session.epoch,
            stamp: self.hub().clock.stamp(),
        });
        self.expect_done(&session.key, command, done);
    }

    /// Ends all sessions of a tenant that have had no connection for at least `idle`. A session that never expires does
    /// not know for how long, so it ends only if `idle` is zero. After an error, some sessions may have ended; the call
    /// can be repeated.
    pub fn end_idle_sessions(
        &self,
        tenant: TenantNumber,
        idle: Duration,
        wills: PendingWills,
        done: Then<Result<EndedSessions, InboxError>>,
    ) {
        let idle_ms = u64::try_from(idle.as_millis()).unwrap_or(u64::MAX);
        let now_ms = self.hub().clock.now_ms();
        let ending = Ending {
            inbox: self.clone(),
            which: Sessions::Of(tenant, String::new()),
            idle_since_ms: (!idle.is_zero()).then(|| now_ms.saturating_sub(idle_ms)),
            is_chosen: Box::new(|_| true),
            counts: EndedSessions::default(),
            done,
        };
        match wills {
            PendingWills::Send => ending.read_sessions(None),
            PendingWills::Discard => ending.discard_wills(tenant, tenant.key().to_vec().into()),
        }
    }

    /// Ends the sessions without a connection that `is_chosen` selects, however long they have been idle.
    pub fn end_chosen_sessions(
        &self,
        which: Sessions,
        is_chosen: Box<dyn Fn(&StoredSession) -> bool + Send>,
        done: Then<Result<EndedSessions, InboxError>>,
    ) {
        let ending = Ending {
            inbox: self.clone(),
            which,
            idle_since_ms: None,
            is_chosen,
            counts: EndedSessions::default(),
            done,
        };
        ending.read_sessions(None);
    }
}

/// The progress of [`Inbox::end_idle_sessions`].
struct Ending {
    inbox: Inbox,
    which: Sessions,
    /// Sessions end if their connection had ended at this time. `None`: all without a connection end.
    idle_since_ms: Option<u64>,
    is_chosen: Box<dyn Fn(&StoredSession) -> bool + Send>,
    counts: EndedSessions,
    done: Then<Result<EndedSessions, InboxError>>,
}

impl Ending {
    /// Deletes the tenant's wills from this key on, then ends the sessions.
    fn discard_wills(self, tenant: TenantNumber, from: Bytes) {
        let client = self.inbox.inner.client.clone();
        let query = Query::Deadlines {
            from: Some(from.clone()),
            limit: PAGE,
            until: AtEnd(Some(TenantNumber(tenant.0 + 1).key().to_vec().into())),
        };
        let answered = move |answer| {
            let Ok((Answer::Deadlines { found, next }, range_end)) = answer else {
                return (self.done)(Err(InboxError::Refused));
            };
            let next = (next.or(range_end)).filter(|key| key.starts_with(&tenant.key()));
            let wills = found.into_iter().filter_map(|(session, due)| match due {
                Due::Will { epoch, .. } if session.tenant == tenant => Some((session, epoch)),
                _ => None,
            });
            let wills = wills.collect();
            let inbox = self.inbox.clone();
            let discard: Start<(SessionKey, u64), _> = Arc::new(move |(key, epoch), done| {
                let session = key.clone();
                inbox.hub().presence.will_gone(&key, epoch);
                inbox.expect_done(&key, Command::WillSent(WillSent { session, epoch }), done);
            });
            let discarded = move |results: Vec<Result<(), InboxError>>| match (
                results.into_iter().find_map(Result::err),
                next,
            ) {
                (Some(error), _) => (self.done)(Err(error)),
                (None, Some(next)) => self.discard_wills(tenant, next),
                (None, None) => self.read_sessions(None),
            };
            gather(wills, discard, Box::new(discarded));
        };
        client.query_range(&from, query, Box::new(answered));
    }

    fn read_sessions(self, after: Option<&SessionKey>) {
        let (inbox, which) = (self.inbox.clone(), self.which.clone());
        let read = move |page| match page {
            Ok(page) => self.end_page(page),
            Err(error) => (self.done)(Err(error)),
        };
        inbox.stored_sessions(&which, after, PAGE, Box::new(read));
    }

    fn end_page(mut self, SessionPage { mut sessions, last }: SessionPage) {
        sessions.retain(&self.is_chosen);
        let connected = sessions.extract_if(.., |session| session.owner.is_some());
        self.counts.connected += connected.count() as u64;
        if let Some(since_ms) = self.idle_since_ms {
            sessions.retain(|session| session.disconnected_ms().is_some_and(|at| at <= since_ms));
        }
        let inbox = self.inbox.clone();
        let end: Start<StoredSession, _> =
            Arc::new(move |session, done| inbox.end_stored(&session, done));
        let ended = move |results: Vec<Result<(), InboxError>>| {
            for result in results {
                match result {
                    Ok(()) => self.counts.ended += 1,
                    // Its client has just returned. Or it has just expired, and is absent from the next call.
                    Err(InboxError::Fenced) => self.counts.connected += 1,
                    Err(error) => return (self.done)(Err(error)),
                }
            }
            match last {
                Some(last) => self.read_sessions(Some(&last)),
                None => (self.done)(Ok(self.counts)),
            }
        };
        gather(sessions, end, Box::new(ended));
    }
}
