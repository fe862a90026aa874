//! What a shard needs while it reads from a connection.

use crate::id::ConnectionId;

/// Size in bytes of the read buffer that all connections of a shard share.
pub(super) const READ_BUFFER: usize = 64 << 10;

/// Maximum number of TLS handshake steps per turn: each takes as much time as thousands of messages.
const HANDSHAKES_PER_TURN: u32 = 8;

pub(crate) struct Reads {
    pub(crate) buffer: Vec<u8>,
    /// The connection whose packets are being handled.
    pub(crate) current: Option<ConnectionId>,
    /// The node's time, taken once for all publishes of one read.
    pub(crate) arrived_ms: Option<u64>,
    handshakes_left: u32,
}

impl Reads {
    pub(super) fn new() -> Self {
        Self {
            buffer: vec![0; READ_BUFFER],
            current: None,
            arrived_ms: None,
            handshakes_left: HANDSHAKES_PER_TURN,
        }
    }

    /// Returns false if a TLS handshake has to wait for the next turn.
    pub(crate) fn take_handshake_step(&mut self) -> bool {
        let has_step = self.handshakes_left > 0;
        self.handshakes_left -= u32::from(has_step);
        has_step
    }

    pub(crate) fn end_turn(&mut self) {
        self.handshakes_left = HANDSHAKES_PER_TURN;
    }

    /// Replaces the buffer, which a panic may have dropped. Returns the connection that was being read.
    pub(crate) fn recover_from_panic(&mut self) -> Option<ConnectionId> {
        self.buffer.resize(READ_BUFFER, 0);
        self.current.take()
    }
}
