//! Limits what is read from a socket. A limit of the body alone would let a server send interim responses or messages of
//! TLS without end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A read counts as at least this many bytes, because it costs a system call.
const READ_BYTES_MIN: usize = 128;

/// The bytes that may still be read. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Budget(Arc<AtomicUsize>);

impl Budget {
    pub(super) fn set(&self, bytes: usize) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn limit(&self, stream: TcpStream) -> LimitedStream {
        LimitedStream {
            stream,
            budget: self.clone(),
        }
    }
}

pub(super) struct LimitedStream {
    stream: TcpStream,
    budget: Budget,
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (left, before) = (self.budget.0.load(Ordering::Relaxed), buffer.filled().len());
        if left == 0 {
            return Poll::Ready(Err(io::Error::other(
                "the server sends too much, or in too many pieces",
            )));
        }
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let read = buffer.filled().len() - before;
        self.budget
            .set(left.saturating_sub(read.max(READ_BYTES_MIN)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
