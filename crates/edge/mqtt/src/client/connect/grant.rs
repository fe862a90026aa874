//! Renews the grants of an [`AuthChain`](crate::AuthChain). Ends connections whose grant has expired, or whose tenant is suspended or deleted.

use std::time::Duration;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_registry::TenantStatus;

use crate::chain::Grant;
use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::timer::Timer;

/// Maximum time between two checks of a grant's expiry. Timers cannot be cancelled, so longer ones would pile up, and
/// they would miss a correction of the wall clock.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

impl Client<'_, Connected> {
    /// Replaces the grant of a client that has reauthenticated.
    pub(super) fn renew(&mut self, grant: Grant) -> Result<(), Ending> {
        if let Some(last_topic) = &mut self.state.last_topic {
            last_topic.access = (0, 0);
        }
        if let Some(authenticated) = &mut self.state.authenticated {
            authenticated.grant = Some(grant);
            authenticated.is_renewed = true;
            authenticated.check_ms = 0;
        }
        self.review()?;
        self.check_expiry()
    }

    /// Ends the connection if its grant has expired; otherwise sets the timer for the next check.
    pub(crate) fn check_expiry(&mut self) -> Result<(), Ending> {
        let (now_ms, edge) = (self.cx.now_ms, &self.cx.edge);
        let Some(authenticated) = self.state.authenticated.as_mut() else {
            return Ok(());
        };
        let expires = authenticated.grant.as_ref().and_then(|grant| grant.expires);
        let Some(expires) = expires.filter(|_| now_ms >= authenticated.check_ms) else {
            return Ok(());
        };
        let Ok(left) = expires.duration_since(edge.time.wall()) else {
            return Err(Ending::of(
                EventKind::NotAuthorizedClient,
                ReasonCode::NOT_AUTHORIZED,
                "the credentials have expired",
            ));
        };
        let due_ms = now_ms + left.min(EXPIRY_CHECK_MAX).as_millis() as u64 + 1;
        authenticated.check_ms = due_ms;
        self.cx.wheel.arm(due_ms, self.id, Timer::Expiry);
        Ok(())
    }

    /// Disconnects a client if its tenant is suspended or deleted.
    pub(crate) fn check_tenant_status(&mut self) -> Result<(), Ending> {
        let tenant = self.state.tenant.number;
        if let Some(why) = objection(self.cx.edge.services.registry.tenant_status(tenant)) {
            let reason = ReasonCode::ADMINISTRATIVE_ACTION;
            return Err(Ending::of(EventKind::ByServer, reason, why));
        }
        Ok(())
    }
}

/// Why clients of a tenant with this status are not served; `None` if they are.
pub(super) fn objection(status: TenantStatus) -> Option<&'static str> {
    match status {
        TenantStatus::Active => None,
        TenantStatus::Suspended => Some("the tenant is suspended"),
        TenantStatus::Deleted => Some("the tenant was deleted"),
    }
}
