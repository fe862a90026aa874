//! Converts the clients that a rule is for into conditions of a role's rules.

use bifrust_providers::{ROLE_RULES_MAX, RoleRule, quote_rule_word};

use super::conversion::Notes;
use super::patterns::{Rest, literals};
use super::rules::Who;
use super::{Effect, Version};
use crate::import::report::{Level, quoted};

/// One of these has to hold. Each is a text with any number of conditions, such as ` user=alice network=10.0.0.0/8`.
pub(super) type Alternatives = Vec<String>;

pub(super) fn convert(who: &Who, notes: &mut Notes<'_>) -> Result<Alternatives, String> {
    Ok(match who {
        Who::All => vec![String::new()],
        Who::Name(_, name) if name.is_empty() => unknown("an empty name", notes),
        // EMQX 4 compares such a name in another encoding than the client's.
        Who::Name(_, name)
            if notes.version == Version::V4
                && !name.is_ascii()
                && notes.effect == Effect::Allow =>
        {
            unknown(
                &format!(
                    "the name {}, which EMQX 4 does not read as UTF-8,",
                    quoted(name)
                ),
                notes,
            )
        }
        Who::Name(field, name) => vec![condition(field, name)],
        Who::Regex(field, regex) => of_regex(field, regex, notes),
        Who::UnknownProfile => {
            let advice = "the rule depends on EMQX_SECURITY_PROFILE, so the role allows only what both profiles allow; \
                          import again with --security-profile legacy (the default of EMQX 6) or hardened";
            notes.add(Level::ToDo, advice);
            Vec::from_iter((notes.effect == Effect::Deny).then(String::new))
        }
        Who::Network(network) => {
            let condition = condition("network", network);
            format!("deny all #{condition}").parse::<RoleRule>()?;
            let advice = "the rule depends on the client's address; behind a proxy or load balancer, turn on \
                          listen.proxy_protocol, or all clients have the proxy's address";
            notes.add(Level::Differs, advice);
            vec![condition]
        }
        Who::Foreign(key) => unknown(&format!("the condition {key}"), notes),
        Who::Or(all) => {
            let mut any = Alternatives::new();
            for who in all {
                any.extend(convert(who, notes)?);
                check_count(any.len())?;
            }
            any
        }
        Who::And(all) => {
            let mut product = vec![String::new()];
            for who in all {
                let more = convert(who, notes)?;
                check_count(product.len() * more.len())?;
                let combined = product
                    .iter()
                    .flat_map(|one| more.iter().map(move |other| format!("{one}{other}")));
                product = combined.map(check_length).collect::<Result<_, _>>()?;
            }
            product
        }
    })
}

fn condition(name: &str, value: &str) -> String {
    format!(" {name}={}", quote_rule_word(value))
}

fn of_regex(field: &str, regex: &str, notes: &mut Notes<'_>) -> Alternatives {
    let Some(literals) = literals(regex) else {
        return unknown(&format!("the regular expression {}", quoted(regex)), notes);
    };
    let mut any = Alternatives::new();
    for (text, rest) in literals {
        let suffix = if rest == Rest::Nothing { "" } else { "_prefix" };
        any.push(condition(&format!("{field}{suffix}"), &text));
        match (rest, notes.effect) {
            // In EMQX, `$` also matches before a final line break.
            (Rest::Nothing, Effect::Deny) => any.push(condition(field, &format!("{text}\n"))),
            (Rest::Line, Effect::Allow) => {
                let why = "becomes a prefix, which also matches names with a line break";
                notes.add(Level::Differs, format!("{} {why}", quoted(regex)));
            }
            _ => {}
        }
    }
    any
}

fn check_count(count: usize) -> Result<(), String> {
    (count <= ROLE_RULES_MAX)
        .then_some(())
        .ok_or_else(|| format!("this rule names more than {ROLE_RULES_MAX} combinations of clients, which is more than a role holds"))
}

/// Keeps a product of long names from taking much memory before the size of the whole role is checked.
fn check_length(conditions: String) -> Result<String, String> {
    const BYTES_MAX: usize = 4096;
    (conditions.len() <= BYTES_MAX)
        .then_some(conditions)
        .ok_or_else(|| {
            format!("the conditions in this rule's 'and' are longer than {BYTES_MAX} bytes")
        })
}

/// A condition without a counterpart holds for no client in a rule that allows, and for all in a rule that denies.
fn unknown(what: &str, notes: &mut Notes<'_>) -> Alternatives {
    let (result, alternatives) = match notes.effect {
        Effect::Allow => ("allows nothing to the clients that it selects", Vec::new()),
        Effect::Deny => (
            "denies its topics as if every client met it",
            vec![String::new()],
        ),
    };
    let advice =
        "name these clients by user=, user_prefix=, client_id= or client_id_prefix= in roles.toml";
    notes.add(
        Level::ToDo,
        format!("{what} has no counterpart, so the rule {result}; {advice}"),
    );
    alternatives
}
