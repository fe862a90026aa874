//! Outgoing bytes of a connection: encoded packets, and large payloads that are not copied.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes, BytesMut};

/// Maximum number of slices per vectored write.
pub(crate) const SLICES: usize = 16;

/// Takes outgoing bytes without blocking. Writes return an error of kind `WouldBlock` while it counts as full.
pub(crate) trait Sink {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Writes although the socket counts as full. The kernel reports a full socket as writable only after a third of
    /// its buffer is free, which takes long if the client reads slowly.
    fn press(&self, bytes: &[u8]) -> io::Result<usize>;
}

/// Bytes to write, in order. Uses no memory while empty.
#[derive(Debug, Default)]
pub struct Out {
    /// Written before `tail`. Only needed for large payloads.
    front: Option<Box<Front>>,
    /// The buffer to which packets are encoded.
    pub tail: BytesMut,
}

#[derive(Debug, Default)]
struct Front {
    parts: VecDeque<Bytes>,
    len: usize,
}

impl Out {
    /// Number of bytes to write.
    #[inline]
    pub fn len(&self) -> usize {
        self.front.as_ref().map_or(0, |front| front.len) + self.tail.len()
    }

    /// Whether everything is written.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends bytes without copying them.
    pub fn push(&mut self, bytes: Bytes) {
        let head = self.tail.split().freeze();
        let front = self.front.get_or_insert_default();
        front.len += head.len() + bytes.len();
        if !head.is_empty() {
            front.parts.push_back(head);
        }
        front.parts.push_back(bytes);
    }

    /// Takes all bytes, in order.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Bytes> {
        let tail = std::mem::take(&mut self.tail).freeze();
        let front = self.front.take().map(|front| front.parts);
        front
            .unwrap_or_default()
            .into_iter()
            .chain(std::iter::once(tail))
            .filter(|bytes| !bytes.is_empty())
    }

    /// Moves the first `len` bytes, which must be there, to the end of `target`.
    pub(crate) fn move_to(&mut self, target: &mut BytesMut, len: usize) {
        let front = self.front.iter().flat_map(|front| &front.parts);
        let mut missing = len;
        for part in front.map(|part| &part[..]).chain([&self.tail[..]]) {
            let taken = part.len().min(missing);
            target.extend_from_slice(&part[..taken]);
            missing -= taken;
        }
        self.advance(len);
    }

    /// Writes as much as the socket accepts. The rest stays here, with an error of kind
    /// `WouldBlock`.
    #[inline]
    pub(crate) fn write_to(&mut self, stream: &impl Sink) -> io::Result<()> {
        while !self.is_empty() {
            let written = match &self.front {
                None => stream.try_write(&self.tail)?,
                Some(_) => {
                    let mut slices = [IoSlice::new(&[]); SLICES];
                    let used = self.fill(&mut slices);
                    stream.try_write_vectored(&slices[..used])?
                }
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.advance(written);
        }
        Ok(())
    }

    /// Tries to write to a socket that counts as full.
    pub(crate) fn press(&mut self, stream: &impl Sink) -> usize {
        let front = self.front.as_ref().and_then(|front| front.parts.front());
        let taken = stream.press(front.map_or(&self.tail, |part| part));
        let taken = taken.unwrap_or(0); // the next write returns the same error
        self.advance(taken);
        taken
    }

    /// Fills `slices` with the next bytes and returns the number of slices used.
    pub(crate) fn fill<'a>(&'a self, slices: &mut [IoSlice<'a>; SLICES]) -> usize {
        let mut used = 0;
        if let Some(front) = &self.front {
            for bytes in front.parts.iter().take(SLICES - 1) {
                slices[used] = IoSlice::new(bytes);
                used += 1;
            }
            if front.parts.len() >= SLICES {
                return used;
            }
        }
        slices[used] = IoSlice::new(&self.tail);
        used + 1
    }

    #[inline]
    pub(crate) fn advance(&mut self, mut written: usize) {
        if let Some(front) = &mut self.front {
            while let Some(first) = front.parts.front_mut() {
                let step = first.len().min(written);
                first.advance(step);
                front.len -= step;
                written -= step;
                if !first.is_empty() {
                    return;
                }
                front.parts.pop_front();
            }
            self.front = None;
        }
        self.tail.advance(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_kept_around_bytes_that_are_not_copied() {
        let mut out = Out::default();
        out.tail.extend_from_slice(b"ab");
        out.push(Bytes::from_static(b"cd"));
        out.tail.extend_from_slice(b"ef");
        assert_eq!(out.len(), 6);
        out.advance(3);
        assert_eq!(out.len(), 3);
        out.advance(2);
        let rest: Vec<u8> = out.drain().flatten().collect();
        assert_eq!(rest, b"f");
        assert!(out.is_empty());
    }
}
