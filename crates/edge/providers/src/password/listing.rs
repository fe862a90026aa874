//! The users of the users file as lists show them: in order, with the texts of their rules, and without hashes.

use serde::{Deserialize, Serialize};

use crate::user_file::User;

/// A user of the users file, without its password. Nodes exchange this type, so a new field needs a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedUser {
    /// The user's tenant.
    pub tenant: String,
    /// The user's name within the tenant.
    pub name: String,
    /// Whether the user can authenticate with SCRAM-SHA-256.
    pub scram: bool,
    /// See [`User::publish`].
    pub publish: Option<Vec<String>>,
    /// See [`User::subscribe`].
    pub subscribe: Option<Vec<String>>,
    /// See [`User::acl`].
    pub acl: Option<Vec<String>>,
    /// See [`User::bind_client_id`].
    #[serde(default)]
    pub bind_client_id: Option<bool>,
}

impl From<&User> for ListedUser {
    fn from(user: &User) -> Self {
        Self {
            tenant: user.tenant.clone(),
            name: user.name.clone(),
            scram: user.scram.is_some(),
            publish: user.publish.clone(),
            subscribe: user.subscribe.clone(),
            acl: user.acl.clone(),
            bind_client_id: user.bind_client_id,
        }
    }
}

/// The users by tenant and name.
#[derive(Debug, Default)]
pub(super) struct Listing(Box<[Entry]>);

#[derive(Debug)]
struct Entry {
    tenant: Box<str>,
    name: Box<str>,
    scram: bool,
    bind_client_id: Option<bool>,
    /// The three lists as JSON. One text takes much less memory than a string for each rule.
    rules: Box<str>,
}

impl Entry {
    fn of(user: &User) -> Self {
        let rules = serde_json::to_string(&(&user.publish, &user.subscribe, &user.acl));
        Self {
            tenant: user.tenant.as_str().into(),
            name: user.name.as_str().into(),
            scram: user.scram.is_some(),
            bind_client_id: user.bind_client_id,
            rules: rules.expect("lists of texts can be serialised").into(),
        }
    }

    fn key(&self) -> (&str, &str) {
        (&self.tenant, &self.name)
    }

    fn user(&self) -> ListedUser {
        let (publish, subscribe, acl) =
            serde_json::from_str(&self.rules).expect("`Entry::of` has written this text");
        ListedUser {
            tenant: self.tenant.to_string(),
            name: self.name.to_string(),
            scram: self.scram,
            publish,
            subscribe,
            acl,
            bind_client_id: self.bind_client_id,
        }
    }
}

impl Listing {
    pub(super) fn new(users: &[User]) -> Self {
        let mut entries: Box<[_]> = users.iter().map(Entry::of).collect();
        entries.sort_unstable_by(|one, other| one.key().cmp(&other.key()));
        Self(entries)
    }

    pub(super) fn get(&self, tenant: &str, name: &str) -> Option<ListedUser> {
        let at = self.0.binary_search_by(|it| it.key().cmp(&(tenant, name)));
        Some(self.0[at.ok()?].user())
    }

    pub(super) fn next(&self, tenant: &str, name: &str) -> Option<ListedUser> {
        let at = self.0.partition_point(|it| it.key() <= (tenant, name));
        self.0.get(at).map(Entry::user)
    }
}
