//! What operators read and change.

use bifrust_text::search::Search;

use super::*;
use crate::{EndedSessions, PendingWills, Sessions, StoredSession};

impl Bed {
    /// Leaves a session without a connection, with a will that waits.
    fn leave_stored(&self, client: &str) -> StoredSession {
        let open = self.open(client);
        let will = will(&open, 500);
        let (session, _) = self.attach(Open { will, ..open });
        self.detach(&session, Cause::Lost, None);
        self.stored(&session.key()).unwrap()
    }

    fn stored(&self, key: &SessionKey) -> Option<StoredSession> {
        wait(|done| self.inbox.stored_session(key, done)).unwrap()
    }

    fn end_idle(&self, seconds: u64, wills: PendingWills) -> EndedSessions {
        let (tenant, idle) = (self.tenant.number, Duration::from_secs(seconds));
        wait(|done| self.inbox.end_idle_sessions(tenant, idle, wills, done)).unwrap()
    }
}

#[test]
fn sessions_are_listed_in_pages() {
    let bed = Bed::new();
    for client in ["b", "ab", "a", "a\u{1}", "c"] {
        bed.leave_stored(client);
    }
    let list = |which: Sessions| {
        let (mut clients, mut after) = (Vec::new(), None);
        loop {
            let page = wait(|done| bed.inbox.stored_sessions(&which, after.as_ref(), 2, done));
            let page = page.unwrap();
            clients.extend(page.sessions.iter().map(|it| it.key.client.to_string()));
            after = page.last;
            if after.is_none() {
                return clients;
            }
        }
    };
    let of = |tenant, start: &str| Sessions::Of(TenantNumber(tenant), start.to_owned());
    assert_eq!(list(Sessions::All), ["a", "a\u{1}", "ab", "b", "c"]);
    assert_eq!(list(of(3, "a")), ["a", "a\u{1}", "ab"]);
    assert!(list(of(3, "a\0")).is_empty() && list(of(2, "")).is_empty());
}

#[test]
fn a_search_skips_the_sessions_that_do_not_match() {
    let bed = Bed::new();
    for client in ["a", "b", "c", "d-Pump-1", "e", "f-pump-2"] {
        bed.leave_stored(client);
    }
    let search = Search::new("PUMP");
    let page = wait(|done| (bed.inbox).search_sessions(&Sessions::All, &search, None, 3, done));
    let page = page.unwrap();
    let clients = page.sessions.iter().map(|it| it.key.client.as_str());
    assert_eq!(clients.collect::<Vec<_>>(), ["d-Pump-1", "f-pump-2"]);
    assert_eq!(page.last, None, "only matches count against the limit");
}

#[test]
fn a_stored_session_is_changed_only_while_its_client_stays_away() {
    let bed = Bed::new();
    let stored = bed.leave_stored("a");
    let subscribe = |session| {
        let filter = filters(&["t"]).remove(0);
        let options = options(1);
        let new = vec![Subscription { filter, options }];
        wait(|done| bed.inbox.subscribe_stored(session, new, 10, done))
    };
    assert_eq!(subscribe(&stored), Ok(vec![Subscribed::New]));
    assert_eq!(bed.routes.stand().len(), 1);
    let to = target("a", stored.incarnation, &[options(1)]);
    bed.publish(message("m", 1), vec![to]);
    let size = wait(|done| bed.inbox.queue_size(&stored, done)).unwrap();
    assert_eq!(size.messages, 1);
    let expected = StoredSession {
        queued: 1,
        ..stored.clone()
    };
    assert_eq!(bed.stored(&stored.key), Some(expected), "the same expiry");
    let will = wait(|done| bed.inbox.will(&stored.key, stored.epoch, done));
    assert!(will.unwrap().is_some(), "the will still waits");

    let (_, opened) = bed.attach(bed.open("a"));
    assert_eq!((opened.subscriptions.len(), opened.owed.len()), (1, 1));
    let connected = bed.stored(&stored.key).unwrap();
    for session in [&stored, &connected] {
        assert_eq!(subscribe(session), Err(InboxError::Fenced));
        let removed = wait(|done| bed.inbox.unsubscribe_stored(session, filters(&["t"]), done));
        assert_eq!(removed, Err(InboxError::Fenced));
        let ended = wait(|done| bed.inbox.end_stored(session, done));
        assert_eq!(ended, Err(InboxError::Fenced));
    }
}

#[test]
fn idle_sessions_end_and_their_wills_are_sent_or_discarded() {
    let bed = Bed::new();
    bed.attach(bed.open("connected"));
    let counts = |ended| EndedSessions {
        ended,
        connected: 1,
    };
    let stored = bed.leave_stored("discarded");
    assert_eq!(bed.end_idle(900, PendingWills::Send), counts(0));
    assert_eq!(bed.end_idle(0, PendingWills::Discard), counts(1));
    assert_eq!(bed.stored(&stored.key), None);
    let will = wait(|done| bed.inbox.will(&stored.key, stored.epoch, done));
    assert_eq!(will, Ok(None));

    bed.leave_stored("sent");
    assert_eq!(bed.end_idle(0, PendingWills::Send), counts(1));
    let (sent, ..) = bed.wills.recv_timeout(Duration::from_secs(60)).unwrap();
    assert_eq!(sent.client.client.as_str(), "sent");
}
