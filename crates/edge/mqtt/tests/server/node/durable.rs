//! Lets a test decide when persistent sessions take a message.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_dist::{Deliverer, Manner, Matched, Pick, Publication, PublishError, Then};
use parking_lot::Mutex;

/// Publishes that wait until a test completes them.
pub(super) type Held = Arc<Mutex<VecDeque<Then<Result<(), PublishError>>>>>;

/// Persistent sessions refuse messages of the topic `refused`, and all messages while `is_full`.
/// Messages of the topic `held` become durable when the test says so. Those of the topic `chained`
/// are refused unless they belong to a chain.
pub(super) struct Refusing {
    pub(super) held: Held,
    pub(super) inbox: Arc<dyn Deliverer>,
    pub(super) is_full: Arc<AtomicBool>,
}

impl Deliverer for Refusing {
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
        match publication.message.topic.as_str() {
            "refused" => done(Err(PublishError::Refused)),
            "chained" if publication.chain.is_none() => done(Err(PublishError::Refused)),
            "held" => self.held.lock().push_back(done),
            _ if !self.admits() => done(Err(PublishError::Refused)),
            _ => self
                .inbox
                .deliver_in(manner, publication, matched, picks, done),
        }
    }

    fn admits(&self) -> bool {
        !self.is_full.load(Ordering::SeqCst)
    }
}
