//! Lists the rules that apply to a user, each with its source and its result.

use std::time::Instant;

use bifrust_formats::types::{Direction, TopicRight, UserRights};
use bifrust_model::TenantName;
use bifrust_providers::binding::{has_client_id, why_placeholders_fail};
use bifrust_registry::{Registry, User};

use super::binding::Bindings;
use super::policy::{DIRECTIONS, Policy, Source, Subject, stored_roles};
use super::preview::STEP_WITHIN;
use super::warnings::{role_warnings, user_warnings};

/// Maximum number of rules that are listed for one direction. Each is checked against all others.
const RULES_MAX: usize = 500;

const BOUND_ID: &str = "a rule with %c allows nothing to a client whose id has a /, as in USER/ANYTHING; use the user name as \
     the id, or write %u in the rule";

/// The rights of a user under the tenant's present roles. With large roles this takes too long for an async task.
pub fn rights_of(registry: &Registry, tenant: &TenantName, name: &str, user: User) -> UserRights {
    // Other tenants wait for their turn meanwhile.
    let until = Instant::now() + STEP_WITHIN;
    let is_in_time = || Instant::now() < until;
    let roles = stored_roles(registry, tenant);
    let policy = Policy::new(tenant, &roles);
    let mut warnings = Vec::from_iter(user_warnings(&user).into_iter().map(str::to_owned));
    for role in user
        .roles
        .iter()
        .flatten()
        .filter(|it| !roles.contains_key(*it))
    {
        warnings.push(format!(
            "the role {role} does not exist, so everything is denied"
        ));
    }
    let is_bound = Bindings::of(registry, tenant).binds(&user);
    let (subject, mut items) = (policy.subject(name, Some(user)), Vec::<TopicRight>::new());
    for role in subject.roles().take_while(|_| is_in_time()) {
        let own = role_warnings(tenant, &roles[role]).into_iter();
        warnings.extend(own.map(|it| format!("role {role}: {it}")));
    }
    for direction in DIRECTIONS {
        let rules = subject.rules(direction);
        if rules.len() > RULES_MAX {
            let (count, verb) = (rules.len(), direction.name());
            warnings.push(format!(
                "only {RULES_MAX} of {count} {verb} rules are listed"
            ));
        }
        let rules = rules
            .into_iter()
            .take(RULES_MAX)
            .take_while(|_| is_in_time());
        items.extend(rules.map(|rule| right_of(&policy, &subject, direction, rule)));
        let names_all =
            |it: &TopicRight| it.direction == direction && it.filter == "#" && !it.conditional;
        if !items.iter().any(names_all) {
            items.push(other_topics(&subject, direction));
        }
    }
    if is_bound && has_client_id(items.iter().filter(|it| it.allowed).map(|it| &it.filter)) {
        warnings.push(BOUND_ID.to_owned());
    }
    if items.iter().any(|it| it.filter.contains("%u")) {
        warnings.extend(why_placeholders_fail(None, Some(name)).map(str::to_owned));
    }
    if !is_in_time() {
        warnings.push("the list is incomplete, because the user has too many rules".to_owned());
    }
    UserRights { items, warnings }
}

fn right_of(
    policy: &Policy,
    subject: &Subject<'_>,
    direction: Direction,
    (filter, source): (&str, Source<'_>),
) -> TopicRight {
    let role = |name: &str| {
        let kind = if policy.by_name[name].0.default {
            "default role"
        } else {
            "role"
        };
        format!("{kind} {name}")
    };
    let (source, allows, conditional) = match source {
        Source::OwnList => ("the user's own list".to_owned(), true, false),
        Source::Acl(text) => (
            format!("the user's acl: {text}"),
            !text.starts_with("deny"),
            false,
        ),
        Source::RoleList(name) => (role(name), true, false),
        Source::RoleRule(name, rule) => (
            format!("{}: {rule}", role(name)),
            rule.allows(),
            rule.is_conditional(),
        ),
    };
    let overridden = !conditional && subject.allows_sample(direction, filter) != allows;
    TopicRight {
        direction,
        filter: filter.to_owned(),
        allowed: allows != overridden,
        source,
        overridden,
        conditional,
    }
}

fn other_topics(subject: &Subject<'_>, direction: Direction) -> TopicRight {
    let allowed = subject.allows_sample(direction, "#");
    let source = match (allowed, subject.rules(direction).is_empty()) {
        (true, _) => "a rule above allows other topics",
        (false, true) => "the user has no rule for this direction",
        (false, false) => "no rule allows other topics",
    };
    TopicRight {
        direction,
        filter: "#".to_owned(),
        allowed,
        source: source.to_owned(),
        overridden: false,
        conditional: false,
    }
}
