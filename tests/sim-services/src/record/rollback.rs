//! What a rollback excuses.

use bifrust_model::Subscription;

use super::{Interest, Record};
use crate::packet::{Filter, GROUPS, Published, STATUS, filter_text};

impl Record {
    /// Any message so far may be lost, repeated or late from now on, and so may the will of any connection so far.
    pub(crate) fn excuse_the_past(&mut self) {
        for sent in self.messages.values_mut() {
            sent.is_excused = true;
            sent.outcome = None;
            sent.attempts += 1;
            sent.shares.clear();
        }
        self.orders.clear();
        self.retained = Default::default();
        self.wills.forget_connections();
    }

    /// Whether the message is from before a rollback.
    pub(super) fn is_excused(&self, message: Published) -> bool {
        (self.messages.get(&message)).is_some_and(|sent| sent.is_excused)
    }

    /// A session has exactly these subscriptions. Requests that its client will repeat stay undecided.
    pub(crate) fn take_listed(&mut self, client: u8, listed: &[Subscription]) {
        for filter in (0..=STATUS)
            .map(Filter::Topic)
            .chain((0..GROUPS).map(Filter::Group))
        {
            let is_listed = (listed.iter()).any(|it| it.filter.as_str() == filter_text(filter));
            let interest = self.interests.entry((client, filter)).or_default();
            if *interest != Interest::Unknown {
                *interest = if is_listed {
                    Interest::Held
                } else {
                    Interest::None
                };
            }
        }
        // Wills are sent before the clients return, and have matched either the old subscriptions or the new ones.
        for sent in self.messages.values_mut() {
            sent.due.remove(&client);
            sent.barred.remove(&client);
        }
    }
}
