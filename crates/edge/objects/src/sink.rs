//! What a tenant's sink wants, and where it goes. The crate `sinks` sends the events.

use std::sync::Arc;
use std::time::SystemTime;

use bifrust_egress::{Confirmation, Endpoint};
use bifrust_mqtt::{EventType, EventTypes};
use bifrust_registry::Target;

use crate::fields::SinkFields;
use crate::{Entry, Opener, required};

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

impl Entry {
    fn webhook_endpoint(&self) -> Option<&Endpoint> {
        Some(&self.sink()?.webhook.as_ref()?.endpoint)
    }

    /// For [`Report::confirmation`](crate::Report::confirmation).
    pub(crate) fn confirmation(&self) -> Option<(String, String)> {
        let (at, state) = match self.webhook_endpoint()?.confirmation()? {
            Confirmation::Pending => (SystemTime::UNIX_EPOCH, "pending"),
            Confirmation::Confirmed(at) => (at, "confirmed"),
            Confirmation::Refused(at) => (at, "refused"),
        };
        let at = humantime::format_rfc3339_millis(at).to_string();
        Some((at, state.to_owned()))
    }

    /// If this is a webhook whose receiver has to confirm its URL, asks the receiver, and keeps any error for the tenant.
    pub async fn confirm(self: Arc<Self>) {
        let endpoint = self.webhook_endpoint();
        let asked = endpoint.filter(|it| {
            let last = it.confirmation();
            matches!(last, Some(Confirmation::Pending | Confirmation::Refused(_)))
        });
        let Some(egress) = asked.map(|it| it.egress().clone()) else {
            return;
        };
        let confirm = async move {
            if let Some(endpoint) = self.webhook_endpoint()
                && let Err(error) = endpoint.confirm().await
            {
                self.note_error(&error.to_string());
            }
        };
        egress.run(confirm).await;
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
