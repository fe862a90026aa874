//! Effects that the core requests, events that it reports, and its counters.

use std::{fmt, net::SocketAddr, sync::Arc};

use bifrust_model::NodeId;
use bytes::Bytes;

use crate::{ClusterId, Departure, Host, Refusal, Snapshot, Waiting};

/// An action that the shell must perform; effects must be performed in order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a packet over UDP; it may be lost.
    SendUdp {
        /// The destination address.
        to: SocketAddr,
        /// The complete packet.
        packet: Bytes,
    },
    /// Send a message over the link to a host, opening one if there is none; it may be lost.
    SendLink {
        /// The destination host.
        to: Host,
        /// At most [`crate::LINK_MESSAGE_BYTES_MAX`] bytes.
        message: Bytes,
    },
    /// Store the cluster's id durably in the data folder, then call
    /// [`crate::Core::handle_persisted`]. The core takes part in the cluster only after that.
    Persist {
        /// The cluster that this node now belongs to.
        cluster: ClusterId,
        /// The founding nodes if this node has just formed the cluster, else empty.
        founders: Vec<NodeId>,
    },
    /// Publish this snapshot of hosts and topology rows.
    Topology(Arc<Snapshot>),
    /// Publish this snapshot of load rows.
    Load(Arc<Snapshot>),
    /// Report an event to the operator.
    Event(Event),
    /// This incarnation has left the cluster or was evicted. The core does nothing from here on.
    Stopped(Departure),
}

/// An event that an operator may want to know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This node now belongs to a cluster.
    InCluster {
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// This node has no cluster yet; reported every ten seconds.
    Waiting(Waiting),
    /// A host became a visible member of the cluster.
    HostUp(Host),
    /// A host failed, left or was evicted.
    HostDown {
        /// The host.
        host: Host,
        /// How it departed; `None` if it failed.
        how: Option<Departure>,
    },
    /// A host changed its addresses, or restarted before its failure was noticed.
    HostRenewed {
        /// The host as it was known before.
        from: Host,
        /// The host as it is now.
        to: Host,
    },
    /// This host was wrongly declared down and has rejoined.
    Rejoined,
    /// This node refused another one.
    Refused {
        /// Source address of the refused packet.
        address: SocketAddr,
        /// The reason.
        reason: Refusal,
        /// The packet's protocol version, if that is the reason.
        version: Option<u16>,
    },
    /// This node refused or evicted another one, whose program is too old.
    TooOld(TooOld),
    /// Another node refused this one.
    RefusedBy {
        /// The address that this node had contacted.
        address: SocketAddr,
        /// The reason.
        reason: Refusal,
    },
}

/// A host whose program is older than the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooOld {
    /// The host.
    pub host: Host,
    /// The stored cluster version.
    pub version: u16,
}

/// Both nodes show this text.
impl fmt::Display for TooOld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the program of node {} is too old for this cluster: it reads protocol version {}, and the cluster \
             version is {}; install the release of the other nodes on it",
            self.host.node.id, self.host.protocol, self.version
        )
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InCluster { cluster } => write!(f, "this node is in cluster {cluster}"),
            Self::Waiting(waiting) => write!(f, "no cluster yet: {waiting}"),
            Self::HostUp(host) => write!(f, "node {} at {} is up", host.node.id, host.udp),
            Self::HostDown { host, how } => {
                let how = match how {
                    None => "is down",
                    Some(Departure::Left) => "has left",
                    Some(Departure::Evicted) => "was evicted",
                };
                write!(f, "node {} at {} {how}", host.node.id, host.udp)
            }
            Self::HostRenewed { from, to } if from.node == to.node => {
                write!(f, "node {} is at {} now", to.node.id, to.udp)
            }
            Self::HostRenewed { to, .. } => {
                write!(f, "node {} at {} was restarted", to.node.id, to.udp)
            }
            Self::Rejoined => f.write_str("this node was declared down by mistake and is back"),
            Self::Refused {
                address,
                reason,
                version,
            } => match (reason, version) {
                (Refusal::ForeignCluster(own), _) => write!(
                    f,
                    "refused a node at {address}: it belongs to another cluster than this one, {own}"
                ),
                (Refusal::Version { min, max }, Some(version)) => write!(
                    f,
                    "refused a node at {address}: it uses protocol version {version}, and this \
                     node supports {min} to {max}"
                ),
                (reason, _) => write!(f, "refused a node at {address}: {reason}"),
            },
            Self::TooOld(old) => write!(f, "refused a node at {}: {old}", old.host.udp),
            Self::RefusedBy { address, reason } => {
                write!(f, "the node at {address} refuses this node: {reason}")
            }
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ForeignCluster(theirs) => write!(f, "it belongs to another cluster, {theirs}"),
            Self::Version { min, max } => {
                write!(f, "it supports only protocol versions {min} to {max}; run the same release on both nodes")
            }
            Self::Departed => f.write_str(
                "the refused node has left the cluster or was evicted; it can join again after a restart",
            ),
            Self::OldIncarnation => f.write_str(
                "the refused node was started again later, and only its latest start may join",
            ),
        }
    }
}

/// Counters of received, sent and refused packets and messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Packets received.
    pub packets_in: u64,
    /// Packets given to the shell to send.
    pub packets_out: u64,
    /// Bytes of the packets given to the shell to send.
    pub packet_bytes_out: u64,
    /// Packets that the socket refused to send.
    pub packets_unsent: u64,
    /// Messages given to the shell to send over links.
    pub messages_out: u64,
    /// Bytes of the messages given to the shell to send over links.
    pub message_bytes_out: u64,
    /// Packets that were not authenticated with the cluster key.
    pub unauthentic: u64,
    /// Packets of a protocol version that this program does not support, or of a program that is too old.
    pub other_version: u64,
    /// Authentic packets that could not be decoded.
    pub malformed: u64,
    /// Packets addressed to another node, or to another incarnation of this one.
    pub misdirected: u64,
    /// Packets from nodes of another cluster.
    pub foreign: u64,
    /// Packets that had already been received once.
    pub replayed: u64,
    /// Packets of an incarnation that has departed or was replaced by a later one.
    pub ended: u64,
    /// Packets from nodes that have not completed the handshake.
    pub unproven: u64,
    /// Answers that match no pending hello of this node.
    pub unasked: u64,
    /// Payloads dropped because too many already waited for a peer's handshake.
    pub waiting_dropped: u64,
    /// Messages over links that could not be decoded.
    pub messages_malformed: u64,
    /// Row updates from other nodes that exceeded a limit or were inconsistent.
    pub rows_refused: u64,
}
