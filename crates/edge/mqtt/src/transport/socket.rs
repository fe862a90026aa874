//! A non-blocking TCP socket, and what the kernel has reported about it.
//!
//! The kernel reports changes only (edge-triggered epoll). So a socket counts as readable or writable until a call shows
//! that it is not, and needs no system call after that.

use std::cell::Cell;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use rustix::event::epoll::EventFlags;
use rustix::net::SendFlags;

use crate::epoll::{Epoll, Source};

/// What the kernel reports about every socket: new bytes, and the end of the stream.
const READS: EventFlags = (EventFlags::IN.union(EventFlags::RDHUP)).union(EventFlags::ET);

pub(crate) struct Socket {
    stream: TcpStream,
    is_readable: bool,
    /// The peer has closed its side, or the connection has failed. No further report follows.
    is_ended: bool,
    is_writable: Cell<bool>,
    /// Whether the kernel also reports when the socket has room again.
    has_write_reports: bool,
    /// The worker that gets the reports.
    worker: u8,
}

impl Socket {
    /// Has the kernel report when a non-blocking socket can be read, until the socket is dropped.
    pub(crate) fn register(stream: TcpStream, epoll: &Epoll, source: Source) -> io::Result<Self> {
        epoll.add(&stream, source, READS)?;
        Ok(Self {
            stream,
            is_readable: false,
            is_ended: false,
            is_writable: Cell::new(true),
            has_write_reports: false,
            worker: epoll.worker(),
        })
    }

    /// Has the kernel report to this worker from now on, beginning with the socket's present state.
    pub(crate) fn register_again(&mut self, epoll: &Epoll, source: Source) -> io::Result<()> {
        let mut flags = READS;
        flags.set(EventFlags::OUT, self.has_write_reports);
        epoll.take_over(self.worker, &self.stream, source, flags)?;
        self.worker = epoll.worker();
        Ok(())
    }

    /// Has the kernel also report when the socket has room. Most sockets are never full, and asking from the start would
    /// cost each new one a report.
    pub(crate) fn watch_writes(&mut self, epoll: &Epoll, source: Source) -> io::Result<()> {
        if std::mem::replace(&mut self.has_write_reports, true) {
            return Ok(());
        }
        self.register_again(epoll, source)
    }

    /// Records a report of the kernel.
    pub(crate) fn note(&mut self, flags: EventFlags) {
        let is_broken = flags.intersects(EventFlags::HUP | EventFlags::ERR);
        self.is_ended |= is_broken || flags.contains(EventFlags::RDHUP);
        self.is_readable |= flags.contains(EventFlags::IN) || self.is_ended;
        *self.is_writable.get_mut() |= is_broken || flags.contains(EventFlags::OUT);
    }

    /// Lets reads ask the kernel until it has nothing more, although no report has arrived.
    pub(crate) fn assume_readable(&mut self) {
        (self.is_readable, self.is_ended) = (true, true);
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Whether the kernel has reported that the peer sends no more.
    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.is_writable.get()
    }

    /// Reads what has arrived; `None` if nothing has. A read that does not fill the buffer has emptied the socket,
    /// which saves another system call.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> Option<io::Result<usize>> {
        if !self.is_readable {
            return None;
        }
        match self.stream.read(buffer) {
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

    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.if_writable(|mut stream| stream.write(bytes))
    }

    pub(super) fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.if_writable(|mut stream| stream.write_vectored(slices))
    }

    fn if_writable(
        &self,
        write: impl FnOnce(&TcpStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if !self.is_writable() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        write(&self.stream).inspect_err(|error| {
            self.is_writable
                .set(error.kind() != io::ErrorKind::WouldBlock);
        })
    }

    /// Writes although the socket counts as full. The kernel reports a full socket as writable only after a third of
    /// its buffer is free, which takes long if the client reads slowly.
    pub(super) fn press(&self, bytes: &[u8]) -> io::Result<usize> {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        Ok(rustix::net::send(&self.stream, bytes, flags)?)
    }

    /// Closes the sending direction.
    pub(crate) fn shutdown(&self) {
        let _ = self.stream.shutdown(Shutdown::Write); // the peer may be gone already
    }
}
