//! The document of the declared state, in TOML or JSON.

mod export;
mod sections;
mod source;

use bifrust_objects::fields::{
    AuthorityFields, BanFields, ChainFields, HostFields, JoinRuleFields, MethodFields, SinkFields,
    TopicRoleFields,
};
use bifrust_objects::{Fields, is_default_role, stored_fields};
use bifrust_registry::{Item, Kind, Placement, Target};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::export::export;
pub use self::source::{Mistake, Source};
use crate::fields::{
    AclRule, KeyHash, KeyName, Labels, NodeName, NodeRole, PasswordHash, PlanName, Quotas, Rule,
    Scram, Settings, Table, Tenant, Time, UserName, Weight,
};
use crate::packed::Packed;
use crate::types::{GroupFields, PlanFields, Role, WrittenLimit};

/// Maximum size of a document in bytes. A million users with short rules take 150 MiB.
pub const DOCUMENT_BYTES_MAX: usize = 512 << 20;

/// The objects of one kind, by name.
pub type Objects = Table<String, Fields>;

/// The field by which an authority in a document says what [`DeclaredUser::default_roles_only`] says. It is not stored.
pub const DEFAULT_ROLES_ONLY: &str = "default_roles_only";

/// The fields of an authority that allow topics.
pub const AUTHORITY_LISTS: [&str; 3] = ["publish", "subscribe", "roles"];

/// Whether the item is a user or an authority without any list, which may do only what default roles allow.
pub fn lacks_rules(item: &Item) -> bool {
    match item {
        Item::User(user) => [&user.publish, &user.subscribe, &user.acl, &user.roles]
            .iter()
            .all(|list| list.is_none()),
        Item::Object(object) if object.kind == Kind::Authority => {
            has_no_list(&stored_fields(object))
        }
        _ => false,
    }
}

/// Whether the item is a default role that allows some topic. One that only denies is no rule for a user that lacks rules.
pub fn allows_by_default(item: &Item) -> bool {
    let Some(role) = item.object().filter(|_| is_default_role(item)) else {
        return false;
    };
    let fields = stored_fields(role);
    let texts = |name: &str| {
        let list = fields.get(name).and_then(|it| it.as_array());
        list.into_iter().flatten().filter_map(|it| it.as_str())
    };
    texts("publish").chain(texts("subscribe")).next().is_some()
        || texts("rules").any(|it| it.trim_start().starts_with("allow"))
}

fn has_no_list(authority: &Fields) -> bool {
    !AUTHORITY_LISTS.iter().any(|it| authority.contains_key(*it))
}

/// Plans, tenants, users, API keys, objects and placement rules.
/// What a document leaves out stays as it is, unless it is pruned.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(
    default,
    deny_unknown_fields,
    expecting = "a table with tenants, keys and placement"
)]
pub struct DeclaredState {
    /// Tenants by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, DeclaredTenant>)]
    pub tenants: Table<Tenant, Box<DeclaredTenant>>,
    /// API keys for all tenants, by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, DeclaredKey>)]
    pub keys: Table<KeyName, DeclaredKey>,
    /// Placement rules by the id of their node.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, PlacementRoles>)]
    pub placement: Table<NodeName, PlacementRoles>,
    /// Plans by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, PlanFields>)]
    pub plans: Table<PlanName, PlanFields>,
    /// Bans for all tenants, by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, BanFields>)]
    pub bans: Objects,
}

/// A tenant with what it owns.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields, expecting = "the table of a tenant")]
#[expect(missing_docs, reason = "`chain` has the description of its schema")]
pub struct DeclaredTenant {
    /// Whether its clients are refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspended: Option<bool>,
    /// Its share of a busy broker, relative to other tenants.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u8>, minimum = 1, maximum = 100)]
    pub weight: Option<Weight>,
    /// Settings by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = Object)]
    pub settings: Settings,
    /// Limits by the name of their quota.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, WrittenLimit>)]
    pub quotas: Quotas,
    /// Users by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, DeclaredUser>)]
    pub users: Table<UserName, Packed<DeclaredUser>>,
    /// API keys for only this tenant, by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, DeclaredKey>)]
    pub keys: Table<KeyName, DeclaredKey>,
    /// The name of its plan; `default` for the plan of all tenants without another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "default")]
    pub plan: Option<PlanName>,
    /// Texts by name, which the tenant can read too.
    #[serde(default, skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, Option<String>>, example = json!({"customer": "4711"}))]
    pub labels: Labels,
    /// The settings that its admin has chosen.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = Object)]
    pub chosen_settings: Settings,
    /// Host names.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, HostFields>)]
    pub hosts: Objects,
    /// Certificate authorities by name. Like a user, an authority can also have `default_roles_only`.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, AuthorityFields>)]
    pub authorities: Objects,
    /// Authentication methods by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, MethodFields>)]
    pub methods: Objects,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ChainFields>)]
    pub chain: Option<Fields>,
    /// Event sinks by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, SinkFields>)]
    pub sinks: Objects,
    /// Bans by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, BanFields>)]
    pub bans: Objects,
    /// Topic roles by name.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, TopicRoleFields>)]
    pub roles: Objects,
    /// Declared groups by their filter.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, GroupFields>)]
    pub groups: Table<String, GroupFields>,
    /// Who may join a group, by its filter. The group need not be declared.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[schema(value_type = BTreeMap<String, JoinRuleFields>)]
    pub join_rules: Objects,
}

/// A user with its topic rules.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "the table of a user")]
pub struct DeclaredUser {
    /// The hash of the password, as in the users file. Left out: an existing user keeps its password.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub password_hash: Option<PasswordHash>,
    /// The SCRAM verifier of the password, as in the users file.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub scram: Option<Scram>,
    /// Topic filters that the user may publish to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>)]
    pub publish: Option<Vec<Rule>>,
    /// Topic filters that the user may subscribe to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>)]
    pub subscribe: Option<Vec<Rule>>,
    /// Ordered rules for each message, as in the users file. Left out: a user with both other lists has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>, example = json!(["read sensors/#"]))]
    pub acl: Option<Vec<AclRule>>,
    /// Whether the id of each of its clients must be the user name, or the user name with a slash and any further text.
    /// A first rule with `%c` needs this field; false says that a fleet shares the login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind_client_id: Option<bool>,
    /// The names of its topic roles. With this list, even an empty one, the user may use only what a role or its own lists allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = json!([]))]
    pub roles: Option<Vec<String>>,
    /// Whether the user has none of these lists on purpose. A new user needs this or a list, unless its tenant has a default role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub default_roles_only: bool,
}

/// An API key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "the table of an API key")]
#[expect(missing_docs, reason = "`role` has the description of its schema")]
pub struct DeclaredKey {
    pub role: Role,
    /// The SHA-256 hash of the secret, in hex. Left out: an existing key keeps its secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, pattern = "^[0-9a-f]{64}$")]
    pub secret_sha256: Option<KeyHash>,
    /// When the key stops working.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub expires_at: Option<Time>,
}

/// The data that a node should store. This replaces the roles for data in the node's `cluster.roles`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PlacementRoles {
    /// `store` for all data, or some of `sessions`, `retained` and `routes`. Empty: the node stores nothing.
    #[schema(value_type = Vec<String>, example = json!(["store"]))]
    pub roles: Vec<NodeRole>,
}

impl PlacementRoles {
    /// The rule as the registry stores it.
    pub fn item(&self) -> Item {
        let is_named = |role: &&str| self.roles.iter().any(|named| named.0 == *role);
        let roles = Placement::ROLES.into_iter().filter(is_named);
        let roles = roles.map(str::to_owned).collect();
        Item::Placement(Placement { roles })
    }
}

impl DeclaredState {
    fn owner(&self, target: &Target) -> Option<&DeclaredTenant> {
        let tenant = self.tenants.0.get(&Tenant(target.tenant.clone()?))?;
        Some(&**tenant)
    }

    /// The user that the document has for this target.
    pub fn user(&self, target: &Target) -> Option<DeclaredUser> {
        let tenant = self.owner(target).filter(|_| target.kind == Kind::User)?;
        Some((tenant.users.0.get(&UserName(target.name.clone())))?.unpack())
    }

    /// Whether this user or authority has `default_roles_only`.
    pub fn has_default_roles_only(&self, target: &Target) -> bool {
        if target.kind != Kind::Authority {
            return self.user(target).is_some_and(|it| it.default_roles_only);
        }
        let fields = (self.owner(target)).and_then(|it| it.authorities.0.get(&target.name));
        (fields.and_then(|it| it.get(DEFAULT_ROLES_ONLY))).is_some_and(|it| *it == true)
    }
}
