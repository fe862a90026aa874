//! A connection in memory. Towards the shard it behaves like a non-blocking TCP socket of Linux with edge-triggered
//! reports, so a shard that misses a report hangs here too.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;

use bifrust_os::EventFlags;
use parking_lot::Mutex;

use crate::buffers::Buffers;
use crate::epoll::Source;
use crate::out::Sink;
use crate::readiness::Readiness;
use crate::socket::STEP_MIN;

/// The client's end of a connection in memory. Dropping it tells the server nothing, like a client that loses power.
pub struct ClientEnd(Arc<Pipe>);

/// The shard's end. Dropping it closes the connection.
pub struct ServerEnd {
    pipe: Arc<Pipe>,
    pub(crate) readiness: Readiness,
}

/// The reports that the shards have not got yet, in the order of their causes. It stands for an epoll instance.
#[derive(Clone, Default)]
pub struct Reports(Arc<Mutex<Waiting>>);

/// Reports by their numbers.
#[derive(Default)]
struct Waiting {
    reports: BTreeMap<u64, (Source, EventFlags)>,
    last_number: u64,
}

struct Pipe {
    state: Mutex<State>,
    reports: Reports,
}

#[derive(Default)]
struct State {
    to_server: VecDeque<u8>,
    to_client: VecDeque<u8>,
    /// Maximum length of `to_client`.
    room: usize,
    is_limited: bool,
    /// Number of bytes that the client has read.
    delivered: usize,
    /// Set while a shard serves the connection.
    source: Option<Source>,
    /// The number of its last report, which may have been taken; 0 before the first.
    report: u64,
    has_write_reports: bool,
    /// Whether a write has found no room since the last report of room.
    was_full: bool,
    has_client_closed: bool,
    has_server_closed: bool,
    is_reset: bool,
}

impl Reports {
    /// A new connection that reports here. The server can write `room` bytes that the client has not read.
    pub fn pipe(&self, room: usize) -> (ClientEnd, ServerEnd) {
        let state = Mutex::new(State {
            room,
            ..State::default()
        });
        let reports = self.clone();
        let pipe = Arc::new(Pipe { state, reports });
        let readiness = Readiness::new();
        (ClientEnd(pipe.clone()), ServerEnd { pipe, readiness })
    }

    /// Whether no report waits.
    pub fn is_empty(&self) -> bool {
        self.0.lock().reports.is_empty()
    }

    /// Takes the reports.
    pub fn take(&self) -> Vec<(Source, EventFlags)> {
        let reports = std::mem::take(&mut self.0.lock().reports);
        reports.into_values().collect()
    }
}

impl State {
    fn room(&self) -> usize {
        match self.is_limited {
            true => self.room.min(2 * usize::from(STEP_MIN)),
            false => self.room,
        }
    }

    fn free(&self) -> usize {
        self.room().saturating_sub(self.to_client.len())
    }

    /// Like the kernel, reports a full socket as writable only after a third of its buffer is free.
    fn is_writable(&self) -> bool {
        self.free() >= self.room().div_ceil(3).max(1)
    }

    fn flags(&self) -> EventFlags {
        let mut flags = EventFlags::empty();
        flags.set(EventFlags::IN, !self.to_server.is_empty());
        flags.set(EventFlags::RDHUP, self.has_client_closed);
        flags.set(EventFlags::HUP | EventFlags::ERR, self.is_reset);
        flags.set(
            EventFlags::OUT,
            self.has_write_reports && self.is_writable(),
        );
        flags
    }
}

impl Pipe {
    /// Changes the state, and reports the new one to the shard.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let flags = state.flags();
        let Some(source) = state.source.filter(|_| !flags.is_empty()) else {
            return;
        };
        let mut waiting = self.reports.0.lock();
        if !waiting.reports.contains_key(&state.report) {
            waiting.last_number += 1;
            state.report = waiting.last_number;
        }
        waiting.reports.insert(state.report, (source, flags));
    }

    /// Takes as many bytes for the client as there is room for.
    fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.is_reset || state.has_server_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let before = state.to_client.len();
        if state.free() == 0 {
            state.was_full = true;
            return Err(io::ErrorKind::WouldBlock.into());
        }
        for slice in slices {
            let taken = slice.len().min(state.free());
            state.to_client.extend(&slice[..taken]);
        }
        Ok(state.to_client.len() - before)
    }
}

impl io::Read for &Pipe {
    /// Bytes that arrived before a reset can still be read.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        match state.to_server.len() {
            0 if state.is_reset => Err(io::ErrorKind::ConnectionReset.into()),
            0 if state.has_client_closed => Ok(0),
            0 => Err(io::ErrorKind::WouldBlock.into()),
            waiting => {
                let taken = waiting.min(buffer.len());
                state.to_server.read_exact(&mut buffer[..taken])?;
                Ok(taken)
            }
        }
    }
}

impl ClientEnd {
    /// Sends bytes to the server. There is no limit; see [`Self::unread`]. After [`Self::close`] or [`Self::reset`],
    /// they are lost.
    pub fn write(&self, bytes: &[u8]) {
        self.0.change(|state| {
            if !state.has_client_closed {
                state.to_server.extend(bytes);
            }
        });
    }

    /// Number of bytes that the server has not read yet.
    pub fn unread(&self) -> usize {
        self.0.state.lock().to_server.len()
    }

    /// Takes up to `max` of the bytes that the server has written, which makes room for more.
    pub fn read(&self, max: usize) -> Vec<u8> {
        let mut state = self.0.state.lock();
        let taken = max.min(state.to_client.len());
        let bytes = state.to_client.drain(..taken).collect();
        state.delivered += taken;
        if state.was_full && state.is_writable() {
            drop(state);
            self.0.change(|state| state.was_full = false);
        }
        bytes
    }

    /// Whether the server has closed its side, and all its bytes are read.
    pub fn has_ended(&self) -> bool {
        let state = self.0.state.lock();
        state.has_server_closed && state.to_client.is_empty()
    }

    /// Closes the sending direction (FIN). The client can still read.
    pub fn close(&self) {
        self.0.change(|state| state.has_client_closed = true);
    }

    /// Breaks the connection (RST): what the client has not read is lost, and the server's writes fail.
    pub fn reset(&self) {
        self.0.change(|state| {
            (state.has_client_closed, state.is_reset) = (true, true);
            state.to_client.clear();
        });
    }
}

impl ServerEnd {
    /// Reports from now on, beginning with the present state.
    pub(crate) fn register(&self, source: Source) {
        self.pipe.change(|state| state.source = Some(source));
    }

    /// Also reports when there is room.
    pub(crate) fn watch_writes(&self) {
        if !self.pipe.state.lock().has_write_reports {
            self.pipe.change(|state| state.has_write_reports = true);
        }
    }

    /// Reads what has arrived; `None` if nothing has.
    #[cold]
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> Option<io::Result<usize>> {
        self.readiness.read(&*self.pipe, buffer)
    }

    pub(crate) fn buffers(&self) -> Buffers {
        let state = self.pipe.state.lock();
        Buffers {
            output: state.to_client.len(),
            progress: state.delivered as u32,
            ..Buffers::default()
        }
    }

    pub(crate) fn is_reset(&self) -> bool {
        self.pipe.state.lock().is_reset
    }

    pub(crate) fn output_limit(&self) -> Option<usize> {
        self.pipe.state.lock().is_limited.then_some(STEP_MIN.into())
    }

    pub(crate) fn limit_output(&self, is_limited: bool) {
        if is_limited != self.output_limit().is_some() {
            self.pipe.change(|state| state.is_limited = is_limited);
        }
    }

    /// Discards what the client has not read.
    pub(crate) fn reset(&self) {
        self.pipe.state.lock().to_client.clear();
    }

    /// Closes the sending direction.
    pub(crate) fn shutdown(&self) {
        self.pipe.state.lock().has_server_closed = true;
    }
}

impl Sink for ServerEnd {
    #[cold]
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write_vectored(&[IoSlice::new(bytes)])
    }

    #[cold]
    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.readiness.write(|| self.pipe.send(slices))
    }

    fn press(&self, bytes: &[u8]) -> io::Result<usize> {
        self.pipe.send(&[IoSlice::new(bytes)])
    }
}

impl Drop for ServerEnd {
    fn drop(&mut self) {
        self.shutdown();
        // The next connection in this slot must not get the reports of this one.
        let mut state = self.pipe.state.lock();
        state.source = None;
        self.pipe.reports.0.lock().reports.remove(&state.report);
    }
}
