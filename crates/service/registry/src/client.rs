//! The service's API for other crates: find tenants, give them numbers, refresh settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use bifrust_fair_queue::Weights;
use bifrust_kv::{Ack, Client, Node};
use bifrust_model::{Tenant, TenantName, TenantNumber};
use bifrust_plugin_api::SettingsSource;
use bifrust_storage::Store;

use crate::follow::{Follower, Following};
use crate::items::Items;
use crate::schema::command::Command;
use crate::schema::tenant;
use crate::store::{Effect, Known, Names, Reply};
use crate::tenants::Tenants;
use crate::{Config, OpenError, RegistryError, Then};

mod audit;
pub(crate) mod conversion;
pub(crate) mod declare;
pub(crate) mod forecast;
pub(crate) mod maintenance;
pub(crate) mod metering;
pub(crate) mod rollback;
pub(crate) mod room;
mod settings;

#[cfg(test)]
mod tests;

/// Queue lane for the registry's commands. A new tenant has no number yet, and thus no lane of its own.
const OWN_LANE: TenantNumber = TenantNumber(0);

/// All tenants and what operators have declared. Clones share them.
#[derive(Clone)]
pub struct Registry {
    pub(crate) tenants: Arc<Tenants>,
    items: Arc<Items>,
    range: Client<Names>,
    /// The store of a single node, which syncs some reports of metering later; `None` in a cluster.
    store: Option<Store>,
    /// `None` in simulations, which have no threads.
    follower: Option<Arc<Following>>,
    is_leader: Arc<AtomicBool>,
    cluster_version: Arc<AtomicU16>,
    pub(crate) config: Config,
}

impl Registry {
    /// Opens the registry with default bounds and loads it into memory. A node of a cluster has all of it only after
    /// [`Self::catch_up`].
    pub fn open(node: &Node, settings: Arc<dyn SettingsSource>) -> Result<Self, OpenError> {
        Self::open_with(node, settings, &Config::default())
    }

    /// Like [`Self::open`], with the bounds in `config`.
    pub fn open_with(
        node: &Node,
        settings: Arc<dyn SettingsSource>,
        config: &Config,
    ) -> Result<Self, OpenError> {
        let mut registry = Self::host(node, settings, config)?;
        let (tenants, items) = (registry.tenants.clone(), registry.items.clone());
        let mut follower = Follower::new(registry.range.clone(), tenants, items);
        if !node.is_replicated() {
            follower.catch_up()?;
        }
        registry.follower = Some(Arc::new(
            follower.spawn().map_err(bifrust_kv::OpenError::from)?,
        ));
        Ok(registry)
    }

    /// Opens the registry without the thread that follows the range.
    pub(crate) fn host(
        node: &Node,
        settings: Arc<dyn SettingsSource>,
        config: &Config,
    ) -> Result<Self, OpenError> {
        let tenants = Arc::new(Tenants::new(settings, node.weights(), config));
        let is_leader = Arc::new(AtomicBool::new(false));
        let (known, leads) = (tenants.clone(), is_leader.clone());
        // The effects of `lead`, which are all tenants, arrive before `host` returns.
        let range = node.host(
            || Names,
            move |_, effects| {
                for effect in effects {
                    match effect {
                        Effect::Known(tenant) => drop(known.add(tenant)),
                        Effect::Leads(is_leader) => leads.store(is_leader, Ordering::Relaxed),
                    }
                }
            },
        )?;
        Ok(Self {
            tenants,
            items: Arc::default(),
            range,
            store: (!node.is_replicated()).then(|| node.store().clone()),
            follower: None,
            is_leader,
            cluster_version: Arc::new(bifrust_versions::OLDEST.into()),
            config: config.clone(),
        })
    }

    /// Finds the tenant with this name. A new tenant durably gets a number first, but a deleted one does not.
    pub fn tenant(&self, name: &TenantName, done: Then<Result<Arc<Tenant>, RegistryError>>) {
        if let Some(tenant) = self.known(name) {
            return done(Ok(tenant));
        }
        // The range refuses too, but the devices of a deleted tenant must not fill its log.
        if self.was_deleted(name) {
            return done(Err(RegistryError::Deleted));
        }
        let tenants = self.tenants.clone();
        let tenants_max = self.config.tenants_max.get();
        let command = Command::NumberTenant {
            name: name.clone(),
            tenants_max,
        };
        let name = name.clone();
        let key = tenant::key(&name);
        let done = Box::new(move |reply: Result<_, bifrust_kv::ExecuteError>| {
            done(match reply {
                Ok(Reply::Number(number)) => tenants
                    .add(Known { name, number })
                    .ok_or(RegistryError::Unknown),
                Ok(Reply::Full) => Err(RegistryError::Full { max: tenants_max }),
                Ok(Reply::Deleted) => Err(RegistryError::Deleted),
                Ok(_) => Err(RegistryError::Damaged),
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

    /// Whether a tenant of this name was deleted, and none was created since. Takes no lock and never waits.
    pub fn was_deleted(&self, name: &TenantName) -> bool {
        self.known(name).is_none() && self.tenants.has_deleted_name(name)
    }

    /// Whether the registry has ever had a declared change, also with an earlier release or before a backup.
    pub fn has_had_changes(&self) -> bool {
        self.tenants.has_had_changes.load(Ordering::Acquire)
    }

    /// The tenant with this number, also while its deletion is unfinished. Takes no lock and never waits.
    pub fn by_number(&self, number: TenantNumber) -> Option<Arc<Tenant>> {
        self.tenants.by_number(number)
    }

    /// The current weights of all tenants, for queues in which they take turns.
    pub fn weights(&self) -> &Weights {
        &self.tenants.weights
    }

    /// Updates the settings of all tenants. Call this when the version of the settings source
    /// changes.
    pub fn refresh_settings(&self) {
        self.tenants.refresh();
    }

    /// Increases when the settings of any tenant may have changed. Compare it to notice that values derived from
    /// settings are outdated.
    pub fn settings_version(&self) -> u64 {
        self.tenants.versions.settings.load(Ordering::Acquire)
    }

    /// Whether a client may name only tenants that exist.
    pub fn must_exist(&self) -> bool {
        self.config.must_exist
    }

    /// Whether this node leads the registry's range, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Relaxed)
    }

    /// The cluster version, which never decreases, and is at least [`bifrust_versions::OLDEST`].
    pub fn cluster_version(&self) -> u16 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// Sets [`Self::cluster_version`].
    pub fn set_cluster_version(&self, version: u16) {
        self.cluster_version.store(version, Ordering::Relaxed);
        self.tenants.follow_cluster_version(version);
        self.drop_needless_converter();
    }
}
