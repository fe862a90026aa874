//! An ordered rule of a role, such as `deny publish firmware/#` or `allow subscribe # user=admin`.

use std::fmt;
use std::str::FromStr;

use bifrust_model::ClientInfo;
use bifrust_plugin_api::Action;

use super::condition::Condition;
use super::pattern::Pattern;
use crate::rules::AccessRule;

const FORM: &str = "write allow or deny, then publish, subscribe or all, then a topic filter, as in: deny publish firmware/#";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Publish,
    Subscribe,
    All,
}

/// Allows or denies an action on the topics of a filter, if all its conditions hold.
#[derive(Debug)]
pub struct RoleRule {
    text: Box<str>,
    allows: bool,
    scope: Scope,
    filter: AccessRule,
    pattern: Pattern,
    /// Whether wildcards in the filter stand only for themselves.
    is_exact: bool,
    conditions: Box<[Condition]>,
}

impl RoleRule {
    /// Whether the rule allows its topics. Otherwise it denies them.
    pub fn allows(&self) -> bool {
        self.allows
    }

    /// The topic filter, with its placeholders.
    pub fn filter(&self) -> &str {
        self.pattern.as_str()
    }

    /// Whether the rule is about publishing, and whether it is about subscribing.
    pub fn directions(&self) -> [bool; 2] {
        [self.scope != Scope::Subscribe, self.scope != Scope::Publish]
    }

    /// Whether the conditions about users hold for this one.
    pub fn is_for_user(&self, user: &str) -> bool {
        self.conditions.iter().all(|condition| match condition {
            Condition::User(name) => user == &**name,
            Condition::UserPrefix(prefix) => user.starts_with(&**prefix),
            _ => true,
        })
    }

    /// Whether the rule depends on more than the user and the topic.
    pub fn is_conditional(&self) -> bool {
        self.is_exact || self.named_users().count() < self.conditions.len()
    }

    /// Whether the rule picks its clients by their ids, and not also by their users.
    pub fn trusts_client_id(&self) -> bool {
        let is_of_id =
            |it: &Condition| matches!(it, Condition::ClientId(_) | Condition::ClientIdPrefix(_));
        self.conditions.iter().any(is_of_id) && self.named_users().next().is_none()
    }

    /// The values of the conditions `user` and `user_prefix`.
    pub fn named_users(&self) -> impl Iterator<Item = &str> {
        self.conditions
            .iter()
            .filter_map(|condition| match condition {
                Condition::User(name) | Condition::UserPrefix(name) => Some(&**name),
                _ => None,
            })
    }

    /// Whether the rule's filter has all topics of `filter`.
    pub fn covers(&self, client: &ClientInfo, filter: &str) -> bool {
        self.filter.covers(client, filter)
    }

    /// Whether the rule decides the action. A rule that allows must cover all topics of a subscription, but a rule that
    /// denies needs only one of them: otherwise a wider filter would get the denied messages.
    pub(super) fn matches(&self, client: &ClientInfo, action: Action<'_>) -> bool {
        let asked = match action {
            Action::Publish { topic, .. } if self.scope != Scope::Subscribe => topic,
            Action::Subscribe { filter, .. } if self.scope != Scope::Publish => filter,
            _ => return false,
        };
        // What cannot be checked counts against the client.
        let holds = |it: &Condition| it.holds(client, action).unwrap_or(!self.allows);
        self.conditions.iter().all(holds)
            && match (self.allows, self.is_exact) {
                (true, false) => self.filter.covers(client, asked),
                (true, true) => {
                    self.pattern.equals(client, asked) && self.filter.covers(client, asked)
                }
                (false, false) => self.pattern.overlaps(client, asked),
                (false, true) => self.pattern.equals(client, asked),
            }
    }
}

impl FromStr for RoleRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words = words(text)?;
        let [effect, scope, filter, options @ ..] = &words[..] else {
            return Err(FORM.to_owned());
        };
        let allows = match effect.as_str() {
            "allow" => true,
            "deny" => false,
            _ => return Err(FORM.to_owned()),
        };
        let scope = match scope.as_str() {
            "publish" => Scope::Publish,
            "subscribe" => Scope::Subscribe,
            "all" => Scope::All,
            _ => return Err(FORM.to_owned()),
        };
        let conditions = options.iter().filter(|it| *it != "exact");
        let conditions: Box<[Condition]> =
            conditions.map(|it| it.parse()).collect::<Result<_, _>>()?;
        if scope == Scope::Subscribe
            && conditions
                .iter()
                .any(|it| matches!(it, Condition::Retain(_)))
        {
            return Err(
                "a subscription has no retain flag; remove the condition retain".to_owned(),
            );
        }
        Ok(Self {
            text: text.into(),
            allows,
            scope,
            filter: filter
                .parse::<AccessRule>()
                .map_err(|why| why.to_string())?,
            pattern: Pattern::new(filter),
            is_exact: options.iter().any(|it| it == "exact"),
            conditions,
        })
    }
}

impl fmt::Display for RoleRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Splits a rule at white space. A part in double quotes is read as a string of JSON, so it can contain anything.
fn words(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let end = rest.find(|it: char| it == '"' || it.is_whitespace());
        let (plain, behind) = rest.split_at(end.unwrap_or(rest.len()));
        let mut word = plain.to_owned();
        rest = behind;
        if rest.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            let quoted = strings.next().and_then(Result::ok);
            rest = &rest[strings.byte_offset()..];
            let is_whole = plain.is_empty() || plain.ends_with('=');
            let ends_word = rest.chars().next().is_none_or(char::is_whitespace);
            word += &quoted.filter(|_| is_whole && ends_word).ok_or(
                r#"put double quotes around a whole filter or value, and write \" and \\ inside them"#,
            )?;
        }
        words.push(word);
        rest = rest.trim_start();
    }
    Ok(words)
}

/// A topic filter, or the value of a condition, as it has to be written in a [`RoleRule`].
pub fn quote_rule_word(word: &str) -> String {
    let is_special = |it: char| it == '"' || it.is_whitespace() || it.is_control();
    if word.is_empty() || word.contains(is_special) {
        serde_json::Value::from(word).to_string()
    } else {
        word.to_owned()
    }
}
