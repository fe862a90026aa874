//! The roles of a tenant, and one user under them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_formats::types::Direction;
use bifrust_model::{ClientId, ClientInfo, Protocol, Qos, TenantName};
use bifrust_mqtt::JoinRule;
use bifrust_objects::stored_fields;
use bifrust_plugin_api::Action;
use bifrust_providers::{Held, ListedUser, RoleRule, Roles, TopicRole, TrialUser};
use bifrust_registry::{Item, Kind, Registry, Target, User};
use serde::Deserialize;

pub(super) const DIRECTIONS: [Direction; 2] = [Direction::Publish, Direction::Subscribe];

/// A topic level that no rule is expected to name: a character for private use.
const OTHER_LEVEL: &str = "\u{e000}";

/// The number of levels that replace `#` in a sample topic, so that rules with only `+` do not match.
const DEEP_LEVELS: usize = 12;

/// The fields of a stored role.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RoleTexts {
    pub(super) rules: Vec<String>,
    pub(super) publish: Vec<String>,
    pub(super) subscribe: Vec<String>,
    pub(super) default: bool,
    pub(super) bind_client_id: bool,
}

impl RoleTexts {
    /// Empty for anything but a role.
    pub(super) fn of(item: &Item) -> Self {
        let role = item.object().filter(|it| it.kind == Kind::Role);
        let texts = role.and_then(|it| serde_json::from_value(stored_fields(it).into()).ok());
        texts.unwrap_or_default()
    }

    pub(super) fn parsed_rules(&self) -> Vec<RoleRule> {
        self.rules.iter().flat_map(|it| it.parse()).collect()
    }
}

/// What decides the rights of a tenant's users, besides their own rules.
pub(super) struct Policy {
    pub(super) tenant: TenantName,
    pub(super) by_name: BTreeMap<String, (RoleTexts, Vec<RoleRule>)>,
    compiled: Roles,
}

pub(super) fn stored_roles(registry: &Registry, tenant: &TenantName) -> BTreeMap<String, Item> {
    let first = Target::new(Some(tenant), Kind::Role, "");
    registry.list(&first, usize::MAX).into_iter().collect()
}

/// A client whose id is the placeholder itself, so that `%c` in a rule matches `%c` in a sample.
pub(super) fn sample_client(tenant: &TenantName, user: &str) -> ClientInfo {
    ClientInfo::new(
        tenant.clone(),
        Some(user.into()),
        ClientId::new("%c").expect("this is a valid client id"),
        None,
        Protocol::V5,
    )
}

impl Policy {
    pub(super) fn new(tenant: &TenantName, roles: &BTreeMap<String, Item>) -> Self {
        let (mut by_name, mut all) = (BTreeMap::new(), Vec::new());
        for (name, item) in roles {
            let texts = RoleTexts::of(item);
            let role = TopicRole::new(
                &texts.rules,
                &texts.publish,
                &texts.subscribe,
                texts.default,
            );
            let role = role.unwrap_or_else(|_| TopicRole::unreadable(texts.default));
            all.push((tenant.clone(), name.clone(), Some(Arc::new(role))));
            let rules = texts.parsed_rules();
            by_name.insert(name.clone(), (texts, rules));
        }
        let compiled = Roles::default();
        compiled.change(&all, 1);
        Self {
            tenant: tenant.clone(),
            by_name,
            compiled,
        }
    }

    /// The user under these roles. A user that does not exist may do nothing.
    pub(super) fn subject<'a>(&'a self, name: &'a str, user: Option<User>) -> Subject<'a> {
        let trial = user.clone().and_then(|user| {
            let listed = ListedUser {
                tenant: self.tenant.to_string(),
                name: name.to_owned(),
                scram: false,
                publish: user.publish,
                subscribe: user.subscribe,
                acl: user.acl,
                bind_client_id: None,
            };
            TrialUser::new(listed, user.roles.as_deref())
        });
        Subject {
            policy: self,
            name,
            role_names: user
                .as_ref()
                .and_then(|it| it.roles.as_ref())
                .map(|it| it.iter().map(|name| name.as_str().into()).collect()),
            user: user.unwrap_or_default(),
            trial,
            client: sample_client(&self.tenant, name),
        }
    }
}

/// One user under a [`Policy`].
pub(super) struct Subject<'a> {
    policy: &'a Policy,
    name: &'a str,
    pub(super) user: User,
    role_names: Option<Vec<Box<str>>>,
    trial: Option<TrialUser>,
    client: ClientInfo,
}

/// Where a rule is written. Roles have their name.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    OwnList,
    Acl(&'a str),
    RoleList(&'a str),
    RoleRule(&'a str, &'a RoleRule),
}

impl Subject<'_> {
    pub(super) fn exists(&self) -> bool {
        self.trial.is_some()
    }

    /// The names of the existing roles that apply.
    pub(super) fn roles(&self) -> impl Iterator<Item = &str> {
        let named = self.user.roles.as_deref().unwrap_or_default();
        let all = self.policy.by_name.iter();
        all.filter(|(name, role)| role.0.default || named.contains(name))
            .map(|(name, _)| name.as_str())
    }

    /// The filter and the source of each rule for this user and direction.
    pub(super) fn rules(&self, direction: Direction) -> Vec<(&str, Source<'_>)> {
        let (mut all, index) = (Vec::new(), direction as usize);
        for name in self.roles() {
            let (texts, rules) = &self.policy.by_name[name];
            let rules = rules
                .iter()
                .filter(|it| it.directions()[index] && it.is_for_user(self.name));
            all.extend(rules.map(|it| (it.filter(), Source::RoleRule(name, it))));
            let list = [&texts.publish, &texts.subscribe][index];
            all.extend(list.iter().map(|it| (it.as_str(), Source::RoleList(name))));
        }
        let own = [&self.user.publish, &self.user.subscribe][index];
        all.extend(
            own.iter()
                .flatten()
                .map(|it| (it.as_str(), Source::OwnList)),
        );
        let other_direction = ["read", "write"][index];
        for text in self.user.acl.iter().flatten() {
            let parts = text.split_once(' ').filter(|it| it.0 != other_direction);
            all.extend(parts.map(|(_, filter)| (filter, Source::Acl(text))));
        }
        all
    }

    /// Whether a join rule admits the user with this QoS. Without a rule, every user is admitted.
    pub(super) fn is_admitted(&self, rule: Option<&JoinRule>, qos: Qos) -> bool {
        let held = Held {
            names: self.role_names.as_deref(),
            ..Held::default()
        };
        let has_role = |role: &str| {
            self.policy
                .compiled
                .with(&self.policy.tenant, |it| it.has_role(held, role))
        };
        rule.is_none_or(|rule| rule.admits(Some(self.name), has_role, qos))
    }

    pub(super) fn allows(&self, client: &ClientInfo, action: Action<'_>) -> bool {
        (self.trial.as_ref()).is_some_and(|it| it.allows(&self.policy.compiled, client, action))
    }

    /// Whether the user may use those topics of a rule's filter that no narrower rule names.
    pub(super) fn allows_sample(&self, direction: Direction, filter: &str) -> bool {
        let deep = [OTHER_LEVEL; DEEP_LEVELS].join("/");
        self.allows_whole(
            direction,
            &filter.replace('+', OTHER_LEVEL).replace('#', &deep),
        )
    }

    /// Whether the user may use a rule's filter as a whole.
    pub(super) fn allows_whole(&self, direction: Direction, filter: &str) -> bool {
        // No topic is this long, and checking it would be costly.
        if filter.matches("%u").count() * self.name.len() > usize::from(u16::MAX) {
            return false;
        }
        let parts = filter.split("%%").map(|it| it.replace("%u", self.name));
        let (asked, qos) = (parts.collect::<Vec<_>>().join("%"), Qos::AtLeastOnce);
        let client = &self.client;
        match direction {
            Direction::Publish => self.allows(
                client,
                Action::Publish {
                    topic: &asked,
                    qos,
                    retain: false,
                },
            ),
            Direction::Subscribe => {
                self.allows(
                    client,
                    Action::Subscribe {
                        filter: &asked,
                        qos,
                    },
                ) && (self.trial.as_ref()).is_some_and(|it| it.may_receive(client, &asked))
            }
        }
    }
}
