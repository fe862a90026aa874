//! What an operator can ask of a client, and the results.

use bifrust_model::{Subscription, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::Redirect;

/// The detail of the event for a change that an operator asked for.
pub(crate) const BY_OPERATOR: &str = "answered the request of an operator";

/// How an operator disconnects a client. Its will is sent as after a lost connection.
#[derive(Clone, Debug, Default)]
pub struct Kick {
    /// Sends the client to another server (0x9C or 0x9D). Otherwise the reason code is 0x98.
    pub redirect: Option<Redirect>,
    /// Whether the session ends with the connection.
    pub ends_session: bool,
}

/// A change that an operator makes for a client.
#[derive(Clone, Debug)]
pub enum SubscriptionChange {
    /// Like a SUBSCRIBE with one filter. A shared subscription ignores No Local.
    Add(Subscription),
    /// Like an UNSUBSCRIBE with one filter.
    Remove(TopicFilter),
}

/// The result of a [`SubscriptionChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionOutcome {
    /// The subscription is new.
    Added,
    /// The subscription existed, and has the new options.
    Replaced,
    /// The subscription has ended.
    Removed,
    /// There was no such subscription.
    Absent,
    /// Refused with this reason code of MQTT 5.0.
    Refused(u8),
    /// Nothing has changed, because the connection has ended, or the client of a stored session has returned.
    Moved,
    /// The change may or may not have been made.
    Unknown,
}

impl SubscriptionOutcome {
    pub(crate) fn refused(reason: ReasonCode) -> Self {
        Self::Refused(reason.0)
    }
}
