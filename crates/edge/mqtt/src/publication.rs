//! Rules that hold for every publish, whether from a client or from the API.

use bifrust_dist::{Matched, Pick};
use bifrust_model::{Qos, SubscriptionOptions};

/// Maximum size in bytes of a message in durable stores; see
/// [`Message::weight`](bifrust_model::Message).
pub(crate) const DURABLE_MAX: usize = 16 << 20;

/// Whether persistent sessions must store a message of QoS 1 or 2.
pub(crate) fn is_kept(matched: &Matched, picks: &[Pick]) -> bool {
    let is_kept = |options: &SubscriptionOptions| options.qos != Qos::AtMostOnce;
    let mut plain = matched.inboxes.iter().flat_map(|to| &to.subscriptions);
    let mut picked = picks.iter().filter_map(|pick| matched.picked(*pick));
    plain.any(is_kept)
        || picked.any(|(_, member)| member.id.is_durable() && is_kept(&member.options))
}

/// Whether the topic is reserved for the server.
pub(crate) fn is_reserved(name: &str) -> bool {
    name.starts_with('$')
        && ["$SYS/", "$share/", "$oshare/", "$events/"]
            .iter()
            .any(|reserved| name.starts_with(reserved))
}

/// Topics on which the bridges of mosquitto and similar brokers announce whether they are connected. The
/// server accepts these messages, so that bridges with default settings work, and drops them: they
/// describe a connection of the other broker.
pub(crate) fn is_bridge_state(name: &str) -> bool {
    name.starts_with("$SYS/broker/connection/")
}
