//! Looks up the receivers of several publishes at the same time, and sends these in the order in which they arrived: a
//! stand-in for `connection/publish/pipeline.rs` and `picks.rs` of `edge/mqtt`.

use std::sync::Arc;

use bifrust_dist::{KeyedPicks, MatchError, Matched, Publication, PublishError, share_done};
use bifrust_inbox::InboxError;
use bifrust_sim_kv::{Broken, Running, World};

use crate::brokers::Brokers;
use crate::packet::{Publish, Published};

use super::reply;

/// A publish that was not sent to its receivers yet.
pub(super) struct Waiting {
    pub(super) publish: Publish,
    /// The message, once its identifier and its retained copy are stored.
    publication: Option<Publication>,
    /// The members of groups that get a QoS 2 publish of a persistent session. They are stored before it is sent, so that
    /// a repetition goes to the same ones.
    picks: Option<KeyedPicks>,
    matched: Option<Arc<Matched>>,
    /// Whether the receivers were looked up a second time. That result is used even if it is outdated.
    is_rematched: bool,
}

impl Waiting {
    pub(super) fn new(publish: Publish) -> Self {
        Self {
            publish,
            publication: None,
            picks: None,
            matched: None,
            is_rematched: false,
        }
    }
}

impl Brokers {
    fn waiting(
        &mut self,
        running: Running,
        number: u32,
        message: Published,
    ) -> Option<&mut Waiting> {
        let mut waiting = self.connection(running, number)?.waiting.iter_mut();
        waiting.find(|one| one.publish.message == message)
    }

    /// Looks up the receivers of a publish that needs nothing else.
    pub(super) fn look_up(
        &mut self,
        running: Running,
        number: u32,
        publish: Publish,
        publication: Publication,
        picks: Option<KeyedPicks>,
    ) {
        if let Some(waiting) = self.waiting(running, number, publish.message) {
            waiting.publication = Some(publication);
            waiting.picks = picks;
            self.find_receivers(running, number, publish.message);
        }
    }

    fn find_receivers(&mut self, running: Running, number: u32, of: Published) {
        let tenant = self.tenant.number;
        let waiting = self.waiting(running, number, of);
        let publication = waiting.and_then(|waiting| waiting.publication.as_ref());
        let Some(message) = publication.map(|publication| &publication.message) else {
            return;
        };
        let (topic, qos) = (message.topic.clone(), message.qos);
        let found = reply(self, running, number, move |brokers, world, found| {
            brokers.found(world, running, number, of, found)
        });
        let Some(program) = self.program(running) else {
            return;
        };
        let may_match = program.dist.may_match(qos);
        match may_match.then(|| program.dist.matched(tenant, topic.as_str())) {
            Some(Some(matched)) => found(Ok(matched)),
            _ => program.dist.match_topic(tenant, &topic, found),
        }
    }

    fn found(
        &mut self,
        world: &mut World,
        running: Running,
        number: u32,
        of: Published,
        found: Result<Arc<Matched>, MatchError>,
    ) -> Result<(), Broken> {
        let Some(waiting) = self.waiting(running, number, of) else {
            return Ok(());
        };
        let matched = match found {
            Ok(matched) => matched,
            Err(error) => {
                let publish = waiting.publish;
                let error = if error == MatchError::NoLeader {
                    PublishError::Unknown
                } else {
                    error.into()
                };
                return self.published(world, running, number, publish, Err(error));
            }
        };
        let (Some(picks), Some(publication)) = (&mut waiting.picks, &waiting.publication) else {
            waiting.matched = Some(matched);
            self.advance(running, number);
            return Ok(());
        };
        let message = &publication.message;
        let (publisher, seed) = (&message.publisher, message.stamp.0);
        let is_new = picks.extend(&matched, publisher, seed, usize::MAX);
        let Some(key) = publication.key.filter(|_| is_new) else {
            waiting.matched = Some(matched);
            self.advance(running, number);
            return Ok(());
        };
        let picks = picks.stored().to_vec();
        let stored = reply(
            self,
            running,
            number,
            move |brokers, world, stored: Result<(), InboxError>| {
                let Some(waiting) = brokers.waiting(running, number, of) else {
                    return Ok(());
                };
                let publish = waiting.publish;
                if stored.is_err() {
                    let unknown = Err(PublishError::Unknown);
                    return brokers.published(world, running, number, publish, unknown);
                }
                waiting.matched = Some(matched);
                brokers.advance(running, number);
                Ok(())
            },
        );
        let connection = self.connection(running, number);
        let session = connection.and_then(|connection| connection.session.clone());
        if let (Some(program), Some(session)) = (self.program(running), session) {
            program.inbox().store_picks(&session, key, &picks, stored);
        }
        Ok(())
    }

    /// Sends the first publishes whose receivers are known.
    pub(super) fn advance(&mut self, running: Running, number: u32) {
        while let Some(connection) = self.connection(running, number)
            && let Some(first) = connection.waiting.front_mut()
            && let Some(matched) = &first.matched
        {
            // Routes may have changed while it waited for earlier ones.
            if matched.is_stale() && !std::mem::replace(&mut first.is_rematched, true) {
                first.matched = None;
                let of = first.publish.message;
                return self.find_receivers(running, number, of);
            }
            if let Some(waiting) = connection.waiting.pop_front() {
                self.send(running, number, waiting);
            }
        }
    }

    fn send(&mut self, running: Running, number: u32, waiting: Waiting) {
        let Waiting {
            publish,
            publication: Some(publication),
            picks,
            matched: Some(matched),
            ..
        } = waiting
        else {
            return;
        };
        // Once the retained copy is stored, the message cannot be refused any more.
        let is_stored = publication.message.retain;
        let done = reply(
            self,
            running,
            number,
            move |brokers, world, done: Result<(), _>| {
                let done = done.map_err(|error| {
                    if is_stored {
                        PublishError::Unknown
                    } else {
                        error
                    }
                });
                brokers.published(world, running, number, publish, done)
            },
        );
        let Some(program) = self.program(running) else {
            return;
        };
        let publication = Arc::new(publication);
        let Some((matched, picks)) = picks.as_ref().and_then(KeyedPicks::targets) else {
            return program.dist.send(&publication, &matched, done);
        };
        let mut dones = share_done(done, 2);
        if let Some(done) = dones.pop() {
            (program.dist.durable()).deliver(&publication, matched, picks, done);
        }
        if let Some(done) = dones.pop() {
            let matched = matched.clone();
            // Messages before it may not have left yet.
            program.outbox.push(0, move |brokers, world| {
                brokers.deliver_live(world, running, &publication, &matched.live, done)
            });
        }
    }
}
