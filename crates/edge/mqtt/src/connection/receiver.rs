//! The QoS at which a receiver gets a message, and whether its connection has room.

use bifrust_model::Qos;
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;

use super::Connection;
use crate::session::Session;
use crate::session::persistent::Pace;
use crate::subscriptions::Target;

/// Maximum bytes in a socket's buffer; above it, messages are queued.
pub(crate) const OUT_MAX: usize = 64 << 10;

/// The smallest value to which a lack of memory lowers that maximum.
pub(crate) const OUT_MIN: usize = 4 << 10;

impl Connection {
    /// Whether the next message of the persistent session could be written at once.
    pub(crate) fn pace(&self, session: &Session) -> Pace {
        let next = session.persistent.as_ref().map_or(0, |it| it.next());
        if self.is_caught_up() && session.window.has_room(next) {
            Pace::KeepsUp
        } else {
            Pace::Lags
        }
    }

    /// The bytes that the buffer takes before messages have to wait.
    pub(crate) fn room_bytes(&self) -> usize {
        self.out_max().saturating_sub(self.pending())
    }

    /// Whether the socket has taken all earlier messages, as far as the shard has tried to write them.
    #[inline]
    pub(crate) fn is_caught_up(&self) -> bool {
        self.has_room() && !self.is_write_blocked
    }

    /// Whether the buffer takes another message. If not, messages wait in the session's queue.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.pending() < self.out_max()
    }

    #[inline]
    pub(crate) fn out_max(&self) -> usize {
        usize::from(self.out_max_kib) << 10
    }

    #[inline]
    pub(crate) fn set_out_max(&mut self, bytes: usize) {
        self.out_max_kib = (bytes.min(OUT_MAX) >> 10) as u8;
    }
}

/// The QoS at which a receiver gets a message (MQTT-3.8.4-8).
#[inline]
pub(crate) fn delivered_qos(published: Qos, target: &Target) -> Qos {
    if planted(Fault::QosNotLowered) {
        published
    } else {
        published.min(target.qos)
    }
}
