//! Converts the clients that a rule is for into conditions of a role's rules.

use bifrust_providers::{ROLE_RULES_MAX, RoleRule, quote_rule_word};

use super::conversion::Notes;
use super::rules::Who;
use super::{Effect, Version};
use crate::import::report::{Level, quoted};

/// One of these has to hold. Each is a text with any number of conditions, such as ` user=alice network=10.0.0.0/8`.
pub(super) type Alternatives = Vec<String>;

pub(super) fn convert(who: &Who, notes: &mut Notes<'_>) -> Result<Alternatives, String> {
    let condition = |name: &str, value: &str| format!(" {name}={}", quote_rule_word(value));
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
        Who::Regex(field, regex) => match literal_of(regex) {
            Some((prefix, false)) => vec![condition(&format!("{field}_prefix"), &prefix)],
            // In EMQX, `$` also matches before a final line break.
            Some((name, true)) if notes.effect == Effect::Deny => {
                vec![
                    condition(field, &name),
                    condition(field, &format!("{name}\n")),
                ]
            }
            Some((name, true)) => vec![condition(field, &name)],
            None => unknown(&format!("the regular expression {}", quoted(regex)), notes),
        },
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

/// The text of a regular expression such as `^pump-` or `^admin$`, and whether it has to be the whole name.
fn literal_of(regex: &str) -> Option<(String, bool)> {
    let (mut rest, mut literal) = (regex.strip_prefix('^')?.chars(), String::new());
    while !matches!(rest.as_str(), "" | "$" | ".*") {
        literal.push(match rest.next()? {
            '\\' => rest.next().filter(char::is_ascii_punctuation)?,
            plain if plain.is_ascii_alphanumeric() || "-_:@/ =,".contains(plain) => plain,
            _ => return None,
        });
    }
    (!literal.is_empty()).then(|| (literal, rest.as_str() == "$"))
}
