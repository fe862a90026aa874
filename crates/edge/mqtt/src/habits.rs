//! What clients of other brokers expect, beyond the standard.

use bytestring::ByteString;

const QUEUE: &str = "$queue/";
const EXCLUSIVE: &str = "$exclusive/";
const DELAYED: &str = "$delayed/";

/// The habits of other brokers that a listener takes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Habits {
    /// As in Mosquitto, the name of its user replaces the identifier that a client sends.
    pub user_as_client_id: bool,
    /// As in EMQX, `$queue/` makes a subscription shared. EMQX's other prefixes are refused.
    pub emqx_prefixes: bool,
    /// As in brokers that use OpenSSL, a client certificate needs the right key usages. Its common name must also obey all
    /// name constraints. This is the only habit that is on by default.
    pub strict_certificates: bool,
    /// As in Mosquitto, TCP keep-alive sends no probes to a client that has an MQTT keep alive.
    pub spares_probes: bool,
    /// What the device SDKs of AWS and Azure add to a user name is ignored.
    pub sdk_user_names: bool,
}

impl Default for Habits {
    fn default() -> Self {
        Self {
            user_as_client_id: false,
            emqx_prefixes: false,
            strict_certificates: true,
            spares_probes: false,
            sdk_user_names: false,
        }
    }
}

impl Habits {
    /// The user name that a client means by this one. `None` if it consists only of what an SDK has added.
    pub fn user_name(self, name: ByteString) -> Option<ByteString> {
        match without_sdk_parts(&name).filter(|_| self.sdk_user_names) {
            Some("") => None,
            Some(own) => Some(name.slice_ref(own)),
            None => Some(name),
        }
    }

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

/// The user in Azure's `HOST/DEVICE/?api-version=…`, or in AWS's `USER?SDK=…`. `None` for any other name.
pub(crate) fn without_sdk_parts(name: &str) -> Option<&str> {
    // Older SDKs of Azure leave out the question mark.
    let azure = name
        .split_once("/?")
        .filter(|it| it.1.contains("api-version="));
    if let Some((path, _)) = azure.or_else(|| name.split_once("/api-version=")) {
        return path.split('/').nth(1);
    }
    let (user, _) = name
        .split_once("?SDK=")
        .or_else(|| name.split_once("&SDK="))?;
    Some(user)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_sdks_add_to_a_user_name_is_ignored() {
        let habits = Habits {
            sdk_user_names: true,
            ..Habits::default()
        };
        for (sent, meant) in [
            (
                "hub.example/pump-7/?api-version=2021-04-12&DeviceClientType=c",
                Some("pump-7"),
            ),
            (
                "hub.example/pump-7/?model-id=x&api-version=2020-09-30",
                Some("pump-7"),
            ),
            ("hub.example/pump-7/api-version=2016-11-14", Some("pump-7")),
            (
                "acme/pump-7?SDK=PythonV2&Version=1.22.0",
                Some("acme/pump-7"),
            ),
            (
                "pump?x-amz-customauthorizer-name=a&SDK=CPPv2",
                Some("pump?x-amz-customauthorizer-name=a"),
            ),
            ("?SDK=Java&Version=1", None),
            ("acme/who?", Some("acme/who?")),
        ] {
            assert_eq!(habits.user_name(sent.into()).as_deref(), meant);
            assert_eq!(Habits::default().user_name(sent.into()).unwrap(), sent);
        }
    }
}
