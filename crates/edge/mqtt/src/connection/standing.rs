//! Keeps the clients of suspended and deleted tenants out.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_registry::Standing;

use super::Ending;
use crate::mailbox::Seat;
use crate::shard::Shard;

/// Why clients of a tenant with this standing are not served; `None` if they are.
pub(super) fn objection(standing: Standing) -> Option<&'static str> {
    match standing {
        Standing::Active => None,
        Standing::Suspended => Some("the tenant is suspended"),
        Standing::Deleted => Some("the tenant was deleted"),
    }
}

impl Shard {
    /// Disconnects the clients of tenants that were suspended or deleted since the last tick.
    pub(crate) fn follow_standings(&mut self) {
        let version = self.edge.services.registry.standings_version();
        if std::mem::replace(&mut self.standings_version, version) != version {
            for seat in self.seats() {
                self.check_standing(seat);
            }
        }
    }

    /// Disconnects a client if its tenant is suspended or deleted.
    pub(super) fn check_standing(&mut self, seat: Seat) {
        let Some(tenant) = self.session(seat).map(|session| session.tenant.number) else {
            return;
        };
        if let Some(why) = objection(self.edge.services.registry.standing(tenant)) {
            let reason = ReasonCode::ADMINISTRATIVE_ACTION;
            self.end(seat, Ending::of(EventKind::ByServer, reason, why));
        }
    }
}
