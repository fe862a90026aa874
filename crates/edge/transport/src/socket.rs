//! A non-blocking TCP socket, registered with a worker.

use std::cell::Cell;
use std::io::{self, IoSlice, Write as _};
use std::net::{Shutdown, TcpStream};

use rustix::event::epoll::EventFlags;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::SendFlags;

use crate::buffers::limit_unsent;
use crate::epoll::{Epoll, Source};
use crate::out::{SLICES, Sink};
use crate::readiness::Readiness;

/// What the kernel reports about every socket: new bytes, and the end of the stream.
const READS: EventFlags = (EventFlags::IN.union(EventFlags::RDHUP)).union(EventFlags::ET);

/// Maximum bytes that TLS or WebSocket copy before the socket accepts them.
pub(crate) const COPY_MAX: usize = 64 << 10;

/// The smallest write to a socket with limited output. Such a socket counts as full while this many bytes are unsent.
pub(crate) const STEP_MIN: u16 = 4 << 10;

pub(crate) struct Socket {
    stream: TcpStream,
    pub(crate) readiness: Readiness,
    /// Whether the kernel also reports when the socket has room again.
    has_write_reports: bool,
    /// The worker that gets the reports.
    worker: u8,
    /// The most bytes that one write takes; 0 unless the output is limited.
    step: Cell<u16>,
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
            step: Cell::new(0),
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

    /// Ends the reports about the socket.
    pub(crate) fn deregister(self, epoll: &Epoll) -> TcpStream {
        epoll.remove_from(self.worker, &self.stream);
        self.stream
    }

    pub(crate) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    #[inline]
    pub(crate) fn output_limit(&self) -> Option<usize> {
        Some(self.step.get().into()).filter(|step| *step > 0)
    }

    /// The most bytes that a layer should prepare for the next write.
    pub(crate) fn copy_max(&self) -> usize {
        self.output_limit().unwrap_or(COPY_MAX)
    }

    pub(crate) fn limit_output(&self, is_limited: bool) {
        if is_limited != self.output_limit().is_some() {
            self.step.set(if is_limited { STEP_MIN } else { 0 });
            // The kernel reports room below half of this limit.
            limit_unsent(&self.stream, 2 * u32::from(self.step.get()));
        }
    }

    /// Writes one step to a socket with limited output. The kernel alone would check its limit only once per 64 KiB.
    /// The step grows while the network takes all bytes at once, so that a fast client needs few system calls.
    #[cold]
    fn write_step(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let step = self.step.get();
        // If there is no room, this also makes the kernel report when there is.
        let mut files = [PollFd::new(&self.stream, PollFlags::OUT)];
        if poll(&mut files, Some(&Timespec::default())) == Ok(0) {
            self.step.set(STEP_MIN.max(step / 2));
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let (mut cut, mut left) = ([IoSlice::new(&[]); SLICES], usize::from(step));
        for (cut, slice) in cut.iter_mut().zip(slices) {
            *cut = IoSlice::new(&slice[..slice.len().min(left)]);
            left -= cut.len();
        }
        let written = (&self.stream).write_vectored(&cut)?;
        if written == usize::from(step) {
            self.step.set(step.saturating_add(step / 8));
        }
        Ok(written)
    }
}

impl Sink for Socket {
    #[inline]
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.readiness.write(|| match self.output_limit() {
            None => (&self.stream).write(bytes),
            Some(_) => self.write_step(&[IoSlice::new(bytes)]),
        })
    }

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.readiness.write(|| match self.output_limit() {
            None => (&self.stream).write_vectored(slices),
            Some(_) => self.write_step(slices),
        })
    }

    fn press(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.output_limit().is_some() {
            return self.write_step(&[IoSlice::new(bytes)]);
        }
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        Ok(rustix::net::send(&self.stream, bytes, flags)?)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use crate::buffers::Buffers;
    use crate::epoll::Ready;

    const SOURCE: Source = Source::Socket { shard: 0, slot: 0 };

    fn fill(socket: &Socket) -> usize {
        std::iter::from_fn(|| socket.try_write(&[0; 1 << 18]).ok()).sum()
    }

    fn await_room(socket: &mut Socket, epoll: &Epoll) {
        let mut ready = Ready::new();
        epoll.wait(&mut ready, Some(Duration::from_secs(60)));
        (ready.pop_all()).for_each(|(_, flags)| socket.readiness.note(flags));
        assert!(socket.readiness.is_writable());
    }

    #[test]
    fn a_limited_socket_holds_little_and_reports_room() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = listener.accept().unwrap().0;
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        let epoll = Epoll::for_workers(1).unwrap().remove(0);
        let mut socket = Socket::register(stream, &epoll, SOURCE).unwrap();
        socket.limit_output(true);
        let written = fill(&socket);
        assert!(written < 256 << 10, "{written}");
        socket.watch_writes(&epoll, SOURCE).unwrap();

        peer.read_exact(&mut vec![0; written]).unwrap();
        await_room(&mut socket, &epoll);
        fill(&socket);
        socket.limit_output(false);
        await_room(&mut socket, &epoll);
        fill(&socket);
        assert!(Buffers::of(socket.stream()).unwrap().output > 256 << 10);
    }
}
