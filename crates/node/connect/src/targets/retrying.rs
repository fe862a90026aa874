//! What HTTP, PostgreSQL and Kafka have in common: a write is repeated until it succeeds, and a batch that is refused is
//! halved until the messages at fault are found.

use std::convert::Infallible;
use std::time::Duration;

use super::{Mapped, Target, Undelivered};
use crate::backoff::Backoff;
use crate::status::Health;

/// Time between two looks at an idle connection.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Why a write has failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The same write may succeed later.
    Later(String),
    /// At least one of the messages will never be accepted.
    Refused(String),
}

pub(crate) trait Writer {
    const BATCH_BYTES: usize;

    /// Makes sure that there is a connection. It may be cancelled.
    async fn connect(&mut self) -> Result<(), String>;

    /// Writes the messages of `batch` with these indexes, in order and within a time limit. If it fails, it removes the
    /// indexes of those that are written all the same.
    async fn write(&mut self, batch: &[Mapped<'_>], part: &mut Vec<usize>) -> Result<(), Failure>;
}

pub(crate) struct Retrying<W> {
    writer: W,
    health: Health,
}

impl<W> Retrying<W> {
    pub(crate) fn new(writer: W, health: Health) -> Self {
        Self { writer, health }
    }
}

impl<W: Writer> Target for Retrying<W> {
    const BATCH_BYTES: usize = W::BATCH_BYTES;

    async fn stay_ready(&mut self) -> Infallible {
        let mut backoff = Backoff::default();
        loop {
            match self.writer.connect().await {
                Ok(()) => {
                    self.health.recover();
                    backoff = Backoff::default();
                    tokio::time::sleep(CHECK_EVERY).await;
                }
                Err(why) => {
                    self.health.fail(why);
                    backoff.wait().await;
                }
            }
        }
    }

    async fn deliver(&mut self, batch: &[Mapped<'_>]) -> Undelivered {
        let (mut undelivered, mut backoff) = (Undelivered::default(), Backoff::default());
        // The last part has the oldest messages.
        let mut parts = vec![(0..batch.len()).collect::<Vec<_>>()];
        while let Some(mut part) = parts.pop() {
            let written = match self.writer.connect().await {
                Ok(()) => self.writer.write(batch, &mut part).await,
                Err(why) => Err(Failure::Later(why)),
            };
            match (written, &part[..]) {
                (Err(Failure::Later(why)), _) => {
                    self.health.fail(why);
                    parts.push(part);
                    backoff.wait().await;
                    continue;
                }
                (Ok(()), _) | (_, []) => {}
                (Err(Failure::Refused(why)), [alone]) => undelivered.refused.push((*alone, why)),
                (Err(Failure::Refused(_)), _) => {
                    let second = part.split_off(part.len() / 2);
                    parts.extend([second, part]);
                }
            }
            self.health.recover();
            backoff = Backoff::default();
        }
        undelivered
    }
}
