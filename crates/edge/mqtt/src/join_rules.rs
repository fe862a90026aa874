//! Who may join a group. Every node has all rules in memory, so a SUBSCRIBE waits for no range.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_model::{Qos, TenantName, TopicFilter};
use parking_lot::RwLock;

/// A further condition for the members of one group. It grants nothing that the topic rules forbid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRule {
    /// Whether clients need none of the users and roles.
    pub admits_all: bool,
    /// The users that may join.
    pub users: BTreeSet<String>,
    /// The topic roles whose clients may join.
    pub roles: Vec<String>,
    /// The lowest QoS of a subscription.
    pub min_qos: Qos,
}

impl JoinRule {
    /// Whether a client of this user may subscribe with this QoS.
    pub fn admits(&self, user: Option<&str>, has_role: impl Fn(&str) -> bool, qos: Qos) -> bool {
        qos >= self.min_qos
            && (self.admits_all
                || user.is_some_and(|it| self.users.contains(it))
                || self.roles.iter().any(|it| has_role(it)))
    }
}

/// The join rules of all tenants. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct JoinRules(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Increases with each change.
    version: AtomicU64,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The rules of each tenant by filter, with the version of their last change.
    tenants: BTreeMap<TenantName, (BTreeMap<String, Arc<JoinRule>>, u64)>,
    /// The last version in which a tenant has lost its last rule.
    emptied: u64,
}

impl JoinRules {
    /// Sets or removes the rule of a group. Connected clients are checked again within a second.
    pub fn set(&self, tenant: &TenantName, filter: &str, rule: Option<JoinRule>) {
        let (mut state, version) = (self.0.state.write(), self.version() + 1);
        let (rules, changed) = state.tenants.entry(tenant.clone()).or_default();
        match rule {
            Some(rule) => rules.insert(filter.to_owned(), Arc::new(rule)),
            None => rules.remove(filter),
        };
        *changed = version;
        if rules.is_empty() {
            state.tenants.remove(tenant);
            state.emptied = version;
        }
        self.0.version.store(version, Ordering::Release);
    }

    /// The rule for a subscription; `None` if it is not shared, or its group has no rule.
    pub fn of(&self, tenant: &TenantName, filter: &TopicFilter) -> Option<Arc<JoinRule>> {
        if !filter.is_shared() || self.version() == 0 {
            return None;
        }
        self.0
            .state
            .read()
            .tenants
            .get(tenant)?
            .0
            .get(filter.as_str())
            .cloned()
    }

    /// The tenants that have rules, each with a number that increases when one of them changes.
    pub fn tenants(&self) -> Vec<(TenantName, u64)> {
        let state = self.0.state.read();
        let tenants = state.tenants.iter();
        Vec::from_iter(tenants.map(|(name, (_, changed))| (name.clone(), *changed)))
    }

    /// The groups of a tenant that have a rule.
    pub fn groups(&self, tenant: &TenantName) -> Vec<TopicFilter> {
        let state = self.0.state.read();
        let filters = state
            .tenants
            .get(tenant)
            .into_iter()
            .flat_map(|it| it.0.keys());
        Vec::from_iter(filters.filter_map(|it| TopicFilter::new(it.as_str().into()).ok()))
    }

    pub(crate) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    /// Whether the rules of a tenant may have changed after this version.
    pub(crate) fn have_changed(&self, tenant: &TenantName, version: u64) -> bool {
        version < self.version() && {
            let state = self.0.state.read();
            state
                .tenants
                .get(tenant)
                .map_or(state.emptied, |(_, changed)| *changed)
                > version
        }
    }
}

/// The detail of the event for a subscription that a rule refuses.
pub(crate) const NOT_ADMITTED: &str =
    "the group's join rule does not admit this client, or needs a higher QoS";

/// Why a subscription with QoS 0 to a declared group is refused.
pub(crate) const NEEDS_QOS: &str = "the members of a declared group must subscribe with QoS 1 or 2";
