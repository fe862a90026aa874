//! Publishes the messages that a target refuses to a topic of the source, where a session keeps them.

pub(crate) mod letter;

use std::rc::Rc;

use self::letter::{Letters, TEXT_CHARS_MAX, plain};
use crate::link::{BATCH_MAX, Link, Outcome, Outgoing};
use crate::message::Message;
use crate::status::{Fate, Health, Notice};

pub(crate) struct DeadLetters {
    pub(crate) link: Rc<Link>,
    pub(crate) letters: Letters,
    /// Whether a dead letter without a subscriber may be lost.
    pub(crate) may_discard: bool,
    pub(crate) health: Health,
}

impl DeadLetters {
    /// Publishes up to [`BATCH_MAX`] messages with their reasons. Returns the fate of each, or why the route must not
    /// acknowledge it yet.
    pub(crate) async fn send(&self, refused: &[(&Message, &str)]) -> Vec<Result<Fate, String>> {
        let letters = refused
            .iter()
            .map(|(message, why)| self.letters.whole(message, why));
        let outcomes = self.link.publish(letters.collect()).await;
        let mut results = Vec::with_capacity(refused.len());
        for ((message, why), mut outcome) in refused.iter().zip(outcomes) {
            // The source may dislike what the target disliked, or the letter may be too large.
            if outcome.refusal().is_some() {
                outcome = self
                    .publish(self.letters.plain_parts(message, why, usize::MAX))
                    .await;
            }
            if let Outcome::TooLarge(max) = outcome {
                outcome = self
                    .publish(self.letters.plain_parts(message, why, max))
                    .await;
            }
            results.push(self.fate(message, why, &outcome));
        }
        results
    }

    fn fate(&self, message: &Message, why: &str, outcome: &Outcome) -> Result<Fate, String> {
        let (topic, is_received) = (&self.letters.topic, *outcome != Outcome::NoSubscribers);
        let why = plain(why, TEXT_CHARS_MAX);
        if let Some(refusal) = outcome.refusal() {
            return Err(format!(
                "a dead letter cannot be published to {topic}, so the route waits: {refusal}. The message was refused: {why}"
            ));
        }
        if !is_received && !self.may_discard {
            return Err(format!(
                "no session keeps the dead letters of {topic}, so the route waits; run `bifrust-connect sessions`, or set \
                 dead_letters = \"discard\". The message was refused: {why}"
            ));
        }
        self.health.notice(Notice::DeadLetter {
            topic: plain(&message.topic, TEXT_CHARS_MAX),
            why,
            is_received,
        });
        Ok(if is_received {
            Fate::DeadLetter
        } else {
            Fate::DeadLetterUnreceived
        })
    }

    /// The outcome of the first part that is refused or has no subscriber, or of the last one.
    async fn publish(&self, parts: Vec<Outgoing>) -> Outcome {
        for parts in parts.chunks(BATCH_MAX) {
            let mut outcomes = self.link.publish(parts.to_vec()).await.into_iter();
            if let Some(outcome) = outcomes.find(|it| *it != Outcome::Accepted) {
                return outcome;
            }
        }
        Outcome::Accepted
    }
}
