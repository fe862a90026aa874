//! Whether the receiver of a webhook has confirmed its URL.

use std::sync::Arc;
use std::time::SystemTime;

use bifrust_egress::{Confirmation, Endpoint};
use bifrust_text::time::format_millis;

use super::Entry;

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
        let at = format_millis(at);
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
