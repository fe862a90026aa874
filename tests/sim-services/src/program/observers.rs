//! Passes on the calls between the services and the shards by which wills are sent and messages stored, and tells the
//! record about them. When the process ends, they are cut, because the services refer to each other through them.

use std::sync::Arc;

use bifrust_dist::{
    Deliverer, Group, Manner, Matched, Pick, Publication, PublishError, RoutingKey,
};
use bifrust_inbox::{Will, WillClaim, WillSender};
use bifrust_kv::Then;
use bifrust_model::{Event, EventKind, Message, Tenant};
use bifrust_plugin_api::{EventSet, EventSink};
use bifrust_sim_kv::Running;
use parking_lot::Mutex;

use crate::brokers::Outbox;
use crate::packet::{Published, published};

/// Stands between a caller and its target.
pub(super) struct Observer<T: ?Sized> {
    running: Running,
    outbox: Outbox,
    target: Mutex<Option<Arc<T>>>,
}

impl<T: ?Sized> Observer<T> {
    pub(super) fn of(target: Arc<T>, running: Running, outbox: &Outbox) -> Arc<Self> {
        Arc::new(Self {
            running,
            outbox: outbox.clone(),
            target: Mutex::new(Some(target)),
        })
    }

    pub(super) fn cut(&self) {
        let target = (self.target.lock()).take();
        drop(target);
    }

    fn target(&self) -> Option<Arc<T>> {
        (self.target.lock()).clone()
    }
}

fn identify(message: &Message) -> Published {
    published(&message.payload).expect("a client has published it")
}

impl Deliverer for Observer<dyn Deliverer> {
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        self.deliver_in(Manner::default(), publication, matched, picks, done);
    }

    fn deliver_in(
        &self,
        manner: Manner,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        let Some(target) = self.target() else {
            return done(Err(PublishError::Refused));
        };
        let (message, running) = (identify(&publication.message), self.running);
        if message.is_will() {
            self.outbox.push(move |brokers, world| {
                world.report(format!("node {} passes on {message:?}", running.node));
                let earlier = brokers.record.pass_will(message, running, world.now());
                match earlier.filter(|earlier| world.is_running(*earlier)) {
                    Some(earlier) => {
                        let what = format!("{message:?} is sent by {earlier:?} and by {running:?}");
                        Err(("a will is sent by one node", what))
                    }
                    None => Ok(()),
                }
            });
        }
        let outbox = self.outbox.clone();
        let delivered = move |result| {
            if result == Err(PublishError::Refused) {
                outbox.push(move |brokers, _| {
                    brokers.record.refuse_attempt(message);
                    Ok(())
                });
            }
            done(result);
        };
        target.deliver_in(manner, publication, matched, picks, Box::new(delivered));
    }

    fn leave_out(&self, publication: &Publication, groups: &[Group]) {
        if let Some(target) = self.target() {
            target.leave_out(publication, groups);
        }
    }

    fn admits(&self) -> bool {
        self.target().is_some_and(|target| target.admits())
    }
}

impl WillSender for Observer<dyn WillSender> {
    fn send(
        &self,
        tenant: Arc<Tenant>,
        will: Will,
        key: RoutingKey,
        claim: WillClaim,
        done: Then<bool>,
    ) {
        let Some(target) = self.target() else {
            return done(false);
        };
        let (message, node) = (identify(&will.message), self.running.node);
        self.outbox.push(move |brokers, world| {
            world.report(format!("node {node} begins to send {message:?}"));
            brokers.count(|summary| summary.wills += 1);
            if crate::life::is_life(brokers.seed) {
                return Ok(()); // The record does not know these clients.
            }
            if brokers.is_served(world, message.number) {
                brokers.record.check_will_of_served(message)?;
            }
            brokers.record.begin_will(message, key, node, world.now())
        });
        let outbox = self.outbox.clone();
        let sent = move |is_sent| {
            outbox.push(move |brokers, world| {
                world.report(format!("node {node} has sent {message:?}: {is_sent}"));
                if is_sent {
                    brokers.record.acknowledge(message, world.now());
                }
                Ok(())
            });
            done(is_sent);
        };
        target.send(tenant, will, key, claim, Box::new(sent));
    }
}

/// Takes the events of a process.
pub(super) struct Reports(pub(super) Running, pub(super) Outbox);

impl EventSink for Reports {
    fn interests(&self) -> EventSet {
        EventSet::ALL
    }

    fn accept(&self, event: &Event) {
        let is_drop = matches!(event.kind, EventKind::Qos1Dropped | EventKind::Qos2Dropped);
        let ends_dormancy = event.detail.ends_with("DormantSubscriptionSeconds");
        let ends_marked =
            event.kind == EventKind::MqttSessionStop && event.detail.ends_with("nearly full");
        if event.reason.is_none() && !is_drop && !ends_dormancy && !ends_marked {
            return;
        }
        let (event, node) = (event.clone(), self.0.node);
        self.1.push(move |brokers, world| {
            let client = event.client.as_ref().map(|it| it.client.as_str());
            let Event { kind, detail, .. } = &event;
            world.report(format!(
                "node {node} reports {kind} of client {client:?}: {detail}"
            ));
            brokers.count(|summary| summary.ended_dormancies += u64::from(ends_dormancy));
            brokers.count(|summary| summary.ended_marked += u64::from(ends_marked));
            brokers.record.report(&event);
            Ok(())
        });
    }
}
