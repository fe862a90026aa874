//! Keeps a connection while the broker is the cause of its delay.
//!
//! The broker does not disconnect a client whose answers wait for stores that are only busy. The client must not hang up
//! either, which it would do if its PINGREQ stayed unread behind packets that the broker holds back.

use bifrust_mqtt_codec::Packet;

use super::{Client, Connected, PhaseType};
use crate::connection::Unread;
use crate::connection::closing::Closing;
use crate::context::Context;
use crate::context::timer::Timer;
use crate::mailbox::backlogs::Work;
use crate::session::Session;
use crate::session::inbound::Stage;

/// Milliseconds between two checks of a wait that has exceeded `publish_timeout`.
pub(super) const RECHECK_MS: u64 = 1_000;

/// A session whose connection has ended waits at most this many milliseconds for busy stores. The client's next
/// connection waits as long.
const LEAVING_MAX_MS: u64 = 60_000;

/// Minimum time between two PINGRESP packets for unread input, in milliseconds.
const UNREAD_MIN_MS: u64 = 5_000;

/// Whether what the session waits for will still come: its stores have made progress within `publish_timeout`.
pub(super) fn waits_for_busy_stores(session: &mut Session, cx: &Context) -> bool {
    let since_ms = cx.now_ms.saturating_sub(cx.publish_timeout_ms());
    let work = match session.inbound.head() {
        // Queries have no backlog that could explain the wait, but a broadcast waits until earlier ones are stored.
        Some((_, head)) if head.stage == Stage::Match && head.matching_ms <= since_ms => {
            let tenant = head.publication.tenant.number;
            if cx.edge.services.dist.is_matching_broadcast(tenant) {
                return true;
            }
            if !cx.edge.services.dist.has_waiting_broadcast(tenant) {
                return false;
            }
            Work::Publish
        }
        Some(_) => Work::Publish,
        None if session.acks.waits_for_publish() => Work::Publish,
        None => Work::Filters,
    };
    cx.progress.is_moving(work, since_ms)
}

impl Client<'_, Closing> {
    /// Gives a leaving session more time if its publishes only wait for busy stores. Otherwise the publishes of the
    /// client's next connection could overtake them (guarantee C6).
    pub(crate) fn extend_leaving(&mut self) -> bool {
        let cx = &mut *self.cx;
        let Some(leaving) = &mut self.state.leaving else {
            return false;
        };
        // A cluster gives up each command within a minute, and until then a command can still be applied.
        let is_storing = leaving.session.inbound.storing > 0 && cx.edge.services.others.is_some();
        let is_extended = is_storing
            || cx.now_ms < leaving.since_ms + LEAVING_MAX_MS
                && waits_for_busy_stores(&mut leaving.session, cx);
        if is_extended {
            (cx.wheel).arm(cx.now_ms + RECHECK_MS, self.id, Timer::Leave);
        }
        is_extended
    }
}

impl<P: PhaseType> Client<'_, P> {
    /// The broker has stopped reading from the client. Starts the timer that checks whether it catches up.
    #[inline]
    pub(super) fn watch_unread(&mut self) {
        let connection = &mut *self.connection;
        if connection.unread != Unread::Unwatched || connection.keep_alive == 0 {
            return;
        }
        connection.unread = Unread::Behind;
        let due_ms = self.cx.now_ms + UNREAD_MIN_MS.max(u64::from(connection.keep_alive) * 250);
        self.cx.wheel.arm(due_ms, self.id, Timer::Unread);
    }
}

impl Client<'_, Connected> {
    /// Sends a PINGRESP if the broker has been behind the client's input for a quarter of the keep alive. A PINGREQ may be
    /// anywhere in that input, also in the client's own send buffer, so the broker cannot look for it.
    pub(super) fn check_unread(&mut self) {
        let connection = &mut *self.connection;
        let was_behind = std::mem::take(&mut connection.unread) == Unread::Behind;
        let has_input = connection.has_input();
        let is_held_back = connection.pauses.has_ours();
        if was_behind && has_input {
            self.send_packet(&Packet::Pingresp);
        }
        if is_held_back {
            self.watch_unread();
        }
    }
}
