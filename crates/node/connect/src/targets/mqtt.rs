//! Publishes to a broker.

use std::convert::Infallible;
use std::rc::Rc;

use bifrust_mqtt_codec::Qos;
use bytes::BytesMut;

use super::{Mapped, Target, Verdict};
use crate::link::{Link, Outcome, Outgoing};

pub(crate) struct Mqtt {
    link: Rc<Link>,
    mark: String,
    keeps_retain: bool,
}

impl Mqtt {
    pub(crate) fn new(link: Rc<Link>, mark: &str) -> Self {
        Self {
            link,
            mark: mark.to_owned(),
            keeps_retain: true,
        }
    }

    /// Sets whether messages are published with their RETAIN flag.
    pub(crate) fn keep_retain(self, keeps_retain: bool) -> Self {
        Self {
            keeps_retain,
            ..self
        }
    }
}

impl Target for Mqtt {
    const BATCH_BYTES: usize = 4 << 20;

    /// The link does that.
    async fn stay_ready(&mut self) -> Infallible {
        std::future::pending().await
    }

    async fn deliver(&mut self, batch: &[Mapped<'_>]) -> Vec<Verdict> {
        // One allocation for the properties of most batches.
        let bytes = batch
            .iter()
            .map(|it| it.message.properties.len() + 64)
            .sum();
        let mut properties = BytesMut::with_capacity(bytes);
        let outgoing = batch.iter().map(
            |Mapped {
                 message,
                 topic,
                 is_perishable,
             }| {
                message.pass_on(&self.mark, |_| true, &mut properties);
                Outgoing {
                    topic: topic.clone(),
                    payload: message.payload.clone(),
                    is_acknowledged: message.qos > Qos::AtMostOnce,
                    retain: message.retain && self.keeps_retain,
                    expires: message.expires,
                    perishable_since: is_perishable.then_some(message.received),
                    properties: properties.split().freeze(),
                }
            },
        );
        let verdict = |outcome: Outcome| match outcome {
            Outcome::Accepted | Outcome::NoSubscribers => Verdict::Accepted,
            Outcome::Sent => Verdict::Sent,
            Outcome::Expired => Verdict::Expired,
            Outcome::Dropped => Verdict::Dropped,
            Outcome::TooLarge(_) | Outcome::Refused(_) => {
                Verdict::Refused(outcome.refusal().unwrap_or_default().into())
            }
        };
        let outcomes = self.link.publish(outgoing.collect()).await;
        outcomes.into_iter().map(verdict).collect()
    }
}
