//! Finds what changes would do to the rights of users, without making them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bifrust_formats::types::{Direction, RightsEffect, TopicEffect};
use bifrust_registry::{Change, Item, Kind};

use super::comparison::{Comparison, Users};
use super::policy::{DIRECTIONS, Source, Subject};
use super::sessions;
use crate::broker::Broker;
use crate::groups::listed;

/// Maximum number of changes that a preview looks at. It warns if it gets more.
pub const CHANGES_MAX: usize = 20_000;

/// Maximum time for comparing users, and then for counting their clients.
pub(super) const STEP_WITHIN: Duration = Duration::from_secs(5);

/// Maximum number of different filters that are counted, and that are shown.
const COUNTED_MAX: usize = 10_000;
const SHOWN_MAX: usize = 50;

const TOO_LARGE: &str = "the change is too large to compare all users, so the numbers are too low";
const DEVICES: &str = "roles also apply to the devices of the tenant's CAs, which are not counted";
const ENDING: &str = "a forbidden subscription ends and loses its queued messages as soon as its client is connected, \
     unless its session refuses publishers";
const CONDITIONS: &str = "rules change that depend on the client id, the network, QoS, RETAIN or the exact filter, so \
     single clients may gain or lose further topics";

/// False for a change that certainly leaves the topic rights of all users as they are.
pub fn may_change_rights(change: &Change) -> bool {
    match (&change.before, &change.after) {
        (Some(Item::User(old)), Some(Item::User(new))) => {
            [&old.publish, &old.subscribe, &old.acl, &old.roles]
                != [&new.publish, &new.subscribe, &new.acl, &new.roles]
        }
        (old, new) => {
            old != new && matches!(change.target.kind, Kind::User | Kind::Role | Kind::JoinRule)
        }
    }
}

/// The effect of changes on users, whose clients have yet to be counted.
#[derive(Default)]
pub struct Preview {
    effect: RightsEffect,
    /// The number of users for each entry. The entries themselves have 0.
    topics: BTreeMap<TopicEffect, u64>,
    /// Sentences about the groups that users may join.
    joining: Vec<String>,
    /// What the numbers leave out.
    gaps: BTreeSet<String>,
    /// The tenants in which subscriptions may be hit.
    losing: Vec<Comparison>,
    /// The number of hit subscriptions that cannot become dormant.
    ending: u64,
    keeps_sessions: bool,
}

impl Preview {
    /// Sets whether the sessions of removed users stay.
    #[must_use]
    pub fn keeping_sessions(mut self, keeps: bool) -> Self {
        self.keeps_sessions = keeps;
        self
    }

    /// Compares the rights of each user. This can take seconds, so it must not run in an async task.
    pub fn new(users: &Users, changes: impl IntoIterator<Item = Change>) -> Self {
        let mut changes = changes.into_iter().filter(may_change_rights);
        let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
        for change in changes.by_ref().take(CHANGES_MAX) {
            if let Some(tenant) = change.target.tenant.clone() {
                by_tenant.entry(tenant).or_default().push(change);
            }
        }
        let (mut preview, until) = (Self::default(), Instant::now() + STEP_WITHIN);
        let is_in_time = by_tenant.into_iter().all(|(tenant, changes)| {
            let known = users.registry.known(&tenant);
            let has_devices =
                known.is_some_and(|it| users.registry.count(it.number, Kind::Authority) > 0);
            if has_devices && changes.iter().any(may_reach_devices) {
                preview.gaps.insert(DEVICES.to_owned());
            }
            preview.compare_tenant(Comparison::new(users, &tenant, changes), until);
            Instant::now() < until
        });
        if !is_in_time || changes.next().is_some() {
            preview.gaps.insert(TOO_LARGE.to_owned());
        }
        preview
    }

    fn compare_tenant(&mut self, comparison: Comparison, until: Instant) {
        let lines = self.joining.len();
        self.joining
            .extend(comparison.join_rules.sentences(comparison.tenant()));
        let unknown = comparison
            .join_rules
            .added_users()
            .filter(|name| !comparison.subjects(name)[1].exists());
        self.gaps.extend(crate::groups::listed(unknown.cloned()).map(|names| {
    format!(
        "the join rule names users that {} does not have: {names}. Write a name without its tenant. Ignore this if \
         they log in with a token, a certificate or a directory",
        comparison.tenant()
    )
}));
        // A rule also applies to the QoS of subscriptions, and to clients without a user.
        let mut hits_clients = self.joining.len() > lines;
        let mut joiners = BTreeMap::<_, Vec<_>>::new();
        for name in comparison.names().take_while(|_| Instant::now() < until) {
            let subjects = comparison.subjects(&name);
            let (topics, changes_conditions) = compare_user(&comparison, &subjects, until);
            let groups = Vec::from_iter(comparison.join_rules.differences(&subjects));
            let [loses_group, gains_group] =
                [false, true].map(|gained| groups.iter().any(|it| it.1 == gained));
            for (filter, gained) in groups {
                joiners
                    .entry((gained, filter.clone()))
                    .or_default()
                    .push(name.clone());
            }
            if changes_conditions {
                self.gaps.insert(CONDITIONS.to_owned());
            }
            let loses_subscribing = topics
                .iter()
                .any(|it| !it.gained && it.direction == Direction::Subscribe);
            hits_clients |=
                loses_subscribing || loses_group || changes_conditions || comparison.removes(&name);
            self.effect.losing_users +=
                u64::from(loses_group || topics.iter().any(|it| !it.gained));
            self.effect.gaining_users +=
                u64::from(gains_group || topics.iter().any(|it| it.gained));
            for topic in topics {
                if self.topics.len() < COUNTED_MAX
                    || is_all(&topic)
                    || self.topics.contains_key(&topic)
                {
                    *self.topics.entry(topic).or_default() += 1;
                }
            }
        }
        for ((gained, filter), names) in joiners {
            let (users, verb) = (
                counted(names.len() as u64, "user"),
                if gained { "gain" } else { "lose" },
            );
            let (tenant, names) = (
                comparison.tenant(),
                listed(names.into_iter()).unwrap_or_default(),
            );
            self.joining.push(format!(
                "{users} of {tenant} would {verb} the right to join {filter}: {names}"
            ));
        }
        if hits_clients {
            self.losing.push(comparison);
        }
    }

    /// Counts the subscriptions and queued messages on all nodes. If that fails, the effect has a warning.
    pub async fn with_clients(mut self, broker: &Broker) -> RightsEffect {
        let until = tokio::time::Instant::now() + STEP_WITHIN;
        for comparison in &self.losing {
            let before = self.effect.subscriptions;
            let counted = Box::pin(sessions::count(broker, comparison, &mut self.effect));
            let result = tokio::time::timeout_at(until, counted).await;
            let (hit, registry) = (
                self.effect.subscriptions - before,
                &broker.services.registry,
            );
            if hit > 0
                && let Some(tenant) = registry.known(comparison.tenant())
                && registry.setting(tenant.number, |it| it.dormant_subscription_seconds) == 0
            {
                self.ending += hit;
            }
            let why = match result {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.detail,
                Err(_) => "counting takes too long".into(),
            };
            self.gaps.insert(format!(
                "not all subscriptions and messages were counted: {why}"
            ));
            break;
        }
        self.finish()
    }

    fn finish(self) -> RightsEffect {
        let mut effect = self.effect;
        if self.keeps_sessions {
            effect.ended_sessions = 0;
            effect.queued_messages += std::mem::take(&mut effect.deleted_messages);
        }
        let topics = self.topics.into_iter();
        effect.topics = topics
            .map(|(topic, users)| TopicEffect { users, ..topic })
            .collect();
        // Access to all topics must not be cut off behind many small entries.
        effect
            .topics
            .sort_by_key(|it| (!is_all(it), Reverse(it.users)));
        let has_more = effect.topics.len() > SHOWN_MAX;
        effect.topics.truncate(SHOWN_MAX);
        effect.topics.sort_by_key(|it| it.gained);
        effect.needs_confirmation =
            effect.losing_users + effect.subscriptions + effect.ended_sessions > 0
                || effect.topics.iter().any(is_all)
                || !self.joining.is_empty()
                || !self.gaps.is_empty();
        effect.warnings.extend(self.gaps);
        effect.summary = self
            .joining
            .into_iter()
            .take(SHOWN_MAX)
            .chain(summary(&effect, self.ending, has_more))
            .collect();
        effect
    }
}

/// No authority can name a role that is new.
fn may_reach_devices(change: &Change) -> bool {
    change.target.kind == Kind::Role
        && (change.before.is_some()
            || change
                .after
                .as_ref()
                .is_some_and(bifrust_objects::is_default_role))
}

fn is_all(topic: &TopicEffect) -> bool {
    topic.filter == "#" && !topic.partly
}

/// The topics that one user gains or loses, and whether its conditional rules change.
fn compare_user(
    comparison: &Comparison,
    subjects: &[Subject<'_>; 2],
    until: Instant,
) -> (Vec<TopicEffect>, bool) {
    let (both, mut topics, mut changes_conditions) = (subjects.each_ref(), Vec::new(), false);
    for direction in DIRECTIONS {
        let rules = both.map(|it| it.rules(direction));
        changes_conditions |=
            both.iter().all(|it| it.exists()) && conditional(&rules[0]) != conditional(&rules[1]);
        let filters: BTreeSet<_> = rules.iter().flatten().map(|it| it.0).chain(["#"]).collect();
        for filter in filters.into_iter().take_while(|_| Instant::now() < until) {
            let sample = both.map(|it| it.allows_sample(direction, filter));
            let partly = sample[0] == sample[1];
            let [had, has] = if partly {
                both.map(|it| it.allows_whole(direction, filter))
            } else {
                sample
            };
            if had != has {
                let (tenant, filter) = (comparison.tenant().to_string(), filter.to_owned());
                topics.push(TopicEffect {
                    tenant,
                    direction,
                    filter,
                    gained: has,
                    partly,
                    users: 0,
                });
            }
        }
    }
    (topics, changes_conditions)
}

fn conditional(rules: &[(&str, Source<'_>)]) -> Vec<String> {
    let texts = rules.iter().filter_map(|(_, source)| match source {
        Source::RoleRule(_, rule) if rule.is_conditional() => Some(rule.to_string()),
        _ => None,
    });
    texts.collect()
}

fn summary(effect: &RightsEffect, ending: u64, has_more: bool) -> Vec<String> {
    let sentence = |it: &TopicEffect| {
        let topics = match (it.partly, is_all(it)) {
            (true, _) => format!("a part of {}", it.filter),
            (_, true) => "all topics that no narrower rule names".to_owned(),
            _ => it.filter.clone(),
        };
        let (users, verb) = (
            counted(it.users, "user"),
            if it.gained { "gain" } else { "lose" },
        );
        format!(
            "{users} of {} would {verb} the right to {} to {topics}",
            it.tenant,
            it.direction.name()
        )
    };
    let mut lines = Vec::from_iter(effect.topics.iter().map(sentence));
    if has_more {
        let (losing, gaining) = (counted(effect.losing_users, "user"), effect.gaining_users);
        lines.push(format!("further topics change; in all, {losing} would lose topics and {gaining} would gain some"));
    }
    if ending > 0 {
        let subscriptions = counted(ending, "subscription");
        lines.push(format!(
            "{subscriptions} would end for good, because DormantSubscriptionSeconds is 0"
        ));
    }
    let dormant = effect.subscriptions - ending;
    if dormant > 0 {
        lines.push(format!(
            "{} would stop delivering",
            counted(dormant, "subscription")
        ));
    }
    if effect.queued_messages > 0 {
        lines.push(format!(
            "their sessions have {}",
            counted(effect.queued_messages, "queued message")
        ));
    }
    if ending > 0 {
        lines.push(ENDING.to_owned());
    }
    if effect.ended_sessions > 0 {
        let sessions = counted(effect.ended_sessions, "persistent session");
        lines.push(format!(
            "{sessions} with {} would be deleted",
            counted(effect.deleted_messages, "queued message")
        ));
    }
    lines
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_tells_subscriptions_that_end_from_dormant_ones() {
        for (ending, words) in [
            (2, "would end for good, because DormantSubscription"),
            (0, "would stop delivering"),
        ] {
            let mut preview = Preview {
                ending,
                ..Preview::default()
            };
            preview.effect.subscriptions = 2;
            let text = preview.finish().summary.join("; ");
            assert!(text.contains(words), "{text}");
            assert_eq!(text.matches("2 subscriptions").count(), 1, "{text}");
        }
    }
}
