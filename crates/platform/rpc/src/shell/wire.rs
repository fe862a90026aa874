//! A TCP socket with optional TLS.

use std::collections::VecDeque;
use std::future::Future as _;
use std::io::{self, BufRead as _, IoSlice, Write};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use rustls::Connection;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::net::TcpStream;

/// Buffers passed to one vectored write.
const SLICES_MAX: usize = 32;

/// Bytes that TLS may encrypt before the socket takes them.
const TLS_BUFFER_MAX: usize = 256 << 10;

/// Bytes reserved for a read.
const READ_BYTES: usize = 64 << 10;

/// Bytes reserved for a read with TLS. Unlike a plain read buffer, this one is never kept by a received message.
const ENCRYPTED_READ_BYTES: usize = 256 << 10;

pub(super) struct Wire {
    stream: TcpStream,
    tls: Option<Box<Connection>>,
    /// Received bytes that are not decrypted yet; empty between reads.
    encrypted: BytesMut,
}

/// Result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Read {
    /// Bytes were read, and there may be more.
    Bytes,
    /// Bytes were read, and the socket has no more for now.
    Last,
    /// The peer has closed its side.
    End,
}

impl Wire {
    pub(super) fn new(stream: TcpStream, tls: Option<Connection>) -> Self {
        let tls = tls.map(|mut tls| {
            tls.set_buffer_limit(Some(TLS_BUFFER_MAX));
            Box::new(tls)
        });
        Self {
            stream,
            tls,
            encrypted: BytesMut::new(),
        }
    }

    pub(super) fn tls(&self) -> Option<&Connection> {
        self.tls.as_deref()
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        input: &mut BytesMut,
    ) -> Poll<io::Result<Read>> {
        let Some(tls) = &mut self.tls else {
            return poll_fill(&mut self.stream, context, input, READ_BYTES);
        };
        let read = ready!(poll_fill(
            &mut self.stream,
            context,
            &mut self.encrypted,
            ENCRYPTED_READ_BYTES
        ))?;
        let before = input.len();
        let mut encrypted = &self.encrypted[..];
        let mut is_open = read != Read::End;
        while !encrypted.is_empty() && is_open {
            is_open = tls.read_tls(&mut encrypted)? > 0;
            let state = tls.process_new_packets().map_err(io::Error::other)?;
            is_open &= !state.peer_has_closed();
            let mut reader = tls.reader();
            // An error means that no more is decrypted for now.
            while let Ok(chunk) = reader.fill_buf()
                && !chunk.is_empty()
            {
                input.extend_from_slice(chunk);
                let taken = chunk.len();
                reader.consume(taken);
            }
        }
        self.encrypted.clear();
        Poll::Ready(Ok(if is_open {
            read
        } else if input.len() > before {
            Read::Last // Decrypted bytes are handled first. The next read reports the end again.
        } else {
            Read::End
        }))
    }

    /// Writes until `out` is empty. `Pending` if the socket is full.
    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        out: &mut VecDeque<Bytes>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.write(out) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.stream.poll_write_ready(context))?;
                }
                result => return Poll::Ready(result),
            }
        }
    }

    /// The same without a wake-up. Fails with `WouldBlock` if the socket is full.
    pub(super) fn write(&mut self, out: &mut VecDeque<Bytes>) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            while let Some(first) = out.front() {
                let written = match out.len() {
                    1 => self.stream.try_write(first)?,
                    _ => write_several(out, |slices| self.stream.try_write_vectored(slices))?,
                };
                advance(out, written)?;
            }
            return Ok(());
        };
        loop {
            while tls.wants_write() {
                if tls.write_tls(&mut Socket(&self.stream))? == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
            }
            // Application data can only be encrypted after the TLS handshake.
            if out.is_empty() || tls.is_handshaking() {
                return Ok(());
            }
            // Together, so that the head of a frame shares a TLS record with its payload.
            let taken = write_several(out, |slices| tls.writer().write_vectored(slices))?;
            advance(out, taken)?;
        }
    }

    pub(super) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    /// Sends the TLS `close_notify` alert, if the socket takes it.
    pub(super) fn close(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
            let _ = self.write(&mut VecDeque::new()); // the peer also sees the end of the stream
        }
    }
}

/// Reads once. Fewer bytes than there was room for mean that the socket has no more.
fn poll_fill(
    stream: &mut TcpStream,
    context: &mut Context<'_>,
    buffer: &mut BytesMut,
    bytes: usize,
) -> Poll<io::Result<Read>> {
    if buffer.is_empty() {
        let _ = buffer.try_reclaim(bytes); // faster: recently used memory is in the CPU cache
    }
    if buffer.capacity() - buffer.len() < bytes / 4 {
        ready!(stream.poll_read_ready(context))?; // an idle link has no buffer
        buffer.reserve(bytes);
    }
    let room = buffer.capacity() - buffer.len();
    let n = ready!(pin!(stream.read_buf(buffer)).poll(context))?;
    Poll::Ready(Ok(match n {
        0 => Read::End,
        n if n < room => Read::Last,
        _ => Read::Bytes,
    }))
}

fn write_several(
    out: &VecDeque<Bytes>,
    write: impl FnOnce(&[IoSlice<'_>]) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let mut used = 0;
    for (slice, bytes) in slices.iter_mut().zip(out) {
        *slice = IoSlice::new(bytes);
        used += 1;
    }
    write(&slices[..used])
}

fn advance(out: &mut VecDeque<Bytes>, mut written: usize) -> io::Result<()> {
    if written == 0 {
        return Err(io::ErrorKind::WriteZero.into());
    }
    while let Some(first) = out.front_mut() {
        if first.len() > written {
            first.advance(written);
            break;
        }
        written -= first.len();
        out.pop_front();
    }
    Ok(())
}

struct Socket<'a>(&'a TcpStream);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    /// Without this, each TLS record would cost a system call.
    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(records)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
