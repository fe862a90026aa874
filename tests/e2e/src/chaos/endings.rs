//! The reason codes of DISCONNECT with which a node may end a client's connection during a round.

use std::net::SocketAddr;

const SERVER_BUSY: u8 = 0x89;
pub(super) const SERVER_SHUTTING_DOWN: u8 = 0x8B;
pub(super) const USE_ANOTHER_SERVER: u8 = 0x9C;

/// Which nodes lose their majority in a round. Only they may close their clients without being stopped.
#[derive(Clone, Copy, Debug)]
pub(super) enum Minority {
    /// No node that runs.
    None,
    /// The node with this address for clients, which is cut off.
    Node(SocketAddr),
    /// All nodes that are left.
    All,
}

impl Minority {
    /// Whether `node` has a reason to close a connection with this code.
    pub(super) fn explains(self, node: SocketAddr, code: u8) -> bool {
        match (code, self) {
            (SERVER_SHUTTING_DOWN | USE_ANOTHER_SERVER, _) | (SERVER_BUSY, Self::All) => true,
            (SERVER_BUSY, Self::Node(cut_off)) => node == cut_off,
            _ => false,
        }
    }
}
