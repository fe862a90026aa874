//! Frees the quota and the disk space of expired messages, on the node that leads their range.

use bifrust_kv::Then;
use bifrust_model::SessionKey;

use super::{Hub, Outcome, Task, Tasks};
use crate::store::{Command, Purge, Reply};

/// Milliseconds between an expiry and its purge, so that one command deletes many messages. A full queue does not wait.
const DELAY_MS: u64 = 30_000;

impl Hub {
    /// Nothing may expire before this node has the cluster's time.
    pub(crate) fn expiry_time_ms(&self) -> u64 {
        if self.clock.is_settled() {
            self.clock.now_ms()
        } else {
            0
        }
    }

    pub(super) fn plan_purge(&self, session: SessionKey, expires_ms: u64) {
        let at_ms = expires_ms.max(self.clock.now_ms()).saturating_add(DELAY_MS);
        self.timer.add(at_ms, Task::Purge { session });
    }
}

impl Tasks {
    pub(super) fn purge(&self, session: SessionKey, done: Then<Outcome>) {
        let command = Command::Purge(Purge {
            session: session.clone(),
            now_ms: self.hub.expiry_time_ms(),
        });
        let (tasks, lane) = (self.clone(), session.clone());
        let purged = move |result| match result {
            Ok(Reply::Swept { more: true }) => tasks.purge(session, done),
            Ok(_) => done(Outcome::Done),
            Err(_) => done(Outcome::Failed),
        };
        self.execute(&lane, command, Box::new(purged));
    }
}
