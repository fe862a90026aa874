//! What a persistent session loses when an operator ends it.

use super::{Interest, Record};

impl Record {
    /// From now on, the session may have ended with its subscriptions and its queue, and its delayed will may be due.
    pub(crate) fn ending_stored(&mut self, client: u8) {
        for ((subscriber, _), interest) in &mut self.interests {
            if *subscriber == client && *interest == Interest::Held {
                *interest = Interest::Unknown;
            }
        }
        for sent in self.messages.values_mut() {
            sent.due.remove(&client);
            sent.got.remove(&client);
        }
        *self.ended_sessions.entry(client).or_default() += 1;
        self.retained.end_session(client);
        self.wills.end_delays(client);
    }

    /// The session has ended: no later message matches its subscriptions.
    pub(crate) fn ended_stored(&mut self, client: u8) {
        self.interests
            .retain(|(subscriber, _), _| *subscriber != client);
    }
}
