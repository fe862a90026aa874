//! Configuration of the links between nodes.

use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use bifrust_fair_queue::Weights;

use crate::link::Bounds;
use crate::tls::Certificates;

/// Which connections between nodes use TLS. Both ends decide by the other's address, so all nodes
/// of a cluster need the same setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encryption {
    /// All connections except those on the loopback interface.
    #[default]
    BeyondLoopback,
    /// All connections.
    Always,
    /// No connection. Anyone on the network can then read and change the traffic between nodes.
    Never,
}

/// Configuration of the links between nodes.
#[derive(Clone, Debug)]
pub struct Config {
    /// Which connections use TLS.
    pub encryption: Encryption,
    /// Certificates of the operator, which both ends then check. Without them, each node makes a
    /// certificate at its start, and the cluster key alone authenticates nodes.
    pub certificates: Option<Certificates>,
    /// Limits of each link.
    pub bounds: Bounds,
    /// The weights by which tenants take turns on links, and in the queues that feed them.
    pub weights: Weights,
    /// Connections to each peer for data, beside the one for consensus; 1 to 8. More connections
    /// spread the load of one peer over more CPU cores.
    pub data_links: NonZeroU16,
    /// Peers that this node may have links to.
    pub peers_max: NonZeroU32,
    /// Links that other nodes may have to this one. Further ones are refused.
    pub accepted_max: NonZeroU32,
    /// Accepted connections that may be in the handshake. A further one replaces the oldest.
    pub handshakes_max: NonZeroU32,
    /// Time limit for a connection attempt with its handshake.
    pub hello_timeout: Duration,
    /// Shortest pause after a failed connection attempt. It doubles with each failure.
    pub retry_delay_min: Duration,
    /// Longest pause after a failed connection attempt. Calls to the peer fail at once during a
    /// pause.
    pub retry_delay_max: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            encryption: Encryption::default(),
            certificates: None,
            bounds: Bounds::default(),
            weights: Weights::default(),
            data_links: NonZeroU16::MIN,
            peers_max: NonZeroU32::new(1024).unwrap_or(NonZeroU32::MIN),
            accepted_max: NonZeroU32::new(4096).unwrap_or(NonZeroU32::MIN),
            handshakes_max: NonZeroU32::new(64).unwrap_or(NonZeroU32::MIN),
            hello_timeout: Duration::from_secs(5),
            retry_delay_min: Duration::from_millis(50),
            retry_delay_max: Duration::from_secs(1),
        }
    }
}
