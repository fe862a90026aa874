//! What a transient session gets of a message, and whether it can take it at once.

use bifrust_model::Qos;
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;

use super::Connection;
use crate::session::Session;
use crate::session::persistent::Pace;
use crate::subscriptions::Target;

/// Maximum bytes in a socket's buffer; above it, messages are queued.
const OUT_MAX: usize = 64 << 10;

impl Connection {
    /// Whether the next message of the persistent session could be written at once.
    pub(crate) fn pace(&mut self) -> Pace {
        let may_send = |session: &mut Session| {
            let next = session
                .persistent
                .as_ref()
                .map_or(0, |persistent| persistent.next());
            session.window.has_room(next)
        };
        if self.has_room() && self.session().is_some_and(may_send) {
            Pace::KeepsUp
        } else {
            Pace::Lags
        }
    }

    /// Whether the buffer takes another message. If not, messages wait in the session's queue.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.pending() < OUT_MAX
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

/// Whether `count` packets of at most `len` bytes can go straight into the receiver's buffer, as they are for everyone: no
/// rule may withhold one, they need neither an alias nor identifiers, and they overtake nothing.
#[inline]
pub(crate) fn takes_at_once(
    connection: &mut Connection,
    target: &Target,
    qos: Qos,
    count: usize,
    len: usize,
) -> bool {
    let has_room = connection.has_room();
    let Some(session) = connection.session() else {
        return false;
    };
    has_room
        && !target.has_no_local
        && !session.has_acl
        && session.gets_common_packet(target)
        && len <= session.client_packet_max as usize
        && session.is_free_for(qos, count)
}
