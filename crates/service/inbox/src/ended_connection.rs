//! The record of a client's last connection, which answers why the client is offline.

use std::net::SocketAddr;

use bifrust_model::NodeId;

/// A connection that has ended. Times are milliseconds in the node's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedConnection {
    /// When the connection began.
    pub connected_ms: u64,
    /// When the connection ended. For [`EndReason::NodeFailed`], when the cluster noticed the end.
    pub ended_ms: u64,
    /// Why the connection ended.
    pub reason: EndReason,
    /// The MQTT 5 reason code with which the broker closed the connection.
    pub reason_code: Option<u8>,
    /// The client's address.
    pub address: Option<SocketAddr>,
    /// The node that had the connection.
    pub node: NodeId,
}

/// Why a connection ended. The numbers are stored and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The broker closed the connection for a reason that only the reason code names.
    Closed = 0,
    /// The client sent a normal DISCONNECT.
    Disconnect = 1,
    /// The client sent DISCONNECT with a reason code that has its will published.
    DisconnectWithWill = 2,
    /// The network connection ended without DISCONNECT.
    ConnectionLost = 3,
    /// The client sent nothing for 1.5 times its keep alive.
    KeepAliveTimeout = 4,
    /// A newer connection used the same client id.
    TakenOver = 5,
    /// An operator disconnected the client.
    Kicked = 6,
    /// The broker told the client to use another node.
    Redirected = 7,
    /// The node was stopped.
    NodeStopped = 8,
    /// The node never reported the end, because it crashed or was cut off.
    NodeFailed = 9,
    /// The client broke a rule of MQTT.
    ProtocolError = 10,
    /// The client did not read its messages fast enough.
    QueueFull = 11,
    /// There was no connection: an operator created the session.
    Created = 12,
    /// The session was restored from a backup that had no ended connection for it.
    Restored = 13,
}

impl EndReason {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Self; 14] = [
        Self::Closed,
        Self::Disconnect,
        Self::DisconnectWithWill,
        Self::ConnectionLost,
        Self::KeepAliveTimeout,
        Self::TakenOver,
        Self::Kicked,
        Self::Redirected,
        Self::NodeStopped,
        Self::NodeFailed,
        Self::ProtocolError,
        Self::QueueFull,
        Self::Created,
        Self::Restored,
    ];

    /// A reason that only a newer program knows counts as [`Self::Closed`].
    pub(crate) fn of_number(number: u8) -> Self {
        let known = Self::ALL.get(usize::from(number));
        known.copied().unwrap_or(Self::Closed)
    }
}

/// What a session stores about the connection that leaves it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndReport {
    /// The connection ends now. The session knows its beginning, its address and its node.
    Now {
        /// Why the connection ends.
        reason: EndReason,
        /// See [`EndedConnection::reason_code`].
        reason_code: Option<u8>,
    },
    /// Like [`Self::Now`], for an end that an earlier attempt could not store.
    Earlier {
        /// Why the connection ended.
        reason: EndReason,
        /// See [`EndedConnection::reason_code`].
        reason_code: Option<u8>,
        /// The time of the first attempt.
        ended_ms: u64,
    },
    /// The record that a backup has for the session.
    Saved(Box<EndedConnection>),
}

impl From<EndReason> for EndReport {
    fn from(reason: EndReason) -> Self {
        Self::Now {
            reason,
            reason_code: None,
        }
    }
}
