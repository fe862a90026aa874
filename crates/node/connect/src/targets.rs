//! Where a route's messages go.

mod http;
mod kafka;
mod mqtt;
mod postgres;
mod retrying;

use std::convert::Infallible;
use std::rc::Rc;

use bytestring::ByteString;

pub(crate) use self::http::Http;
pub(crate) use self::kafka::Kafka;
pub(crate) use self::mqtt::Mqtt;
pub(crate) use self::postgres::Postgres;
pub(crate) use self::retrying::Retrying;
use crate::message::Message;

/// A message with the topic that it has at the target.
pub(crate) struct Mapped<'a> {
    pub(crate) message: &'a Message,
    pub(crate) topic: ByteString,
    /// Whether a bridge drops it, rather than keep it until the receiving broker is connected again.
    pub(crate) is_perishable: bool,
}

/// What one attempt has done with a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The target has acknowledged it.
    Accepted,
    /// It was sent with QoS 0, which says nothing about the target.
    Sent,
    Expired,
    /// It is perishable, and the receiving broker was not connected.
    Dropped,
    /// The target has refused it, for this reason.
    Refused(Rc<str>),
    /// The target has refused several messages together, and does not say which one is at fault.
    RefusedWithOthers,
    /// The attempt has failed as in an outage, but one of its messages may be the cause.
    Failed(Rc<str>),
}

pub(crate) trait Target {
    /// Maximum weight of a batch with more than one message.
    const BATCH_BYTES: usize;

    /// Whether [`Self::rehearse`] leaves no duplicate at the target.
    const HAS_ROLLBACK: bool = false;

    /// Connects while there is no batch, so that readiness says whether the target can be reached. It is cancelled when a
    /// batch arrives.
    async fn stay_ready(&mut self) -> Infallible;

    /// Returns a verdict for each message when the target has answered, however long that takes.
    async fn deliver(&mut self, batch: &[Mapped<'_>]) -> Vec<Verdict>;

    /// Whether the target would still accept a message that it has accepted before.
    async fn rehearse(&mut self, accepted: Mapped<'_>) -> bool {
        self.deliver(&[accepted]).await == [Verdict::Accepted]
    }
}
