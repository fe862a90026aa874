//! Opens the named authentication methods of the config, and builds the listeners' chains from them.

mod chain;
mod method;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bifrust_config::internal::{
    ChainNames, all_chains, auth_method, check_listeners, listener_chain, named_methods,
    tenant_chains,
};
use bifrust_fair_queue::Weights;
use bifrust_mqtt::AuthChain;
use bifrust_plugin_api::{Auth, Meters, NoMeters};
use bifrust_providers::{PasswordAuth, Surroundings};

use self::chain::{Common, ListenerChain, Step};
use self::method::Method;
use crate::config::Config;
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
    /// Whether `auth` is that of development mode, which has no users and accepts every client.
    pub(crate) is_dev: bool,
}

/// Checks the named methods of a config with their files, and the names in its chains. Contacts no server.
pub fn check_auth(config: &Config) -> Result<(), StartError> {
    let methods = open_methods(config, &Named::new(), &Weights::default(), &NoMeters)?;
    all_chains(config).try_for_each(|chain| steps(chain, &methods).map(drop))
}

/// The chain of each listener; `None` for a listener that only needs `users`.
pub(crate) fn open_chains(
    config: &Config,
    users: Users,
    providers: &Named,
    weights: &Weights,
    meters: &dyn Meters,
) -> Result<Vec<Option<Arc<dyn AuthChain>>>, StartError> {
    check_listeners(config).map_err(mistake)?;
    let methods = open_methods(config, providers, weights, meters)?;
    let tenants = (tenant_chains(config).iter())
        .map(|(tenant, chain)| Ok((tenant.clone(), steps(chain, &methods)?)))
        .collect::<Result<_, StartError>>()?;
    let common = Arc::new(Common {
        users,
        tenants,
        providers: providers.values().cloned().collect(),
    });
    // Also reports an unknown name in a chain that no listener uses.
    all_chains(config).try_for_each(|chain| steps(chain, &methods).map(drop))?;
    let mut chains = Vec::new();
    for index in 0..config.listeners.len() {
        let named = listener_chain(config, index);
        let steps = named.map(|chain| steps(chain, &methods)).transpose()?;
        let is_needed = steps.is_some() || !common.tenants.is_empty();
        let common = common.clone();
        chains.push(
            is_needed.then(|| Arc::new(ListenerChain { steps, common }) as Arc<dyn AuthChain>),
        );
    }
    for method in methods.values() {
        method.start().map_err(StartError::service("jwt-keys"))?;
    }
    Ok(chains)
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
    for (name, method) in named_methods(config) {
        let opened = Method::open(method, around(name));
        let opened = opened.map_err(|why| mistake(format!("auth.{}.{name}: {why}", method.kind())));
        methods.insert(name.clone(), Arc::new(opened?));
    }
    for (name, provider) in providers {
        if auth_method(name).is_some() || methods.contains_key(name) {
            let why = format!("the provider {name:?} has the name of another method; rename it");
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
                "{}: there is no method {name:?}; use one of {}, or add a section [auth.http.{name}], \
                 [auth.jwt.{name}] or [auth.ldap.{name}]",
                chain.origin,
                known.join(", ")
            ))
        })
    };
    chain.names.iter().map(step).collect()
}

fn mistake(why: String) -> StartError {
    StartError::service(SERVICE)(why)
}
