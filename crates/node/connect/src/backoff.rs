//! Pauses between attempts.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(100);
const LONGEST: Duration = Duration::from_secs(5);

/// Pauses that double after each failure.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    last: Duration,
}

impl Backoff {
    /// The pause after another failure.
    pub(crate) fn next(&mut self) -> Duration {
        self.last = (self.last * 2).clamp(FIRST, LONGEST);
        self.last
    }

    /// Waits for between half and all of that pause, so that many processes do not return at once.
    pub(crate) async fn wait(&mut self) {
        tokio::time::sleep(self.next().mul_f64(0.5 + fastrand::f64() / 2.0)).await;
    }
}
