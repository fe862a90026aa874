//! What a tenant's sink wants, and where it goes. The crate `sinks` sends the events.

use bifrust_egress::Endpoint;
use bifrust_mqtt::{EventType, EventTypes};
use bifrust_registry::Target;

use crate::fields::SinkFields;
use crate::{Opener, required};

/// A sink of a tenant.
pub struct Sink {
    /// The types of events that it gets.
    pub types: EventTypes,
    /// `None` for `$events`.
    pub webhook: Option<Webhook>,
}

/// The receiver of a sink.
pub struct Webhook {
    /// Its URL.
    pub endpoint: Endpoint,
    /// The key that signs requests.
    pub secret: Option<String>,
}

impl Sink {
    pub(crate) fn open(
        fields: SinkFields,
        target: &Target,
        opener: &Opener,
    ) -> Result<Self, String> {
        let (names, webhook) = match fields {
            SinkFields::Topic(it) => (it.types, None),
            SinkFields::Webhook(it) => {
                let mut endpoint = opener.endpoint(
                    target,
                    ("url", required("url", &it.url)?),
                    it.ca.as_deref(),
                    it.token.as_deref(),
                )?;
                endpoint.require_consent();
                (
                    it.types,
                    Some(Webhook {
                        endpoint,
                        secret: it.secret,
                    }),
                )
            }
        };
        let types = types(&names.unwrap_or_else(|| vec!["default".to_owned()]))?;
        Ok(Self { types, webhook })
    }
}

fn types(names: &[String]) -> Result<EventTypes, String> {
    let allowed = EventTypes::of_tenants();
    let known: Vec<_> = ["default", "drops", "all"]
        .into_iter()
        .chain(allowed.iter().map(EventType::name))
        .collect();
    let unknown = |name: &str| {
        format!(
            "types: there is no type {name:?}; use some of {}",
            known.join(", ")
        )
    };
    match names.iter().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(unknown(name)),
        None if names.iter().any(|name| name == "all") => Ok(allowed),
        None => EventTypes::parse(names.iter().map(String::as_str)).map_err(unknown),
    }
}
