//! What remains of a connection that has ended.

use std::sync::Arc;

use bifrust_inbox::{Cause, Detach, EndReport, SessionRef};
use bifrust_model::{SessionKey, Tenant};

use crate::session::Session;

/// Time in milliseconds for the peer to read the last bytes, and for the broker to read those of a
/// peer that accepts no more.
pub(crate) const LINGER_MS: u64 = 2000;

/// Milliseconds for which a paused connection is still read after a write to it has failed. Its will waits that long.
pub(crate) const LAST_READ_MS: u64 = 10_000;

/// The remaining work for a connection that has ended.
#[derive(Default)]
pub(crate) struct Closing {
    /// The session to release once the inbox service has confirmed the detach.
    pub(crate) release: Option<SessionKey>,
    /// The connection ended during CONNECT. The session is released or detached when the inbox service has answered.
    pub(crate) attaching: Option<(SessionKey, Arc<Tenant>)>,
    /// The session, while its publishes are still being delivered.
    pub(crate) leaving: Option<Leaving>,
    pub(crate) detach: Option<(SessionRef, Detach)>,
    /// Number of seats in groups' queues whose end has not been answered yet.
    pub(crate) seats_to_leave: u32,
    /// The WebSocket close code.
    pub(crate) close_code: u16,
    pub(crate) has_said_all: bool,
}

impl Closing {
    pub(crate) fn waits_for_services(&self) -> bool {
        self.release.is_some() || self.attaching.is_some() || self.leaving.is_some()
    }
}

/// A session whose connection has ended. It is kept until its publishes have been delivered with
/// the usual checks and in order, so that the session's next connection publishes behind them
/// (guarantees C5, C6).
pub(crate) struct Leaving {
    pub(crate) session: Session,
    pub(crate) cause: Cause,
    /// The session expiry that DISCONNECT set, in seconds.
    pub(crate) expiry_seconds: Option<u32>,
    /// What a persistent session stores about the end.
    pub(crate) report: EndReport,
    /// When the connection ended.
    pub(crate) since_ms: u64,
}
