//! Ends the connections of marked sessions, and remembers a few of these sessions for the health of the cluster.

use bifrust_kv::Then;
use bifrust_model::SessionKey;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{Hub, Outcome, Task, Tasks};
use crate::Push;
use crate::schema::Prefix;
use crate::store::{Answer, Query};

/// Maximum number of marked sessions that a node names.
const NAMED_MAX: usize = 5;

/// Milliseconds between two questions whether a named session still has its mark.
const CHECK_EVERY_MS: u64 = 5_000;

/// Each entry has one [`Task::CheckMark`], which removes it.
#[derive(Default)]
pub(crate) struct MarkedSessions(Mutex<Vec<SessionKey>>);

impl MarkedSessions {
    pub(crate) fn sessions(&self) -> Vec<SessionKey> {
        self.0.lock().clone()
    }
}

impl Hub {
    /// Whether all nodes know marks.
    pub(crate) fn marks_losses(&self) -> bool {
        self.tenants.cluster_version() >= bifrust_versions::LOSS_MARKS
    }

    /// Handles [`Effect::Marked`](crate::store::Effect::Marked).
    pub(super) fn note_marked(&self, session: SessionKey, is_first: bool, is_full: bool) {
        self.reporting.metrics.marked.add(is_first.into());
        let mut named = self.marked.0.lock();
        if is_full && named.len() < NAMED_MAX && !named.contains(&session) {
            named.push(session.clone());
            drop(named);
            self.check_mark_later(session);
        }
    }

    fn check_mark_later(&self, session: SessionKey) {
        let at_ms = self.clock.now_ms() + CHECK_EVERY_MS;
        self.timer.add(at_ms, Task::CheckMark { session });
    }

    /// Tells a connection on this node that it has to end.
    pub(crate) fn close_marked(&self, session: &SessionKey, epoch: u64) {
        if let Some(to) = self.online.demand_close(session, epoch) {
            self.push(vec![Push {
                to,
                epoch,
                deliveries: Vec::new(),
            }]);
        }
    }
}

impl Tasks {
    pub(super) fn check_mark(&self, session: SessionKey, done: Then<Outcome>) {
        let key = Bytes::copy_from_slice(Prefix::new(&session).as_bytes());
        let query = Query::Sessions {
            prefix: key.clone(),
            from: key.clone(),
            limit: 1,
        };
        let (hub, is_led) = (self.hub.clone(), self.hub.led.contains(&key));
        let answered = move |answer| {
            // First, because the schedule drops a task that is still running.
            done(Outcome::Done);
            let is_cleared = matches!(answer, Ok(Answer::Sessions(page)) if page.sessions.iter().all(|it| it.marked_ms.is_none()));
            if is_cleared || !is_led {
                hub.marked.0.lock().retain(|it| *it != session);
            } else {
                hub.check_mark_later(session);
            }
        };
        self.client.query(&key, query, Box::new(answered));
    }
}
