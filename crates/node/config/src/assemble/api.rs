//! The section `[api]`.

use std::path::PathBuf;

use bifrust_api::{MetricsAccess, MetricsToken};

use crate::assemble::Assembly;
use crate::keys;
use crate::{Config, IdentityFiles, TlsFiles};

/// The default of `api.requests_per_second`.
const REQUESTS_PER_SECOND: u64 = 1000;

/// The error does not repeat the file's name, which may be the token itself by mistake.
fn read_token(file: &str) -> Result<String, String> {
    let bytes = std::fs::File::open(file)
        .and_then(bifrust_text::text_file::read_small)
        .map_err(|error| format!("the file cannot be read: {error}"))?;
    bifrust_providers::decode_text(bytes).map_err(|error| error.to_string())
}

impl Assembly<'_> {
    pub(crate) fn api_access(&mut self, is_dev: bool) -> bifrust_api::Access {
        let metrics = self.metrics_access().unwrap_or_else(|(key, message)| {
            self.tell(key, message);
            MetricsAccess::default()
        });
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
            metrics,
        }
    }

    /// An error has its key.
    fn metrics_access(&self) -> Result<MetricsAccess, (&'static str, String)> {
        let is_public = self.values.switch(keys::API_PUBLIC_METRICS);
        let conflict = |key: &str| format!("{key} is set too; remove one of them");
        let given = [keys::API_METRICS_TOKEN, keys::API_METRICS_TOKEN_FILE];
        let (key, token) = match given.map(|key| self.values.text(key)) {
            [None, None] if is_public => return Ok(MetricsAccess::Public),
            [None, None] => return Ok(MetricsAccess::Loopback),
            [Some(token), None] => (given[0], Ok(token.to_owned())),
            [None, Some(file)] => (given[1], read_token(file)),
            [Some(_), Some(_)] => (given[1], Err(conflict(given[0]))),
        };
        if is_public {
            return Err((keys::API_PUBLIC_METRICS, conflict(key)));
        }
        let token = token.and_then(|token| MetricsToken::new(&token));
        token
            .map(MetricsAccess::Token)
            .map_err(|message| (key, message))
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
