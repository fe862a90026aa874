//! Pings whose answer a caller waits for, and pongs that acknowledge a long transfer. Neither needs credit, so a peer that
//! holds back messages still sends them.

use super::{Body, Effect, Link, report};
use crate::error::CallError;
use crate::frame::{Frame, Priority};

/// The id of the awaited ping. Those of the keepalive have the time as their id, and those that only add bytes have 0.
const AWAITED_ID: u64 = u64::MAX;

/// The length of a `Ping` or `Pong` frame.
const FRAME_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct AwaitedPing<W> {
    waiter: W,
    bytes: usize,
    pub(super) is_sent: bool,
}

impl<W> Link<W> {
    /// Sends about `bytes` to the peer, which returns as many. The result is an empty body, or the error that ends the
    /// connection or prevents one. Fails while an earlier ping has no result.
    pub fn ping(&mut self, now_ms: u64, bytes: usize, waiter: W) -> Result<(), (CallError, W)> {
        if self.awaited_ping.is_some() {
            return Err((CallError::Full, waiter));
        }
        self.awaited_ping = Some(AwaitedPing {
            waiter,
            bytes,
            is_sent: false,
        });
        self.send_awaited_ping(now_ms);
        Ok(())
    }

    pub(super) fn send_awaited_ping(&mut self, now_ms: u64) {
        let (Some(ping), Some(_)) = (&mut self.awaited_ping, self.agreed) else {
            return;
        };
        ping.is_sent = true;
        // Many small frames instead of a large one, because all releases answer these.
        let padding = std::iter::repeat_n(0, ping.bytes / FRAME_BYTES);
        for id in padding.chain([AWAITED_ID]) {
            self.outbox.frame(Priority::Consensus, &Frame::Ping { id });
        }
        self.ping_sent_ms.get_or_insert(now_ms);
    }

    /// Shows the peer that its bytes are read. On a saturated link its ping waits behind them for longer than its keepalive
    /// allows. The acknowledgements of TCP would not do, because the kernel also sends them for a frozen process.
    pub(super) fn acknowledge_bytes(&mut self, now_ms: u64) {
        let since_ms = *self.listening_since_ms.get_or_insert(now_ms);
        if now_ms >= since_ms + self.bounds.ping_after_ms && !self.has_output() {
            (self.outbox).frame(Priority::Consensus, &Frame::Pong { id: 0 });
        }
    }

    pub(super) fn receive_pong(&mut self, id: u64, effects: &mut Vec<Effect<W>>) {
        if id == AWAITED_ID {
            self.end_awaited_ping(Ok(Body::default()), effects);
        }
    }

    pub(super) fn end_awaited_ping(
        &mut self,
        result: Result<Body, CallError>,
        effects: &mut Vec<Effect<W>>,
    ) {
        let waiter = self.awaited_ping.take().map(|ping| ping.waiter);
        report(effects, waiter, result);
    }
}
