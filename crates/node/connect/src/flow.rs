//! One direction of a route: takes a batch from a broker, gives it to the target, and only then acknowledges it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::watch;

use crate::dead_letter::DeadLetters;
use crate::link::Link;
use crate::message::Message;
use crate::status::{self, Fate};
use crate::targets::{Mapped, Target};
use crate::topics::{self, Mapping};

pub(crate) struct Flow {
    pub(crate) from: Rc<Link>,
    pub(crate) mappings: Vec<Mapping>,
    pub(crate) batch_messages: usize,
    /// By which the route recognises its own messages.
    pub(crate) mark: String,
    pub(crate) dead_letters: Rc<DeadLetters>,
    pub(crate) status: Arc<status::Flow>,
}

impl Flow {
    /// Returns at the first moment without a batch after `stopping` has become true.
    pub(crate) async fn run<T: Target>(self, mut target: T, mut stopping: watch::Receiver<bool>) {
        loop {
            let batch = tokio::select! {
                biased;
                _ = stopping.wait_for(|is| *is) => return,
                batch = self.from.receive(self.batch_messages, T::BATCH_BYTES) => batch,
                never = target.stay_ready() => match never {},
            };
            let published = batch.first().and_then(|first| first.origin().system_time());
            self.status
                .set_oldest(Some(published.unwrap_or_else(SystemTime::now)));
            self.pass(&batch, &mut target).await;
            self.from.acknowledge(&batch);
            if !self.from.has_waiting() {
                self.status.set_oldest(None);
            }
        }
    }

    async fn pass(&self, batch: &[Message], target: &mut impl Target) {
        let (mut mapped, mut refused) = (Vec::with_capacity(batch.len()), Vec::new());
        for message in batch {
            if let Some(flaw) = &message.flaw {
                refused.push((message, flaw.clone()));
            } else if message.has_passed(&self.mark) {
                self.status.count(Fate::Own, 1);
            } else {
                match topics::map(&self.mappings, &message.topic) {
                    Ok(topic) => mapped.push(Mapped { message, topic }),
                    Err(why) => refused.push((message, why.to_owned())),
                }
            }
        }
        if !mapped.is_empty() {
            let undelivered = target.deliver(&mapped).await;
            let delivered = mapped.len() - undelivered.refused.len() - undelivered.expired;
            self.status.count(Fate::Delivered, delivered);
            self.status.count(Fate::Expired, undelivered.expired);
            refused.extend(
                undelivered
                    .refused
                    .into_iter()
                    .map(|(at, why)| (mapped[at].message, why)),
            );
        }
        if !refused.is_empty() {
            let unreceived = self.dead_letters.send(&refused).await;
            self.status
                .count(Fate::DeadLetter, refused.len() - unreceived);
            self.status.count(Fate::DeadLetterUnreceived, unreceived);
        }
    }
}
