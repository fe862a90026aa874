//! The objects of all tenants on one node.

pub(crate) mod devices;
pub(crate) mod entering;
pub(crate) mod hosts;
mod ownership;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_model::TenantName;
use bifrust_mqtt::JoinRules;
use bifrust_providers::{RoleChange, Roles};
use bifrust_registry::{Item, Kind, Object, Target};
use parking_lot::Mutex;

use self::devices::Issuers;
use crate::bans::BanLists;
use crate::entry::Opened;
use crate::method::Method;
use crate::{CERTIFICATE, Entry, Opener, RoleChanges, stored_join_rule};

/// Follows the registry. Lookups never wait for an object that is being opened.
pub struct Objects {
    opener: Option<Opener>,
    tenants: papaya::HashMap<TenantName, Owned>,
    hosts: papaya::HashMap<Arc<str>, Arc<Entry>>,
    issuers: Issuers,
    /// The hosts and authorities with a certificate, by its expiry and their number.
    expiries: Mutex<BTreeMap<(u64, u64), Arc<Entry>>>,
    pub(crate) bans: BanLists,
    join_rules: JoinRules,
    pub(crate) roles: Roles,
    version: AtomicU64,
}

impl std::fmt::Debug for Objects {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Objects").finish_non_exhaustive()
    }
}

/// The objects of one tenant at one moment, without its bans, roles and join rules, in the order of kinds and names.
#[derive(Clone, Default)]
pub struct Owned(Arc<[Arc<Entry>]>);

impl Owned {
    /// Those of one kind.
    pub fn all(&self, kind: Kind) -> &[Arc<Entry>] {
        let start = self.0.partition_point(|it| it.kind < kind);
        &self.0[start..self.0.partition_point(|it| it.kind <= kind)]
    }

    /// The one of this kind and name.
    pub fn find(&self, kind: Kind, name: &str) -> Option<&Arc<Entry>> {
        self.position(kind, name).ok().map(|at| &self.0[at])
    }

    fn position(&self, kind: Kind, name: &str) -> Result<usize, usize> {
        self.0
            .binary_search_by(|it| (it.kind, &*it.name).cmp(&(kind, name)))
    }

    /// The names in its chain, if it has set one. A chain that cannot be opened has none.
    pub fn chain(&self) -> Option<&[String]> {
        match &self.find(Kind::Chain, "")?.opened {
            Ok(Opened::Chain(names)) => Some(names),
            _ => Some(&[]),
        }
    }

    /// Whether its chain asks the method.
    pub fn uses(&self, method: &str) -> bool {
        self.chain()
            .is_none_or(|names| names.iter().any(|name| name == method))
    }

    /// Whether its chain has a use for the certificates of devices: it accepts them, or shows them to an HTTP method.
    pub(crate) fn uses_certificates(&self) -> bool {
        self.uses(CERTIFICATE) || self.uses_http()
    }

    fn uses_http(&self) -> bool {
        let is_used = |it: &Arc<Entry>| {
            matches!(it.opened, Ok(Opened::Method(Method::Http(_), _))) && self.uses(&it.name)
        };
        self.all(Kind::Method).iter().any(is_used)
    }
}

impl Objects {
    /// Without an opener, only bans, roles and join rules are in force.
    pub fn new(opener: Option<Opener>) -> Arc<Self> {
        Arc::new(Self {
            opener,
            tenants: papaya::HashMap::new(),
            hosts: papaya::HashMap::new(),
            issuers: Issuers::default(),
            expiries: Mutex::default(),
            bans: BanLists::default(),
            join_rules: JoinRules::default(),
            roles: Roles::default(),
            version: AtomicU64::new(0),
        })
    }

    /// Fails if self-service is turned off on this node.
    pub fn opener(&self) -> Result<&Opener, String> {
        let why = "hosts, CAs, authenticators and sinks of tenants are turned off until the operator sets self_service.enabled";
        self.opener.as_ref().ok_or_else(|| why.to_owned())
    }

    /// The bans of the operator and of all tenants, and the revocations of tenants.
    pub fn bans(self: &Arc<Self>) -> Arc<dyn bifrust_mqtt::Bans> {
        self.clone()
    }

    /// Who may join the groups of all tenants.
    pub fn join_rules(&self) -> JoinRules {
        self.join_rules.clone()
    }

    /// Up to `limit` bans of a tenant, or of the operator, that have ended.
    pub fn expired_bans(&self, owner: Option<&TenantName>, limit: usize) -> Vec<Target> {
        let names = self
            .bans
            .expired(owner, std::time::SystemTime::now(), limit);
        names
            .iter()
            .map(|name| Target::new(owner, Kind::Ban, name))
            .collect()
    }

    /// Why this node cannot use a stored object.
    pub fn problem(&self, target: &Target) -> Option<String> {
        let owned = self.of(target.tenant.as_ref()?);
        owned.find(target.kind, &target.name)?.report().problem
    }

    /// Like [`Self::problem`], without a certificate that has only expired.
    pub fn open_error(&self, target: &Target) -> Option<String> {
        let owned = self.of(target.tenant.as_ref()?);
        let entry = owned.find(target.kind, &target.name)?;
        entry.opened.as_ref().err().cloned()
    }

    /// The objects of a tenant.
    pub fn of(&self, tenant: &TenantName) -> Owned {
        self.tenants.pin().get(tenant).cloned().unwrap_or_default()
    }

    /// The hosts and authorities of all tenants whose certificate expires before this time, each with its expiry. Times are
    /// in seconds since 1970.
    pub fn expiring_before(&self, time: u64) -> Vec<(u64, Arc<Entry>)> {
        let expiries = self.expiries.lock();
        let expiring = expiries.range(..(time, 0));
        (expiring.map(|((at, _), entry)| (*at, entry.clone()))).collect()
    }

    /// Increases when a connected client may have lost rights.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Takes over the objects among changes of the registry. Only one thread calls this. Returns the changed roles, which
    /// users need too.
    pub fn follow(&self, changed: &[(Target, Option<Item>)]) -> RoleChanges {
        let roles = self.role_changes(changed);
        self.change_roles(&roles.first);
        for (target, item) in changed
            .iter()
            .filter(|it| Kind::OBJECTS.contains(&it.0.kind) && it.0.kind != Kind::Role)
        {
            let object = item.as_ref().and_then(Item::object);
            match &target.tenant {
                Some(tenant) if target.kind == Kind::JoinRule => self.join_rules.set(
                    tenant,
                    &target.name,
                    object.map(|it| stored_join_rule(target, it)),
                ),
                Some(tenant) if target.kind != Kind::Ban => self.replace(tenant, target, object),
                _ => self.bans.replace(target, object),
            }
        }
        self.change_roles(&roles.last);
        roles
    }

    fn change_roles(&self, changes: &[RoleChange]) {
        let version = self.version() + u64::from(!changes.is_empty());
        self.roles.change(changes, version);
        self.version.store(version, Ordering::Release);
    }

    fn replace(&self, tenant: &TenantName, target: &Target, object: Option<&Object>) {
        let (owned, kind, name) = (self.of(tenant), target.kind, target.name.as_str());
        let (mut entries, position) = (owned.0.to_vec(), owned.position(kind, name));
        let old = position.ok().map(|at| entries.remove(at));
        let new = object.map(|object| {
            Arc::new(Entry::new(
                tenant,
                (kind, name),
                self.open(target, object),
                old.as_deref(),
            ))
        });
        if let Some(new) = &new {
            entries.insert(position.unwrap_or_else(|at| at), new.clone());
        }
        if entries.is_empty() {
            self.tenants.pin().remove(tenant);
        } else {
            self.tenants
                .pin()
                .insert(tenant.clone(), Owned(entries.into()));
        }
        self.replace_expiry(old.as_deref(), new.as_ref());
        match (kind, new) {
            (Kind::Host, Some(new)) => drop(self.hosts.pin().insert(new.name.clone(), new)),
            // A node that catches up may hear of the name's next tenant first.
            (Kind::Host, None) => drop(
                self.hosts
                    .pin()
                    .remove_if(name, |_, it| it.tenant == *tenant),
            ),
            (Kind::Authority, new) => self.issuers.replace(old.as_deref(), new.as_ref()),
            _ => {}
        }
        // Only clients of an authority or method depend on objects. So a tenant's first one starts no review of all clients.
        let has_clients =
            !(owned.all(Kind::Authority).is_empty() && owned.all(Kind::Method).is_empty());
        let concerns_clients =
            has_clients && matches!(kind, Kind::Authority | Kind::Method | Kind::Chain);
        self.version
            .fetch_add(concerns_clients.into(), Ordering::Release);
    }

    fn replace_expiry(&self, old: Option<&Entry>, new: Option<&Arc<Entry>>) {
        let key = |entry: &Entry| Some((entry.expires_at?, entry.number));
        let mut expiries = self.expiries.lock();
        if let Some(key) = old.and_then(key) {
            expiries.remove(&key);
        }
        expiries.extend(new.and_then(|it| Some((key(it)?, it.clone()))));
    }

    fn open(&self, target: &Target, object: &Object) -> Result<Opened, String> {
        let opener = self.opener()?;
        let opened = (opener.keyring.plain_fields(target, object))
            .and_then(|fields| opener.open(target, &fields));
        opened.inspect_err(|why| tracing::warn!(why, "this node cannot use the {target}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_authority_of_a_tenant_starts_no_review_but_later_changes_do() {
        let objects = Objects::new(None);
        let starts_review = |tenant, kind, name, exists: bool| {
            let (tenant, before) = (TenantName::new(tenant).unwrap(), objects.version());
            let json = "{}".into();
            let item = exists.then_some(Item::Object(Object { kind, json }));
            objects.follow(&[(Target::new(Some(&tenant), kind, name), item)]);
            objects.version() != before
        };
        assert!(!starts_review("a", Kind::Authority, "first", true));
        assert!(!starts_review("b", Kind::Method, "first", true));
        assert!(starts_review("a", Kind::Authority, "second", true));
        assert!(starts_review("a", Kind::Chain, "", true));
        assert!(starts_review("b", Kind::Method, "first", false));
    }

    #[test]
    fn a_renewed_or_removed_certificate_no_longer_expires() {
        let (objects, tenant) = (Objects::new(None), TenantName::new("a").unwrap());
        let entry = |name, expires_at, before: Option<&Entry>| {
            let mut entry = Entry::new(&tenant, (Kind::Host, name), Err(String::new()), before);
            entry.expires_at = Some(expires_at);
            objects.replace_expiry(before, Some(&Arc::new(entry)));
        };
        let expiring =
            |time| Vec::from_iter(objects.expiring_before(time).into_iter().map(|it| it.1));
        entry("one", 10, None);
        entry("other", 10, None);
        let both = expiring(11);
        assert_eq!((expiring(10).len(), both.len()), (0, 2));
        entry("one", 20, Some(&both[0]));
        objects.replace_expiry(Some(&both[1]), None);
        assert_eq!((expiring(20).len(), expiring(21).len()), (0, 1));
    }
}
