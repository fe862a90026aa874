//! A non-blocking TCP socket, registered with a worker.

use std::cell::Cell;
use std::io::{self, IoSlice, Write as _};
use std::net::{Shutdown, TcpStream};

use bifrust_os::EventFlags;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::buffers::{self, Buffers, SHORT_QUEUE_BYTES, limit_unsent};
use crate::epoll::{Epoll, Source};
use crate::out::{SLICES, Sink};
use crate::readiness::Readiness;

/// What the kernel reports about every socket: new bytes, and the end of the stream.
const READS: EventFlags = (EventFlags::IN.union(EventFlags::RDHUP)).union(EventFlags::ET);

/// Maximum bytes that TLS or WebSocket copy before the socket accepts them.
pub(crate) const COPY_MAX: usize = 64 << 10;

/// The smallest write to a socket with limited output. Such a socket counts as full while this many bytes are unsent.
pub(crate) const STEP_MIN: u16 = 4 << 10;

/// One write takes at most 1/4 of a limited send buffer. The kernel accepts a write that exceeds the free space, and the
/// peer acknowledges at once only if several segments arrive.
const STEP_PART: usize = 4;

/// The kernel goes on adjusting a send buffer whose limit is 512 KiB or more. By default, `net.core.wmem_max` of older
/// kernels would fix the buffer at a smaller size.
const ADJUSTED_LOG2: u8 = 19;

pub(crate) struct Socket {
    stream: TcpStream,
    pub(crate) readiness: Readiness,
    /// Whether the kernel also reports when the socket has room again.
    has_write_reports: bool,
    /// The worker that gets the reports.
    worker: u8,
    /// The most bytes that one write takes; 0 unless the output is limited.
    step: Cell<u16>,
    /// The size of the limited send buffer, as a power of two; 0 unless the output is limited.
    size_log2: Cell<u8>,
    /// Whether the socket takes more than [`SHORT_QUEUE_BYTES`].
    has_long_queue: Cell<bool>,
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
            size_log2: Cell::new(0),
            has_long_queue: Cell::new(false),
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

    /// Rounds the limit down to a power of two, so that it seldom changes.
    pub(crate) fn limit_output(&self, bytes: Option<usize>) {
        let log2 = |bytes: usize| bytes.max(STEP_PART * usize::from(STEP_MIN)).ilog2() as u8;
        let size_log2 = bytes.map_or(0, |bytes| log2(bytes).min(ADJUSTED_LOG2));
        let before = self.size_log2.replace(size_log2);
        if before == size_log2 {
            return;
        }
        match bytes {
            Some(_) => self.set_step(self.step.get()),
            None => self.step.set(0),
        }
        if before == 0 || bytes.is_none() {
            self.update_unsent_limit();
        }
        let fixed = 1..ADJUSTED_LOG2;
        if fixed.contains(&size_log2) {
            buffers::limit_output(&self.stream, 1 << size_log2);
        } else if fixed.contains(&before) {
            buffers::restore_output(&self.stream);
        }
    }

    /// Lets the socket take as many unsent bytes as the kernel allows. Returns whether a write may find new room.
    pub(crate) fn lengthen_queue(&self) -> bool {
        if self.output_limit().is_some() || self.has_long_queue.replace(true) {
            return false;
        }
        self.update_unsent_limit();
        self.readiness.assume_writable();
        true
    }

    /// Ends that, unless the socket holds much. It would refuse all writes for minutes, and its slow client would seem to
    /// have stopped reading.
    pub(crate) fn shorten_queue(&self) {
        let holds_much = |buffers: Buffers| buffers.output > 2 * SHORT_QUEUE_BYTES as usize;
        if !Buffers::of(&self.stream).is_some_and(holds_much) {
            self.has_long_queue.set(false);
            self.update_unsent_limit();
        }
    }

    #[inline]
    pub(crate) fn has_long_queue(&self) -> bool {
        self.has_long_queue.get()
    }

    fn update_unsent_limit(&self) {
        let bytes = match self.step.get() {
            0 if !self.has_long_queue() => SHORT_QUEUE_BYTES,
            // The kernel reports room below half of this limit.
            step => 2 * u32::from(step),
        };
        limit_unsent(&self.stream, bytes);
    }

    fn set_step(&self, step: u16) {
        let max = u16::try_from((1 << self.size_log2.get()) / STEP_PART).unwrap_or(u16::MAX);
        self.step.set(step.clamp(STEP_MIN, max));
    }

    /// Writes one step to a socket with limited output. The kernel alone would check its limit only once per 64 KiB.
    /// The step grows while the network takes all bytes at once, so that a fast client needs few system calls.
    #[cold]
    fn write_step(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let step = self.step.get();
        // If there is no room, this also makes the kernel report when there is.
        let mut files = [PollFd::new(&self.stream, PollFlags::OUT)];
        if poll(&mut files, Some(&Timespec::default())) == Ok(0) {
            self.set_step(step / 2);
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let (mut cut, mut left) = ([IoSlice::new(&[]); SLICES], usize::from(step));
        for (cut, slice) in cut.iter_mut().zip(slices) {
            *cut = IoSlice::new(&slice[..slice.len().min(left)]);
            left -= cut.len();
        }
        let written = (&self.stream).write_vectored(&cut)?;
        if written == usize::from(step) {
            self.set_step(step.saturating_add(step / 8));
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
        (&self.stream).write(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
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

    fn connected() -> (Socket, TcpStream, Epoll) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        limit_unsent(&listener, SHORT_QUEUE_BYTES);
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = listener.accept().unwrap().0;
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        let epoll = Epoll::for_workers(1).unwrap().remove(0);
        let socket = Socket::register(stream, &epoll, SOURCE).unwrap();
        (socket, peer, epoll)
    }

    /// The bytes that a socket holds after its peer has read quickly, and then lost all packets.
    fn held_for_lost_peer(limit: usize) -> usize {
        let (socket, mut peer, _epoll) = connected();
        socket.limit_output(Some(limit));
        for _ in 0..200 {
            let written = socket.press(&[0; 1 << 16]).unwrap_or(0);
            peer.read_exact(&mut vec![0; written]).unwrap();
        }
        // The program `ret #0` keeps no byte of any packet.
        let drop_all = socket2::SockFilter::new(0x06, 0, 0, 0);
        (socket2::SockRef::from(&peer).attach_filter(&[drop_all])).unwrap();
        while socket.press(&[0; 1 << 16]).is_ok() {}
        Buffers::of(socket.stream()).unwrap().output
    }

    #[test]
    fn the_limit_also_counts_the_bytes_in_flight() {
        assert!(held_for_lost_peer(4 << 20) > 64 << 10);
        let held = held_for_lost_peer(16 << 10);
        assert!(held < 24 << 10, "{held}");
    }

    #[test]
    fn a_short_queue_is_inherited_outlasts_a_limit_and_ends_on_request() {
        let held_when_full = |socket: &Socket| {
            while socket.press(&[0; 1 << 16]).is_ok() {}
            Buffers::of(socket.stream()).unwrap().output
        };
        let (socket, _peer, _epoll) = connected();
        assert!((128 << 10..384 << 10).contains(&held_when_full(&socket)));

        let (socket, _peer, _epoll) = connected();
        assert!(socket.lengthen_queue());
        socket.shorten_queue();
        socket.limit_output(Some(4 << 20));
        assert!(!socket.lengthen_queue());
        assert!(held_when_full(&socket) < 128 << 10);
        socket.limit_output(None);
        assert!((128 << 10..384 << 10).contains(&held_when_full(&socket)));
        fill(&socket);
        assert!(socket.lengthen_queue() && !socket.lengthen_queue());
        assert!(fill(&socket) > 0 && held_when_full(&socket) > 384 << 10);
        socket.shorten_queue();
        assert!(socket.has_long_queue());
    }

    #[test]
    fn a_limited_socket_holds_little_and_reports_room() {
        let (mut socket, mut peer, epoll) = connected();
        socket.limit_output(Some(4 << 20));
        let written = fill(&socket);
        assert!(written < 256 << 10, "{written}");
        socket.watch_writes(&epoll, SOURCE).unwrap();

        peer.read_exact(&mut vec![0; written]).unwrap();
        await_room(&mut socket, &epoll);
        fill(&socket);
        socket.limit_output(None);
        socket.lengthen_queue();
        await_room(&mut socket, &epoll);
        fill(&socket);
        assert!(Buffers::of(socket.stream()).unwrap().output > 256 << 10);
    }
}
