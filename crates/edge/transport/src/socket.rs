//! A non-blocking TCP socket, registered with a worker.

use std::io::{self, IoSlice, Write as _};
use std::net::{Shutdown, TcpStream};

use rustix::event::epoll::EventFlags;
use rustix::net::SendFlags;

use crate::epoll::{Epoll, Source};
use crate::out::Sink;
use crate::readiness::Readiness;

/// What the kernel reports about every socket: new bytes, and the end of the stream.
const READS: EventFlags = (EventFlags::IN.union(EventFlags::RDHUP)).union(EventFlags::ET);

pub(crate) struct Socket {
    stream: TcpStream,
    pub(crate) readiness: Readiness,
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
            readiness: Readiness::new(),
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

    /// Reads what has arrived; `None` if nothing has.
    #[inline]
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> Option<io::Result<usize>> {
        self.readiness.read(&self.stream, buffer)
    }

    /// Closes the sending direction.
    pub(crate) fn shutdown(&self) {
        let _ = self.stream.shutdown(Shutdown::Write); // the peer may be gone already
    }
}

impl Sink for Socket {
    #[inline]
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.readiness.write(|| (&self.stream).write(bytes))
    }

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.readiness
            .write(|| (&self.stream).write_vectored(slices))
    }

    fn press(&self, bytes: &[u8]) -> io::Result<usize> {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        Ok(rustix::net::send(&self.stream, bytes, flags)?)
    }
}
