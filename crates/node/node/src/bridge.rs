//! Callbacks from lower to higher layers that are cut when the node stops. dist delivers to inbox,
//! and inbox sends wills through the edge and dist. Direct references would form a cycle that keeps
//! the services and the data folder open until the process ends.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bifrust_dist::{Deliverer, Matched, Pick, Publication, PublishError, RoutingKey, Then};
use bifrust_inbox::{Will, WillClaim, WillSender};
use bifrust_model::Tenant;

/// A callback target, read without a lock, that can be removed.
#[derive(Default)]
pub(crate) struct Bridge<T: ?Sized>(ArcSwapOption<Arc<T>>);

impl<T: ?Sized> Bridge<T> {
    pub(crate) fn to(target: Arc<T>) -> Arc<Self> {
        Arc::new(Self(ArcSwapOption::from_pointee(target)))
    }

    /// Removes the target: every later call is refused.
    pub(crate) fn cut(&self) {
        self.0.store(None);
    }
}

impl Deliverer for Bridge<dyn Deliverer> {
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        match &*self.0.load() {
            Some(target) => target.deliver(publication, matched, picks, done),
            None => done(Err(PublishError::Refused)),
        }
    }

    fn deliver_in(
        &self,
        manner: bifrust_dist::Manner,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        match &*self.0.load() {
            Some(target) => target.deliver_in(manner, publication, matched, picks, done),
            None => done(Err(PublishError::Refused)),
        }
    }

    fn admits(&self) -> bool {
        (*self.0.load())
            .as_ref()
            .is_some_and(|target| target.admits())
    }

    fn full_receiver(
        &self,
        publication: &Publication,
        matched: &Matched,
        picks: &[Pick],
    ) -> Option<String> {
        (*self.0.load())
            .as_ref()?
            .full_receiver(publication, matched, picks)
    }
}

impl WillSender for Bridge<dyn WillSender> {
    fn send(
        &self,
        tenant: Arc<Tenant>,
        will: Will,
        key: RoutingKey,
        claim: WillClaim,
        done: Then<bool>,
    ) {
        match &*self.0.load() {
            Some(target) => target.send(tenant, will, key, claim, done),
            // The will stays stored; the next start sends it.
            None => done(false),
        }
    }
}
