//! What the kernel has reported about a socket.
//!
//! The kernel reports changes only (edge-triggered epoll). So a socket counts as readable or writable until a call shows
//! that it is not, and needs no system call after that.

use std::cell::Cell;
use std::io;

use bifrust_os::EventFlags;

/// Whether a socket can be read and written, as far as reports and calls have shown.
pub struct Readiness {
    is_readable: bool,
    /// The peer has closed its side, or the connection has failed. No further report follows.
    is_ended: bool,
    is_writable: Cell<bool>,
}

impl Readiness {
    /// That of a new socket, before the first report.
    pub(crate) fn new() -> Self {
        Self {
            is_readable: false,
            is_ended: false,
            is_writable: Cell::new(true),
        }
    }

    /// Records a report of the kernel.
    #[inline]
    pub fn note(&mut self, flags: EventFlags) {
        let is_broken = flags.intersects(EventFlags::HUP | EventFlags::ERR);
        self.is_ended |= is_broken || flags.contains(EventFlags::RDHUP);
        self.is_readable |= flags.contains(EventFlags::IN) || self.is_ended;
        *self.is_writable.get_mut() |= is_broken || flags.contains(EventFlags::OUT);
    }

    /// Lets reads ask the kernel until it has nothing more, although no report has arrived.
    #[inline]
    pub fn assume_readable(&mut self) {
        (self.is_readable, self.is_ended) = (true, true);
    }

    /// Lets the next write ask the kernel, although no report has arrived.
    pub(crate) fn assume_writable(&self) {
        self.is_writable.set(true);
    }

    /// Whether a read may find bytes, or the end of the stream.
    #[inline]
    pub fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Whether the kernel has reported that the peer sends no more.
    #[inline]
    pub fn is_ended(&self) -> bool {
        self.is_ended
    }

    /// Whether a write may find room.
    #[inline]
    pub fn is_writable(&self) -> bool {
        self.is_writable.get()
    }

    /// Reads what has arrived; `None` if nothing has. A read that does not fill the buffer has emptied the socket,
    /// which saves another system call.
    #[inline]
    pub(crate) fn read(
        &mut self,
        mut stream: impl io::Read,
        buffer: &mut [u8],
    ) -> Option<io::Result<usize>> {
        if !self.is_readable {
            return None;
        }
        match stream.read(buffer) {
            Ok(n) => {
                self.is_readable = n == 0 || n == buffer.len() || self.is_ended;
                Some(Ok(n))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                (self.is_readable, self.is_ended) = (false, false);
                None
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Calls `write`, unless the socket counts as full.
    #[inline]
    pub(crate) fn write(&self, write: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        if !self.is_writable() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        write().inspect_err(|error| {
            self.is_writable
                .set(error.kind() != io::ErrorKind::WouldBlock);
        })
    }
}
