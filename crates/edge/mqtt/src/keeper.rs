//! Stores the retained copies of new messages.

use std::sync::Arc;

use bifrust_dist::Dist;
use bifrust_kv::Clock;
use bifrust_model::{Hlc, Message, Tenant};
use bifrust_retain::{Retain, RetainError, Then};

use crate::services::Services;

/// Stores retained messages, and keeps the clock of this node up with theirs.
#[derive(Clone)]
pub(crate) struct Keeper {
    /// Tells whether this node has a lease on the routes.
    dist: Dist,
    /// The store.
    retain: Retain,
    /// The clock of this node.
    clock: Clock,
}

impl Keeper {
    pub(crate) fn of(services: &Services) -> Self {
        Self {
            dist: services.dist.clone(),
            retain: services.retain.clone(),
            clock: services.clock.clone(),
        }
    }

    /// Stores `message` as its topic's retained message. `done` gets its stamp.
    ///
    /// A node that stood still, or lost its links, may have missed that the clocks of other nodes were advanced before a
    /// SUBACK. It has no lease then. An answer of the node that leads the routes advances its clock.
    pub(crate) fn keep(
        &self,
        tenant: &Arc<Tenant>,
        message: &Message,
        done: Then<Result<Hlc, RetainError>>,
    ) {
        if self.dist.may_match(message.qos) {
            return self.keep_latest(tenant, message, done);
        }
        let (keeper, of, mut message) = (self.clone(), tenant.clone(), message.clone());
        let topic = message.topic.clone();
        let answered = move |_| {
            message.stamp = keeper.clock.stamp();
            keeper.keep_latest(&of, &message, done);
        };
        (self.dist).match_topic(tenant.number, &topic, Box::new(answered));
    }

    /// The clock of another node may be ahead, so that an older message has a later stamp or the same. Then the clock of
    /// this node follows it, and the message gets a new stamp. If it is refused again, a newer message was published at
    /// the same time. A stamp that is too far ahead to follow is from a wrong clock, and counts as older.
    fn keep_latest(
        &self,
        tenant: &Arc<Tenant>,
        message: &Message,
        done: Then<Result<Hlc, RetainError>>,
    ) {
        let stamp = message.stamp;
        if !self.retain.is_replicated() {
            let stored = move |result: Result<_, _>| done(result.map(|_| stamp));
            return self.retain.store(tenant, message, Box::new(stored));
        }
        let (again, of, mut late) = (self.clone(), tenant.clone(), message.clone());
        let stored = move |result| match result {
            Ok(None) => done(Ok(stamp)),
            Ok(Some(newer)) if again.clock.observe(newer).is_ok() => {
                let stamp = again.clock.stamp();
                late.stamp = stamp;
                let stored = move |result: Result<_, _>| done(result.map(|_| stamp));
                again.retain.store(&of, &late, Box::new(stored));
            }
            Ok(Some(wrong)) => {
                let stored = move |result: Result<_, _>| done(result.map(|_| stamp));
                again.retain.replace(&of, &late, wrong, Box::new(stored));
            }
            Err(error) => done(Err(error)),
        };
        self.retain.store(tenant, message, Box::new(stored));
    }
}
