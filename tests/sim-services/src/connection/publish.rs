//! Messages from clients, and their wills, on the way to subscribers.

use std::sync::Arc;

use bifrust_dist::{KeyedPicks, Publication, PublishError, RoutingKey};
use bifrust_inbox::{Cause, InboundId, InboxError, SessionRef, Will, WillClaim};
use bifrust_kv::Then;
use bifrust_model::{Qos, Tenant};
use bifrust_retain::RetainError;
use bifrust_sim_kv::{Broken, Running, World};

use crate::brokers::{Brokers, is_transient};
use crate::packet::{Publish, ToClient};

use super::pipeline::Waiting;
use super::{message, published, reply, retained_topic};

impl Brokers {
    /// Takes a publish of a client. Those before it may still be on their way.
    pub(super) fn accept(
        &mut self,
        world: &mut World,
        running: Running,
        number: u32,
        publish: Publish,
    ) {
        let Some(connection) = self.connection(running, number) else {
            return;
        };
        let Some(session) = connection.session.clone() else {
            return;
        };
        let (client, id) = (connection.client, publish.id);
        if publish.qos == Qos::ExactlyOnce && connection.routed.contains(&id) {
            connection.unanswered.push_back((publish, Some(Ok(()))));
            return self.answer_publishes(world, running, number);
        }
        connection.unanswered.push_back((publish, None));
        connection.waiting.push_back(Waiting::new(publish));
        if publish.qos != Qos::ExactlyOnce || is_transient(client) {
            return self.prepare(running, number, publish, None);
        }
        let begun = reply(
            self,
            running,
            number,
            move |brokers, world, begun| match begun {
                Ok(InboundId {
                    is_routed: true, ..
                }) => brokers.published(world, running, number, publish, Ok(())),
                Ok(id) => {
                    brokers.prepare(running, number, publish, Some(&id));
                    Ok(())
                }
                Err(InboxError::Refused) => {
                    brokers.published(world, running, number, publish, Err(PublishError::Refused))
                }
                Err(_) => {
                    brokers.published(world, running, number, publish, Err(PublishError::Unknown))
                }
            },
        );
        if let Some(program) = self.program(running) {
            program.inbox().begin_inbound(&session, id, begun);
        }
    }

    /// Stores the retained copy, if the message has one, then routes the message.
    fn prepare(&mut self, running: Running, number: u32, publish: Publish, id: Option<&InboundId>) {
        let tenant = self.tenant.clone();
        let connection = self.connection(running, number);
        let chain = connection.and_then(|connection| connection.chain.clone());
        let Some(program) = self.program(running) else {
            return;
        };
        let keeper = program.keeper.clone();
        let stamp = keeper.clock.stamp();
        let mut message = message(stamp, publish.message, publish.topic, publish.qos);
        let begun = id.filter(|_| publish.is_repeated).map(|id| id.begun);
        if let Some(begun) = begun {
            // A repeated message must not replace a newer retained one.
            message.date_back(begun);
        }
        let mut publication = Publication {
            tenant: tenant.clone(),
            message,
            key: id.map(|id| id.key),
            chain,
        };
        let picks = id.map(|id| KeyedPicks::resume(id.picks.clone()));
        let Some(place) = publish.place else {
            return self.look_up(running, number, publish, publication, picks);
        };
        publication.message.topic = retained_topic(publish.topic, place);
        publication.message.retain = true;
        let copy = publication.message.clone();
        let stored = reply(
            self,
            running,
            number,
            move |brokers, world, stored| match stored {
                Ok(stamp) => {
                    publication.message.stamp = stamp; // The live copies have the same.
                    brokers.look_up(running, number, publish, publication, picks);
                    Ok(())
                }
                Err(RetainError::Unknown) => {
                    brokers.published(world, running, number, publish, Err(PublishError::Unknown))
                }
                Err(_) => {
                    brokers.published(world, running, number, publish, Err(PublishError::Refused))
                }
            },
        );
        if begun.is_some() {
            let stamp = copy.stamp;
            let stored = move |result: Result<_, _>| stored(result.map(|_| stamp));
            keeper.retain.store(&tenant, &copy, Box::new(stored));
        } else {
            keeper.keep(&tenant, &copy, stored);
        }
    }

    /// A publish has an outcome.
    pub(super) fn published(
        &mut self,
        world: &mut World,
        running: Running,
        number: u32,
        publish: Publish,
        done: Result<(), PublishError>,
    ) -> Result<(), Broken> {
        if done == Err(PublishError::Refused) {
            self.record.refuse_attempt(publish.message);
        }
        let Some(connection) = self.connection(running, number) else {
            return Ok(());
        };
        let id = publish.id;
        if done.is_ok() && publish.qos == Qos::ExactlyOnce {
            connection.routed.insert(id);
        }
        let mut unanswered = connection.unanswered.iter_mut();
        if let Some((_, outcome)) = unanswered.find(|(one, _)| one.message == publish.message) {
            *outcome = Some(done);
        }
        let is_told =
            done.is_ok() || (done == Err(PublishError::Refused) && publish.qos == Qos::AtLeastOnce);
        connection.is_paused |= !is_told;
        if !is_told && !is_transient(connection.client) {
            // The client repeats it, and those behind it.
            for (one, outcome) in &mut connection.unanswered {
                let mut waiting = connection.waiting.iter();
                let at = waiting.position(|waiting| waiting.publish.message == one.message);
                if let Some(at) = at.filter(|_| one.message > publish.message) {
                    connection.waiting.remove(at);
                    *outcome = Some(Err(PublishError::Unknown));
                }
            }
        }
        // If it has failed, it does not hold up the others.
        (connection.waiting).retain(|one| one.publish.message != publish.message);
        self.answer_publishes(world, running, number);
        self.advance(running, number);
        self.leave_if_done(running, number);
        Ok(())
    }

    /// Sends acknowledgements in the order in which the publishes arrived.
    fn answer_publishes(&mut self, world: &mut World, running: Running, number: u32) {
        while let Some(connection) = self.connection(running, number)
            && let Some((publish, Some(done))) = connection.unanswered.front().copied()
        {
            connection.unanswered.pop_front();
            let (client, id) = (connection.client, publish.id);
            let packet = match done {
                Ok(()) if publish.qos == Qos::ExactlyOnce => ToClient::Pubrec(id),
                Ok(()) => ToClient::Puback(id),
                // An identifier in use would have to be released first.
                Err(PublishError::Refused) if publish.qos == Qos::AtLeastOnce => {
                    ToClient::Refused(id)
                }
                Err(_) => {
                    self.close(world, running, number, Cause::Lost);
                    continue;
                }
            };
            self.send_packet(world, client, number, packet);
        }
    }

    pub(super) fn release(
        &mut self,
        world: &mut World,
        running: Running,
        number: u32,
        session: &SessionRef,
        id: u16,
    ) {
        if let Some(connection) = self.connection(running, number)
            && is_transient(connection.client)
        {
            connection.routed.remove(&id);
            let client = connection.client;
            return self.send_packet(world, client, number, ToClient::Pubcomp(id));
        }
        let done = reply(
            self,
            running,
            number,
            move |brokers, world, done: Result<(), _>| {
                let Some(connection) = brokers.connection(running, number) else {
                    return Ok(());
                };
                let client = connection.client;
                if done.is_ok() {
                    connection.routed.remove(&id);
                    brokers.send_packet(world, client, number, ToClient::Pubcomp(id));
                } else {
                    brokers.close(world, running, number, Cause::Lost);
                }
                Ok(())
            },
        );
        if let Some(program) = self.program(running) {
            program.inbox().release_inbound(session, id, done);
        }
    }

    /// Publishes a will that a node has claimed.
    pub(crate) fn send_will(
        &mut self,
        world: &mut World,
        running: Running,
        (tenant, will, key): (Arc<Tenant>, Will, RoutingKey),
        claim: WillClaim,
        done: Then<bool>,
    ) -> Result<(), Broken> {
        let message = published(&will.message);
        world.report(format!("node {} sends the will {message:?}", running.node));
        let earlier = (self.record).send_will(message, running, key, world.now())?;
        if let Some(earlier) = earlier.filter(|earlier| world.is_running(*earlier)) {
            let what = format!("{message:?} is sent by {earlier:?} and by {running:?}");
            return Err(("a will is sent by one node", what));
        }
        self.count(|tally| tally.wills += 1);
        if let Some(program) = self.program(running) {
            let publication = Publication {
                tenant,
                message: will.message,
                key: Some(key),
                chain: None,
            };
            let dist = program.dist.clone();
            claim.confirm(Box::new(move |is_valid| {
                if !is_valid {
                    return done(false);
                }
                let sent = Box::new(move |sent: Result<(), _>| done(sent.is_ok()));
                dist.publish(Arc::new(publication), sent);
            }));
        }
        Ok(())
    }
}
