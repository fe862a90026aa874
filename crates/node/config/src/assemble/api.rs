//! The section `[api]`.

use std::path::PathBuf;

use crate::assemble::Assembly;
use crate::keys;
use crate::{Config, IdentityFiles, TlsFiles};

/// The default of `api.requests_per_second`.
const REQUESTS_PER_SECOND: u64 = 1000;

impl Assembly<'_> {
    pub(crate) fn api_access(&self, is_dev: bool) -> bifrust_api::Access {
        let hosts = self
            .values
            .text(keys::API_HOSTS)
            .unwrap_or_default()
            .split(',');
        let hosts = hosts.map(str::trim).filter(|host| !host.is_empty());
        let rate = (self.values).number(keys::API_REQUESTS_PER_SECOND, REQUESTS_PER_SECOND);
        bifrust_api::Access {
            hosts: hosts.map(str::to_owned).collect(),
            requests_per_second: u32::try_from(rate).unwrap_or(u32::MAX),
            audit_file: self.values.text(keys::API_AUDIT_FILE).map(PathBuf::from),
            is_dev,
        }
    }

    pub(crate) fn api_tls(&mut self) -> Option<TlsFiles> {
        let file = |key| self.values.text(key).map(PathBuf::from);
        let (given, missing) = match (file(keys::API_CERT), file(keys::API_KEY)) {
            (None, None) => return None,
            (Some(_), None) => (keys::API_CERT, keys::API_KEY),
            (None, Some(_)) => (keys::API_KEY, keys::API_CERT),
            (Some(cert), Some(key)) => return Some(TlsFiles::new(IdentityFiles { cert, key })),
        };
        if !self.has_problem(missing) {
            self.tell(
                given,
                format!("TLS needs a certificate and its key; add {missing}"),
            );
        }
        None
    }

    pub(crate) fn check_api_ports(&mut self, config: &Config) {
        let of_tenants = config.api_tenant_address;
        if of_tenants.is_some() && config.api.is_none() {
            self.tell(
                keys::API_TENANT_ADDRESS,
                "is a second HTTP port, but api.address is off; give that an address too"
                    .to_owned(),
            );
        }
        for (key, address) in [
            (keys::API_ADDRESS, config.api),
            (keys::API_TENANT_ADDRESS, of_tenants),
        ] {
            let open = address.filter(|api| !api.ip().is_loopback());
            if let (Some(api), None) = (open, &config.api_tls) {
                self.warn(
                    key,
                    format!(
                        "{api} is open to the network without TLS, so others can read API keys on their way; set \
                         api.cert and api.key"
                    ),
                );
            }
        }
    }
}
