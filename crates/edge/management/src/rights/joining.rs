//! Finds the users that a change lets into a group, or keeps out of it.

use std::collections::BTreeMap;

use bifrust_formats::types::Direction;
use bifrust_model::{Qos, TenantName, TopicFilter};
use bifrust_mqtt::JoinRule;
use bifrust_objects::stored_join_rule;
use bifrust_registry::{Change, Item, Kind, Registry, Target};

use super::policy::Subject;
use crate::groups::listed;

/// The join rules of a tenant by filter, each before and after some changes.
pub(super) struct RuleChanges(BTreeMap<TopicFilter, [Option<JoinRule>; 2]>);

impl RuleChanges {
    pub(super) fn new(registry: &Registry, tenant: &TenantName, changes: &[Change]) -> Self {
        let open =
            |target: &Target, item: Option<&Item>| Some(stored_join_rule(target, item?.object()?));
        let mut rules = BTreeMap::<_, [Option<JoinRule>; 2]>::new();
        for (name, item) in
            registry.list(&Target::new(Some(tenant), Kind::JoinRule, ""), usize::MAX)
        {
            let rule = open(
                &Target::new(Some(tenant), Kind::JoinRule, &name),
                Some(&item),
            );
            rules.insert(name, [rule.clone(), rule]);
        }
        for Change { target, after, .. } in
            changes.iter().filter(|it| it.target.kind == Kind::JoinRule)
        {
            rules.entry(target.name.clone()).or_default()[1] = open(target, after.as_ref());
        }
        let parsed = rules
            .into_iter()
            .filter_map(|(name, rules)| Some((TopicFilter::new(name.into()).ok()?, rules)));
        Self(parsed.collect())
    }

    /// Whether the rules before and after the changes admit a user's subscription.
    pub(super) fn admit(
        &self,
        subjects: &[Subject<'_>; 2],
        filter: &TopicFilter,
        qos: Qos,
    ) -> [bool; 2] {
        let rules = self.0.get(filter);
        [0, 1].map(|at| subjects[at].is_admitted(rules.and_then(|it| it[at].as_ref()), qos))
    }

    /// The groups that a user may join only before or only after the changes, each with whether the user gains it. Changes
    /// of the user's topics are reported as topics.
    pub(super) fn differences(
        &self,
        subjects: &[Subject<'_>; 2],
    ) -> impl Iterator<Item = (&TopicFilter, bool)> {
        self.0.keys().filter_map(|filter| {
            let [had, has] = self.admit(subjects, filter, Qos::ExactlyOnce);
            let may_read =
                || subjects[usize::from(has)].allows_whole(Direction::Subscribe, filter.plain());
            (had != has && may_read()).then_some((filter, has))
        })
    }

    /// The users that only the rules after the changes name.
    pub(super) fn added_users(&self) -> impl Iterator<Item = &String> {
        self.0.values().flat_map(|[before, after]| {
            let users = after.iter().flat_map(|it| &it.users);
            users.filter(move |name| before.as_ref().is_none_or(|it| !it.users.contains(*name)))
        })
    }

    /// A sentence for each rule that changes. It also covers the clients that have no user in the registry.
    pub(super) fn sentences(&self, tenant: &TenantName) -> impl Iterator<Item = String> {
        let changed = self.0.iter().filter(|(_, [before, after])| before != after);
        changed.map(move |(filter, rules)| {
            let [before, after] = rules.each_ref().map(|it| in_words(it.as_ref()));
            format!("the group {filter} of {tenant} would admit {after}; now it admits {before}")
        })
    }
}

fn in_words(rule: Option<&JoinRule>) -> String {
    let all = "every client whose topic rules allow its filter";
    let Some(rule) = rule else {
        return all.to_owned();
    };
    let users = listed(rule.users.iter().cloned()).map(|it| format!("the users {it}"));
    let roles =
        listed(rule.roles.iter().cloned()).map(|it| format!("the clients with the roles {it}"));
    let clients = match (users, roles) {
        _ if rule.admits_all => all.to_owned(),
        (Some(users), Some(roles)) => format!("{users}, and {roles}"),
        (users, roles) => users.or(roles).unwrap_or_else(|| "no client".to_owned()),
    };
    match rule.min_qos {
        Qos::AtMostOnce => clients,
        qos => format!("{clients}, with QoS {} or higher", qos.level()),
    }
}
