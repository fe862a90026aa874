//! Publishes to a broker.

use std::convert::Infallible;
use std::rc::Rc;

use bifrust_mqtt_codec::Qos;
use bytes::BytesMut;

use super::{Mapped, Target, Undelivered};
use crate::link::{Link, Outcome, Outgoing};

pub(crate) struct Mqtt {
    link: Rc<Link>,
    mark: String,
}

impl Mqtt {
    pub(crate) fn new(link: Rc<Link>, mark: &str) -> Self {
        Self {
            link,
            mark: mark.to_owned(),
        }
    }
}

impl Target for Mqtt {
    const BATCH_BYTES: usize = 4 << 20;

    /// The link does that.
    async fn stay_ready(&mut self) -> Infallible {
        std::future::pending().await
    }

    async fn deliver(&mut self, batch: &[Mapped<'_>]) -> Undelivered {
        // One allocation for the properties of most batches.
        let bytes = batch
            .iter()
            .map(|it| it.message.properties.len() + 64)
            .sum();
        let mut properties = BytesMut::with_capacity(bytes);
        let outgoing = batch.iter().map(|Mapped { message, topic }| {
            message.pass_on(&self.mark, |_| true, &mut properties);
            Outgoing {
                topic: topic.clone(),
                payload: message.payload.clone(),
                is_acknowledged: message.qos > Qos::AtMostOnce,
                retain: message.retain,
                expires: message.expires,
                properties: properties.split().freeze(),
            }
        });
        let mut undelivered = Undelivered::default();
        for (at, outcome) in self
            .link
            .publish(outgoing.collect())
            .await
            .into_iter()
            .enumerate()
        {
            undelivered.expired += usize::from(outcome == Outcome::Expired);
            undelivered
                .refused
                .extend(outcome.refusal().map(|why| (at, why)));
        }
        undelivered
    }
}
