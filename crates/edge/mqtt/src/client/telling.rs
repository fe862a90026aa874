//! Finds out whether a client has got the CONNACK that reports its persistent session as new.
//!
//! Until that is stored, each CONNACK has Session Present 0. Otherwise a client that has missed the first one would never
//! subscribe. MQTT has no answer to CONNACK, so the client's next bytes count as one. A client that sends nothing must find
//! its session too (MQTT-3.2.2-3), so at the end of its connection the acknowledgements of TCP decide.

use bifrust_inbox::InboxError;
use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;

use super::{Client, Connected};
use crate::connection::ending::Ending;
use crate::mailbox::Completion;
use crate::session::untold::Untold;

/// The longest time for which a peer's TCP delays an acknowledgement, in milliseconds.
const DELAYED_ACK_MS: u64 = 250;

impl Client<'_, Connected> {
    /// CONNACK is about to report the session as new.
    pub(super) fn begin_telling(&mut self) {
        let untold = if self.connection.tail.is_empty() && !self.may_have_input() {
            Untold::UntilInput
        } else {
            Untold::SendsAhead
        };
        self.set_untold(Some(untold));
    }

    /// Bytes of the client have been read, and are not handled yet.
    #[inline]
    pub(super) fn tell_by_input(&mut self) {
        if let Some(untold) = self.untold() {
            self.judge_input(untold);
        }
    }

    #[cold]
    fn judge_input(&mut self, untold: Untold) {
        if untold == Untold::UntilInput || self.has_output_arrived(false) {
            self.store_told();
        } else if self.connection.pending() == 0 && !self.may_have_input() {
            // CONNACK is written, and all earlier input is read. A busy socket may never be without output.
            self.set_untold(Some(Untold::UntilInput));
        }
    }

    /// The connection is about to end.
    pub(super) fn tell_at_end(&mut self) {
        if self.untold().is_none() {
            return;
        }
        // The end of the peer's stream acknowledges all that the peer has got.
        let transport = self.connection.transport.as_ref();
        let is_open = transport.is_some_and(|it| !it.readiness().is_ended());
        let is_recent = self.cx.now_ms <= self.connection.heard_ms + DELAYED_ACK_MS;
        if self.has_output_arrived(is_open && is_recent) {
            self.store_told();
        }
    }

    /// A client that went on without this record would get Session Present 0 again, and discard state that it needs.
    pub(super) fn told(&mut self, result: Result<(), InboxError>) -> Result<(), Ending> {
        let Err(error) = result else {
            return Ok(());
        };
        self.report().error(EventKind::InboxTransientError, &error);
        Err(match error {
            InboxError::Fenced | InboxError::OtherUser => Ending::taken_over(),
            InboxError::Refused | InboxError::Unknown => Ending::of(
                EventKind::ServerBusy,
                ReasonCode::SERVER_BUSY,
                "the new session could not be stored; connect again",
            ),
        })
    }

    /// The inbox applies a session's commands in order, so this one precedes those of the client's packets, and the detach.
    fn store_told(&mut self) {
        self.set_untold(None);
        let done = self.cx.reply(self.id, Completion::Told);
        let inbox = &self.cx.edge.services.inbox;
        inbox.told(&self.state.reference(), done);
    }

    /// Whether the peer has all output, as far as the socket shows.
    fn has_output_arrived(&self, may_ack_be_delayed: bool) -> bool {
        let Some(transport) = &self.connection.transport else {
            return false;
        };
        // A proxy acknowledges what its client may never get, and the report of a loss must arrive.
        !(self.state.persistent.as_ref()).is_some_and(|it| it.reports_loss)
            && !self.connection.is_deaf
            && self.connection.pending() == 0
            && (may_ack_be_delayed || transport.buffers().is_none_or(|it| it.output == 0))
            && !transport.is_reset()
    }

    fn may_have_input(&self) -> bool {
        (self.connection.transport.as_ref()).is_some_and(|it| it.readiness().is_readable())
    }

    #[inline]
    fn untold(&self) -> Option<Untold> {
        self.state.persistent.as_ref()?.untold
    }

    fn set_untold(&mut self, untold: Option<Untold>) {
        if let Some(persistent) = &mut self.state.persistent {
            persistent.untold = untold;
        }
    }
}
