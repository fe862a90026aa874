//! Finds rules that are valid, but cannot mean what they seem to say.

use bifrust_model::TenantName;
use bifrust_providers::RoleRule;
use bifrust_registry::{Item, User};

use super::policy::{RoleTexts, sample_client};

/// Maximum number of a role's allowing rules with which each later denial is compared.
const WIDE_RULES_MAX: usize = 32;

const COMMA: &str = "a topic filter has a comma, which is part of the topic and separates nothing; give each filter by \
     itself, or in a file as a JSON list such as [\"a/#\", \"b/#\"]";

const EMPTY_BESIDE_ROLE: &str = "an empty list of topics (--publish-nothing, --subscribe-nothing) does not limit the \
     roles that the user names; take the role away, or add a role that denies the topics";

/// The warnings about a user's own rules. They quote nothing, so an import can group its lines by them.
pub fn user_warnings(user: &User) -> Vec<&'static str> {
    let lists = || [&user.publish, &user.subscribe].into_iter().flatten();
    let has_role = user.roles.as_ref().is_some_and(|it| !it.is_empty());
    let warnings = [
        lists()
            .flatten()
            .any(|it| it.contains(','))
            .then_some(COMMA),
        (has_role && lists().any(Vec::is_empty)).then_some(EMPTY_BESIDE_ROLE),
    ];
    warnings.into_iter().flatten().collect()
}

/// The warnings about the rules of a role, one of each kind. Other items have none.
pub fn role_warnings(tenant: &TenantName, role: &Item) -> Vec<String> {
    let texts = RoleTexts::of(role);
    let (rules, prefix) = (texts.parsed_rules(), format!("{tenant}/"));
    let mut users = rules.iter().flat_map(RoleRule::named_users);
    let with_tenant = users.find(|it| it.starts_with(&prefix)).map(|name| {
        format!("a condition names the user {name:?}, but user names do not include their tenant; remove {prefix:?}")
    });
    let listed = texts
        .publish
        .iter()
        .chain(&texts.subscribe)
        .map(String::as_str);
    let has_comma = listed
        .chain(rules.iter().map(RoleRule::filter))
        .any(|it| it.contains(','));
    let warnings = [
        hidden_denial(tenant, &rules),
        with_tenant,
        has_comma.then(|| COMMA.to_owned()),
    ];
    warnings.into_iter().flatten().collect()
}

fn hidden_denial(tenant: &TenantName, rules: &[RoleRule]) -> Option<String> {
    let (client, mut wide) = (sample_client(tenant, "%u"), Vec::<&RoleRule>::new());
    for rule in rules {
        if rule.allows() {
            let is_for_all = !rule.is_conditional() && rule.named_users().next().is_none();
            if is_for_all && rule.filter().contains(['+', '#']) && wide.len() < WIDE_RULES_MAX {
                wide.push(rule);
            }
            continue;
        }
        let hides = |allow: &&&RoleRule| {
            let (own, other) = (rule.directions(), allow.directions());
            // `allow subscribe a/#` before `deny all a/#` is how one direction is exempted.
            let is_exemption = own == [true; 2] && other != own && rule.filter() == allow.filter();
            let shares_direction = std::iter::zip(own, other).any(|it| it == (true, true));
            shares_direction && !is_exemption && allow.covers(&client, rule.filter())
        };
        if let Some(allow) = wide.iter().find(hides) {
            return Some(format!(
                "the rule '{rule}' comes after '{allow}', which allows its topics, and the first rule that matches \
                 decides; put the denial first"
            ));
        }
    }
    None
}
