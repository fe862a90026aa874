//! How connections end: inform the client and the services, then free the slot.

use bifrust_inbox::{Cause, Detach, InboxError, SessionRef};
use bifrust_model::SessionKey;
use bifrust_mqtt_codec::{Disconnect, ReasonCode};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bytes::BytesMut;

use super::{Client, Connected, PhaseType};
use crate::connection::closing::{Closing, LINGER_MS};
use crate::connection::ending::{Ending, protocol_error};
use crate::connection::{Pauses, Phase};
use crate::context::timer::Timer;
use crate::mailbox::Completion;
use crate::session::Session;

/// Milliseconds until a refused detach is repeated.
const DETACH_RETRY_MS: u64 = 500;

impl Client<'_, Closing> {
    /// Tells the inbox service that the connection has left its session.
    pub(super) fn detach(&mut self, key: SessionKey, session: SessionRef, detach: Detach) {
        let inbox = &self.cx.edge.services.inbox;
        let done = self.cx.reply(self.id, Completion::Detached);
        self.state.release = Some(key);
        self.state.detach = Some((session.clone(), detach.clone()));
        inbox.detach(&session, detach, done);
    }

    pub(super) fn detached(&mut self, result: Result<(), InboxError>) {
        let is_over = matches!(
            result,
            Ok(()) | Err(InboxError::Fenced | InboxError::OtherUser)
        ) || self.cx.is_stopping;
        if !is_over {
            let due = self.cx.now_ms + DETACH_RETRY_MS;
            self.cx.wheel.arm(due, self.id, Timer::Retry);
            return;
        }
        self.state.detach = None;
        if let Some(key) = self.state.release.take() {
            self.release(&key);
        }
    }

    /// Repeats a detach that the inbox service refused.
    pub(super) fn retry_detach(&mut self) {
        let inbox = &self.cx.edge.services.inbox;
        let done = self.cx.reply(self.id, Completion::Detached);
        if let Some((session, detach)) = self.state.detach.clone() {
            inbox.detach(&session, detach, done);
        }
    }

    /// Releases the session for its next connection.
    pub(crate) fn release(&mut self, key: &SessionKey) {
        // First send this session's publishes to the other shards: its next connection may be on
        // any of them and must publish behind them (guarantee C6).
        self.cx.post_all_outgoing();
        self.cx.drop_holds(self.id, key);
        let me = self.cx.reference(self.id);
        self.cx.edge.services.dict.release(key, me);
    }

    /// Writes the remaining bytes. Then closes the socket, or gives the peer time to read them.
    fn say_goodbye(&mut self, ending: &Ending) {
        if ending.is_gone {
            if self.connection.pending() > 0 {
                self.flush_connection();
            }
            self.close_layers();
            self.leave_socket();
            return;
        }
        self.flush_connection();
        if ending.is_silent {
            self.close_layers();
            return self.leave_socket();
        }
        if self.is_done() {
            return; // The write has failed.
        }
        let due = self.cx.now_ms + LINGER_MS;
        self.cx.wheel.arm(due, self.id, Timer::Linger);
        self.wake();
    }

    /// Everything is written. Closes only the sending direction and waits for the peer to close
    /// too: closing the whole socket could discard bytes that the peer has not read yet.
    pub(super) fn say_no_more(&mut self) {
        if std::mem::replace(&mut self.state.has_said_all, true) {
            return;
        }
        self.close_layers();
        if let Some(transport) = &mut self.connection.transport {
            transport.shutdown();
        }
    }

    /// Sends the closing messages of TLS and WebSocket.
    fn close_layers(&mut self) {
        if let Some(transport) = &mut self.connection.transport {
            transport.close_layers(self.state.close_code);
            if transport.unwritten() > 0 {
                // Best effort: if the peer does not accept these bytes either, the linger timer
                // closes the socket.
                let _ = transport.write(&mut self.connection.out);
            }
        }
    }

    /// Whether the socket is closed and every service has answered.
    pub(crate) fn is_done(&self) -> bool {
        self.connection.transport.is_none() && !self.state.waits_for_services()
    }

    /// Follows [`Client::begin_close`]: informs the services, and sends the last bytes.
    pub(crate) fn finish_close(&mut self, session: Option<Box<Session>>, ending: &Ending) {
        if let Some(session) = session {
            self.begin_leaving(*session, ending);
        }
        self.say_goodbye(ending);
    }
}

impl Client<'_, Phase> {
    /// The first half of closing a connection that is not closed yet. Returns the session, if there is one: its messages
    /// of groups have to go to other members before [`Client::finish_close`].
    pub(crate) fn begin_close(&mut self, ending: &Ending) -> Option<Box<Session>> {
        if let Some(mut client) = self.in_phase::<Connected>() {
            client.tell_at_end();
        }
        let closing = Box::new(Closing {
            close_code: ending.close_code(),
            ..Closing::default()
        });
        let phase = std::mem::replace(self.state, Phase::Closing(closing));
        self.connection.tail = BytesMut::new();
        self.connection.is_held = false;
        self.connection.pauses = Pauses::default();
        tracing::debug!(
            peer = ?self.connection.peer(), event = %ending.event, detail = %ending.detail, "connection ends"
        );
        self.cx.usage_counters.disconnect(self.connection.counter);
        self.cx.observers.forget(self.id);
        match &phase {
            Phase::Serving(_) => self.cx.edge.mailboxes.admissions().disconnect(),
            Phase::Connecting(_) => self.cx.edge.mailboxes.admissions().end_login(),
            Phase::Fresh(_) | Phase::Closing(_) => {}
        }
        let mut client = self.in_phase::<Closing>()?;
        match phase {
            Phase::Serving(mut session) => {
                client.end_session(&mut session, ending);
                return Some(session);
            }
            Phase::Connecting(connecting) => client.abort_connect(*connecting, ending),
            Phase::Fresh(_) => client.emit_unauthenticated(ending),
            Phase::Closing(_) => {}
        }
        None
    }
}

impl Client<'_, Connected> {
    pub(super) fn handle_disconnect(&mut self, disconnect: &Disconnect) -> Result<(), Ending> {
        let asked = disconnect
            .properties
            .as_ref()
            .and_then(|properties| properties.session_expiry);
        if asked.is_some_and(|seconds| seconds > 0) && !self.state.may_set_expiry {
            // 3.14.2.2.2: what counts is the expiry that CONNECT asked for, not the one that the
            // server granted.
            return Err(protocol_error("DISCONNECT prolongs a session of expiry 0"));
        }
        let settings = self.state.tenant.settings.load();
        let expiry = asked.map(|seconds| match self.state.expiry_seconds {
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
        Err(Ending::by_client(cause, expiry))
    }
}

impl<P: PhaseType> Client<'_, P> {
    /// Marks the connection to be closed after the current operation, which may belong to another connection.
    pub(crate) fn close_later(&mut self, ending: Ending) {
        if !std::mem::replace(&mut self.connection.is_marked_to_close, true) {
            self.cx.agenda.close(self.id, ending);
        }
    }
}
