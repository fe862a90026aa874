//! How connections end: inform the client and the services, then free the slot.

use bifrust_inbox::{Cause, Detach, InboxError, SessionRef};
use bifrust_model::SessionKey;
use bifrust_mqtt_codec::{Disconnect, ReasonCode};
use bytes::BytesMut;

use crate::connection::closing::{Closing, LINGER_MS};
use crate::connection::ending::{Ending, protocol_error};
use crate::connection::{Pauses, Phase};
use crate::context::timer::Timer;
use crate::fault::{Fault, planted};
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::shard::Shard;

/// Milliseconds until a refused detach is repeated.
const DETACH_RETRY_MS: u64 = 500;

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

    pub(super) fn detached(&mut self, seat: Seat, result: Result<(), InboxError>) {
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
    pub(crate) fn release(&mut self, seat: Seat, key: &SessionKey) {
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
    pub(super) fn say_no_more(&mut self, slot: u32) {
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
