//! The socket and its TLS session, if there is one.

use std::io::{self, IoSlice};

use bytes::{Buf, BytesMut};

use crate::out::{Out, SLICES, Sink as _};
use crate::socket::Socket;
use crate::tls::session::TlsSession;

pub(crate) struct Wire {
    pub(crate) stream: Socket,
    /// Boxed, because it is large and most connections do not need it.
    pub(crate) tls: Option<Box<TlsSession>>,
}

impl Wire {
    /// Writes as many bytes as possible. The rest stays in `out`, with an error of kind
    /// `WouldBlock`.
    pub(crate) fn write_out(&mut self, out: &mut Out) -> io::Result<()> {
        self.flush()?;
        while !out.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let used = out.fill(&mut slices);
            let written = self.write(&slices[..used])?;
            out.advance(written);
        }
        Ok(())
    }

    /// Like [`write_out`](Self::write_out) for a single buffer, whose memory is freed when it is
    /// empty.
    pub(crate) fn write_bytes(&mut self, bytes: &mut BytesMut) -> io::Result<()> {
        self.flush()?;
        while !bytes.is_empty() {
            let written = self.write(&[IoSlice::new(bytes)])?;
            bytes.advance(written);
        }
        *bytes = BytesMut::new();
        Ok(())
    }

    fn write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let written = match &mut self.tls {
            None => self.stream.try_write_vectored(slices)?,
            Some(tls) => {
                tls.write_to(&self.stream)?;
                let taken = tls.encrypt(slices, self.stream.copy_max())?;
                match tls.write_to(&self.stream) {
                    // The encrypted bytes count as written; the next write will report the full
                    // socket.
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => taken,
                    result => result.map(|()| taken)?,
                }
            }
        };
        match written {
            0 => Err(io::ErrorKind::WriteZero.into()),
            written => Ok(written),
        }
    }

    /// Writes the bytes that are already encrypted.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            Some(tls) => tls.write_to(&self.stream),
            None => Ok(()),
        }
    }

    /// Whether encrypted bytes wait for the socket.
    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.has_output())
    }
}
