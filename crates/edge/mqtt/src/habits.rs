//! What clients of other brokers expect, beyond the standard.

use bytestring::ByteString;

const QUEUE: &str = "$queue/";
const EXCLUSIVE: &str = "$exclusive/";
const DELAYED: &str = "$delayed/";

/// The habits of other brokers that a listener takes on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Habits {
    /// As in Mosquitto, the name of its user replaces the identifier that a client sends.
    pub user_as_client_id: bool,
    /// As in EMQX, `$queue/` makes a subscription shared. EMQX's other prefixes are refused.
    pub emqx_prefixes: bool,
    /// As in brokers that use OpenSSL, a client certificate needs the right key usages. Its common name must also obey all
    /// name constraints.
    pub strict_certificates: bool,
}

impl Habits {
    /// The filter that a client means by this one.
    pub fn filter(self, text: ByteString) -> ByteString {
        if self.emqx_prefixes && text.starts_with(QUEUE) {
            format!("$share/{text}").into()
        } else {
            text
        }
    }

    /// Whether no client may subscribe to this filter.
    pub fn refuses_filter(self, filter: &str) -> bool {
        self.emqx_prefixes && filter.starts_with(EXCLUSIVE)
    }

    /// Whether no client may publish to this topic.
    pub fn refuses_topic(self, topic: &str) -> bool {
        self.emqx_prefixes && topic.starts_with(DELAYED)
    }
}

/// What to tell an operator about a topic filter with a prefix of EMQX.
pub fn foreign_filter(filter: &str) -> Option<&'static str> {
    if filter.starts_with(QUEUE) {
        Some(
            "$queue/ has no meaning here, so this filter matches only topics that begin with it; use \
             $share/GROUP/FILTER, or set emqx_prefixes = true for the listener",
        )
    } else {
        (filter.starts_with(EXCLUSIVE)).then_some(
            "$exclusive/ has no meaning here, so this filter matches only topics that begin with it; subscribe without it",
        )
    }
}

/// The same about a topic name.
pub fn foreign_topic(topic: &str) -> Option<&'static str> {
    (topic.starts_with(DELAYED)).then_some(
        "$delayed/ has no meaning here, so the message is delivered at once, and only to filters that begin with it",
    )
}
