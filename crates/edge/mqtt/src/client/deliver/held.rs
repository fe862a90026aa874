//! Holds the queued messages of a persistent session's dormant subscriptions, and releases them.

use bifrust_inbox::{Delivery, InboxError, Source};
use bifrust_model::Topic;

use crate::client::subscribe::review::review_failed;
use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::scheduler::MATCH_WORK;
use crate::mailbox::Completion;
use crate::metrics::Drop;
use crate::session::scans::Scans;

impl Client<'_, Connected> {
    /// Whether a dormant subscription matches the topic, and no permitted one does.
    pub(super) fn is_dormant_topic(&mut self, topic: &Topic) -> bool {
        self.is_dormant_for(topic, Source::Published)
    }

    /// The message of a group needs a permitted shared subscription, because a join rule forbids only that one.
    fn is_dormant_for(&mut self, topic: &Topic, source: Source) -> bool {
        let Some(dormancy) = self.state.dormancy_mut() else {
            return false;
        };
        let (is_dormant, steps) = dormancy.covers(topic);
        let recheck = self.state.recheck().filter(|_| is_dormant);
        let (is_permitted, more) = recheck.map_or((false, 0), |it| match source {
            Source::Group => it.covers_as_member(topic),
            Source::Published | Source::Retained => it.covers(topic),
        });
        self.cx.work += MATCH_WORK * (steps + more) as u64;
        is_dormant && !is_permitted
    }

    /// Drops a QoS 0 message of a dormant subscription, which has no place in the queue. Returns whether it did.
    pub(super) fn drops_unqueued(&mut self, delivery: &Delivery) -> bool {
        let topic = &delivery.message.topic;
        let is_dropped = self.is_dormant_for(topic, delivery.source) && !self.state.awaits_review();
        if is_dropped {
            let why = "the message had QoS 0, and its subscription is dormant";
            self.cx
                .count_drop(&self.state.client, topic.as_str(), Drop::Withheld, why);
        }
        is_dropped
    }

    /// Stores which of the loaded entries are held. An entry that may have been sent is never held, because it must
    /// neither expire nor be dropped before its exchange is complete.
    #[cold]
    pub(super) fn correct_marks(&mut self) {
        let loaded = self.state.persistent.iter().flat_map(|it| it.loaded());
        let unsent: Vec<_> = loaded.filter(|it| !it.possibly_sent).cloned().collect();
        let wrong = unsent
            .iter()
            .filter(|it| self.is_dormant_topic(&it.message.topic) != it.is_held);
        let marks: Vec<_> = wrong.map(|it| (it.seq, !it.is_held)).collect();
        if let Some(persistent) = &mut self.state.persistent {
            persistent.start_marking(marks.clone());
            let done = self.cx.reply(self.id, Completion::Marked);
            let inbox = &self.cx.edge.services.inbox;
            inbox.hold(&persistent.session, marks, persistent.sent_before(), done);
        }
    }

    pub(crate) fn marked(&mut self, gone: Result<Vec<u64>, InboxError>) -> Result<(), Ending> {
        if let Some(persistent) = &mut self.state.persistent {
            persistent.take_marked(&gone.map_err(review_failed)?);
            self.mark_dirty();
        }
        Ok(())
    }

    /// Judges the entries again that were passed over.
    pub(crate) fn rewind(&mut self) {
        if let Some(persistent) = &mut self.state.persistent
            && let reached = persistent.next()
            && persistent.rewind()
        {
            let end = persistent.sent_before();
            self.cx.edge.services.inbox.rewind(&persistent.session, end);
            // Held retained messages must not follow newer live values.
            let scans = self
                .state
                .scans
                .get_or_insert_with(|| Box::new(Scans::new(end)));
            scans.inserted(0, end.max(reached));
        }
    }
}
