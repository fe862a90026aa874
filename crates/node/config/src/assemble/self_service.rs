//! The section `[self_service]`.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::assemble::{Assembly, size};
use crate::keys;
use crate::value_kind::items;

/// The port of a name server whose address has none.
const DNS_PORT: u16 = 53;

impl Assembly<'_> {
    /// `None` if it is turned off.
    pub(crate) fn self_service(&mut self) -> Option<bifrust_objects::Config> {
        let list = |key| self.values.text(key).map(items).unwrap_or_default();
        let (networks, servers) = (
            list(keys::SELF_SERVICE_ALLOWED_NETWORKS),
            list(keys::SELF_SERVICE_NAME_SERVERS),
        );
        let mut name_servers = Vec::new();
        for text in servers {
            match text
                .parse()
                .or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, DNS_PORT)))
            {
                Ok(address) => name_servers.push(address),
                Err(_) => self.tell(
                    keys::SELF_SERVICE_NAME_SERVERS,
                    format!(
                        "{text:?} is not an address; write it like 192.0.2.53 or 192.0.2.53:53"
                    ),
                ),
            }
        }
        let key_file = self
            .values
            .text(keys::SELF_SERVICE_KEY_FILE)
            .map(PathBuf::from);
        let allows_insecure = self.values.switch(keys::SELF_SERVICE_ALLOW_INSECURE);
        if !self.values.switch(keys::SELF_SERVICE_ENABLED) {
            if key_file.is_some() {
                self.warn(
                    keys::SELF_SERVICE_KEY_FILE,
                    "it has no effect until self_service.enabled is true".to_owned(),
                );
            }
            return None;
        }
        let allowed_networks = networks
            .iter()
            .filter_map(|it| bifrust_egress::network(it))
            .collect();
        Some(bifrust_objects::Config {
            key_file,
            shared_ca_file: (self.values.text(keys::SELF_SERVICE_SHARED_CA_FILE))
                .map(PathBuf::from),
            allows_insecure,
            egress: bifrust_egress::Config {
                allowed_networks,
                name_servers,
                webhook_origin: (self.values.text(keys::SELF_SERVICE_WEBHOOK_ORIGIN))
                    .map(str::to_owned),
            },
            requests_max: size(self.values.number(keys::SELF_SERVICE_MAX_REQUESTS, 4096)),
        })
    }
}
