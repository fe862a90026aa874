//! The document of the declared state, in TOML or JSON.

use std::collections::BTreeSet;

use bifrust_model::TenantName;
use bifrust_objects::fields::{
    AuthorityFields, BanFields, ChainFields, HostFields, JoinRuleFields, MethodFields, SinkFields,
    TopicRoleFields,
};
use bifrust_objects::{Fields, is_default_role, shown_fields, stored_fields};
use bifrust_providers::{decode_text, explain_lookalike};
use bifrust_registry::{Item, Kind, Placement, Registry, Target};
use bifrust_text::json;
use serde::{Deserialize, Serialize};
use toml::de::{DeTable, DeValue};
use utoipa::ToSchema;

use crate::fields::{
    AclRule, KeyHash, KeyName, Labels, NodeName, NodeRole, PasswordHash, PlanName, Quotas, Rule,
    Scram, Settings, Table, Tenant, Time, UserName, Weight,
};
use crate::plans::{self, fields_of};
use crate::types::{GroupFields, PlanFields, Role, WrittenLimit};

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
    pub tenants: Table<Tenant, DeclaredTenant>,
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
    pub users: Table<UserName, DeclaredUser>,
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
    /// The users and authorities that have `default_roles_only`.
    pub fn without_rules(&self) -> BTreeSet<Target> {
        let mut found = BTreeSet::new();
        for (Tenant(name), tenant) in &self.tenants.0 {
            for (user, declared) in &tenant.users.0 {
                if declared.default_roles_only {
                    found.insert(Target::user(name, &user.0));
                }
            }
            for (authority, fields) in &tenant.authorities.0 {
                if fields.get(DEFAULT_ROLES_ONLY).is_some_and(|it| *it == true) {
                    found.insert(Target::new(Some(name), Kind::Authority, authority));
                }
            }
        }
        found
    }

    /// The users that have `bind_client_id`, whether it is true or false.
    pub fn with_binding(&self) -> BTreeSet<Target> {
        let mut found = BTreeSet::new();
        for (Tenant(name), tenant) in &self.tenants.0 {
            for (user, declared) in &tenant.users.0 {
                if declared.bind_client_id.is_some() {
                    found.insert(Target::user(name, &user.0));
                }
            }
        }
        found
    }

    /// Everything in the registry. Groups are not stored there.
    pub fn of(registry: &Registry) -> Self {
        let tenants = registry.tenants(None, usize::MAX).into_iter();
        let tenants = tenants.map(|tenant| {
            let state = registry.state(tenant.number);
            let own = |kind| objects(registry, Some(&tenant.name), kind);
            let chain = registry.get(&Target::new(Some(&tenant.name), Kind::Chain, ""));
            // Without a default role, `apply` creates a user or an authority without rules only if the document says so.
            let roles = registry.list(&Target::new(Some(&tenant.name), Kind::Role, ""), usize::MAX);
            let marks = !roles.iter().any(|(_, item)| allows_by_default(item));
            let mut authorities = own(Kind::Authority);
            for fields in authorities.0.values_mut() {
                if marks && has_no_list(fields) {
                    fields.insert(DEFAULT_ROLES_ONLY.to_owned(), true.into());
                }
            }
            let declared = DeclaredTenant {
                suspended: state.is_suspended.then_some(true),
                weight: Weight::of(&state),
                settings: Settings::of(&state.settings),
                quotas: Quotas::of(&state.quotas),
                plan: state.plan.clone().map(PlanName),
                labels: Labels::of(&state),
                chosen_settings: Settings::of(&state.chosen),
                hosts: own(Kind::Host),
                authorities,
                methods: own(Kind::Method),
                chain: chain.as_ref().and_then(Item::object).map(shown_fields),
                sinks: own(Kind::Sink),
                bans: own(Kind::Ban),
                roles: own(Kind::Role),
                groups: Table::default(),
                join_rules: own(Kind::JoinRule),
                users: users(registry, &tenant.name, marks),
                keys: keys(registry, Some(&tenant.name)),
            };
            (Tenant(tenant.name.clone()), declared)
        });
        let rules = registry.list(&Target::new(None, Kind::Placement, ""), usize::MAX);
        let rules = rules.into_iter().filter_map(|(node, item)| {
            let Item::Placement(rule) = item else {
                return None;
            };
            let roles = rule.roles.into_iter().map(NodeRole).collect();
            Some((NodeName(node), PlacementRoles { roles }))
        });
        let plans = registry.list(&Target::plan(""), usize::MAX).into_iter();
        Self {
            plans: plans
                .map(|(name, item)| (PlanName(name), fields_of(&plans::stored(Some(&item)))))
                .collect(),
            bans: objects(registry, None, Kind::Ban),
            tenants: tenants.collect(),
            keys: keys(registry, None),
            placement: rules.collect(),
        }
    }
}

fn objects(registry: &Registry, owner: Option<&TenantName>, kind: Kind) -> Objects {
    let all = registry
        .list(&Target::new(owner, kind, ""), usize::MAX)
        .into_iter();
    all.filter_map(|(name, item)| Some((name, shown_fields(item.object()?))))
        .collect()
}

fn users(registry: &Registry, tenant: &TenantName, marks: bool) -> Table<UserName, DeclaredUser> {
    let rules = |texts: Vec<String>| texts.into_iter().map(Rule).collect();
    let all = registry.list(&Target::user(tenant, ""), usize::MAX);
    let users = all.into_iter().filter_map(|(name, item)| {
        let default_roles_only = marks && lacks_rules(&item);
        let Item::User(user) = item else {
            return None;
        };
        let declared = DeclaredUser {
            default_roles_only,
            bind_client_id: crate::binding::shown(&user),
            password_hash: Some(PasswordHash(user.password_hash)),
            scram: user.scram.map(Scram),
            publish: user.publish.map(rules),
            subscribe: user.subscribe.map(rules),
            roles: user.roles,
            acl: user
                .acl
                .map(|texts| texts.into_iter().map(AclRule).collect()),
        };
        Some((UserName(name), declared))
    });
    users.collect()
}

fn keys(registry: &Registry, tenant: Option<&TenantName>) -> Table<KeyName, DeclaredKey> {
    let all = registry.list(&Target::key(tenant, ""), usize::MAX);
    let keys = all.into_iter().filter_map(|(name, item)| {
        let Item::Key(key) = item else {
            return None;
        };
        let declared = DeclaredKey {
            role: key.role.into(),
            secret_sha256: Some(KeyHash::of(&key.hash)),
            expires_at: key.expires_at.map(Time),
        };
        Some((KeyName(name), declared))
    });
    keys.collect()
}

/// A mistake that shows only when the document is compared with the registry.
#[derive(Debug)]
pub struct Mistake {
    /// The keys that lead to the table.
    pub path: Vec<String>,
    /// What is wrong.
    pub message: String,
}

/// Applies [`json::check`] to the keys of a TOML table, because they too become members of a [`serde_json::Value`].
fn check_keys(table: &DeTable<'_>) -> serde_json::Result<()> {
    fn check_value(value: &DeValue<'_>) -> serde_json::Result<()> {
        match value {
            DeValue::Table(table) => check_keys(table),
            DeValue::Array(items) => items.iter().try_for_each(|it| check_value(it.get_ref())),
            _ => Ok(()),
        }
    }
    table.iter().try_for_each(|(key, value)| {
        json::check(format!("{}:", serde_json::to_string(key.get_ref())?).as_bytes())?;
        check_value(value.get_ref())
    })
}

/// The text of a document. Its errors have the form `line 7: KEY: MESSAGE`, without the parts that are unknown.
pub struct Source(String);

impl Source {
    /// Finds the encoding of a file, and decodes it.
    pub fn decode(bytes: Vec<u8>) -> Result<Self, String> {
        let text = decode_text(bytes).map(Self);
        text.map_err(|error| located(Some(error.line), "", error.message))
    }

    /// Reads the text as JSON or TOML.
    pub fn parse(&self) -> Result<DeclaredState, String> {
        if self.is_json() {
            self.parse_json()
        } else {
            self.parse_toml()
        }
    }

    /// No TOML document begins with a brace.
    fn is_json(&self) -> bool {
        self.0.trim_start().starts_with('{')
    }

    fn parse_json(&self) -> Result<DeclaredState, String> {
        let describe = |key: &str, error: &serde_json::Error| {
            let message = error.to_string();
            let message = message
                .rsplit_once(" at line ")
                .map_or(&*message, |it| it.0);
            located(Some(error.line()), key, message)
        };
        json::check(self.0.as_bytes()).map_err(|error| error.to_string())?;
        let mut parser = serde_json::Deserializer::from_str(&self.0);
        let state = serde_path_to_error::deserialize(&mut parser);
        let state = state.map_err(|error| describe(&error.path().to_string(), error.inner()))?;
        parser.end().map_err(|error| describe("", &error))?;
        Ok(state)
    }

    fn parse_toml(&self) -> Result<DeclaredState, String> {
        let describe = |key: &str, error: &toml::de::Error| {
            let at = error.span().map(|span| span.start);
            let hint = at.map(|at| explain_lookalike(&self.0, at));
            let message = error.message().replace('\n', "; ") + &hint.unwrap_or_default();
            located(at.map(|at| self.line(at)), key, &message)
        };
        let document = DeTable::parse(&self.0).map_err(|error| describe("", &error))?;
        check_keys(document.get_ref()).map_err(|error| error.to_string())?;
        let state = serde_path_to_error::deserialize(toml::Deserializer::from(document));
        state.map_err(|error| describe(&error.path().to_string(), error.inner()))
    }

    /// The message of a mistake, with its line and key.
    pub fn locate(&self, mistake: &Mistake) -> String {
        let line = || {
            let document = DeTable::parse(&self.0).ok()?;
            let (mut table, mut at) = (document.get_ref(), None);
            for key in &mistake.path {
                let (key, value) = table.get_key_value(key.as_str())?;
                (table, at) = (value.get_ref().as_table()?, Some(key.span().start));
            }
            Some(self.line(at?))
        };
        located(line(), &mistake.path.join("."), &mistake.message)
    }

    fn line(&self, at: usize) -> usize {
        self.0.bytes().take(at).filter(|it| *it == b'\n').count() + 1
    }
}

fn located(line: Option<usize>, key: &str, message: &str) -> String {
    let line = line.map(|line| format!("line {line}: "));
    // The path has `?` for a key that could not be read, and is `.` at the top.
    let key = key.trim_end_matches(['?', '.']);
    let joint = if key.is_empty() { "" } else { ": " };
    format!("{}{key}{joint}{message}", line.unwrap_or_default())
}
