//! The tenants of the host names that clients request in the TLS handshake (SNI).

use bifrust_model::TenantName;

/// Longest label of a host name, in bytes (RFC 1035, 2.3.4).
const LABEL_BYTES_MAX: usize = 63;

/// The host names of a listener, each with the tenant that the config gives it. `*.DOMAIN` stands for every name with one
/// label before the domain; without a tenant, that label names it. An exact name takes precedence, also one without a tenant.
#[derive(Clone, Debug, Default)]
pub struct HostTenants(pub Vec<(String, Option<TenantName>)>);

/// The host names that the operator has granted to tenants in the registry.
pub trait GrantedHosts: std::fmt::Debug + Send + Sync {
    /// The tenant of a name in lower case. Must not block.
    fn tenant_of(&self, host: &str) -> Option<TenantName>;
}

/// What a host name says about the tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HostTenant {
    /// Nothing.
    Unnamed,
    /// The operator has given the name to this tenant.
    Fixed(TenantName),
    /// The first label names it; `None` if that is no valid name of a tenant.
    Claimed(Option<TenantName>),
}

impl HostTenants {
    pub(crate) fn find(&self, host: &str) -> HostTenant {
        if let Some(tenant) = self.entry(|name| name.eq_ignore_ascii_case(host)) {
            return tenant.map_or(HostTenant::Unnamed, HostTenant::Fixed);
        }
        let Some((label, domain)) = host.split_once('.') else {
            return HostTenant::Unnamed;
        };
        let is_domain = |of: &str| of.eq_ignore_ascii_case(domain);
        match self.entry(|name| name.strip_prefix("*.").is_some_and(is_domain)) {
            Some(Some(tenant)) => HostTenant::Fixed(tenant),
            Some(None) => HostTenant::Claimed(TenantName::new(&label.to_ascii_lowercase()).ok()),
            None => HostTenant::Unnamed,
        }
    }

    /// The first tenant among the entries whose names match; `None` without such an entry.
    fn entry(&self, matches: impl Fn(&str) -> bool) -> Option<Option<TenantName>> {
        let found = self.0.iter().filter(|(name, _)| matches(name));
        found.map(|(_, tenant)| tenant.clone()).reduce(Option::or)
    }

    /// The tenant that a name leads to.
    pub fn tenant_of(&self, host: &str) -> Option<TenantName> {
        match self.find(host) {
            HostTenant::Fixed(tenant) => Some(tenant),
            HostTenant::Claimed(tenant) => tenant,
            HostTenant::Unnamed => None,
        }
    }

    /// A host name that leads to the tenant; an exact one if there is any.
    pub fn host_of(&self, tenant: &TenantName) -> Option<String> {
        let label = tenant.as_str();
        let is_label = label.len() <= LABEL_BYTES_MAX && !label.ends_with('-');
        let exact = (self.0.iter())
            .filter(|(name, of)| !name.starts_with('*') && of.as_ref() == Some(tenant))
            .map(|(name, _)| name.clone());
        let below_wildcards = (self.0.iter().filter(|_| is_label))
            .filter_map(|(name, _)| Some(format!("{label}.{}", name.strip_prefix("*.")?)));
        exact
            .chain(below_wildcards)
            .find(|host| self.tenant_of(host).as_ref() == Some(tenant))
    }
}

#[cfg(test)]
mod tests {
    use super::HostTenant::{Claimed, Fixed, Unnamed};
    use super::*;

    fn tenant(name: &str) -> TenantName {
        TenantName::new(name).unwrap()
    }

    fn hosts() -> HostTenants {
        let entries = [
            ("*.mqtt.example", None),
            ("shop.mqtt.example", None),
            ("shop.mqtt.example", Some("Retail")),
            ("node1.mqtt.example", None),
            ("*.plants.example", Some("plants")),
        ];
        HostTenants((entries.map(|(name, of)| (name.to_owned(), of.map(tenant)))).into())
    }

    #[test]
    fn a_wildcard_stands_for_one_label_and_yields_to_exact_names() {
        for (host, expected) in [
            ("ACME.mqtt.Example", Claimed(Some(tenant("acme")))),
            ("_a.mqtt.example", Claimed(None)),
            ("shop.mqtt.example", Fixed(tenant("Retail"))),
            ("north.plants.example", Fixed(tenant("plants"))),
            ("node1.mqtt.example", Unnamed),
            ("mqtt.example", Unnamed),
            ("a.acme.mqtt.example", Unnamed),
            ("acme.mqtt.example.org", Unnamed),
            ("localhost", Unnamed),
        ] {
            assert_eq!(hosts().find(host), expected, "{host}");
        }
    }

    #[test]
    fn a_tenant_is_offered_only_a_name_that_leads_to_it() {
        let host_of = |name: &str| hosts().host_of(&tenant(name));
        assert_eq!(host_of("acme").unwrap(), "acme.mqtt.example");
        assert_eq!(host_of("Retail").unwrap(), "shop.mqtt.example");
        for name in ["Acme", "a.b", "a-", "shop", "node1", &"a".repeat(64)] {
            assert_eq!(host_of(name), None, "{name}");
        }
    }
}
