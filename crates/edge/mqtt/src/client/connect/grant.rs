//! Connections that have permissions of their own, from a [`Chain`]: their renewal and their expiry.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_registry::Standing;

use crate::chain::{Chain, Grant};
use crate::connection::ending::Ending;
use crate::context::timer::Timer;
use crate::id::Seat;
use crate::shard::Shard;

/// Maximum time between two checks of a grant's expiry. Timers cannot be cancelled, so longer ones would pile up, and
/// they would miss a correction of the wall clock.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

impl Shard {
    /// The chain of the connection's listener.
    pub(crate) fn chain(&mut self, seat: Seat) -> Option<Arc<dyn Chain>> {
        let listener = usize::from(self.connection(seat)?.listener);
        self.edge.listeners.get(listener)?.chain.clone()
    }

    /// Replaces the grant of a client that has reauthenticated.
    pub(super) fn renew(&mut self, seat: Seat, grant: Grant) {
        let Some(session) = self.session(seat) else {
            return;
        };
        if let Some(memo) = &mut session.memo {
            memo.access = (0, 0);
        }
        if let Some(authenticated) = &mut session.authenticated {
            authenticated.grant = Some(grant);
            authenticated.is_renewed = true;
            authenticated.check_ms = 0;
        }
        self.review(seat);
        self.check_expiry(seat);
    }

    /// Ends the connection if its grant has expired; otherwise sets the timer for the next check.
    pub(crate) fn check_expiry(&mut self, seat: Seat) {
        let (now_ms, edge) = (self.now_ms, self.edge.clone());
        let Some(authenticated) = self.session(seat).and_then(|it| it.authenticated.as_mut())
        else {
            return;
        };
        let expires = authenticated.grant.as_ref().and_then(|grant| grant.expires);
        let Some(expires) = expires.filter(|_| now_ms >= authenticated.check_ms) else {
            return;
        };
        let Ok(left) = expires.duration_since(edge.time.wall()) else {
            let ending = Ending::of(
                EventKind::NotAuthorizedClient,
                ReasonCode::NOT_AUTHORIZED,
                "the credentials have expired",
            );
            return self.end(seat, ending);
        };
        let due_ms = now_ms + left.min(EXPIRY_CHECK_MAX).as_millis() as u64 + 1;
        authenticated.check_ms = due_ms;
        self.wheel.arm(due_ms, seat, Timer::Expiry);
    }

    /// Disconnects a client if its tenant is suspended or deleted.
    pub(crate) fn check_standing(&mut self, seat: Seat) {
        let Some(tenant) = self.session(seat).map(|session| session.tenant.number) else {
            return;
        };
        if let Some(why) = objection(self.edge.services.registry.standing(tenant)) {
            let reason = ReasonCode::ADMINISTRATIVE_ACTION;
            self.end(seat, Ending::of(EventKind::ByServer, reason, why));
        }
    }
}

/// Why clients of a tenant with this standing are not served; `None` if they are.
pub(super) fn objection(standing: Standing) -> Option<&'static str> {
    match standing {
        Standing::Active => None,
        Standing::Suspended => Some("the tenant is suspended"),
        Standing::Deleted => Some("the tenant was deleted"),
    }
}
