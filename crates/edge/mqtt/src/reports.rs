//! How messages and clients appear in events and in the diagnosis.

use bifrust_model::{ClientInfo, EventKind, Qos};

use crate::diagnosis::Subject;

/// Why a message was dropped whose expiry interval passed while it waited for a connection.
pub(crate) const EXPIRED: &str = "the message expired before it was sent";

/// Why a message was dropped that only a connection had.
pub(crate) const UNSENT: &str = "the client's connection ended before the message was sent";

/// The event for a message that is not delivered to a receiver.
pub(crate) fn dropped_kind(qos: Qos) -> EventKind {
    match qos {
        Qos::AtMostOnce => EventKind::Qos0Dropped,
        Qos::AtLeastOnce => EventKind::Qos1Dropped,
        Qos::ExactlyOnce => EventKind::Qos2Dropped,
    }
}

pub(crate) fn undelivered_kind(qos: Qos) -> EventKind {
    match qos {
        Qos::AtMostOnce => EventKind::Qos0DistError,
        Qos::AtLeastOnce => EventKind::Qos1DistError,
        Qos::ExactlyOnce => EventKind::Qos2DistError,
    }
}

/// Whether an event of a connected client belongs in the history.
#[inline]
pub(crate) fn is_trouble(kind: EventKind) -> bool {
    use EventKind::{MsgRetained, RetainMsgCleared, SubAcked, UnsubAcked};
    !matches!(kind, MsgRetained | RetainMsgCleared | SubAcked | UnsubAcked)
}

pub(crate) fn subject<'a>(client: &'a ClientInfo, topic: Option<&'a str>) -> Subject<'a> {
    Subject {
        tenant: &client.tenant,
        client: Some(client.client.as_str()),
        topic,
    }
}

pub(crate) fn retained_kind(is_cleared: bool) -> EventKind {
    if is_cleared {
        EventKind::RetainMsgCleared
    } else {
        EventKind::MsgRetained
    }
}
