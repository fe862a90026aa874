//! Access rules: the topics that a user may publish and subscribe to.
//!
//! A rule is compiled to its *code*: its text, with one byte for each wildcard and placeholder. A [`RuleSet`] keeps the
//! codes of a list in order, and a search follows the topic through them.

mod placeholders;
#[cfg(test)]
pub(crate) mod reference;
mod search;
mod set;

use std::fmt;
use std::str::FromStr;

use bifrust_model::{ClientInfo, FilterError, TopicFilter};

pub use self::placeholders::placeholder_warning;
use self::search::Codes;
pub(crate) use self::set::RuleSet;

// UTF-8 has none of these bytes, so they match no text and are sorted behind it.
/// `+`, and the lowest of these bytes.
const ONE: u8 = 0xF8;
/// `/#`.
const REST: u8 = 0xF9;
/// The rule `#`.
const ALL: u8 = 0xFA;
/// `%c`.
const CLIENT_ID: u8 = 0xFB;
/// `%u`.
const USER: u8 = 0xFC;

/// The rules that allow all topics in one direction. `#` alone leaves out the topics that begin with `$`.
pub const ALL_TOPICS: [&str; 4] = ["#", "$SYS/#", "$events/#", "$connect/#"];

/// [`ALL_TOPICS`] as a `publish` or `subscribe` list.
pub fn all_topics() -> Vec<String> {
    ALL_TOPICS.map(str::to_owned).into()
}

/// A topic filter in which `%c` stands for the client id and `%u` for the user name.
///
/// The value of a placeholder is plain text within one level. A client identifier that contains
/// `/`, `+` or `#` matches nothing, so clients cannot extend their permissions by choosing a name.
/// As in subscriptions, a rule whose first level is a wildcard or has a placeholder does not match
/// topics that start with `$` (MQTT-4.7.2-1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessRule {
    text: Box<str>,
    code: Box<[u8]>,
}

/// Why a text is not a valid rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessRuleError {
    /// The rule is not a valid topic filter.
    #[error("{rule:?} is not a topic filter: {cause}")]
    Filter {
        /// The text of the rule.
        rule: String,
        /// The error.
        cause: FilterError,
    },
    /// The rule has a shared prefix. Rules apply to filters without it.
    #[error("{0:?}: remove $share/GROUP/; rules apply to the topic filter after it")]
    Shared(String),
    /// The rule has an unknown placeholder.
    #[error("{0:?}: use %c for the client id, %u for the user name, and %% for a percent sign")]
    Placeholder(String),
}

impl FromStr for AccessRule {
    type Err = AccessRuleError;

    fn from_str(text: &str) -> Result<Self, AccessRuleError> {
        let filter =
            TopicFilter::new(text.to_owned().into()).map_err(|cause| AccessRuleError::Filter {
                rule: text.to_owned(),
                cause,
            })?;
        if filter.is_shared() {
            return Err(AccessRuleError::Shared(text.to_owned()));
        }
        let code = compile(text).ok_or_else(|| AccessRuleError::Placeholder(text.to_owned()))?;
        Ok(Self {
            text: text.into(),
            code: code.into(),
        })
    }
}

/// The code of a valid topic filter; `None` if it has an unknown placeholder.
fn compile(filter: &str) -> Option<Vec<u8>> {
    let mut code = Vec::with_capacity(filter.len());
    let mut bytes = filter.bytes();
    while let Some(byte) = bytes.next() {
        let compiled = match byte {
            b'+' => ONE,
            b'#' => code.pop().map_or(ALL, |_slash| REST),
            b'%' => match bytes.next()? {
                b'c' => CLIENT_ID,
                b'u' => USER,
                b'%' => b'%',
                _ => return None,
            },
            byte => byte,
        };
        code.push(compiled);
    }
    Some(code)
}

impl AccessRule {
    /// Whether the rule covers every topic that `asked` matches: a topic name, or a filter without a shared prefix.
    pub fn covers(&self, client: &ClientInfo, asked: &str) -> bool {
        let codes = Codes {
            bytes: &self.code,
            // A topic filter has at most 65,535 bytes.
            bounds: &[0, self.code.len() as u32],
        };
        codes.search(client, asked, |_| true)
    }
}

impl fmt::Display for AccessRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Protocol, TenantName};
    use proptest::prelude::*;

    use super::*;

    fn client(id: &str, user: Option<&str>) -> ClientInfo {
        ClientInfo::new(
            TenantName::new("t").unwrap(),
            user.map(Into::into),
            ClientId::new(id).unwrap(),
            None,
            Protocol::V5,
        )
    }

    fn allows(rule: &str, asked: &str) -> bool {
        let rule: AccessRule = rule.parse().unwrap();
        rule.covers(&client("c1", Some("bob")), asked)
    }

    #[test]
    fn topics_are_allowed_as_filters_match() {
        assert!(allows("a/#", "a/b/c"));
        assert!(allows("a/#", "a"));
        assert!(allows("a/+/c", "a/b/c"));
        assert!(!allows("a/+/c", "a/b/d"));
        assert!(!allows("a/b", "a/b/c"));
        assert!(allows("devices/%c/up", "devices/c1/up"));
        assert!(!allows("devices/%c/up", "devices/c2/up"));
        assert!(allows("u/%u-%c/#", "u/bob-c1/x"));
        assert!(allows("100%%/x", "100%/x"));
    }

    #[test]
    fn a_filter_is_allowed_only_if_all_it_matches_is() {
        assert!(allows("a/#", "a/#"));
        assert!(allows("a/#", "a/+/c"));
        assert!(allows("a/+", "a/+"));
        assert!(!allows("a/+", "a/#"));
        assert!(!allows("a/+", "#"));
        assert!(!allows("a/b", "a/+"));
        assert!(!allows("a/b", "+/b"));
        assert!(allows("#", "#"));
        assert!(!allows("devices/%c/#", "devices/+/x"));
        assert!(!allows("devices/%c/#", "devices/#"));
    }

    #[test]
    fn system_topics_need_a_rule_that_names_them() {
        assert!(!allows("#", "$SYS/x"));
        assert!(!allows("+/x", "$SYS/x"));
        assert!(allows("$SYS/#", "$SYS/x"));
        let rule: AccessRule = "%c/#".parse().unwrap();
        assert!(!rule.covers(&client("$SYS", None), "$SYS/x"));
    }

    #[test]
    fn a_client_cannot_widen_its_rule_by_its_name() {
        let rule: AccessRule = "devices/%c/#".parse().unwrap();
        for id in ["+", "#", "a/b", "+/x"] {
            for asked in ["devices/+/x", "devices/#", "devices/a/b/x", "devices/q/x"] {
                assert!(
                    !rule.covers(&client(id, None), asked),
                    "{id} asked for {asked}"
                );
            }
        }
        let rule: AccessRule = "u/%u/#".parse().unwrap();
        assert!(!rule.covers(&client("c", None), "u//x"));
    }

    #[test]
    fn mistakes_in_rules_are_told() {
        for rule in ["", "a/#/b", "a+", "%x", "a/%", "$share/g/a"] {
            assert!(rule.parse::<AccessRule>().is_err(), "{rule:?}");
        }
    }

    proptest! {
        #[test]
        fn what_a_rule_covers_it_matches(rule in "[ab+]{1}(/[ab+]){0,3}(/#)?", asked in "[ab+](/[ab+]){0,3}(/#)?", topic in "[ab](/[ab]){0,4}") {
            let parsed: AccessRule = rule.parse().unwrap();
            let rule = TopicFilter::new(rule.into()).unwrap();
            let filter = TopicFilter::new(asked.clone().into()).unwrap();
            let client = client("c", None);
            prop_assert_eq!(parsed.covers(&client, &topic), rule.matches(&topic));
            if parsed.covers(&client, &asked) && filter.matches(&topic) {
                prop_assert!(rule.matches(&topic));
            }
        }
    }
}
