//! The identity and addresses of a node, and the id of its cluster.

use std::{fmt, net::SocketAddr, num::NonZeroU128, str::FromStr};

use bifrust_model::NodeRef;

/// The packet version that this program writes, and the highest that it reads.
pub const PROTOCOL_VERSION: u16 = 1;

/// The lowest packet version that this program reads.
pub const PROTOCOL_VERSION_MIN: u16 = 1;

/// The id of a cluster: drawn once, when the cluster is formed; never zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterId(NonZeroU128);

impl ClusterId {
    /// Creates an id from its number; `None` for zero, which stands for "no cluster yet" on disk.
    pub fn new(number: u128) -> Option<Self> {
        NonZeroU128::new(number).map(Self)
    }

    /// The id as a number.
    pub fn number(self) -> u128 {
        self.0.get()
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a valid cluster id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster id has 32 hex digits, not all zero")]
pub struct InvalidClusterId;

impl FromStr for ClusterId {
    type Err = InvalidClusterId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(InvalidClusterId);
        }
        let number = u128::from_str_radix(text, 16).map_err(|_| InvalidClusterId)?;
        Self::new(number).ok_or(InvalidClusterId)
    }
}

/// A node in one incarnation, with its addresses.
///
/// The node id alone identifies the node. Its addresses may change while it runs; each change, and
/// each return after it was wrongly declared down, raises the revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    /// The node's id and incarnation.
    pub node: NodeRef,
    /// Raised at each change of addresses and each return within this incarnation.
    pub revision: u32,
    /// Address for cluster packets.
    pub udp: SocketAddr,
    /// Address for links of `rpc`.
    pub rpc: SocketAddr,
    /// The highest cluster version that the program of the node understands.
    pub protocol: u16,
}

impl Host {
    /// Whether this description of a node replaces `other`.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        self.rank() > other.rank()
    }

    /// Addresses come last, so that all nodes agree on one of two processes that use the same data
    /// folder.
    fn rank(&self) -> (u64, u32, SocketAddr, SocketAddr, u16) {
        (
            self.node.incarnation.0,
            self.revision,
            self.udp,
            self.rpc,
            self.protocol,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_is_written_and_read() {
        let id = ClusterId::new(0xabc).unwrap();
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(ClusterId::new(0), None);
        for wrong in ["", "0", &"0".repeat(32), &"g".repeat(32), &"1".repeat(33)] {
            assert_eq!(wrong.parse::<ClusterId>(), Err(InvalidClusterId), "{wrong}");
        }
    }
}
