//! What the services of a process call, and what delivers messages to its sessions.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bifrust_dist::{Deliverer, Matched, Pick, Publication, PublishError, RoutingKey};
use bifrust_inbox::{Cause, Delivery, Inbox, Owner, Will, WillClaim, WillSender};
use bifrust_kv::Then;
use bifrust_model::{NodeRef, SessionKey, Tenant, TenantNumber};
use bifrust_session_dict::{Claims, ConnectionRef, Connections, Question, Surroundings};
use bifrust_sim_kv::Running;
use bytes::Bytes;

use crate::brokers::{By, Outbox};
use crate::links::Message;
use crate::neighbours::Neighbours;
use crate::program::node_ref;

/// What the services of a process call.
pub(super) struct Ends {
    pub(super) running: Running,
    pub(super) zero: Instant,
    pub(super) outbox: Outbox,
    pub(super) neighbours: Arc<Mutex<Neighbours>>,
    pub(super) claims: Claims,
}

impl Ends {
    pub(super) fn tell(&self, to: NodeRef, message: Message) {
        let running = self.running;
        self.outbox.push(0, move |brokers, world| {
            brokers.tell(world, running, to, message);
            Ok(())
        });
    }

    pub(super) fn tell_all(&self, message: &Message) {
        let neighbours = self
            .neighbours
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let others = neighbours.known();
        drop(neighbours);
        for other in others {
            self.tell(other, message.clone());
        }
    }
}

impl bifrust_dist::OtherNodes for Ends {
    fn send(&self, to: NodeRef, message: Bytes) {
        self.tell(to, Message::Routes(message));
    }

    fn tell_all(&self, members: Bytes) {
        Self::tell_all(self, &Message::Members(members));
    }

    fn is_up(&self, node: &NodeRef) -> bool {
        let neighbours = self.neighbours.lock();
        neighbours
            .unwrap_or_else(PoisonError::into_inner)
            .is_up(*node)
    }
}

impl bifrust_inbox::OtherNodes for Ends {
    fn push(&self, to: NodeRef, _: TenantNumber, frame: Bytes, _: u32) {
        self.tell(to, Message::Pushes(frame));
    }

    fn settle_wills(&self) -> bool {
        true
    }

    fn lead(&self) {
        let running = self.running;
        self.outbox.push(0, move |brokers, _| {
            if let Some(program) = brokers.program(running) {
                program.lead_sessions();
            }
            Ok(())
        });
    }

    fn is_live(&self, node: NodeRef) -> bool {
        let neighbours = self.neighbours.lock();
        neighbours
            .unwrap_or_else(PoisonError::into_inner)
            .is_live(node)
    }

    fn away(&self) -> Vec<(NodeRef, u64)> {
        let neighbours = self.neighbours.lock();
        neighbours.unwrap_or_else(PoisonError::into_inner).away()
    }
}

impl Connections for Ends {
    fn kick(&self, key: &SessionKey, connection: ConnectionRef) -> bool {
        if connection.node != node_ref(self.running) {
            return self.tell_owner("kicks", Message::Kick, key, connection);
        }
        self.claims.kick_here(key, connection);
        true
    }

    fn check(&self, key: &SessionKey, connection: ConnectionRef) -> bool {
        if connection.node != node_ref(self.running) {
            return self.tell_owner("checks", Message::Check, key, connection);
        }
        self.claims.check_here(key, connection);
        true
    }
}

impl Ends {
    /// Sends a message about a connection to its node. Returns false if that node has ended.
    fn tell_owner(
        &self,
        verb: &'static str,
        message: fn(Bytes) -> Message,
        key: &SessionKey,
        connection: ConnectionRef,
    ) -> bool {
        if !bifrust_inbox::OtherNodes::is_live(self, connection.node) {
            return false;
        }
        let question = Question::Release {
            key: key.clone(),
            connection,
        };
        let (running, subject) = (self.running, connection.generation.into());
        self.outbox.push(subject, move |brokers, world| {
            world.report(format!("node {} {verb} {connection:?}", running.node));
            brokers.tell(world, running, connection.node, message(question.encode()));
            Ok(())
        });
        true
    }
}

impl Surroundings for Ends {
    fn now(&self) -> Instant {
        let neighbours = self.neighbours.lock();
        let now = neighbours.unwrap_or_else(PoisonError::into_inner).now();
        self.zero + now
    }

    fn after(&self, pause: Duration, then: Box<dyn FnOnce() + Send>) {
        let running = self.running;
        self.outbox.push(0, move |brokers, world| {
            brokers.after(world, pause, By::Process(running), move |_, _| {
                then();
                Ok(())
            });
            Ok(())
        });
    }

    fn ask_leader(&self, key: &SessionKey, question: Bytes, done: Then<Option<Bytes>>) {
        let (running, key) = (self.running, key.clone());
        let subject = key.client.as_str().bytes().map(u64::from).sum();
        self.outbox.push(subject, move |brokers, _| {
            if let Some(program) = brokers.program(running) {
                program.inbox().ask_leader(&key, question, done);
            }
            Ok(())
        });
    }

    fn kick(&self, _: &SessionKey, connection: ConnectionRef) {
        let running = self.running;
        self.outbox
            .push(connection.generation.into(), move |brokers, world| {
                brokers.close(world, running, connection.generation, Cause::TakenOver);
                Ok(())
            });
    }
}

impl Owner for Ends {
    fn push(&self, to: ConnectionRef, epoch: u64, deliveries: Vec<Delivery>) {
        let running = self.running;
        self.outbox
            .push(to.generation.into(), move |brokers, world| {
                brokers.pushed(world, running, to.generation, epoch, deliveries)
            });
    }
}

impl WillSender for Ends {
    fn send(
        &self,
        tenant: Arc<Tenant>,
        will: Will,
        key: RoutingKey,
        claim: WillClaim,
        done: Then<bool>,
    ) {
        let running = self.running;
        self.outbox.push(0, move |brokers, world| {
            brokers.send_will(world, running, (tenant, will, key), claim, done)
        });
    }
}

/// The transient sessions of all nodes.
impl Deliverer for Ends {
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        _: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        let (running, publication, matched) = (self.running, publication.clone(), matched.clone());
        self.outbox.push(0, move |brokers, world| {
            brokers.deliver_live(world, running, &publication, &matched.live, done)
        });
    }

    fn admits(&self) -> bool {
        true
    }
}

/// The persistent sessions, until the process ends.
pub(super) struct Stored(pub(super) Mutex<Option<Inbox>>);

impl Deliverer for Stored {
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        let inbox = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        match inbox {
            Some(inbox) => Deliverer::deliver(&inbox, publication, matched, picks, done),
            None => done(Err(PublishError::Refused)),
        }
    }

    fn admits(&self) -> bool {
        true
    }
}
