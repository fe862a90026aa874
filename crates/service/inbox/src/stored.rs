//! Persistent sessions as operators see them.

use std::net::SocketAddr;
use std::sync::Arc;

use bifrust_model::{Hlc, NodeRef, SessionKey, TenantNumber};
use bifrust_session_dict::ConnectionRef;

use crate::EndedConnection;

/// A persistent session, with or without a connection. Times are in the node's time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSession {
    /// The tenant and the client.
    pub key: SessionKey,
    /// The user that the session belongs to.
    pub user: Option<Arc<str>>,
    /// The session's number: the stamp of the connect that created it.
    pub incarnation: u64,
    /// The number of the latest connection.
    pub epoch: u64,
    /// The connection, if the session has one. Its node may have failed.
    pub owner: Option<ConnectionRef>,
    /// The node of the latest connection.
    pub node: NodeRef,
    /// When the latest connection began, which may be that of a restore.
    pub connected_at: Hlc,
    /// How long the session outlives its connection, in seconds; `u32::MAX` means forever.
    pub expiry_seconds: u32,
    /// When the session expires, in milliseconds. `None` while it is connected, or if it never expires.
    pub expires_ms: Option<u64>,
    /// Distance between the first and the last message in the queue of a session without a connection; 0 with one.
    /// Messages between them that were acknowledged or dropped count too, so that no message has to be read.
    pub queued: u64,
    /// The [certificates](crate::Open::certificates) of the latest connection.
    pub certificates: Vec<u128>,
    /// The client's address while the session has a connection.
    pub address: Option<SocketAddr>,
    /// The latest connection that has ended.
    pub last_end: Option<EndedConnection>,
    /// When the session has lost the first message of which its client does not know yet, in milliseconds.
    pub marked_ms: Option<u64>,
}

impl StoredSession {
    /// When the client's latest connection began, in milliseconds. A restore keeps that time.
    pub fn connected_ms(&self) -> u64 {
        let ended = self.last_end.filter(|_| self.owner.is_none());
        ended.map_or_else(|| self.connected_at.millis(), |it| it.connected_ms)
    }

    /// When the latest connection ended, in milliseconds. Old rows of sessions that never expire do not have this.
    pub fn disconnected_ms(&self) -> Option<u64> {
        if let Some(ended) = self.last_end.filter(|_| self.owner.is_none()) {
            return Some(ended.ended_ms);
        }
        let expiry_ms = u64::from(self.expiry_seconds) * 1000;
        Some(self.expires_ms?.saturating_sub(expiry_ms))
    }
}

/// Limits of one session's queue. They replace those of its tenant, and end with the session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionLimits {
    /// Replaces `SessionInboxSize`.
    pub messages: Option<u32>,
    /// Replaces `SessionInboxBytes`.
    pub bytes: Option<u64>,
    /// Whether publishers are refused while the queue is full. Otherwise their messages are dropped for this session.
    pub refuses_publishers: bool,
    /// Whether a full queue drops its oldest message instead of the new one. Needs cluster version 8.
    pub drops_oldest: bool,
}

/// Which sessions to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sessions {
    /// Those of all tenants.
    All,
    /// Those of a tenant whose client identifiers start with a text.
    Of(TenantNumber, String),
}

/// Sessions in the order of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionPage {
    /// The sessions. There may be none although the list goes on.
    pub sessions: Vec<StoredSession>,
    /// The key after which the list goes on; `None` at its end.
    pub last: Option<SessionKey>,
}

/// The messages in a session's queue, including those that are sent but not acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueSize {
    /// Number of messages.
    pub messages: u64,
    /// Number of those with QoS 0.
    pub qos0_messages: u64,
    /// Their stored size in bytes.
    pub bytes: u64,
    /// When the first one was published, in milliseconds of the node's time.
    pub oldest_ms: Option<u64>,
}

/// What becomes of the wills that wait when sessions are ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingWills {
    /// The will of a session is sent when the session ends (MQTT-3.1.2-8).
    Send,
    /// All wills of the tenant are deleted, also those of transient and connected clients.
    Discard,
}

/// The result of [`crate::Inbox::end_idle_sessions`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EndedSessions {
    /// Number of sessions that have ended.
    pub ended: u64,
    /// Number of sessions that remain because they have a connection.
    pub connected: u64,
}
