//! The socket of a connection with the bytes that wait for it. Its task shares it with the threads that send.
//!
//! A thread that gives a message to an idle link writes it itself, because waking the link's task would cost more than
//! the write. The task reads, keeps the timers, and writes what a full socket has left.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};

use super::Waiter;
use super::wire::Wire;
use crate::frame::Frame;
use crate::link::Link;
use crate::service::NodeClock;

/// Bytes taken from the link for one write. Urgent messages wait for at most this amount.
const WRITE_BYTES: usize = 256 << 10;

/// The clock that this node shares with others, once it has one.
pub(crate) type ClockSlot = Arc<OnceLock<Arc<dyn NodeClock>>>;

/// Locked before the link, and never while a service runs.
pub(super) struct Stream {
    pub(super) wire: Wire,
    pub(super) out: VecDeque<Bytes>,
    pub(super) clock: ClockSlot,
}

impl Stream {
    /// Takes the link's output, unless earlier bytes still wait.
    pub(super) fn take(&mut self, link: &mut Link<Waiter>) {
        if !self.out.is_empty() || !link.has_output() {
            return;
        }
        link.take(WRITE_BYTES, &mut self.out);
        if let Some(clock) = self.clock.get() {
            let mut frame = BytesMut::new();
            let stamp = clock.stamp(); // Later than everything that the messages tell of.
            Frame::Clock { stamp }.write(&mut frame);
            self.out.push_front(frame.freeze());
        }
    }

    /// Writes what waits. `Pending` if the socket is full.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wire.poll_write(context, &mut self.out)
    }

    /// The same for a thread that cannot wait. Returns whether everything is written.
    pub(super) fn try_write(&mut self) -> bool {
        self.wire.write(&mut self.out).is_ok()
    }
}

pub(super) fn lock(stream: &Mutex<Stream>) -> MutexGuard<'_, Stream> {
    stream.lock()
}
