//! Converts a topic of a rule into the filter of a role's rule.

use bifrust_providers::{AccessRule, quote_rule_word};

use super::conversion::Notes;
use super::rules::Topic;
use super::{Effect, Version};
use crate::import::report::{Level, quoted};

/// The filter of a role's rule.
pub(super) struct Filter {
    text: String,
    is_exact: bool,
}

impl Filter {
    /// The filter as a rule has it, with ` exact` if that applies.
    pub(super) fn written(&self) -> String {
        quote_rule_word(&self.text) + if self.is_exact { " exact" } else { "" }
    }

    /// Whether a subscription can include some of its topics together with others.
    pub(super) fn has_wider_filters(&self) -> bool {
        let is_system_tree =
            self.text.starts_with('$') && self.text.split_once('/').is_some_and(|it| it.1 == "#");
        !self.is_exact && self.text != "#" && !is_system_tree
    }

    /// Whether EMQX lets it match topics that begin with `$`, although it does not name them.
    pub(super) fn begins_with_wildcard(&self) -> bool {
        !self.is_exact && self.text.starts_with(['#', '+'])
    }
}

/// `None` if the rule is left out for this topic.
pub(super) fn convert(topic: &Topic, notes: &mut Notes<'_>) -> Option<Filter> {
    let shown = quoted(&topic.text);
    let (mut text, is_exact) = match topic.text.strip_prefix("eq ") {
        Some(rest) if notes.version == Version::V5 && !topic.is_exact => (rest, true),
        _ => (topic.text.as_str(), topic.is_exact),
    };
    if let Some(inner) = without_group(text) {
        let what = format!(
            "rules apply to the filter behind the group of a shared subscription, so {shown} has no counterpart"
        );
        text = widened(inner, &what, notes)?;
    }
    if notes.version == Version::V4 && !text.is_ascii() && notes.effect == Effect::Allow {
        notes.add(
            Level::ToDo,
            format!("EMQX 4 does not read {shown} as UTF-8, so it allowed nothing and is left out"),
        );
        return None;
    }
    let text = if is_exact {
        text.replace('%', "%%")
    } else {
        with_placeholders(text, notes)?
    };
    if let Err(why) = text.parse::<AccessRule>() {
        let why: String = why.to_string().chars().take(200).collect();
        notes.add(
            Level::NoEffect,
            format!("{why}; it matches nothing, and is left out"),
        );
        return None;
    }
    Some(Filter { text, is_exact })
}

fn without_group(filter: &str) -> Option<&str> {
    match filter.split_once('/')? {
        ("$queue", inner) => Some(inner),
        ("$share" | "$oshare", rest) => Some(rest.split_once('/').map_or(rest, |(_, inner)| inner)),
        _ => None,
    }
}

/// A rule that denies gets the wider filter. A rule that allows is left out.
fn widened<'a>(wider: &'a str, what: &str, notes: &mut Notes<'_>) -> Option<&'a str> {
    let is_denial = notes.effect == Effect::Deny;
    let result = if is_denial {
        format!("the rule denies {} instead", quoted(wider))
    } else {
        "this topic is left out".to_owned()
    };
    notes.add(Level::ToDo, format!("{what}; {result}"));
    is_denial.then_some(wider)
}

fn with_placeholders(filter: &str, notes: &mut Notes<'_>) -> Option<String> {
    let (shown, version, mut levels) = (quoted(filter), notes.version, Vec::new());
    for level in filter.split('/') {
        let (escaped, is_of_4) = (level.replace('%', "%%"), matches!(level, "%c" | "%u"));
        let of_5 = escaped
            .replace("${clientid}", "%c")
            .replace("${username}", "%u");
        let is_plain_here = if version == Version::V4 {
            of_5 != escaped
        } else {
            is_of_4
        };
        if is_plain_here {
            let why = format!(
                "EMQX {} takes the placeholder in {shown} as plain text, and so does the role; check --from-version",
                version as u8
            );
            notes.add(Level::ToDo, why);
        }
        levels.push(match version {
            Version::V4 if is_of_4 => level.to_owned(),
            Version::V4 => escaped,
            // Its value may have several levels, so all that follows is in doubt.
            Version::V5 if of_5.contains("${") => {
                levels.push("#".to_owned());
                let what = format!("of the placeholders in {shown}, only ${{clientid}} and ${{username}} have a counterpart");
                return widened(&levels.join("/"), &what, notes).map(str::to_owned);
            }
            Version::V5 if of_5 != escaped && !matches!(level, "${clientid}" | "${username}") => {
                levels.push("#".to_owned());
                let what = format!(
                    "only some releases of EMQX 5 replace a placeholder within a level, as in {shown} (if yours does, write \
                     that level as {} in roles.toml), so it has no sure counterpart",
                    quoted(&of_5)
                );
                return widened(&levels.join("/"), &what, notes).map(str::to_owned);
            }
            Version::V5 => of_5,
        });
    }
    Some(levels.join("/"))
}
