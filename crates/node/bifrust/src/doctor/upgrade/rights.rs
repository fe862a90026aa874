//! Names the users, CAs and authenticators whose topics an upgrade changes.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_api::types::{Direction, UserSource};
use bifrust_model::TopicFilter;
use bifrust_node::old_rights::{Closers, Fate, Holder, Levels};
use serde::Deserialize;
use serde_json::Value;

use super::{Found, Object, Old, Tenant, User, list, quoted};

/// Maximum number of subscriptions in one line.
const NAMED_MAX: usize = 10;

#[derive(Deserialize)]
struct Subscription {
    client_id: String,
    filter: String,
    #[serde(default)]
    dormant: bool,
}

#[derive(Deserialize)]
struct Session {
    client_id: String,
    user: Option<String>,
    persistent: bool,
}

/// What the clients of a tenant subscribe to.
#[derive(Default)]
struct Subscribed {
    /// Each subscription in words, by the user. Those of clients that are no user of the broker are under `None`, because
    /// a session does not name its CA or its authenticator.
    by_user: BTreeMap<Option<String>, Vec<String>>,
    /// The rules for all topics that the upgrade is sure to write.
    lists: Vec<String>,
    /// The rules for further levels with `$`. The upgrade sees no subscription that a restart has ended.
    unsure: BTreeSet<String>,
}

impl Subscribed {
    fn new(tenant: &Tenant, sessions: &[Session], subscriptions: &[Subscription]) -> Self {
        let users = BTreeSet::from_iter(tenant.users.iter().map(|it| &it.name));
        let sessions = BTreeMap::from_iter(sessions.iter().map(|it| (&it.client_id, it)));
        let (mut all, mut levels) = (Self::default(), Levels::default());
        for Subscription {
            client_id,
            filter,
            dormant,
        } in subscriptions
        {
            let session = sessions.get(client_id);
            if !dormant {
                let user = session
                    .and_then(|it| it.user.clone())
                    .filter(|it| users.contains(it));
                (all.by_user.entry(user).or_default()).push(format!("{filter} of {client_id}"));
            }
            if let Ok(filter) = TopicFilter::new(filter.clone().into()) {
                all.unsure.extend(Levels::rule_for(&filter));
                if session.is_some_and(|it| it.persistent) {
                    levels.add(&filter);
                }
            }
        }
        let lists = levels.lists();
        all.unsure.retain(|rule| !lists.contains(rule));
        Self { lists, ..all }
    }

    /// The end of a sentence about a loss of the right to subscribe.
    fn dormant(&self, user: Option<&str>) -> String {
        let Some(all) = self.by_user.get(&user.map(str::to_owned)) else {
            return String::new();
        };
        let named = all[..all.len().min(NAMED_MAX)].join(", ");
        let more = match all.len().saturating_sub(NAMED_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let verb = if user.is_some() {
            "become"
        } else {
            "can become"
        };
        format!("; these subscriptions {verb} dormant: {named}{more}")
    }

    /// The flags that give all topics in use.
    fn flags(&self) -> String {
        let rules = || self.lists.iter().chain(&self.unsure);
        let flags = ["publish", "subscribe"].map(|flag| {
            String::from_iter(rules().map(|rule| format!(" --{flag} {}", quoted(rule))))
        });
        flags.concat()
    }
}

/// What an upgrade does to one user, CA or authenticator.
enum Outcome {
    GetsAllTopics,
    Loses(Direction),
    /// The node refuses a user of the users file without rules. It had this fate.
    StopsNode(Fate),
    /// The clients of an authenticator lose the directions for which they bring no rules.
    BringsNoRules(Vec<Direction>),
    /// The same for an HTTP authenticator, which can have no lists before the upgrade.
    ChecksNoTopics,
}

struct Affected<'a> {
    name: String,
    /// `None` for a CA or an authenticator.
    user: Option<&'a str>,
    /// The command that changes it, without the flags for rules.
    command: String,
    outcome: Outcome,
}

pub(super) fn check(old: &Old<'_>, found: &mut Vec<Found>) -> anyhow::Result<()> {
    let mut users = old.tenants.iter().flat_map(|it| &it.users);
    if let Some(user) = users.next() {
        let has_key = old.config.map(|it| it.auth.had_deny_without_rules);
        found.extend(check_key(user.denied_without_rules, has_key));
        if old.config.is_some_and(|it| it.is_dev) {
            let text = "with --dev, a client whose user exists may do only what the rules of that user allow";
            found.push(Found::Warning(text.to_owned()));
        }
    }
    let file = old.config.map(|it| quoted(&it.auth.file.to_string_lossy()));
    for tenant in &old.tenants {
        let affected = affected(tenant, file.as_deref().unwrap_or("FILE"));
        if !affected.is_empty() {
            let sessions = list(old.node, &tenant.name, "clients", found)?;
            let subscriptions = list(old.node, &tenant.name, "subscriptions", found)?;
            let subscribed = Subscribed::new(tenant, &sessions, &subscriptions);
            found.extend(affected.iter().map(|it| in_words(it, &subscribed)));
        }
    }
    Ok(())
}

/// Only the config tells the upgrade whether users without rules were closed.
fn check_key(is_in_force: bool, has_key: Option<bool>) -> Option<Found> {
    let text = "the running node has auth.deny_without_rules = true. Keep that key on all nodes until the upgrade has ended, \
                or the users without rules get all topics";
    match (is_in_force, has_key) {
        (true, Some(false)) => Some(Found::Error(format!("this config lacks a key: {text}"))),
        (true, _) => Some(Found::Warning(text.to_owned())),
        (false, Some(true)) => Some(Found::Error(
            "this config has auth.deny_without_rules, but the running node has not. Remove that key, or the users without \
             rules lose all topics"
                .to_owned(),
        )),
        (false, _) => None,
    }
}

fn affected<'a>(tenant: &'a Tenant, file: &str) -> Vec<Affected<'a>> {
    let is_default = |role: &Object| role.fields.get("default") == Some(&Value::Bool(true));
    let default_role = tenant.roles.iter().any(is_default);
    let of_tenant = format!("--tenant {}", quoted(&tenant.name));
    let users = tenant.users.iter().filter_map(|user| {
        let (source, flag) = match user.source {
            UserSource::Registry => ("", String::new()),
            UserSource::File => (" of the users file", format!(" --file {file}")),
        };
        Some(Affected {
            outcome: outcome_of_user(user, default_role)?,
            name: format!("user {}/{}{source}", tenant.name, user.name),
            user: Some(&user.name),
            command: format!(
                "user add{flag} {of_tenant} --user={} --keep-password",
                quoted(&user.name)
            ),
        })
    });
    let object = |kind: &str, object: &Object, outcome| Affected {
        name: format!("{kind} {}/{}", tenant.name, object.name),
        user: None,
        command: format!(
            "{} set {} {of_tenant}",
            kind.to_lowercase(),
            quoted(&object.name)
        ),
        outcome,
    };
    let authorities = tenant.authorities.iter().filter_map(|it| {
        let fate = Holder::of_authority(&it.fields).fate(Closers {
            default_role,
            deny_without_rules: false,
            deny_unnamed_direction: it.unnamed_direction.denied,
        });
        Some(object("CA", it, outcome_of(fate)?))
    });
    let methods = (tenant.methods.iter())
        .filter_map(|it| Some(object("authenticator", it, outcome_of_method(it)?)));
    users.chain(authorities).chain(methods).collect()
}

fn outcome_of(fate: Fate) -> Option<Outcome> {
    match fate {
        Fate::AllTopics => Some(Outcome::GetsAllTopics),
        Fate::Loses(direction) => Some(Outcome::Loses(direction)),
        Fate::Same | Fate::StaysClosed => None,
    }
}

fn outcome_of_user(user: &User, default_role: bool) -> Option<Outcome> {
    let holder = Holder {
        is_user: true,
        has_publish: user.publish.is_some(),
        has_subscribe: user.subscribe.is_some(),
        has_acl_or_roles: user.acl.is_some() || user.roles.is_some(),
    };
    let fate = holder.fate(Closers {
        default_role,
        deny_without_rules: user.denied_without_rules,
        deny_unnamed_direction: user.unnamed_direction.denied,
    });
    match user.source {
        UserSource::File if holder.fate(Closers::default()) == Fate::AllTopics => {
            Some(Outcome::StopsNode(fate))
        }
        _ => outcome_of(fate),
    }
}

fn outcome_of_method(method: &Object) -> Option<Outcome> {
    let fields = &method.fields;
    if fields.get("kind").is_some_and(|kind| *kind == "http") {
        let checks_topics = fields.get("check_topics") != Some(&Value::Bool(false));
        return (!checks_topics).then_some(Outcome::ChecksNoTopics);
    }
    // A claim that the authenticator names has always allowed nothing where a token lacks it.
    let is_open = |it: &Direction| {
        !(fields.contains_key(it.name()) || fields.contains_key(&format!("{}_claim", it.name())))
    };
    let open = Vec::from_iter(
        [Direction::Publish, Direction::Subscribe]
            .into_iter()
            .filter(is_open),
    );
    (!open.is_empty() && !method.unnamed_direction.denied).then_some(Outcome::BringsNoRules(open))
}

fn in_words(affected: &Affected<'_>, subscribed: &Subscribed) -> Found {
    let Affected {
        name,
        user,
        command,
        outcome,
    } = affected;
    let dormant = |lost: &[Direction]| match lost.contains(&Direction::Subscribe) {
        true => subscribed.dormant(*user),
        false => String::new(),
    };
    let adding = |lost: &[Direction]| {
        let flags = String::from_iter(lost.iter().map(|it| format!(" --{} FILTER", it.name())));
        format!("`bifrust {command}{flags}`")
    };
    Found::Warning(match outcome {
        Outcome::GetsAllTopics => {
            let lists = subscribed.lists.join(" ");
            let text = format!("{name} has no rules, and gets the rules for all topics ({lists})");
            if subscribed.unsure.is_empty() {
                return Found::Ok(text);
            }
            let unsure = Vec::from_iter(subscribed.unsure.iter().map(String::as_str)).join(" ");
            format!(
                "{text}, but can lose {unsure}. To keep that: `bifrust {command}{}`",
                subscribed.flags()
            )
        }
        Outcome::Loses(direction) => format!(
            "{name} has no {verb} rules, and loses the right to {verb}{}. To add rules: {}",
            dormant(&[*direction]),
            adding(&[*direction]),
            verb = direction.name()
        ),
        Outcome::StopsNode(fate) => {
            let flags = match fate {
                Fate::AllTopics => subscribed.flags(),
                Fate::StaysClosed => " --publish-nothing --subscribe-nothing".to_owned(),
                Fate::Same | Fate::Loses(_) => " --default-roles-only".to_owned(),
            };
            return Found::Error(format!(
                "{name} has no rules, so this program does not start. To keep its rights: `bifrust {command}{flags}`"
            ));
        }
        Outcome::BringsNoRules(lost) => format!(
            "{name} has no fallback rules, so a token without the claim {claims} loses that right{}. To add rules: {}",
            dormant(lost),
            adding(lost),
            claims = Vec::from_iter(lost.iter().map(|it| it.name())).join(" or ")
        ),
        Outcome::ChecksNoTopics => format!(
            "{name} checks no topics, so a client loses each direction for which the service gives no list{}. Let the \
             service give both lists, or let it check topics: `bifrust {command} --check-topics true`",
            dormant(&[Direction::Subscribe])
        ),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parsed<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    fn lines(users: Value, roles: Value, methods: Value, subscriptions: Value) -> Vec<String> {
        let tenant = Tenant {
            name: "acme".to_owned(),
            users: parsed(users),
            authorities: Vec::new(),
            methods: parsed(methods),
            roles: parsed(roles),
        };
        let sessions: Vec<Session> = parsed(json!([
            {"client_id": "kept", "user": "a", "persistent": true},
            {"client_id": "brief", "user": "of a token", "persistent": false},
        ]));
        let subscriptions: Vec<Subscription> = parsed(subscriptions);
        let subscribed = Subscribed::new(&tenant, &sessions, &subscriptions);
        let all = affected(&tenant, "users.toml");
        let line = |it: &Affected<'_>| match in_words(it, &subscribed) {
            Found::Ok(text) => format!("ok {text}"),
            Found::Warning(text) => format!("warning {text}"),
            Found::Error(text) => format!("error {text}"),
        };
        all.iter().map(line).collect()
    }

    #[test]
    fn a_level_that_only_transient_sessions_subscribe_to_can_be_lost() {
        let of = |client: &str| {
            let subscriptions = json!([{"client_id": client, "filter": "$app/x"}]);
            lines(json!([{"name": "a"}]), json!([]), json!([]), subscriptions).concat()
        };
        let (kept, brief) = (of("kept"), of("brief"));
        assert!(
            kept.starts_with("ok user acme/a ") && kept.ends_with(" $app/#)"),
            "{kept}"
        );
        assert!(
            brief.starts_with("warning") && brief.contains("can lose $app/#"),
            "{brief}"
        );
        assert!(brief.ends_with("--subscribe '$app/#'`"), "{brief}");
    }

    #[test]
    fn a_user_of_the_file_gets_the_command_that_keeps_its_rights() {
        let default_role = json!([{"name": "r", "fields": {"default": true}}]);
        for (is_closed, roles, flag) in [
            (false, json!([]), "--publish '#'"),
            (true, json!([]), "--publish-nothing"),
            (false, default_role, "--default-roles-only"),
        ] {
            let users = json!([{"name": "a", "source": "file", "denied_without_rules": is_closed}]);
            let line = lines(users, roles, json!([]), json!([])).concat();
            let command =
                format!("--file users.toml --tenant acme --user=a --keep-password {flag}");
            assert!(
                line.starts_with("error") && line.contains(&command),
                "{line}"
            );
        }
    }

    #[test]
    fn an_authenticator_is_named_unless_it_limits_both_directions() {
        let methods = json!([
            {"name": "open", "fields": {"kind": "jwt"}},
            {"name": "half", "fields": {"kind": "jwt", "subscribe": []}},
            {"name": "both", "fields": {"kind": "jwt", "publish": [], "subscribe_claim": "s"}},
            {"name": "shut", "fields": {"kind": "jwt", "publish": []}, "unnamed_direction": {"denied": true}},
            {"name": "asks", "fields": {"kind": "http"}},
            {"name": "mute", "fields": {"kind": "http", "check_topics": false}},
        ]);
        let subscriptions = json!([{"client_id": "brief", "filter": "#"}]);
        let lines = lines(json!([]), json!([]), methods, subscriptions);
        let named = |line: &String| {
            (
                line.split(' ').nth(2).map(str::to_owned),
                line.contains("dormant: # of brief"),
            )
        };
        let expected = [
            ("acme/open", true),
            ("acme/half", false),
            ("acme/mute", true),
        ];
        let expected = expected.map(|(name, is_dormant)| (Some(name.to_owned()), is_dormant));
        assert_eq!(Vec::from_iter(lines.iter().map(named)), expected);
    }
}
