//! Connections that have permissions of their own, from a [`Chain`]: their renewal and their expiry.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, Action, Answer, Auth, Review};

use super::{Ending, Exchange};
use crate::chain::{Chain, Grant};
use crate::mailbox::Seat;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::timer::Timer;

/// Maximum time between two checks of a grant's expiry. Timers cannot be cancelled, so longer ones would pile up, and
/// they would miss a correction of the wall clock.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

/// What a session keeps of its authentication. Clients with a password from the users file need none of it.
pub(crate) struct Authenticated {
    /// Set if the client named an authentication method.
    pub(super) exchange: Option<Box<Exchange>>,
    grant: Option<Grant>,
    /// Whether the subscriptions have yet to be checked against a new grant.
    is_renewed: bool,
    /// When the expiry is checked next, on the shard's clock. Earlier timers belong to replaced grants.
    check_ms: u64,
}

impl Authenticated {
    /// `None` if there is nothing to keep.
    pub(super) fn new(exchange: Option<Box<Exchange>>, grant: Option<Grant>) -> Option<Box<Self>> {
        (exchange.is_some() || grant.is_some()).then(|| {
            Box::new(Self {
                exchange,
                grant,
                is_renewed: false,
                check_ms: 0,
            })
        })
    }
}

impl Session {
    pub(crate) fn grant(&self) -> Option<&Grant> {
        self.authenticated.as_ref()?.grant.as_ref()
    }

    /// Whether the client may perform the action: by its grant, or else by the permissions of its user.
    pub(crate) fn access(&self, users: &dyn Auth, action: Action<'_>) -> Answer<Access> {
        match self.grant() {
            Some(grant) => grant.permissions.access(&self.client, action),
            None => users.access(&self.client, action),
        }
    }

    /// What has changed in the grant since the last call; `None` without a grant.
    pub(super) fn review_grant(&mut self) -> Option<Review> {
        let authenticated = self.authenticated.as_mut()?;
        let grant = authenticated.grant.as_mut()?;
        let is_renewed = std::mem::take(&mut authenticated.is_renewed);
        Some(match grant.permissions.review(&self.client) {
            Review::Same if is_renewed => Review::NewRules,
            review => review,
        })
    }
}

impl Shard {
    /// The chain of the connection's listener.
    pub(super) fn chain(&mut self, seat: Seat) -> Option<Arc<dyn Chain>> {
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
}
