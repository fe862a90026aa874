//! Decides what becomes of the users and authorities of release 0.5.0 and earlier, which allowed all topics in a direction
//! without rules. The upgrade, `doctor` and the restore share these decisions.

use std::collections::BTreeSet;

use bifrust_api::types::Direction;
use bifrust_model::{TenantName, TopicFilter};
use bifrust_objects::{Fields, is_default_role, stored_fields, stored_object};
use bifrust_providers::{ALL_TOPICS, AccessRule, all_topics};
use bifrust_registry::{Change, ChangeError, Item, Kind, Overrides, TenantState};

/// Maximum number of further `$` levels in the lists for all topics, and the maximum length of one. Each user stores them.
const LEVELS_MAX: usize = 32;
const LEVEL_BYTES_MAX: usize = 128;

/// Which rules a user or an authority has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Whether it is a user, and not an authority.
    pub is_user: bool,
    /// Whether it has a list for publishing, which may be empty.
    pub has_publish: bool,
    /// The same for subscribing.
    pub has_subscribe: bool,
    /// Whether it has an `acl` or a list of roles. Both have always closed what they do not allow.
    pub has_acl_or_roles: bool,
}

/// What has closed the directions without rules of a tenant's clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Closers {
    /// The tenant has a default role.
    pub default_role: bool,
    /// The config has `auth.deny_without_rules`, which concerned only users.
    pub deny_without_rules: bool,
    /// The tenant has the setting `DenyUnnamedDirection`.
    pub deny_unnamed_direction: bool,
}

/// What the upgrade does to a [`Holder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Its rules and roles mean the same as before.
    Same,
    /// It had all topics for lack of any rule, and gets the [lists](Levels::lists) for them.
    AllTopics,
    /// It has no rule, and had no topic.
    StaysClosed,
    /// It had all topics in this direction, and gets none.
    Loses(Direction),
}

impl Holder {
    /// `None` for the items of other kinds.
    pub(crate) fn of_item(item: &Item) -> Option<Self> {
        match item {
            Item::User(user) => Some(Self {
                is_user: true,
                has_publish: user.publish.is_some(),
                has_subscribe: user.subscribe.is_some(),
                has_acl_or_roles: user.acl.is_some() || user.roles.is_some(),
            }),
            Item::Object(object) if object.kind == Kind::Authority => {
                let fields = stored_fields(object);
                // An authority that cannot be read has no fields, and must not be replaced by its lists.
                (!fields.is_empty()).then(|| Self::of_authority(&fields))
            }
            _ => None,
        }
    }

    /// The authority with these fields.
    pub fn of_authority(fields: &Fields) -> Self {
        Self {
            is_user: false,
            has_publish: fields.contains_key("publish"),
            has_subscribe: fields.contains_key("subscribe"),
            has_acl_or_roles: fields.contains_key("roles"),
        }
    }

    /// What the upgrade does to it.
    pub fn fate(self, closers: Closers) -> Fate {
        let is_closed = self.is_user && closers.deny_without_rules;
        match (self.has_publish, self.has_subscribe) {
            _ if self.has_acl_or_roles || closers.default_role => Fate::Same,
            (true, true) => Fate::Same,
            (false, false) if is_closed => Fate::StaysClosed,
            (false, false) => Fate::AllTopics,
            _ if is_closed || closers.deny_unnamed_direction => Fate::Same,
            (false, true) => Fate::Loses(Direction::Publish),
            (true, false) => Fate::Loses(Direction::Subscribe),
        }
    }
}

/// The fate of an item; [`Fate::Same`] unless it is a user or an authority.
pub(crate) fn fate_of(item: &Item, closers: Closers) -> Fate {
    Holder::of_item(item).map_or(Fate::Same, |holder| holder.fate(closers))
}

/// The first levels with `$` that a tenant subscribes to. The rule `#` leaves them out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Levels(BTreeSet<String>);

impl Levels {
    /// The rule for all topics below the first level of the filter, if the usual rules for all topics leave those out.
    pub fn rule_for(filter: &TopicFilter) -> Option<String> {
        let level = first_level(filter);
        let rule = format!("{}/#", level.replace('%', "%%"));
        (level.starts_with('$') && !ALL_TOPICS.contains(&rule.as_str())).then_some(rule)
    }

    /// Takes note of a subscription. Only the first levels in their order are kept.
    pub fn add(&mut self, filter: &TopicFilter) {
        // One invalid rule would lock the user out.
        let is_fit = |rule: &String| {
            first_level(filter).len() <= LEVEL_BYTES_MAX && rule.parse::<AccessRule>().is_ok()
        };
        self.0.extend(Self::rule_for(filter).filter(is_fit));
        if self.0.len() > LEVELS_MAX {
            self.0.pop_last();
        }
    }

    /// Whether no further level has room.
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() == LEVELS_MAX
    }

    /// The rules for all topics of the tenant, for each direction.
    pub fn lists(&self) -> Vec<String> {
        (all_topics().into_iter().chain(self.0.iter().cloned())).collect()
    }
}

/// The first level of a filter behind its shared prefix.
pub(crate) fn first_level(filter: &TopicFilter) -> &str {
    filter.plain().split('/').next().unwrap_or_default()
}

/// The user or authority with these rules in each direction that has no list.
pub(crate) fn with_lists(item: Item, rules: &[String]) -> Item {
    match item {
        Item::User(mut user) => {
            for list in [&mut user.publish, &mut user.subscribe] {
                list.get_or_insert_with(|| rules.to_vec());
            }
            Item::User(user)
        }
        Item::Object(object) if object.kind == Kind::Authority => {
            let mut fields = stored_fields(&object);
            for list in ["publish", "subscribe"] {
                fields.entry(list).or_insert_with(|| rules.to_vec().into());
            }
            Item::Object(stored_object(object.kind, fields))
        }
        item => item,
    }
}

/// Makes changes of this program safe for a cluster with a node of 0.5.0. That node and the conversion would read a missing
/// list as all topics, so such a list is stored empty. `default_roles` names those of a tenant before the changes.
pub(crate) fn restrict(
    changes: &mut [Change],
    mut default_roles: impl FnMut(&TenantName) -> Vec<String>,
) -> Result<(), ChangeError> {
    let is_default = |item: &Option<Item>| item.as_ref().is_some_and(is_default_role);
    let roles = changes.iter().filter(|it| it.target.kind == Kind::Role);
    let roles: Vec<_> = (roles.map(|it| (it.target.clone(), is_default(&it.after)))).collect();
    let mut keeps_default_role = |tenant: &TenantName| {
        let own = (roles.iter()).filter(|(role, _)| role.tenant.as_ref() == Some(tenant));
        let is_untouched = |name: &String| own.clone().all(|(role, _)| role.name != *name);
        own.clone().any(|(_, is_default)| *is_default)
            || default_roles(tenant).iter().any(is_untouched)
    };
    for change in changes {
        let Some(tenant) = &change.target.tenant else {
            continue;
        };
        if is_default(&change.before) && !keeps_default_role(tenant) {
            return Err(ChangeError::OlderNode);
        }
        let [before, after] =
            [&change.before, &change.after].map(|item| item.as_ref().and_then(Holder::of_item));
        // A new password must not close a user that still waits for its conversion.
        let opens =
            after != before && after.is_some_and(|it| it.fate(Closers::default()) != Fate::Same);
        if opens && !keeps_default_role(tenant) {
            change.after = change.after.take().map(|item| with_lists(item, &[]));
        }
    }
    Ok(())
}

/// Whether the change takes `DenyUnnamedDirection` from a tenant or a plan. A node of 0.5.0 would then open the other
/// direction of each one-sided client. `settings_of` gives those of a tenant together with its plan.
pub(crate) fn opens_unnamed_directions(
    change: &Change,
    settings_of: impl Fn(&TenantState) -> Overrides,
) -> bool {
    let has_setting = |settings: &Overrides| {
        (settings.iter()).any(|(name, value)| name == "DenyUnnamedDirection" && value == true)
    };
    let closes = |item: &Option<Item>| match item {
        Some(Item::Tenant(state)) => has_setting(&settings_of(state)),
        Some(Item::Plan(plan)) => has_setting(&plan.settings),
        _ => false,
    };
    let is_tenant_deleted = change.target.kind == Kind::Tenant && change.after.is_none();
    closes(&change.before) && !closes(&change.after) && !is_tenant_deleted
}

#[cfg(test)]
mod tests;
