//! The service's API for other crates: find tenants, give them numbers, refresh settings.

use std::sync::Arc;

use bifrust_kv::{Ack, Client, Node};
use bifrust_model::{Tenant, TenantName, TenantNumber};
use bifrust_plugin_api::SettingsSource;

use crate::schema::command::Command;
use crate::schema::tenant;
use crate::store::{Known, Names, Numbered};
use crate::tenants::Tenants;
use crate::{Config, OpenError, RegistryError, Then};

#[cfg(test)]
mod tests;

/// Queue lane for numbering tenants. A new tenant has no number yet, and thus no lane of its own.
const OWN_LANE: TenantNumber = TenantNumber(0);

/// All tenants and their settings. Clones share them.
#[derive(Clone)]
pub struct Registry {
    tenants: Arc<Tenants>,
    range: Client<Names>,
    tenants_max: u64,
}

impl Registry {
    /// Opens the registry with default bounds and loads all tenants into memory.
    pub fn open(node: &Node, settings: Arc<dyn SettingsSource>) -> Result<Self, OpenError> {
        Self::open_with(node, settings, &Config::default())
    }

    /// Like [`Self::open`], with the bounds in `config`.
    pub fn open_with(
        node: &Node,
        settings: Arc<dyn SettingsSource>,
        config: &Config,
    ) -> Result<Self, OpenError> {
        let registry = Self::host(node, settings, config)?;
        if node.is_shared() {
            crate::follow::spawn(registry.range.clone(), Arc::downgrade(&registry.tenants))
                .map_err(bifrust_kv::OpenError::from)?;
        }
        Ok(registry)
    }

    /// Opens the registry without the thread that looks for tenants of other nodes.
    pub(crate) fn host(
        node: &Node,
        settings: Arc<dyn SettingsSource>,
        config: &Config,
    ) -> Result<Self, OpenError> {
        let tenants = Arc::new(Tenants::new(settings));
        let known = tenants.clone();
        // The effects of `lead`, which are all tenants, arrive before `host` returns.
        let range = node.host(
            || Names,
            move |_, effects| {
                for effect in effects {
                    known.add(effect);
                }
            },
        )?;
        Ok(Self {
            tenants,
            range,
            tenants_max: config.tenants_max.get(),
        })
    }

    /// Finds the tenant with this name. A new tenant durably gets a number first.
    pub fn tenant(&self, name: &TenantName, done: Then<Result<Arc<Tenant>, RegistryError>>) {
        if let Some(tenant) = self.known(name) {
            return done(Ok(tenant));
        }
        let tenants = self.tenants.clone();
        let tenants_max = self.tenants_max;
        let command = Command::NumberTenant {
            name: name.clone(),
            tenants_max,
        };
        let name = name.clone();
        let key = tenant::key(&name);
        let done = Box::new(move |reply: Result<_, bifrust_kv::ExecuteError>| {
            done(match reply {
                Ok(Numbered::Number(number)) => Ok(tenants.add(Known { name, number })),
                Ok(Numbered::Full) => Err(RegistryError::Full { max: tenants_max }),
                Ok(Numbered::Damaged) => Err(RegistryError::Damaged),
                Err(error) => Err(error.into()),
            });
        });
        self.range
            .execute(OWN_LANE, &key, command, Ack::Durable, done);
    }

    /// The tenant with this name, if it has a number. Takes no lock and never waits.
    pub fn known(&self, name: &TenantName) -> Option<Arc<Tenant>> {
        self.tenants.by_name(name)
    }

    /// The tenant with this number. Takes no lock and never waits.
    pub fn by_number(&self, number: TenantNumber) -> Option<Arc<Tenant>> {
        self.tenants.by_number(number)
    }

    /// Updates the settings of all tenants. Call this when the version of the settings source
    /// changes.
    pub fn refresh_settings(&self) {
        self.tenants.refresh();
    }

    /// Increases with each refresh. Compare it to notice that values derived from settings are
    /// outdated.
    pub fn settings_version(&self) -> u64 {
        self.tenants.version()
    }
}
