//! Opens the named authentication methods of the config, and builds the listeners' chains from them.

mod chain;
mod method;
mod of_tenant;
mod trial;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bifrust_config::internal::{auth_method, vouched_tenants};
use bifrust_fair_queue::Weights;

use bifrust_model::{DEFAULT_TENANT, TenantName};
use bifrust_plugin_api::{Auth, AuthMethod, Meters, NoMeters};
use bifrust_providers::{ANONYMOUS, PasswordAuth, Surroundings};

pub(crate) use self::chain::ListenerChain;
use self::chain::{Common, Step, Vouching};
use self::method::Method;
pub(crate) use self::trial::tester;
use crate::config::{ChainNames, Config, Listener, Transport};
use crate::error::StartError;

/// Providers of a program that embeds the broker, by the names under which chains use them.
pub(crate) type Named = HashMap<String, Arc<dyn Auth>>;

/// The name under which [`StartError::Service`] reports a mistake in the methods or chains of the config.
pub(crate) const SERVICE: &str = "authentication";

/// Who answers for the built-in methods `certificate`, `password` and `anonymous`.
#[derive(Clone)]
pub(crate) struct Users {
    pub(crate) auth: Arc<dyn Auth>,
    /// Set if `auth` is the users file, which can tell whether it knows a user.
    pub(crate) file: Option<Arc<PasswordAuth>>,
    /// Whether `auth` is that of development mode, which accepts every client.
    pub(crate) is_dev: bool,
}

/// Checks the named methods of a config with their files, and the names in its chains. Contacts no server.
/// The result lists what is unusual in the secrets and keys of the methods.
pub fn auth_warnings(config: &Config) -> Result<Vec<String>, StartError> {
    crate::self_service::keyring(config).map_err(mistake)?;
    if let Some(own) = &config.self_service {
        own.shared_authorities().map_err(mistake)?;
    }
    if let Some(oidc) = &config.oidc {
        oidc.client.check().map_err(oidc_mistake)?;
    }
    let methods = open_methods(config, &Named::new(), &Weights::default(), &NoMeters)?;
    config
        .all_chains()
        .try_for_each(|chain| steps(chain, &methods).map(drop))?;
    Ok((methods.values())
        .flat_map(|it| it.warnings.clone())
        .collect())
}

/// A warning for each tenant whose chain has `anonymous`, unless `has_account` finds the user of that name in it.
pub fn anonymous_warnings(
    config: &Config,
    has_account: impl Fn(&TenantName, &str) -> bool,
) -> Vec<String> {
    let default = TenantName::new(DEFAULT_TENANT).ok();
    let open = (config.listeners.iter()).filter(|it| it.auth.contains(&AuthMethod::Anonymous));
    let of_listeners = open.filter_map(|it| it.tenant.as_ref().or(default.as_ref()));
    let own = &config.chains.tenants;
    let is_open = |chain: &ChainNames| {
        chain
            .names
            .iter()
            .any(|name| auth_method(name) == Some(AuthMethod::Anonymous))
    };
    let of_tenants = own
        .iter()
        .filter(|(_, chain)| is_open(chain))
        .map(|it| it.0);
    let tenants: BTreeSet<_> = (of_listeners.filter(|it| !own.contains_key(*it)))
        .chain(of_tenants)
        .collect();
    let lacking =
        (tenants.into_iter()).filter(|tenant| !config.is_dev && !has_account(tenant, ANONYMOUS));
    let warning = |tenant| {
        format!(
            "the authenticator anonymous refuses all clients of the tenant {tenant} until it has the user {ANONYMOUS}, whose \
             rules they get; add it with: bifrust user add --tenant {tenant} --user {ANONYMOUS} --no-password \
             --subscribe 'public/#'"
        )
    };
    lacking.map(warning).collect()
}

/// The chain of each listener.
pub(crate) fn open_chains(
    config: &Config,
    users: Users,
    objects: &Arc<bifrust_objects::Objects>,
    providers: &Named,
    weights: &Weights,
    meters: &dyn Meters,
) -> Result<Vec<Arc<ListenerChain>>, StartError> {
    let methods = open_methods(config, providers, weights, meters)?;
    let tenants = (config.chains.tenants.iter())
        .map(|(tenant, chain)| Ok((tenant.clone(), steps(chain, &methods)?)))
        .collect::<Result<_, StartError>>()?;
    let common = Arc::new(Common {
        users,
        tenants,
        providers: providers.values().cloned().collect(),
    });
    // Also reports an unknown name in a chain that no listener uses.
    config
        .all_chains()
        .try_for_each(|chain| steps(chain, &methods).map(drop))?;
    let mut chains = Vec::new();
    for listener in &config.listeners {
        let named = listener.chain.as_ref();
        let steps = named.map(|chain| steps(chain, &methods)).transpose()?;
        let kind = match listener.transport {
            Transport::Tcp => "tcp",
            Transport::Tls => "tls",
            Transport::Ws => "ws",
            Transport::Wss => "wss",
        };
        let has_client_ca = listener.tls.as_ref().is_some_and(|it| it.clients.is_some());
        chains.push(Arc::new(ListenerChain {
            listener: format!("{kind}://{}", listener.address).into(),
            steps,
            vouching: Arc::new(vouching(config, listener)),
            common: common.clone(),
            objects: (objects.opener().is_ok() && !has_client_ca).then(|| objects.clone()),
        }));
    }
    for method in methods.values() {
        (method.warnings.iter()).for_each(|warning| tracing::warn!("{warning}"));
        method.start().map_err(StartError::service("jwt-keys"))?;
    }
    Ok(chains)
}

fn vouching(config: &Config, listener: &Listener) -> Vouching {
    let names = config.chains.methods.keys().map(String::as_str);
    let tenants = (names.chain([bifrust_objects::CERTIFICATE]))
        .map(|name| (name.to_owned(), vouched_tenants(config, listener, name)));
    let tls = listener.tls.as_ref();
    Vouching {
        has_tenant: listener.tenant.is_some(),
        has_certificate_tenant: listener.certificate_tenant.is_some(),
        has_hosts_and_client_ca: tls.is_some_and(|it| it.clients.is_some() && !it.hosts.is_empty()),
        tenants: tenants.collect(),
    }
}

fn open_methods(
    config: &Config,
    providers: &Named,
    weights: &Weights,
    meters: &dyn Meters,
) -> Result<BTreeMap<String, Arc<Method>>, StartError> {
    let around = |name| Surroundings {
        name,
        weights,
        meters,
    };
    let mut methods = BTreeMap::new();
    for (name, method) in &config.chains.methods {
        let opened = Method::open(method, config.chains.binding.contains(name), around(name));
        let opened = opened.map_err(|why| mistake(format!("auth.{}.{name}: {why}", method.kind())));
        methods.insert(name.clone(), Arc::new(opened?));
    }
    for (name, provider) in providers {
        if auth_method(name).is_some() || methods.contains_key(name) {
            let why =
                format!("the provider {name:?} has the name of another authenticator; rename it");
            return Err(mistake(why));
        }
        let method = Method::of_provider(provider.clone(), around(name));
        methods.insert(name.clone(), Arc::new(method));
    }
    Ok(methods)
}

fn steps(
    chain: &ChainNames,
    methods: &BTreeMap<String, Arc<Method>>,
) -> Result<Arc<[Step]>, StartError> {
    let step = |name: &String| {
        let named = || Some(Step::Named(methods.get(name)?.clone()));
        (auth_method(name).map(Step::BuiltIn).or_else(named)).ok_or_else(|| {
            let built_in = ["certificate", "password", "anonymous"].into_iter();
            let known: Vec<&str> = built_in.chain(methods.keys().map(String::as_str)).collect();
            mistake(format!(
                "{}: there is no authenticator {name:?}; use one of {}, or add a section [auth.http.{name}], \
                 [auth.jwt.{name}] or [auth.ldap.{name}]",
                chain.origin,
                known.join(", ")
            ))
        })
    };
    chain.names.iter().map(step).collect()
}

pub(crate) fn mistake(why: String) -> StartError {
    StartError::service(SERVICE)(why)
}

pub(crate) fn oidc_mistake(why: String) -> StartError {
    mistake(format!("oidc: {why}"))
}
