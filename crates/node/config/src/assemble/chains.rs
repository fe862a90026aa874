//! Named authentication methods, `[auth.KIND.NAME]`, and the chains of listeners and tenants that use them.

mod section;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;

use bifrust_model::TenantName;
use bifrust_providers::{HttpConfig, JwtConfig, LdapConfig};

use self::section::Section;
use crate::assemble::Assembly;
use crate::assemble::listeners::entry_of;
use crate::keys::{self, listener, method};
use crate::value_kind::{auth_method, items};
use crate::{Listener, Transport};

/// Named authentication methods, and the chains that [`Listener::auth`] cannot express.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Chains {
    pub(crate) methods: BTreeMap<String, MethodConfig>,
    /// The chains that have a named method, by the position of their listener in the config.
    pub(crate) listeners: BTreeMap<usize, ListenerChainNames>,
    pub(crate) tenants: HashMap<TenantName, ChainNames>,
    /// The chain of `[listen]`, which all listeners may override.
    default: Option<ChainNames>,
    /// `api.legacy_routes = false`. It is here because `Config` and its `api_access` cannot get new fields.
    pub(crate) refuses_legacy_routes: bool,
    /// `cluster.zone`, for the same reason.
    pub(crate) zone: Option<String>,
}

impl Chains {
    /// Whether a chain has a method that can accept clients without an entry among the users.
    pub fn has_named_methods(&self) -> bool {
        self.all().any(ChainNames::has_named_method)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &ChainNames> {
        let of_listeners = self.listeners.values().map(|listener| &listener.chain);
        (of_listeners.chain(self.tenants.values())).chain(&self.default)
    }
}

/// The chain of a listener, and the port that it was configured for.
#[derive(Clone, Debug)]
pub(crate) struct ListenerChainNames {
    pub(crate) chain: ChainNames,
    pub(crate) transport: Transport,
    pub(crate) address: SocketAddr,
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
    fn has_named_method(&self) -> bool {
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
    pub(crate) fn chains(&mut self, listeners: &[(String, Listener)], threads: usize) -> Chains {
        let of_listeners = listeners
            .iter()
            .enumerate()
            .filter_map(|(index, (key, listener))| {
                let chain = self.chain(&self.option_key(entry_of(key), listener::AUTH))?;
                let recorded = ListenerChainNames {
                    chain,
                    transport: listener.transport,
                    address: listener.address,
                };
                (recorded.chain.has_named_method()).then_some((index, recorded))
            });
        let of_tenants = self.values.under("tenants.").filter_map(|(rest, _)| {
            let name = rest.strip_suffix(listener::AUTH)?.strip_suffix('.')?;
            let tenant = TenantName::new(name).ok()?;
            Some((tenant, self.chain(&format!("tenants.{rest}"))?))
        });
        let mut chains = Chains {
            methods: BTreeMap::new(),
            listeners: of_listeners.collect(),
            tenants: of_tenants.collect(),
            default: self.chain(&listener::for_all(listener::AUTH)),
            refuses_legacy_routes: !self.has_legacy_routes(),
            zone: (self.values.text(keys::CLUSTER_ZONE))
                .filter(|zone| !zone.is_empty())
                .map(str::to_ascii_lowercase),
        };
        for (kind, _) in method::KINDS {
            let prefix = format!("auth.{kind}.");
            let keys = self.values.under(&prefix);
            let names = keys.filter_map(|(rest, _)| Some(rest.rsplit_once('.')?.0.to_owned()));
            for name in names.collect::<BTreeSet<_>>() {
                self.add_method(&mut chains, kind, name, threads);
            }
        }
        chains
    }

    fn chain(&self, key: &str) -> Option<ChainNames> {
        Some(ChainNames {
            names: items(self.values.text(key)?),
            origin: format!("{}: {key}", self.values.place(key)),
        })
    }

    fn add_method(
        &mut self,
        chains: &mut Chains,
        kind: &'static str,
        name: String,
        threads: usize,
    ) {
        let path = format!("auth.{kind}.{name}");
        if auth_method(&name).is_some() || chains.methods.contains_key(&name) {
            return self.tell(&path, "another method has this name; rename it".to_owned());
        }
        if chains.all().all(|chain| !chain.names.contains(&name)) {
            let message = format!(
                "no chain uses this method; add auth = [{name:?}] to a listener or a tenant"
            );
            self.warn(&path, message);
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
        chains.methods.extend(method.map(|method| (name, method)));
    }
}
