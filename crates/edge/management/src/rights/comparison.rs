//! The users and roles of one tenant before and after some changes.

use std::collections::BTreeMap;
use std::iter::successors;
use std::sync::Arc;

use bifrust_model::TenantName;
use bifrust_providers::{ListedUser, PasswordAuth};
use bifrust_registry::{Change, Item, Kind, Registry, Target, User};

use super::joining::RuleChanges;
use super::policy::{Policy, Subject, stored_roles};
use crate::broker::Broker;

/// Number of users that are read from the registry at once.
const PAGE: usize = 256;

/// The users of the registry, and those in this node's users file.
#[derive(Clone)]
pub struct Users {
    pub(super) registry: Registry,
    file: Option<Arc<PasswordAuth>>,
}

impl Users {
    /// The users that this node admits.
    pub fn of(broker: &Broker) -> Self {
        Self {
            registry: broker.services.registry.clone(),
            file: broker.passwords.clone(),
        }
    }

    /// The rules of a user of a users file, in the form of the registry.
    pub fn rules_of(user: ListedUser) -> User {
        User {
            publish: user.publish,
            subscribe: user.subscribe,
            acl: user.acl,
            binds_client_id: user.bind_client_id == Some(true),
            ..User::default()
        }
    }
}

pub(super) struct Comparison {
    users: Users,
    before: Policy,
    after: Policy,
    /// The changed users by name; `None` for a removed one.
    pub(super) changed: BTreeMap<String, Option<Item>>,
    pub(super) join_rules: RuleChanges,
    /// Whether a role or a join rule changes.
    pub(super) concerns_all: bool,
}

impl Comparison {
    pub(super) fn new(users: &Users, tenant: &TenantName, changes: Vec<Change>) -> Self {
        let mut roles = stored_roles(&users.registry, tenant);
        let before = Policy::new(tenant, &roles);
        let (mut changed, mut concerns_all) = (BTreeMap::new(), false);
        let join_rules = RuleChanges::new(&users.registry, tenant, &changes);
        for Change { target, after, .. } in changes {
            concerns_all |= target.kind == Kind::JoinRule;
            if target.kind == Kind::User {
                changed.insert(target.name, after);
            } else if target.kind == Kind::Role {
                concerns_all = true;
                roles.remove(&target.name);
                roles.extend(after.map(|role| (target.name, role)));
            }
        }
        let after = Policy::new(tenant, &roles);
        Self {
            users: users.clone(),
            before,
            after,
            changed,
            join_rules,
            concerns_all,
        }
    }

    pub(super) fn tenant(&self) -> &TenantName {
        &self.before.tenant
    }

    fn stored(&self, name: &str) -> Option<Item> {
        self.users.registry.get(&Target::user(self.tenant(), name))
    }

    /// The names of all users whose rights may change, each once.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        let page = |after: &str| {
            self.users
                .registry
                .list(&Target::user(self.tenant(), after), PAGE)
        };
        let pages = successors(self.concerns_all.then(|| page("")), move |it| {
            Some(page(&it.last()?.0))
        });
        let next_in_file = |after: &str| {
            let file = self.users.file.as_ref().filter(|_| self.concerns_all)?;
            let user = file.next_file_user(self.tenant().as_str(), after)?;
            (user.tenant == self.tenant().as_str()).then_some(user.name)
        };
        let in_file = successors(next_in_file(""), move |it| next_in_file(it));
        let others = (pages.flatten().map(|(name, _)| name))
            .chain(in_file.filter(|it| self.stored(it).is_none()))
            .filter(|it| !self.changed.contains_key(it));
        self.changed.keys().cloned().chain(others)
    }

    /// A user before and after the changes.
    pub(super) fn subjects<'a>(&'a self, name: &'a str) -> [Subject<'a>; 2] {
        let user = |item| match item {
            Some(Item::User(user)) => Some(user),
            _ => (self
                .users
                .file
                .as_ref()?
                .file_user(self.tenant().as_str(), name))
            .map(Users::rules_of),
        };
        let before = self.stored(name);
        let after = self.changed.get(name).unwrap_or(&before).clone();
        [
            self.before.subject(name, user(before)),
            self.after
                .subject(name, user(after).filter(|_| !self.removes(name))),
        ]
    }

    pub(super) fn removes(&self, name: &str) -> bool {
        matches!(self.changed.get(name), Some(None))
    }
}
