//! Why and how a connection ends.

use std::borrow::Cow;

use bifrust_inbox::{Cause, EndReason, EndReport};
use bifrust_model::EventKind;
use bifrust_mqtt_codec::{DecodeError, ReasonCode};
use bifrust_plugin_api::Redirect;

use crate::operator::Kick;

/// Why and how a connection ends.
#[derive(Clone, Debug)]
pub(crate) struct Ending {
    pub(crate) event: EventKind,
    /// The reason code for a v5 client; v3 clients are closed without one.
    pub(crate) reason: Option<ReasonCode>,
    /// The server that a v5 client should use instead.
    pub(crate) reference: Option<Box<str>>,
    pub(crate) cause: Cause,
    /// The session expiry that DISCONNECT set, in seconds.
    pub(crate) expiry_seconds: Option<u32>,
    /// The peer can no longer read anything.
    pub(crate) is_gone: bool,
    /// The peer exceeded its keep alive, so the broker does not wait for it to read the last bytes.
    pub(crate) is_silent: bool,
    /// The event for this ending has been emitted.
    pub(crate) is_told: bool,
    pub(crate) detail: Cow<'static, str>,
}

impl Ending {
    pub(crate) fn of(
        event: EventKind,
        reason: ReasonCode,
        detail: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            event,
            reason: Some(reason),
            reference: None,
            cause: Cause::Lost,
            expiry_seconds: None,
            is_gone: false,
            is_silent: false,
            is_told: false,
            detail: detail.into(),
        }
    }

    pub(crate) fn violation(reason: ReasonCode, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::of(EventKind::ProtocolViolation, reason, detail)
    }

    pub(crate) fn bad_packet(reason: ReasonCode, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::of(EventKind::BadPacket, reason, detail)
    }

    /// The connection or the peer is gone.
    pub(crate) fn lost(detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            reason: None,
            is_gone: true,
            ..Self::of(EventKind::ClientChannelError, ReasonCode::SUCCESS, detail)
        }
    }

    /// Closes without sending a reason.
    pub(crate) fn silent(event: EventKind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            reason: None,
            ..Self::of(event, ReasonCode::SUCCESS, detail)
        }
    }

    /// The log has a line about the cause already.
    pub(crate) fn told(self) -> Self {
        Self {
            is_told: true,
            ..self
        }
    }

    /// The CONNECT was refused, and the refusal has been sent and reported.
    pub(crate) fn refused(event: EventKind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            is_told: true,
            ..Self::silent(event, detail)
        }
    }

    /// The client exceeded its keep alive. The socket is closed at once.
    pub(crate) fn idle() -> Self {
        Self {
            is_silent: true,
            ..Self::of(
                EventKind::Idle,
                ReasonCode::KEEP_ALIVE_TIMEOUT,
                "the client sent no packet for 1.5 times the keep alive",
            )
        }
    }

    /// The socket was reset to free its memory.
    pub(crate) fn stalled(for_ms: u64) -> Self {
        let detail = format!(
            "the node is running out of memory, and the client has read nothing for {} s",
            for_ms / 1000
        );
        Self {
            is_gone: true,
            ..Self::of(EventKind::Overflowed, ReasonCode::QUOTA_EXCEEDED, detail)
        }
    }

    /// The WebSocket close code for this ending (RFC 6455, 7.4.1).
    pub(crate) fn close_code(&self) -> u16 {
        match self.event {
            EventKind::ByClient => 1000,
            EventKind::ByServer | EventKind::ServerBusy | EventKind::ServerRedirected => 1001,
            EventKind::BadPacket | EventKind::ProtocolViolation | EventKind::ProtocolError => 1002,
            _ => 1008,
        }
    }

    /// The answer to the question why the client is offline.
    pub(crate) fn end_reason(&self) -> EndReason {
        match (self.event, self.cause) {
            (EventKind::ByClient, Cause::Normal) => EndReason::Disconnect,
            (EventKind::ByClient, _) => EndReason::DisconnectWithWill,
            (EventKind::ServerRedirected, _) => EndReason::Redirected,
            (_, Cause::ServerStopping) => EndReason::NodeStopped,
            (_, Cause::TakenOver) => EndReason::TakenOver,
            (EventKind::Kicked, _) => EndReason::Kicked,
            (EventKind::Idle, _) => EndReason::KeepAliveTimeout,
            (EventKind::ClientChannelError, _) => EndReason::ConnectionLost,
            (EventKind::Overflowed, _) => EndReason::QueueFull,
            (EventKind::BadPacket | EventKind::ProtocolViolation | EventKind::ProtocolError, _) => {
                EndReason::ProtocolError
            }
            _ => EndReason::Closed,
        }
    }

    /// What a persistent session stores about this ending.
    pub(crate) fn report(&self) -> EndReport {
        EndReport::Now {
            reason: self.end_reason(),
            reason_code: self.reason.map(|reason| reason.0),
        }
    }

    pub(crate) fn taken_over() -> Self {
        Self {
            cause: Cause::TakenOver,
            ..Self::of(
                EventKind::Kicked,
                ReasonCode::SESSION_TAKEN_OVER,
                "a newer connection took over the session",
            )
        }
    }

    pub(crate) fn stopping() -> Self {
        Self {
            cause: Cause::ServerStopping,
            ..Self::of(
                EventKind::ByServer,
                ReasonCode::SERVER_SHUTTING_DOWN,
                "the node is stopping",
            )
        }
    }

    /// The client should use another server. Without an address to give, the reason is "server
    /// shutting down", the closest one that 5.0 has.
    pub(crate) fn redirected(redirect: &Redirect) -> Self {
        let reference = redirect.told_reference();
        let reason = match (reference, redirect.is_permanent) {
            (None, _) => ReasonCode::SERVER_SHUTTING_DOWN,
            (Some(_), true) => ReasonCode::SERVER_MOVED,
            (Some(_), false) => ReasonCode::USE_ANOTHER_SERVER,
        };
        let detail = reference
            .unwrap_or("the client should use another server, but no address was given")
            .to_owned();
        Self {
            reference: reference.map(Into::into),
            ..Self::of(EventKind::ServerRedirected, reason, detail)
        }
    }

    pub(crate) fn by_operator(kick: &Kick) -> Self {
        let redirect = kick.redirect.as_ref();
        let reason = match redirect {
            None => ReasonCode::ADMINISTRATIVE_ACTION,
            Some(redirect) if redirect.is_permanent => ReasonCode::SERVER_MOVED,
            Some(_) => ReasonCode::USE_ANOTHER_SERVER,
        };
        let detail = if kick.ends_session {
            "an operator ended the session"
        } else {
            "an operator disconnected the client"
        };
        Self {
            reference: redirect.and_then(Redirect::told_reference).map(Into::into),
            expiry_seconds: kick.ends_session.then_some(0),
            ..Self::of(EventKind::Kicked, reason, detail)
        }
    }

    /// The same ending, caused by the server's shutdown.
    pub(crate) fn for_stop(self) -> Self {
        let cause = Cause::ServerStopping;
        Self { cause, ..self }
    }

    /// The client sent DISCONNECT.
    pub(crate) fn by_client(cause: Cause, expiry_seconds: Option<u32>) -> Self {
        Self {
            cause,
            expiry_seconds,
            is_gone: true,
            ..Self::silent(EventKind::ByClient, "DISCONNECT")
        }
    }
}

/// An ending for a protocol error. Only v5 clients receive the reason code.
pub(crate) fn protocol_error(detail: &'static str) -> Ending {
    Ending::violation(ReasonCode::PROTOCOL_ERROR, detail)
}

/// `body` is empty if the error is in the fixed header.
#[cold]
pub(crate) fn malformed(error: &DecodeError, body: &[u8]) -> Ending {
    Ending::bad_packet(error.reason(), error.describe(body))
}
