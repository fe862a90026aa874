//! Adds the revocations of listeners to those of tenants, so that both cancel a stored will.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bifrust_model::{ClientInfo, TenantName};
use bifrust_mqtt::Bans;
use bifrust_tls_files::Serial;

use super::Revocations;

impl Revocations {
    /// The bans and revocations of the registry, together with these.
    pub(crate) fn beside(&self, of_registry: Arc<dyn Bans>) -> Arc<dyn Bans> {
        Arc::new(Both {
            of_registry,
            of_listeners: self.clone(),
        })
    }
}

struct Both {
    of_registry: Arc<dyn Bans>,
    of_listeners: Revocations,
}

impl Bans for Both {
    fn version(&self) -> u64 {
        self.of_registry.version()
    }

    fn covers_address(&self, address: IpAddr, now: SystemTime) -> bool {
        self.of_registry.covers_address(address, now)
    }

    fn covers(&self, client: &ClientInfo, now: SystemTime) -> bool {
        self.of_registry.covers(client, now)
    }

    fn has_withdrawn(&self, tenant: &TenantName, certificates: &[u128]) -> bool {
        let revoked = self.of_listeners.all();
        let mut serials = certificates.iter().map(|it| Serial(it.to_be_bytes()));
        serials.any(|it| revoked.is_withdrawn(&it))
            || self.of_registry.has_withdrawn(tenant, certificates)
    }
}
