//! Wakes the channels to other nodes when a change of subscriptions begins.
//!
//! A channel that was idle for a second has to ask for a token before it sends, which takes a round trip. A message without
//! an effect makes the channel ask while the change is being stored, so that notices and stamps need not wait later.
//! The nodes that get the message wake their channels too, because notices and their acknowledgements travel between them.

use std::time::{Duration, Instant};

use super::Sharing;
use super::messages::WAKE;

/// Shortest time between two wakes. A token is used for a second, and has to last until the change is acknowledged.
const GAP: Duration = Duration::from_millis(400);

/// The body of a wake that asks its receiver to wake its own channels. Those wakes have no body, so they cause no others.
const PASS_ON: &[u8] = &[1];

/// When this node last woke its channels.
#[derive(Default)]
pub(super) struct LastWake(Option<Instant>);

impl LastWake {
    /// Records a wake, unless the last one is too recent. Returns whether the channels are to be woken.
    fn renew(&mut self, now: Instant) -> bool {
        let is_due = self.0.is_none_or(|last| now >= last + GAP);
        if is_due {
            self.0 = Some(now);
        }
        is_due
    }
}

impl Sharing {
    pub(super) fn wake_channels(&self) {
        self.send_wakes(PASS_ON);
    }

    pub(super) fn handle_wake(&self, body: &[u8]) {
        if body == PASS_ON {
            self.send_wakes(&[]);
        }
    }

    fn send_wakes(&self, body: &[u8]) {
        let mut last = self.last_wake.lock();
        if !last.renew(Instant::now()) {
            return;
        }
        drop(last);
        for other in self.live_others() {
            self.control(other, WAKE, body, Box::new(|_| ()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_changes_share_a_wake_and_do_not_postpone_the_next() {
        let (start, mut last) = (Instant::now(), LastWake::default());
        let wakes = |ms: &u64| last.renew(start + Duration::from_millis(*ms));
        let times: Vec<u64> = (0..1_000).filter(wakes).collect();
        assert_eq!(times, [0, 400, 800]);
    }
}
