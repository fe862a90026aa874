//! Which tenants a certificate, a token or a directory's password enters without proving them.
//!
//! A client chooses its host name and its user name, so neither proves a tenant. Only the config can vouch for one.

use std::collections::BTreeSet;

use bifrust_model::{DEFAULT_TENANT, TenantName};
use bifrust_objects::CERTIFICATE;
use bifrust_plugin_api::AuthMethod;

use crate::assemble::Assembly;
use crate::assemble::listeners::entry_of;
use crate::keys::{join, listener};
use crate::{Chains, Listener, MethodConfig};

/// The chains of a config, as the clients of one listener meet them.
#[derive(Clone, Copy)]
pub(crate) struct Entrance<'a> {
    pub(crate) chains: &'a Chains,
    pub(crate) listeners: &'a [&'a Listener],
    pub(crate) listener: &'a Listener,
}

impl<'a> Entrance<'a> {
    /// The tenants that credentials of an authenticator enter without proof, besides `default` and the listener's own:
    /// those in its `shared_by`, and the tenant that it serves alone.
    pub(crate) fn vouched_tenants(self, name: &str) -> BTreeSet<TenantName> {
        let own = &self.chains.tenants;
        // Each listener has its own `client_ca`.
        let listeners = if name == CERTIFICATE {
            std::slice::from_ref(&self.listener)
        } else {
            self.listeners
        };
        // `None` stands for all tenants.
        let of_listeners = (listeners.iter())
            .filter(|it| names_of(it).contains(&name))
            .map(|it| it.tenant.as_ref())
            .filter(|tenant| tenant.is_none_or(|it| !own.contains_key(it)));
        let of_tenants = (own.iter())
            .filter(|(_, chain)| chain.names.iter().any(|it| it == name))
            .map(|(tenant, _)| Some(tenant));
        let served: BTreeSet<_> = of_listeners.chain(of_tenants).collect();
        let sole = served.first().copied().flatten();
        let shared = self.chains.shared_by.get(name).into_iter().flatten();
        (shared.chain(sole.filter(|_| served.len() == 1)))
            .cloned()
            .collect()
    }

    /// The chain that the clients of a tenant get.
    fn names_for(self, tenant: &TenantName) -> Vec<&'a str> {
        match self.chains.tenants.get(tenant) {
            Some(chain) => chain.names.iter().map(String::as_str).collect(),
            None => names_of(self.listener),
        }
    }

    /// Whether credentials of the authenticator have to prove this tenant.
    fn needs_proof(self, name: &str, tenant: &TenantName) -> bool {
        self.listener.tenant.is_none()
            && tenant.as_str() != DEFAULT_TENANT
            && !self.vouched_tenants(name).contains(tenant)
    }

    /// Whether the authenticator refuses all clients that choose this tenant by a host name or a user name.
    fn refuses_all(self, name: &str, tenant: &TenantName) -> bool {
        let has_no_proof = match self.chains.methods.get(name) {
            Some(MethodConfig::Ldap(ldap)) => !ldap.entry.proves(tenant),
            _ => name == CERTIFICATE && self.asks_for_certificates(),
        };
        has_no_proof && self.listener.certificate_tenant.is_none() && self.needs_proof(name, tenant)
    }

    fn asks_for_certificates(self) -> bool {
        (self.listener.tls.as_ref()).is_some_and(|tls| tls.clients.is_some())
    }

    /// The tenants that the listener's host names are given to.
    fn hosted(self) -> impl Iterator<Item = &'a TenantName> {
        let hosts = self.listener.tls.iter().flat_map(|tls| &tls.hosts);
        hosts.filter_map(|host| host.tenant.as_ref())
    }

    /// Why nobody can log in by a host name that leads to `tenant`, or to any tenant if that is `None`.
    fn closed_host(self, tenant: Option<&TenantName>) -> Option<String> {
        let clients = self.listener.tls.as_ref()?.clients.as_ref();
        let mut names = tenant.map_or_else(|| names_of(self.listener), |it| self.names_for(it));
        if clients.is_some_and(|it| it.is_required) && names.first() == Some(&CERTIFICATE) {
            names.truncate(1);
        }
        let is_closed = match tenant {
            Some(tenant) => names.iter().all(|name| self.refuses_all(name, tenant)),
            None => {
                names == [CERTIFICATE]
                    && clients.is_some()
                    && self.listener.tenant.is_none()
                    && self.listener.certificate_tenant.is_none()
            }
        };
        let name = names.first().filter(|_| is_closed)?;
        Some(format!(
            "nobody can log in by this host name, because a host name proves no tenant; {}",
            self.remedy(name)
        ))
    }

    /// What lets the credentials of an authenticator enter a tenant.
    fn remedy(self, name: &str) -> String {
        let Some(method) = self.chains.methods.get(name) else {
            return "add certificate_tenant to the listener, or give each tenant a listener with the key tenant".to_owned();
        };
        let proof = match method {
            MethodConfig::Http(_) => "let the service name the tenant in its answer",
            MethodConfig::Jwt(_) => "let the tokens name their tenant",
            MethodConfig::Ldap(_) => {
                "use %t apart from %u, as in ou=%t, for a tenant without capital letters"
            }
        };
        format!(
            "{proof}, or list the tenant in auth.{}.{name}.shared_by if all users of that authenticator may enter it",
            method.kind()
        )
    }

    /// What release 0.5.0 admitted here without proof, unless the config shows that the credentials have one.
    pub(crate) fn newly_refused(self) -> Vec<String> {
        let mut found = Vec::new();
        let named: BTreeSet<_> = self.hosted().chain(self.chains.tenants.keys()).collect();
        for tenant in named {
            for name in self.names_for(tenant) {
                let may_lack_proof = match self.chains.methods.get(name) {
                    Some(MethodConfig::Jwt(jwt)) => {
                        let claim = jwt.rules.claims.tenant.as_ref();
                        !claim.is_some_and(|it| jwt.rules.required.contains(it))
                    }
                    Some(MethodConfig::Ldap(ldap)) => !ldap.entry.proves(tenant),
                    Some(MethodConfig::Http(_)) => true,
                    None => self.refuses_all(name, tenant) && self.hosted().any(|it| it == tenant),
                };
                if may_lack_proof && self.needs_proof(name, tenant) {
                    found.push(format!(
                        "the authenticator {name} will refuse the clients of the tenant {tenant} whose credentials do not \
                         name that tenant; {}",
                        self.remedy(name)
                    ));
                }
            }
        }
        if self.listener.tenant.is_none() {
            for name in names_of(self.listener) {
                if let Some(MethodConfig::Ldap(ldap)) = self.chains.methods.get(name)
                    && ldap.entry.has_ambiguous_tenant()
                {
                    found.push(format!(
                        "the authenticator {name} will refuse the clients of all tenants but default, because several \
                         tenants can give its template the same text; {}",
                        self.remedy(name)
                    ));
                }
            }
        }
        let is_http =
            |name: &&str| matches!(self.chains.methods.get(*name), Some(MethodConfig::Http(_)));
        let of_all = names_of(self.listener).into_iter();
        for name in of_all
            .filter(is_http)
            .filter(|_| self.listener.tenant.is_none())
        {
            found.push(format!(
                "the authenticator {name} will refuse the clients of all tenants but default if the answer of its service \
                 lacks the field tenant; {}",
                self.remedy(name)
            ));
        }
        found
    }
}

/// The chain of a listener.
fn names_of(listener: &Listener) -> Vec<&str> {
    let built_in = |method: &AuthMethod| match method {
        AuthMethod::Certificate => CERTIFICATE,
        AuthMethod::Password => "password",
        AuthMethod::Anonymous => "anonymous",
    };
    match &listener.chain {
        Some(chain) => chain.names.iter().map(String::as_str).collect(),
        None => listener.auth.iter().map(built_in).collect(),
    }
}

impl Assembly<'_> {
    /// Refuses host names and chains of tenants by which nobody could log in. Each listener has the key of its address.
    pub(super) fn check_tenant_proofs(&mut self, chains: &Chains, keyed: &[(String, Listener)]) {
        let listeners: Vec<_> = keyed.iter().map(|(_, listener)| listener).collect();
        let entrances: Vec<_> = (listeners.iter())
            .map(|listener| Entrance {
                chains,
                listeners: &listeners,
                listener,
            })
            .collect();
        for (entrance, (key, listener)) in entrances.iter().zip(keyed) {
            let hosts = listener.tls.iter().flat_map(|tls| &tls.hosts);
            for (index, host) in hosts.enumerate() {
                if (host.tenant.is_some() || host.name.starts_with("*."))
                    && let Some(why) = entrance.closed_host(host.tenant.as_ref())
                {
                    self.tell(&format!("{}.hosts.{index}", entry_of(key)), why);
                }
            }
        }
        for (tenant, chain) in &chains.tenants {
            let usable: Vec<_> = (entrances.iter())
                .filter(|it| it.listener.tenant.as_ref().is_none_or(|own| own == tenant))
                .collect();
            // Without a host name, a common name such as `acme/pump-7` proves its tenant.
            for name in chain.names.iter().filter(|name| *name != CERTIFICATE) {
                if let Some(first) = usable.first()
                    && usable.iter().all(|it| it.refuses_all(name, tenant))
                {
                    let why = format!(
                        "the authenticator {name} admits nobody to this tenant, because it also serves other tenants and \
                         proves none; {}",
                        first.remedy(name)
                    );
                    self.tell(
                        &join(&join("tenants", tenant.as_str()), listener::AUTH),
                        why,
                    );
                }
            }
        }
    }
}
