//! Where a route's messages go.

mod http;
mod kafka;
mod mqtt;
mod postgres;
mod retrying;

use std::convert::Infallible;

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
}

/// The messages of a batch that the target does not have.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Undelivered {
    /// The indexes of those that it refuses for good, each with the reason.
    pub(crate) refused: Vec<(usize, String)>,
    pub(crate) expired: usize,
}

pub(crate) trait Target {
    /// Maximum weight of a batch with more than one message.
    const BATCH_BYTES: usize;

    /// Connects while there is no batch, so that readiness says whether the target can be reached. It is cancelled when a
    /// batch arrives.
    async fn stay_ready(&mut self) -> Infallible;

    /// Returns when the target has acknowledged or refused each message, however long that takes.
    async fn deliver(&mut self, batch: &[Mapped<'_>]) -> Undelivered;
}
