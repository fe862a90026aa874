//! What transient sessions have to get.

use std::time::Duration;

use bifrust_sim_kv::Broken;

use super::{Outcome, Record};
use crate::packet::{FIRST_MIXED, Filter, GROUPS, Published};

/// Maximum time from the acknowledgement of a message to its arrival, unless it waits for a node that stands still.
const ARRIVES_WITHIN: Duration = Duration::from_secs(10);

impl Record {
    /// When a message was published.
    pub(crate) fn since(&self, message: Published) -> Option<Duration> {
        self.messages.get(&message).map(|sent| sent.since)
    }

    /// A message was acknowledged while it waits for a node that stands still.
    pub(crate) fn wait(&mut self, message: Published) {
        if let Some(sent) = self.messages.get_mut(&message) {
            sent.has_waited = true;
        }
    }

    /// A transient session has ended with its connection.
    pub(crate) fn end_session(&mut self, client: u8, now: Duration) -> Result<(), Broken> {
        self.interests
            .retain(|(subscriber, _), _| *subscriber != client);
        self.retained.end_session(client);
        for group in FIRST_MIXED..GROUPS {
            self.leaving(client, Filter::Group(group));
        }
        *self.ended_sessions.entry(client).or_default() += 1;
        for (message, sent) in &mut self.messages {
            let is_due = sent.due.remove(&client);
            let has_it = sent.got.remove(&client);
            let is_acknowledged = sent.outcome == Some(Outcome::Acknowledged);
            let is_late = (sent.until).is_some_and(|until| now > until + ARRIVES_WITHIN);
            if is_due && !has_it && is_acknowledged && is_late && !sent.has_waited {
                let what = format!(
                    "the session of client {client} ended at {now:.3?} and never got {message:?} of topic {}",
                    sent.topic
                );
                return Err(("acknowledged messages arrive", what));
            }
        }
        Ok(())
    }
}
