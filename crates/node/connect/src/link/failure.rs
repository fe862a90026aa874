//! Why a connection to a broker has ended, in words for the operator.

use bifrust_mqtt_codec::{Disconnect, ReasonCode};

use super::outbound::is_about_message;

/// Why a route to PostgreSQL does not start.
pub(crate) const NO_ORIGIN: &str = "the broker gives messages no id, so PostgreSQL would get duplicates; with BifRust, run \
     `bifrust tenant set TENANT --setting MessageOrigin=true`; with another broker, add allow_duplicates = true to the \
     route's table postgres";

/// Why a connection has ended.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) why: String,
    /// Whether this is how a broker may refuse a message.
    pub(super) may_be_refusal: bool,
}

impl Failure {
    pub(super) fn new(why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            may_be_refusal: false,
        }
    }

    pub(super) fn closed() -> Self {
        Self {
            why: "the broker closed the connection".to_owned(),
            may_be_refusal: true,
        }
    }
}

/// A reason code with its name, and the beginning of the broker's explanation.
pub(super) fn explained(reason: ReasonCode, text: Option<&str>) -> String {
    let text = text
        .map(|text| format!(": {text:.200}"))
        .unwrap_or_default();
    format!("{} ({:#04X}){text}", reason.name(), reason.0)
}

pub(super) fn disconnected(disconnect: &Disconnect) -> Failure {
    let text = disconnect
        .properties
        .as_ref()
        .and_then(|it| it.reason_string.as_deref());
    let advice = match disconnect.reason {
        ReasonCode::SESSION_TAKEN_OVER => {
            "; if two processes run this route, set its key share and give each an --instance"
        }
        _ => "",
    };
    Failure {
        why: format!(
            "the broker ended the connection: {}{advice}",
            explained(disconnect.reason, text)
        ),
        may_be_refusal: is_about_message(disconnect.reason),
    }
}
