//! What operators declare: the state of tenants, users, API keys, objects and placement rules, and changes of them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bifrust_fair_queue::Weight;
use bifrust_model::{NodeId, TenantName};

use crate::schema::item;
use crate::{ChangeError, ITEM_BYTES_MAX, Limits, Overrides, Plan, Quota};

/// What an operator has set for a tenant. A tenant that a client created has the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantState {
    /// Whether the tenant's clients are refused. Its data is kept.
    pub is_suspended: bool,
    /// Whether a document has suspended the tenant, so that a later document may resume it.
    pub is_suspended_by_apply: bool,
    /// Settings that replace those of the config.
    pub settings: Overrides,
    /// Limits of quotas.
    pub quotas: Limits,
    /// The tenant's share of each stage that is busy, relative to other tenants.
    pub weight: Weight,
    /// The name of its plan; `None` for the default plan.
    pub plan: Option<String>,
    /// Settings that the tenant's admin has chosen. They apply as far as the plan allows them.
    pub chosen: Overrides,
    /// Texts of the operator, by name.
    pub labels: BTreeMap<String, String>,
}

/// A user of MQTT clients. The fields mean the same as in the users file. The registry does not check them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The hash of the password: argon2id as a PHC string, or an imported hash that begins with `$` and its kind.
    pub password_hash: String,
    /// The SCRAM verifier; `None` if the user has no enhanced authentication.
    pub scram: Option<String>,
    /// Topic filters that the user may publish to; `None` allows all topics.
    pub publish: Option<Vec<String>>,
    /// Topic filters that the user may subscribe to; `None` allows all topics.
    pub subscribe: Option<Vec<String>>,
    /// Ordered rules that each message from or to the user must also pass; `None` for no such check.
    pub acl: Option<Vec<String>>,
    /// The names of its topic roles. With a list, even an empty one, `None` in `publish` or `subscribe` allows no topic.
    pub roles: Option<Vec<String>>,
    /// Whether the id of each of its clients must be made of its name.
    pub binds_client_id: bool,
    /// The password that it had before the latest change, if the change has kept it.
    pub old_password: Option<OldPassword>,
}

/// A password that stays valid for a while after a change. Nodes end it by their clocks, and delete it within about an hour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldPassword {
    /// Its hash, as in [`User::password_hash`].
    pub hash: String,
    /// Its end, in seconds since 1970.
    pub until: u64,
}

impl User {
    /// The old password, unless it has ended at this time, in seconds since 1970.
    pub fn old_password_at(&self, now: u64) -> Option<&OldPassword> {
        self.old_password.as_ref().filter(|it| it.until > now)
    }

    /// Gives the user a password. With `keep_until`, one earlier password stays valid until then: the old password if it is
    /// still valid `now`, because devices may not have got the replaced one yet. Without a new hash, nothing changes.
    pub fn set_password(&mut self, hash: &str, keep_until: Option<u64>, now: u64) {
        if self.password_hash == hash {
            return;
        }
        let replaced = std::mem::replace(&mut self.password_hash, hash.to_owned());
        let still_valid = self.old_password_at(now).filter(|old| old.hash != hash);
        let kept = still_valid.map_or(replaced, |old| old.hash.clone());
        self.old_password = (keep_until.filter(|_| !kept.is_empty()))
            .map(|until| OldPassword { hash: kept, until });
    }
}

/// What an API key may do. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Reads.
    Viewer,
    /// Acts on clients, sessions and messages.
    Operator,
    /// Changes what the registry holds.
    Admin,
}

/// A key for the HTTP API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiKey {
    /// The hash of the secret. The secret itself is never stored.
    pub hash: [u8; 32],
    /// What the key may do.
    pub role: Role,
    /// When the key stops working, in seconds since 1970; `None` for never.
    pub expires_at: Option<u64>,
    /// Who has created the key; `None` if the stored key does not record that.
    pub creator: Option<Box<Creator>>,
}

/// The caller that has created an API key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Creator {
    /// The caller's name in the audit log.
    pub name: String,
    /// `ISSUER#SUB`, if the caller came by single sign-on.
    pub person: Option<String>,
}

/// A placement rule: the data that one node should store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Roles with the names of `cluster.roles`, such as `store` or `sessions`. Empty: the node stores nothing.
    pub roles: Vec<String>,
}

impl Placement {
    /// The roles that a rule can have.
    pub const ROLES: [&str; 4] = ["store", "sessions", "retained", "routes"];
}

/// Something that a tenant has entered. The registry does not read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// One of [`Kind::OBJECTS`].
    pub kind: Kind,
    /// Its fields, with encrypted secrets.
    pub json: Arc<str>,
}

/// Anything that can be declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A tenant.
    Tenant(TenantState),
    /// A user of a tenant.
    User(User),
    /// An API key of a tenant or of the cluster.
    Key(ApiKey),
    /// The placement rule of a node.
    Placement(Placement),
    /// An object of a tenant, or a ban for all tenants.
    Object(Object),
    /// A plan.
    Plan(Plan),
    /// What remains of something that is gone. Its target is that of a [`Mark`](crate::Mark).
    Mark {
        /// When the mark was stored, in seconds since 1970; 0 if that does not matter.
        since: u64,
        /// What the mark keeps. The registry does not read it.
        text: String,
    },
}

/// The kind of an [`Item`]. The numbers are stored and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// [`Item::Tenant`].
    Tenant = 1,
    /// [`Item::User`].
    User = 2,
    /// [`Item::Key`].
    Key = 3,
    /// [`Item::Placement`].
    Placement = 4,
    /// A host name. No two tenants have the same.
    Host = 5,
    /// A certificate authority.
    Authority = 6,
    /// An authentication method.
    Method = 7,
    /// The order of a tenant's methods.
    Chain = 8,
    /// An event sink.
    Sink = 9,
    /// A ban.
    Ban = 10,
    /// [`Item::Plan`].
    Plan = 11,
    /// A topic role: a named set of topic rules. It has nothing to do with the [`Role`] of an API key.
    Role = 12,
    /// Who may join one group of a shared subscription. Its name is the group's filter.
    JoinRule = 13,
    /// [`Item::Mark`].
    Mark = 14,
}

impl Kind {
    /// The kinds of [`Item::Object`].
    pub const OBJECTS: [Self; 8] = [
        Self::Host,
        Self::Authority,
        Self::Method,
        Self::Chain,
        Self::Sink,
        Self::Ban,
        Self::Role,
        Self::JoinRule,
    ];

    /// All kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        [
            Self::Tenant,
            Self::User,
            Self::Key,
            Self::Placement,
            Self::Plan,
            Self::Mark,
        ]
        .into_iter()
        .chain(Self::OBJECTS)
    }

    /// The word for one item.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// The word for all of them in paths and documents.
    pub fn table(self) -> &'static str {
        self.words().1
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Tenant => ("tenant", "tenants"),
            Self::User => ("user", "users"),
            Self::Key => ("key", "keys"),
            Self::Placement => ("placement", "placement"),
            Self::Host => ("host", "hosts"),
            Self::Authority => ("authority", "authorities"),
            Self::Method => ("method", "methods"),
            Self::Chain => ("chain", "chain"),
            Self::Sink => ("sink", "sinks"),
            Self::Ban => ("ban", "bans"),
            Self::Plan => ("plan", "plans"),
            Self::Role => ("role", "roles"),
            Self::JoinRule => ("join_rule", "join_rules"),
            Self::Mark => ("mark", "marks"),
        }
    }

    /// The quota on the number of a tenant's items.
    pub fn quota(self) -> Option<Quota> {
        match self {
            Self::User => Some(Quota::TotalUsers),
            Self::Key => Some(Quota::TotalKeys),
            Self::Host => Some(Quota::TotalHosts),
            Self::Authority => Some(Quota::TotalAuthorities),
            Self::Method => Some(Quota::TotalMethods),
            Self::Sink => Some(Quota::TotalSinks),
            Self::Ban => Some(Quota::TotalBans),
            Self::Role => Some(Quota::TotalRoles),
            Self::Tenant
            | Self::Placement
            | Self::Chain
            | Self::Plan
            | Self::JoinRule
            | Self::Mark => None,
        }
    }

    /// Maximum size of an item in bytes. That of an authority has room for about 4,000 revoked certificates.
    pub fn bytes_max(self) -> usize {
        match self {
            Self::Authority | Self::Mark => 256 << 10,
            Self::Role => 128 << 10,
            _ => ITEM_BYTES_MAX,
        }
    }
}

impl Item {
    /// The kind of the item.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Tenant(_) => Kind::Tenant,
            Self::User(_) => Kind::User,
            Self::Key(_) => Kind::Key,
            Self::Placement(_) => Kind::Placement,
            Self::Object(object) => object.kind,
            Self::Plan(_) => Kind::Plan,
            Self::Mark { .. } => Kind::Mark,
        }
    }

    /// The object, if the item is one.
    pub fn object(&self) -> Option<&Object> {
        match self {
            Self::Object(object) => Some(object),
            _ => None,
        }
    }

    /// The lowest cluster version whose programs can all read the item.
    pub fn protocol(&self) -> u16 {
        let of_settings = match self {
            Self::Tenant(state) => state
                .settings
                .versions()
                .chain(state.chosen.versions())
                .chain((state.is_suspended_by_apply).then_some(bifrust_versions::REMOVALS))
                .max(),
            Self::Mark { .. } => Some(bifrust_versions::REMOVALS),
            Self::Plan(plan) => {
                let adjustable = plan.adjustable.keys().map(String::as_str);
                adjustable
                    .map(crate::overrides::version_of_setting)
                    .chain(plan.settings.versions())
                    .max()
            }
            Self::Object(object) if object.has_http_fallback_rules() => {
                Some(bifrust_versions::HTTP_FALLBACK_RULES)
            }
            Self::User(user) if user.binds_client_id => Some(bifrust_versions::BOUND_IDS),
            Self::Object(it)
                if it.kind == Kind::Method && it.json.contains("\"bind_client_id\":") =>
            {
                Some(bifrust_versions::BOUND_IDS)
            }
            _ => None,
        };
        of_settings.unwrap_or(bifrust_versions::OLDEST)
    }
}

impl Object {
    fn has_http_fallback_rules(&self) -> bool {
        self.kind == Kind::Method
            && serde_json::from_str::<serde_json::Value>(&self.json).is_ok_and(|it| {
                it["kind"] == "http" && !(it["publish"].is_null() && it["subscribe"].is_null())
            })
    }
}

/// Says which item is meant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The tenant that owns the item; `None` for the cluster.
    pub tenant: Option<TenantName>,
    /// The kind of the item.
    pub kind: Kind,
    /// Its name, or the id of a node. Empty for a tenant and for a chain.
    pub name: String,
}

impl Target {
    /// A tenant.
    pub fn tenant(tenant: &TenantName) -> Self {
        Self::new(Some(tenant), Kind::Tenant, "")
    }

    /// A user of a tenant.
    pub fn user(tenant: &TenantName, name: &str) -> Self {
        Self::new(Some(tenant), Kind::User, name)
    }

    /// An API key of a tenant, or of the cluster.
    pub fn key(tenant: Option<&TenantName>, name: &str) -> Self {
        Self::new(tenant, Kind::Key, name)
    }

    /// The placement rule of a node.
    pub fn placement(node: NodeId) -> Self {
        Self::new(None, Kind::Placement, &node.to_string())
    }

    /// A plan.
    pub fn plan(name: &str) -> Self {
        Self::new(None, Kind::Plan, name)
    }

    /// An item of any kind.
    pub fn new(tenant: Option<&TenantName>, kind: Kind, name: &str) -> Self {
        Self {
            tenant: tenant.cloned(),
            kind,
            name: name.to_owned(),
        }
    }

    /// Whether the kind has such an owner and such a name.
    pub(crate) fn is_valid(&self) -> bool {
        let has_owner = match self.kind {
            Kind::Key | Kind::Ban | Kind::Mark => true,
            Kind::Placement | Kind::Plan => self.tenant.is_none(),
            _ => self.tenant.is_some(),
        };
        // The name of a mark contains those of a tenant and a user.
        let name_bytes_max = NAME_BYTES_MAX * (1 + usize::from(self.kind == Kind::Mark));
        has_owner
            && self.name.is_empty() == matches!(self.kind, Kind::Tenant | Kind::Chain)
            && self.name.len() <= name_bytes_max
    }
}

/// Maximum length of the name of a user or key, in bytes.
pub const NAME_BYTES_MAX: usize = 1024;

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.escape_debug();
        match (self.kind, &self.tenant) {
            (Kind::Tenant, Some(tenant)) => write!(f, "tenant {tenant}"),
            (Kind::Chain, Some(tenant)) => write!(f, "chain of {tenant}"),
            (Kind::Placement, _) => write!(f, "placement rule of node {name}"),
            (kind, Some(tenant)) => write!(f, "{} {tenant}/{name}", kind.name()),
            (kind, None) => write!(f, "{} {name}", kind.name()),
        }
    }
}

/// Creates, replaces or removes an item. The change is refused if the item is no longer as its author saw it, so
/// that two authors cannot undo each other's changes unnoticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The item.
    pub target: Target,
    /// The item as the author saw it; `None` if it did not exist.
    pub before: Option<Item>,
    /// The new item. `None` removes it, and with a tenant everything that the tenant owns.
    pub after: Option<Item>,
}

impl Change {
    /// Creates a tenant with the default state.
    pub fn new_tenant(name: &TenantName) -> Self {
        Self {
            target: Target::tenant(name),
            before: None,
            after: Some(Item::Tenant(TenantState::default())),
        }
    }

    /// The size of its items in a command, in bytes.
    pub fn bytes(&self) -> usize {
        self.before.iter().chain(&self.after).map(item::size).sum()
    }

    pub(crate) fn is_valid(&self) -> bool {
        let mut items = self.before.iter().chain(&self.after);
        self.target.is_valid() && items.all(|item| item.kind() == self.target.kind)
    }

    /// Checks what [`Registry::change`](crate::Registry::change) refuses whatever the registry holds.
    pub fn check(&self) -> Result<(), ChangeError> {
        // A conversion may have made the present item too large, and it must still be possible to remove that.
        let mut items = self.after.iter();
        if !self.is_valid() {
            Err(ChangeError::Invalid)
        } else if items.any(|item| item::size(item) > item.kind().bytes_max()) {
            Err(ChangeError::TooLarge(self.target.clone()))
        } else {
            Ok(())
        }
    }
}
