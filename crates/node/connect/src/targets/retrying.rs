//! What HTTP, PostgreSQL and Kafka have in common: a write is repeated until the target accepts or refuses it.

use std::convert::Infallible;
use std::time::Duration;

use super::{Mapped, Target, Verdict};
use crate::backoff::Backoff;
use crate::status::Health;

/// Time between two looks at an idle connection.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Number of unexplained failures of one write that count as a refusal. The pauses between them take about a second.
const UNEXPLAINED_MAX: u8 = 5;

/// Why a write has failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The same write may succeed later.
    Later(String),
    /// One of the messages may be at fault. The flow finds out whether other messages get through.
    Refused(String),
    /// The target does not say whether it or a message is at fault. Counts as a refusal if it happens repeatedly.
    Unexplained(String),
    /// Usually an outage, but a message can cause it too. See [`Verdict::Failed`].
    Ambiguous(String),
}

pub(crate) trait Writer {
    const BATCH_BYTES: usize;

    /// Whether [`Self::rehearse`] leaves no duplicate at the target.
    const HAS_ROLLBACK: bool = false;

    /// Makes sure that there is a connection. It may be cancelled.
    async fn connect(&mut self) -> Result<(), String>;

    /// Writes the messages of `batch` with these indexes, in order and within a time limit. If it fails, it removes the
    /// indexes of those that are written all the same.
    async fn write(&mut self, batch: &[Mapped<'_>], part: &mut Vec<usize>) -> Result<(), Failure>;

    /// Tries messages that the target has accepted before, to learn whether it still accepts any.
    async fn rehearse(&mut self, batch: &[Mapped<'_>]) -> Result<(), Failure> {
        self.write(batch, &mut (0..batch.len()).collect()).await
    }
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
    const HAS_ROLLBACK: bool = W::HAS_ROLLBACK;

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

    async fn deliver(&mut self, batch: &[Mapped<'_>]) -> Vec<Verdict> {
        let mut unwritten: Vec<_> = (0..batch.len()).collect();
        let mut verdicts = vec![Verdict::Accepted; batch.len()];
        let (mut backoff, mut unexplained) = (Backoff::default(), 0);
        let mut is_repeated = false;
        let why = loop {
            let written = match self.writer.connect().await {
                Ok(()) => self.writer.write(batch, &mut unwritten).await,
                Err(why) => Err(Failure::Later(why)),
            };
            unexplained += u8::from(matches!(written, Err(Failure::Unexplained(_))));
            match written {
                Ok(()) => {
                    self.health.recover();
                    return verdicts;
                }
                Err(Failure::Refused(why)) => {
                    self.health.recover();
                    break why;
                }
                // The target may have closed an idle connection just now, or one of its servers may be down.
                Err(Failure::Ambiguous(_)) if !is_repeated => {
                    is_repeated = true;
                    continue;
                }
                Err(Failure::Ambiguous(why)) => {
                    let failed = Verdict::Failed(why.as_str().into());
                    for at in unwritten {
                        verdicts[at] = failed.clone();
                    }
                    self.health.fail(why);
                    return verdicts;
                }
                Err(Failure::Unexplained(why)) if unexplained == UNEXPLAINED_MAX => break why,
                Err(Failure::Later(why) | Failure::Unexplained(why)) => self.health.fail(why),
            }
            backoff.wait().await;
        };
        let refusal = match unwritten.len() {
            1 => Verdict::Refused(why.into()),
            _ => Verdict::RefusedWithOthers,
        };
        for at in unwritten {
            verdicts[at] = refusal.clone();
        }
        verdicts
    }

    async fn rehearse(&mut self, accepted: Mapped<'_>) -> bool {
        self.writer.connect().await.is_ok() && self.writer.rehearse(&[accepted]).await.is_ok()
    }
}
