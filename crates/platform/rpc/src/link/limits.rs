//! Limits on what one side of a link accepts from the other; both sides send theirs in the hello.

use crate::frame::{Call, FRAME_MAX, HEAD, Kind, Priority};

/// Limits on what one side of a link accepts from the other. A peer that exceeds one loses the
/// link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Flow control window in bytes of each priority: for calls that are not finished, and the same
    /// again for answers. One message may use seven eighths of a window, since credit for up to an
    /// eighth may not have been returned yet.
    pub windows: [u32; 3],
    /// Requests that may be open, which means not answered, at the same time.
    pub requests: u32,
}

/// Smallest window in bytes. With a smaller one, a full frame could wait for credit for ever.
pub(crate) const WINDOW_MIN: u32 = 2 * (FRAME_MAX as u32);

impl Default for Limits {
    fn default() -> Self {
        Self {
            // Data has room for the largest stored client message, 16 MiB, in one call or answer.
            windows: [3 << 20, 19 << 20, 2 << 20],
            requests: 1024,
        }
    }
}

impl Limits {
    /// Whether each limit is large enough for a link to work.
    pub fn are_usable(&self) -> bool {
        let windows = self.windows.iter().all(|window| *window >= WINDOW_MIN);
        windows && self.requests > 0
    }

    /// The lower value of each limit of both sides.
    pub fn lower(&self, other: &Self) -> Self {
        let mut windows = self.windows;
        for (own, other) in windows.iter_mut().zip(other.windows) {
            *own = (*own).min(other);
        }
        Self {
            windows,
            requests: self.requests.min(other.requests),
        }
    }

    /// Bytes that one message of this priority may use of the window.
    pub fn message_max(&self, priority: Priority) -> u32 {
        let window = self.windows[priority.index()];
        window - window / CREDIT_STEPS
    }

    /// Upper bound in bytes of the memory that a peer can make one link use: the windows of calls
    /// and answers, the state of open requests and the read buffers. It is below 64 MiB with the
    /// defaults.
    pub fn memory_max(&self) -> u64 {
        let windows: u64 = self.windows.iter().map(|window| u64::from(*window)).sum();
        let request = u64::from(self.requests) * REQUEST_OVERHEAD;
        2 * windows + request + READ
    }
}

/// Credit is returned to the sender when at least 1/8 of the window is due.
pub(super) const CREDIT_STEPS: u32 = 8;

/// Bytes of the read buffers before and after decryption. Each holds a frame and what followed it,
/// and may have grown to twice that size.
const READ: u64 = 4 * (FRAME_MAX as u64 + (64 << 10));

/// Upper estimate of the bytes that an open request needs beside its message.
const REQUEST_OVERHEAD: u64 = 512;

/// Bytes of the window that a message uses: the head, the fixed fields, the header and the payload.
/// Heads of `Part` frames and fields of newer versions do not count, so that both sides get the
/// same number.
pub(crate) fn cost(kind: Kind, header: usize, payload: usize) -> u32 {
    let bytes = HEAD + kind.fixed() + header + payload;
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

pub(super) fn cost_of(call: &Call) -> u32 {
    cost(Kind::Request, call.header.len(), call.payload.len())
}
