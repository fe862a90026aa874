//! Reads an ACL file, and lists the rules of one user in the order in which Mosquitto checks them.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use bifrust_model::TopicFilter;
use bifrust_node::config::Place;
use bifrust_providers::explain_lookalike;

use super::files::Text;
use super::report::{Level, Report, quoted};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Access {
    Read,
    Write,
    ReadWrite,
    Deny,
}

const ACCESSES: [(Access, &str); 4] = [
    (Access::Read, "read"),
    (Access::Write, "write"),
    (Access::ReadWrite, "readwrite"),
    (Access::Deny, "deny"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    access: Access,
    pub(super) filter: String,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", ACCESSES[self.access as usize].1, self.filter)
    }
}

/// The `acl` of a user; `None` allows everything.
pub(super) type Rights = Option<Vec<Rule>>;

/// Whose rules are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Who<'a> {
    Anonymous,
    User(&'a str),
    /// Any user that the file does not name.
    Others,
}

/// The content of an ACL file, with filters as they are written there.
#[derive(Default)]
pub(super) struct AclFile {
    pub(super) anonymous: Option<(Place, Vec<Rule>)>,
    pub(super) users: BTreeMap<String, (Place, Vec<Rule>)>,
    patterns: Vec<Rule>,
}

impl AclFile {
    /// Words are separated by spaces only, as in Mosquitto: a more lenient reading could give more rights.
    pub(super) fn read(text: &Text, report: &mut Report) -> Self {
        let mut file = Self::default();
        let mut user = None;
        for (place, line) in text.lines() {
            if report.is_full() {
                break;
            }
            let (keyword, rest) = first_word(line);
            let rule = match keyword {
                "user" if !rest.is_empty() => {
                    file.users.entry(rest.to_owned()).or_insert((place, Vec::new()));
                    user = Some(rest);
                    continue;
                }
                "topic" | "pattern" => parse_rule(rest),
                _ => Err("expected `user NAME`, `topic ACCESS TOPIC` or `pattern ACCESS TOPIC`, with spaces between the words".to_owned()),
            };
            match rule {
                Err(message) => report.error(&place, "", message + &explain_lookalike(line, 0)),
                Ok(None) => {
                    let message = "has no effect in Mosquitto either: rules apply to the topic after $share/GROUP/";
                    report.add(Level::NoEffect, &place, keyword, message);
                }
                Ok(Some(rule)) => {
                    note_placeholders(&rule, keyword, &place, report);
                    match user.and_then(|user| file.users.get_mut(user)) {
                        _ if keyword == "pattern" => file.patterns.push(rule),
                        Some((_, rules)) => rules.push(rule),
                        None => file
                            .anonymous
                            .get_or_insert((place, Vec::new()))
                            .1
                            .push(rule),
                    }
                }
            }
        }
        file
    }

    pub(super) fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// Mosquitto checks the user's denials, its other rules, the denying patterns, and then the other patterns.
    /// `is_id_user` is the listener's `use_username_as_clientid`.
    pub(super) fn rules(&self, who: Who<'_>, is_id_user: bool) -> Vec<Rule> {
        let (own, name) = match who {
            Who::Anonymous => (self.anonymous.as_ref(), ""),
            Who::User(name) => (self.users.get(name), name),
            Who::Others => (None, ""),
        };
        let own = own.map_or(&[][..], |(_, rules)| rules);
        let own = denials_first(own).map(|rule| (rule.access, rule.filter.replace('%', "%%")));
        // A placeholder stands for one level, so a name with several levels is written out.
        let user = if name.contains('/') {
            name.replace('%', "%%")
        } else {
            "%u".to_owned()
        };
        let id = if is_id_user { &user } else { "%c" };
        // Mosquitto applies no pattern to names with wildcards, and none with %u to anonymous clients.
        let patterns = denials_first(&self.patterns)
            .filter(|rule| {
                !name.contains(['+', '#']) && (who != Who::Anonymous || !rule.filter.contains("%u"))
            })
            .map(|rule| (rule.access, fill(&rule.filter, id, &user)));
        own.chain(patterns)
            .map(|(access, filter)| Rule { access, filter })
            .collect()
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    (word, rest.trim_ascii())
}

/// `None` for a rule that can match no message.
fn parse_rule(text: &str) -> Result<Option<Rule>, String> {
    let (access, filter) = match first_word(text) {
        (filter, "") => (Access::ReadWrite, filter),
        (word, filter) => match ACCESSES.iter().find(|(_, name)| *name == word) {
            Some((access, _)) => (*access, filter),
            None => {
                return Err(format!(
                    "expected read, write, readwrite or deny, not {}",
                    quoted(word)
                ));
            }
        },
    };
    if filter.contains('\t') {
        return Err("the topic contains a tab; separate words with spaces".to_owned());
    }
    if ["$share/", "$oshare/"]
        .iter()
        .any(|prefix| filter.starts_with(prefix))
    {
        return Ok(None);
    }
    if let Err(error) = TopicFilter::new(filter.to_owned().into()) {
        let hint = if filter.contains(" #") {
            "; a comment needs a line of its own"
        } else {
            ""
        };
        return Err(format!(
            "{} is not a topic filter: {error}{hint}",
            quoted(filter)
        ));
    }
    Ok(Some(Rule {
        access,
        filter: filter.to_owned(),
    }))
}

fn note_placeholders(rule: &Rule, keyword: &str, place: &Place, report: &mut Report) {
    if keyword == "topic" && ["%c", "%u"].iter().any(|it| rule.filter.contains(it)) {
        let message =
            "%c and %u are plain text here, as in Mosquitto; only `pattern` replaces them";
        report.add(Level::NoEffect, place, keyword, message);
    } else if rule.filter.contains("%c") {
        report.add(
            Level::Differs,
            place,
            keyword,
            "allows nothing to clients whose id contains a /; as a denial, it denies them every topic",
        );
    }
}

fn denials_first(rules: &[Rule]) -> impl Iterator<Item = &Rule> {
    let denials = rules.iter().filter(|rule| rule.access == Access::Deny);
    denials.chain(rules.iter().filter(|rule| rule.access != Access::Deny))
}

/// Replaces the placeholders of a pattern, and doubles each other percent sign.
fn fill(pattern: &str, id: &str, user: &str) -> String {
    let mut pieces = pattern.split('%');
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        filled.extend(match piece.split_at_checked(1) {
            Some(("c", rest)) => [id, rest],
            Some(("u", rest)) => [user, rest],
            _ => ["%%", piece],
        });
    }
    filled
}

/// The rules that allow something, each for one direction.
fn grants(rules: &[Rule]) -> impl Iterator<Item = (Access, &str)> {
    rules.iter().flat_map(|rule| {
        let directions = [Access::Read, Access::Write].into_iter();
        directions
            .filter(|direction| [*direction, Access::ReadWrite].contains(&rule.access))
            .map(|direction| (direction, &rule.filter[..]))
    })
}

/// Whether one of these grants certainly includes that one.
fn includes(all: &HashSet<(Access, &str)>, (access, filter): (Access, &str)) -> bool {
    all.contains(&(access, filter)) || (all.contains(&(access, "#")) && !filter.starts_with('$'))
}

/// Whether `a` certainly allows nothing that `b` refuses.
pub(super) fn is_within(a: &Rights, b: &Rights) -> bool {
    let (Some(a), Some(b)) = (a, b) else {
        return b.is_none();
    };
    if a == b {
        return true;
    }
    let has_denials = b.iter().any(|rule| rule.access == Access::Deny);
    let all = grants(b).collect();
    grants(a).all(|grant| !has_denials && includes(&all, grant))
}

/// Rights that allow nothing that `a` or `b` refuses. They may allow less than both have in common.
pub(super) fn common(a: Rights, b: Rights) -> Rights {
    if is_within(&a, &b) {
        return a;
    }
    if is_within(&b, &a) {
        return b;
    }
    let (a, b) = (a.unwrap_or_default(), b.unwrap_or_default());
    let (of_a, of_b) = (grants(&a).collect(), grants(&b).collect());
    let denials = a
        .iter()
        .chain(&b)
        .filter(|rule| rule.access == Access::Deny);
    let mut seen = HashSet::new();
    let of_both = grants(&a)
        .chain(grants(&b))
        .filter(|it| includes(&of_a, *it) && includes(&of_b, *it) && seen.insert(*it));
    let of_both = of_both.map(|(access, filter)| Rule {
        access,
        filter: filter.to_owned(),
    });
    Some(denials.cloned().chain(of_both).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rights() -> impl Strategy<Value = Rights> {
        let rule = (0..4_usize, r"#|(a|b|\+|\$s)(/a|/\+|/#)?").prop_map(|(at, filter)| Rule {
            access: ACCESSES[at].0,
            filter,
        });
        prop::option::weighted(0.9, prop::collection::vec(rule, 0..5))
    }

    fn allows(rights: &Rights, direction: Access, topic: &str) -> bool {
        let decides = |rule: &&Rule| {
            [direction, Access::ReadWrite, Access::Deny].contains(&rule.access)
                && TopicFilter::new(rule.filter.clone().into())
                    .unwrap()
                    .matches(topic)
        };
        (rights.as_ref()).is_none_or(|rules| {
            rules
                .iter()
                .find(decides)
                .is_some_and(|it| it.access != Access::Deny)
        })
    }

    proptest! {
        #[test]
        fn common_rights_allow_nothing_that_one_side_refuses(a in rights(), b in rights()) {
            let both = common(a.clone(), b.clone());
            for topic in ["a", "b", "c", "a/a", "a/b", "b/a", "a/a/a", "$s", "$s/a"] {
                for direction in [Access::Read, Access::Write] {
                    let [a, b, both] = [&a, &b, &both].map(|it| allows(it, direction, topic));
                    prop_assert!(!both || (a && b), "{direction:?} {topic}");
                }
            }
        }
    }
}
