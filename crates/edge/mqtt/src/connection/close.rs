//! How connections end: inform the client and the services, then free the slot.

use std::borrow::Cow;
use std::sync::Arc;

use bifrust_inbox::{Cause, Detach, InboxError, SessionRef};
use bifrust_model::{EventKind, SessionKey, Tenant};
use bifrust_mqtt_codec::{Disconnect, ReasonCode};
use bifrust_plugin_api::Redirect;
use bytes::BytesMut;

use super::leave::Leaving;
use super::{Pauses, Phase, protocol_error};
use crate::fault::{Fault, planted};
use crate::mailbox::{Completion, Seat};
use crate::management::Kick;
use crate::shard::Shard;
use crate::shard::timer::Timer;

/// Time in milliseconds for the peer to read the last bytes, and for the broker to read those of a
/// peer that accepts no more.
pub(crate) const LINGER_MS: u64 = 2000;
/// Milliseconds until a refused detach is repeated.
const DETACH_RETRY_MS: u64 = 500;

/// Why and how a connection ends.
#[derive(Clone, Debug)]
pub(crate) struct Ending {
    pub(crate) event: EventKind,
    /// The reason code for a v5 client; v3 clients are closed without one.
    pub(crate) reason: Option<ReasonCode>,
    /// The server that a v5 client should use instead.
    pub(super) reference: Option<Box<str>>,
    pub(crate) cause: Cause,
    /// The session expiry that DISCONNECT set, in seconds.
    pub(super) expiry_seconds: Option<u32>,
    /// The peer can no longer read anything.
    pub(super) is_gone: bool,
    /// The peer exceeded its keep alive, so the broker does not wait for it to read the last bytes.
    is_silent: bool,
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

    /// The CONNECT was refused, and the refusal has been sent and reported.
    pub(super) fn refused(event: EventKind, detail: impl Into<Cow<'static, str>>) -> Self {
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

    /// The WebSocket close code for this ending (RFC 6455, 7.4.1).
    fn carrier_code(&self) -> u16 {
        match self.event {
            EventKind::ByClient => 1000,
            EventKind::ByServer | EventKind::ServerBusy | EventKind::ServerRedirected => 1001,
            EventKind::BadPacket | EventKind::ProtocolViolation | EventKind::ProtocolError => 1002,
            _ => 1008,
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
    fn by_client(cause: Cause, expiry_seconds: Option<u32>) -> Self {
        Self {
            cause,
            expiry_seconds,
            is_gone: true,
            ..Self::silent(EventKind::ByClient, "DISCONNECT")
        }
    }
}

/// The remaining work for a connection that has ended.
#[derive(Default)]
pub(crate) struct Closing {
    /// The session to release once the inbox service has confirmed the detach.
    pub(crate) release: Option<SessionKey>,
    /// The connection ended during CONNECT, and the inbox service has not answered yet.
    pub(crate) is_attaching: bool,
    /// The session to release or detach after that answer.
    pub(crate) attaching: Option<(SessionKey, Arc<Tenant>)>,
    /// The session, while its publishes are still being delivered.
    pub(super) leaving: Option<Leaving>,
    detach: Option<(SessionRef, Detach)>,
    /// The WebSocket close code.
    carrier_code: u16,
    has_said_all: bool,
}

impl Closing {
    pub(super) fn waits_for_services(&self) -> bool {
        self.release.is_some() || self.is_attaching || self.leaving.is_some()
    }
}

impl Shard {
    pub(super) fn handle_disconnect(
        &mut self,
        seat: Seat,
        disconnect: &Disconnect,
    ) -> Result<(), Ending> {
        let Some(session) = self.session(seat) else {
            return Ok(());
        };
        let asked = disconnect
            .properties
            .as_ref()
            .and_then(|properties| properties.session_expiry);
        if asked.is_some_and(|seconds| seconds > 0) && !session.may_set_expiry {
            // 3.14.2.2.2: what counts is the expiry that CONNECT asked for, not the one that the
            // server granted.
            return Err(protocol_error("DISCONNECT prolongs a session of expiry 0"));
        }
        let settings = session.tenant.settings.load();
        let expiry = asked.map(|seconds| match session.expiry_seconds {
            // The server lowered the expiry to 0 and stored nothing that could be kept.
            0 => 0,
            _ => settings.clamp_session_expiry(seconds),
        });
        drop(settings);
        // MQTT-3.14.4-3: only reason 0x00 discards the will.
        let cause = match disconnect.reason {
            ReasonCode::NORMAL_DISCONNECTION if !planted(Fault::WillAfterDisconnect) => {
                Cause::Normal
            }
            _ => Cause::WithWill,
        };
        self.end(seat, Ending::by_client(cause, expiry));
        Ok(())
    }

    /// Ends a connection. Sends the last bytes, informs the services, and frees the slot when all
    /// have answered.
    pub(crate) fn end(&mut self, seat: Seat, ending: Ending) {
        self.copy_series();
        let Some(connection) = self.connection(seat) else {
            return;
        };
        if matches!(connection.phase, Phase::Closing(_)) {
            return;
        }
        let closing = Phase::Closing(Box::new(Closing {
            carrier_code: ending.carrier_code(),
            ..Closing::default()
        }));
        let phase = std::mem::replace(&mut connection.phase, closing);
        connection.tail = BytesMut::new();
        connection.is_held = false;
        connection.pauses = Pauses::default();
        tracing::debug!(
            peer = ?connection.transport.as_ref().map(|transport| transport.peer),
            event = %ending.event, detail = %ending.detail, "connection ends"
        );
        let tally = connection.tally;
        self.tallies.disconnect(tally);
        self.times.forget(seat);
        if let Some(spans) = &mut self.spans {
            spans.end_unanswered(seat);
        }
        match phase {
            Phase::Serving(session) => self.end_session(seat, *session, &ending),
            Phase::Connecting(connecting) => self.abort_connect(seat, *connecting, &ending),
            Phase::Fresh(_) => self.emit_stranger(seat, &ending),
            Phase::Closing(_) => {}
        }
        self.say_goodbye(seat, &ending);
        self.free_if_done(seat);
    }

    /// Tells the inbox service that the connection has left its session.
    pub(super) fn detach(
        &mut self,
        seat: Seat,
        key: SessionKey,
        session: SessionRef,
        detach: Detach,
    ) {
        let inbox = self.edge.services.inbox.clone();
        let done = self.reply(seat, Completion::Detached);
        if let Some(closing) = self.closing(seat) {
            closing.release = Some(key);
            closing.detach = Some((session.clone(), detach.clone()));
        }
        inbox.detach(&session, detach, done);
    }

    pub(crate) fn detached(&mut self, seat: Seat, result: Result<(), InboxError>) {
        let is_over = matches!(
            result,
            Ok(()) | Err(InboxError::Fenced | InboxError::OtherUser)
        ) || self.is_stopping;
        let Some(closing) = self.closing(seat) else {
            return;
        };
        if !is_over {
            let due = self.now_ms + DETACH_RETRY_MS;
            self.wheel.arm(due, seat, Timer::Retry);
            return;
        }
        closing.detach = None;
        if let Some(key) = closing.release.take() {
            self.release(seat, &key);
        }
        self.free_if_done(seat);
    }

    /// Repeats a detach that the inbox service refused.
    pub(crate) fn retry_detach(&mut self, seat: Seat) {
        let inbox = self.edge.services.inbox.clone();
        let done = self.reply(seat, Completion::Detached);
        if let Some((session, detach)) = self.closing(seat).and_then(|c| c.detach.clone()) {
            inbox.detach(&session, detach, done);
        }
    }

    /// Releases the session for its next connection.
    pub(super) fn release(&mut self, seat: Seat, key: &SessionKey) {
        // First send this session's publishes to the other shards: its next connection may be on
        // any of them and must publish behind them (guarantee C6).
        self.post_all_outgoing();
        self.drop_holds(seat, key);
        let me = self.reference(seat);
        self.edge.services.dict.release(key, me);
    }

    /// Writes the remaining bytes. Then closes the socket, or gives the peer time to read them.
    fn say_goodbye(&mut self, seat: Seat, ending: &Ending) {
        if ending.is_gone {
            let has_more = self
                .connection(seat)
                .is_some_and(|connection| connection.pending() > 0);
            if has_more {
                self.flush_connection(seat.slot);
            }
            self.close_carrier(seat);
            self.leave_socket(seat);
            return;
        }
        self.flush_connection(seat.slot);
        if ending.is_silent {
            self.close_carrier(seat);
            return self.leave_socket(seat);
        }
        let due = self.now_ms + LINGER_MS;
        self.wheel.arm(due, seat, Timer::Linger);
        self.wake(seat.slot);
    }

    /// Everything is written. Closes only the sending direction and waits for the peer to close
    /// too: closing the whole socket could discard bytes that the peer has not read yet.
    pub(crate) fn say_no_more(&mut self, slot: u32) {
        let Some(seat) = self.seat(slot) else {
            return;
        };
        let Some(closing) = self.closing(seat) else {
            return;
        };
        if std::mem::replace(&mut closing.has_said_all, true) {
            return;
        }
        self.close_carrier(seat);
        if let Some(connection) = self.connection(seat)
            && let Some(transport) = &mut connection.transport
        {
            transport.shutdown();
        }
    }

    /// Sends the closing messages of TLS and WebSocket.
    fn close_carrier(&mut self, seat: Seat) {
        let Some(carrier_code) = self.closing(seat).map(|closing| closing.carrier_code) else {
            return;
        };
        let Some(connection) = self.connection(seat) else {
            return;
        };
        if let Some(transport) = &mut connection.transport {
            transport.close_carrier(carrier_code);
            if transport.unwritten() > 0 {
                // Best effort: if the peer does not accept these bytes either, the linger timer
                // closes the socket.
                let _ = transport.write(&mut connection.out);
            }
        }
    }

    /// Closes the socket.
    pub(crate) fn leave_socket(&mut self, seat: Seat) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        if let Phase::Closing(_) = connection.phase {
            connection.transport = None;
            connection.out = bifrust_transport::Out::default();
            self.free_if_done(seat);
        }
    }

    pub(super) fn closing(&mut self, seat: Seat) -> Option<&mut Closing> {
        match &mut self.connection(seat)?.phase {
            Phase::Closing(closing) => Some(closing),
            _ => None,
        }
    }

    /// Whether the connection has ended and has not released its session yet.
    pub(crate) fn is_leaving(&mut self, seat: Seat) -> bool {
        let closing = self.closing(seat);
        closing.is_some_and(|closing| closing.leaving.is_some() || closing.release.is_some())
    }

    /// Frees the slot once the socket is closed and every service has answered.
    pub(super) fn free_if_done(&mut self, seat: Seat) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let Phase::Closing(closing) = &connection.phase else {
            return;
        };
        if closing.waits_for_services() || connection.transport.is_some() {
            return;
        }
        let listener = usize::from(connection.listener);
        self.remove_connection(seat);
        self.edge.leave(listener);
    }

    /// Ends the connections that [`Self::doom`] has marked.
    pub(crate) fn end_doomed(&mut self) {
        while let Some((seat, ending)) = self.doomed.pop() {
            self.end(seat, ending);
        }
    }

    /// Marks a connection to be ended after the current operation.
    pub(crate) fn doom(&mut self, seat: Seat, ending: Ending) {
        if let Some(session) = self.session(seat)
            && std::mem::replace(&mut session.is_doomed, true)
        {
            return;
        }
        self.doomed.push((seat, ending));
        self.request_flush();
    }
}
