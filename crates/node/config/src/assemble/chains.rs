//! Named authentication methods, `[auth.KIND.NAME]`, and the chains of listeners and tenants that use them.

mod section;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use bifrust_model::TenantName;
use bifrust_providers::{HttpConfig, JwtConfig, KeySource, LdapConfig};

use self::section::Section;
use crate::Listener;
use crate::assemble::Assembly;
use crate::assemble::listeners::entry_of;
use crate::keys::{self, listener, method};
use crate::value_kind::{auth_method, items};

/// Named authentication methods, and the chains that belong to no single listener.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Chains {
    /// The named methods, by name.
    pub methods: BTreeMap<String, MethodConfig>,
    /// The chains of the tenants that have their own.
    pub tenants: HashMap<TenantName, ChainNames>,
    /// The names of the methods that bind client ids to user names.
    pub binding: BTreeSet<String>,
    /// The tenants that share a named method, by its name.
    pub(crate) shared_by: BTreeMap<String, BTreeSet<TenantName>>,
    /// The chain of `[listen]`. Its names are checked even if all listeners override it.
    default: Option<ChainNames>,
    /// Equal on nodes whose listeners and tenants have the same chains, of the same methods. The second is that of a
    /// config with `auth.deny_without_rules`, which the nodes of an upgrade have to agree on.
    pub(crate) fingerprints: [u64; 2],
}

impl Chains {
    pub(crate) fn all<'a>(
        &'a self,
        listeners: impl IntoIterator<Item = &'a Listener>,
    ) -> impl Iterator<Item = &'a ChainNames> {
        let of_listeners = listeners.into_iter().filter_map(|it| it.chain.as_ref());
        (of_listeners.chain(self.tenants.values())).chain(&self.default)
    }
}

/// A chain as the config has it. Its names are checked at the start, when the providers of an embedding program are known.
#[derive(Clone, Debug)]
pub struct ChainNames {
    /// The names of its methods, in order.
    pub names: Vec<String>,
    /// The place and the key that set it.
    pub origin: String,
}

impl ChainNames {
    pub(crate) fn has_named_method(&self) -> bool {
        self.names.iter().any(|name| auth_method(name).is_none())
    }
}

/// A named authentication method.
#[derive(Clone, Debug)]
pub enum MethodConfig {
    /// Asks an HTTP service.
    Http(HttpConfig),
    /// Verifies tokens.
    Jwt(JwtConfig),
    /// Binds to an LDAP server.
    Ldap(LdapConfig),
}

impl MethodConfig {
    /// The file with the authorities of its server.
    pub fn ca_file(&self) -> Option<&Path> {
        match self {
            Self::Http(HttpConfig { ca_file, .. })
            | Self::Ldap(LdapConfig { ca_file, .. })
            | Self::Jwt(JwtConfig {
                keys: KeySource::Url { ca_file, .. },
                ..
            }) => ca_file.as_deref(),
            Self::Jwt(_) => None,
        }
    }

    /// The word for its kind in config keys.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Http(_) => "http",
            Self::Jwt(_) => "jwt",
            Self::Ldap(_) => "ldap",
        }
    }
}

impl Assembly<'_> {
    /// `listeners` are those of the config, each with the key of its address.
    pub(crate) fn chains(
        &mut self,
        listeners: &[(String, Listener)],
        self_service: Option<&bifrust_objects::Config>,
        threads: usize,
    ) -> Chains {
        let of_tenants = self.values.under("tenants.").filter_map(|(rest, _)| {
            let name = rest.strip_suffix(listener::AUTH)?.strip_suffix('.')?;
            let tenant = TenantName::new(name).ok()?;
            Some((tenant, self.chain(&format!("tenants.{rest}"))?))
        });
        let mut chains = Chains {
            methods: BTreeMap::new(),
            tenants: of_tenants.collect(),
            binding: BTreeSet::new(),
            shared_by: BTreeMap::new(),
            fingerprints: [0; 2],
            default: self.chain(&listener::for_all(listener::AUTH)),
        };
        for (kind, _) in method::KINDS {
            let prefix = format!("auth.{kind}.");
            let keys = self.values.under(&prefix);
            let names = keys.filter_map(|(rest, _)| Some(rest.rsplit_once('.')?.0.to_owned()));
            for name in names.collect::<BTreeSet<_>>() {
                self.add_method(&mut chains, listeners, kind, name, threads);
            }
        }
        self.check_tenant_proofs(&chains, listeners);
        chains.fingerprints = self.fingerprints(&chains, listeners, self_service);
        chains
    }

    /// Leaves out what differs between the nodes of a healthy cluster, or must not leave the node: addresses of
    /// listeners and servers, paths, limits and secrets. 0 for a node without listeners.
    fn fingerprints(
        &self,
        chains: &Chains,
        listeners: &[(String, Listener)],
        self_service: Option<&bifrust_objects::Config>,
    ) -> [u64; 2] {
        if listeners.is_empty() {
            return [0; 2];
        }
        let mut lines = BTreeSet::new();
        for (key, listener) in listeners {
            let chain = self.chain(&self.option_key(entry_of(key), listener::AUTH));
            let names = chain.map_or_else(|| vec!["password".to_owned()], |chain| chain.names);
            lines.insert(format!(
                "listener {:?} {names:?}",
                listener.tenant.as_ref().map(TenantName::as_str)
            ));
        }
        lines.extend(
            (chains.tenants.iter())
                .map(|(tenant, chain)| format!("tenant {tenant} {:?}", chain.names)),
        );
        if let Some(own) = self_service {
            lines.insert("self_service".to_owned());
            lines.extend(
                (own.egress.webhook_origin.iter()).map(|it| format!("webhook_origin {it}")),
            );
        }
        lines.extend((chains.binding.iter()).map(|it| format!("bind_client_id {it}")));
        lines.extend((chains.shared_by.iter()).map(|it| format!("shared_by {it:?}")));
        for (name, config) in &chains.methods {
            let path = format!("auth.{}.{name}", config.kind());
            let value = |key| self.values.text(&format!("{path}.{key}"));
            lines.insert(format!("{path} {:?}", method::COMPARED.map(value)));
        }
        let without_key = format!("{lines:?}");
        lines.insert("deny_without_rules".to_owned());
        [without_key, format!("{lines:?}")].map(|text| bifrust_providers::fingerprint(&text))
    }

    pub(super) fn chain(&self, key: &str) -> Option<ChainNames> {
        Some(ChainNames {
            names: items(self.values.text(key)?),
            origin: format!("{}: {key}", self.values.place(key)),
        })
    }

    fn add_method(
        &mut self,
        chains: &mut Chains,
        listeners: &[(String, Listener)],
        kind: &'static str,
        name: String,
        threads: usize,
    ) {
        let path = format!("auth.{kind}.{name}");
        if auth_method(&name).is_some() || chains.methods.contains_key(&name) {
            return self.tell(
                &path,
                "another authenticator has this name; rename it".to_owned(),
            );
        }
        let listeners = listeners.iter().map(|(_, listener)| listener);
        if chains
            .all(listeners)
            .all(|chain| !chain.names.contains(&name))
        {
            let message = format!(
                "no chain uses this authenticator; add auth = [{name:?}] to a listener or a tenant"
            );
            self.warn(&path, message);
        }
        if let Some(list) = self.values.text(&keys::join(&path, method::SHARED_BY)) {
            // The key accepts only valid names.
            let tenants = items(list).into_iter();
            let tenants = tenants.filter_map(|it| TenantName::new(&it).ok());
            chains.shared_by.insert(name.clone(), tenants.collect());
        }
        let mut section = Section {
            assembly: self,
            kind,
            path,
        };
        let method = match kind {
            "http" => section.http().map(MethodConfig::Http),
            "jwt" => section.jwt(threads).map(MethodConfig::Jwt),
            _ => section.ldap().map(MethodConfig::Ldap),
        };
        if section.binds_client_id() {
            chains.binding.insert(name.clone());
        }
        chains.methods.extend(method.map(|method| (name, method)));
    }
}
