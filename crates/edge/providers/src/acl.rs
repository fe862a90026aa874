//! A user's `acl`: ordered rules for the topics of single messages, as in Mosquitto's ACL files.

use bifrust_model::ClientInfo;

use crate::rules::{AccessRule, RuleSet};

/// What a client does with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Read,
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Allow(Direction),
    AllowBoth,
    /// With whether its filter has `%c` and `%u`.
    Deny {
        has_id: bool,
        has_name: bool,
    },
}

/// What a rule says. Of several verdicts the lowest counts, which is that of the first rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Verdict {
    place: u32,
    is_allowed: bool,
}

impl Verdict {
    /// The verdict if no rule applies.
    const NONE: Self = Self {
        place: u32::MAX,
        is_allowed: false,
    };
}

/// Rules such as `read sensors/#`. The first one that allows or denies the action decides.
#[derive(Clone, Debug)]
pub(crate) struct Acl {
    filters: RuleSet,
    /// For each of `filters`, the first verdict in each direction.
    verdicts: Box<[[Verdict; 2]]>,
    /// The first denial whose filter has `%c`.
    denial_with_id: Verdict,
    /// The first denial whose filter has `%u`.
    denial_with_name: Verdict,
    /// Clients with one of these characters in their user name may do nothing.
    unsafe_in_names: &'static [char],
}

impl Acl {
    pub(crate) fn parse(texts: &[String]) -> Result<Self, String> {
        let rules = texts.iter().map(|text| {
            let (effect, filter) = match text.split_once(' ') {
                Some(("read", filter)) => (Effect::Allow(Direction::Read), filter),
                Some(("write", filter)) => (Effect::Allow(Direction::Write), filter),
                Some(("readwrite", filter)) => (Effect::AllowBoth, filter),
                Some(("deny", filter)) => {
                    let (has_id, has_name) = (filter.contains("%c"), filter.contains("%u"));
                    (Effect::Deny { has_id, has_name }, filter)
                }
                _ => {
                    return Err(format!(
                        "{text:?}: a rule of acl is read, write, readwrite or deny, a space and a topic filter"
                    ));
                }
            };
            if filter.starts_with(' ') && matches!(effect, Effect::Deny { .. }) {
                // With a stray space, the rule would deny another topic than the intended one.
                return Err(format!("{text:?}: write only one space after deny"));
            }
            let rule = filter.parse::<AccessRule>();
            Ok((effect, rule.map_err(|error| error.to_string())?))
        });
        Ok(Self::new(&rules.collect::<Result<Vec<_>, _>>()?))
    }

    fn new(rules: &[(Effect, AccessRule)]) -> Self {
        let filters = RuleSet::new(rules.iter().map(|(_, rule)| rule));
        let mut verdicts = vec![[Verdict::NONE; 2]; filters.len()];
        let (mut denial_with_id, mut denial_with_name) = (Verdict::NONE, Verdict::NONE);
        for (place, (effect, rule)) in (0..).zip(rules) {
            let is_allowed = !matches!(effect, Effect::Deny { .. });
            let verdict = Verdict { place, is_allowed };
            let of_filter = &mut verdicts[filters.index_of(rule)];
            for direction in [Direction::Read, Direction::Write] {
                if !matches!(effect, Effect::Allow(only) if *only != direction) {
                    let first = &mut of_filter[direction as usize];
                    *first = verdict.min(*first);
                }
            }
            if let Effect::Deny { has_id: true, .. } = effect {
                denial_with_id = denial_with_id.min(verdict);
            }
            if let Effect::Deny { has_name: true, .. } = effect {
                denial_with_name = denial_with_name.min(verdict);
            }
        }
        Self {
            filters,
            verdicts: verdicts.into(),
            denial_with_id,
            denial_with_name,
            unsafe_in_names: &[],
        }
    }

    /// Adapts the rules to names that the operator has not chosen. Like Mosquitto's patterns, they then allow nothing to a
    /// name with a wildcard.
    pub(crate) fn for_any_name(mut self) -> Self {
        self.unsafe_in_names = &['+', '#'];
        self
    }

    /// Whether the client may receive or publish a message with this topic.
    pub(crate) fn allows(&self, client: &ClientInfo, direction: Direction, topic: &str) -> bool {
        if !self.unsafe_in_names.is_empty()
            && client
                .user
                .as_deref()
                .is_some_and(|name| name.contains(self.unsafe_in_names))
        {
            return false;
        }
        let name = client.user.as_deref().unwrap_or_default();
        let mut first = Verdict::NONE;
        // A placeholder is one level, so a value with several levels would escape the denial.
        for (denial, value) in [
            (self.denial_with_id, client.client.as_str()),
            (self.denial_with_name, name),
        ] {
            if denial < first && value.contains('/') {
                first = denial;
            }
        }
        self.filters.each_covering(client, topic, |index| {
            first = first.min(self.verdicts[index][direction as usize]);
        });
        first.is_allowed
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Protocol, TenantName};
    use proptest::prelude::*;

    use super::*;
    use crate::rules::reference;

    fn acl(texts: &[&str]) -> Result<Acl, String> {
        Acl::parse(&texts.iter().map(ToString::to_string).collect::<Vec<_>>())
    }

    fn client(user: &str) -> ClientInfo {
        ClientInfo::new(
            TenantName::new("t").unwrap(),
            Some(user.into()),
            ClientId::new("c").unwrap(),
            None,
            Protocol::V5,
        )
    }

    #[test]
    fn the_first_rule_that_allows_or_denies_decides() {
        let client = client("bob");
        let rules = [
            "read a/open",
            "deny a/#",
            "write my home/%u",
            "readwrite +/+",
        ];
        let acl = acl(&rules).unwrap();
        let rights =
            |topic| [Direction::Read, Direction::Write].map(|it| acl.allows(&client, it, topic));
        assert_eq!(rights("a/open"), [true, false]);
        assert_eq!(rights("a/other"), [false, false]);
        assert_eq!(rights("my home/bob"), [true, true]);
        assert_eq!(rights("b/c/d"), [false, false]);
        assert_eq!(rights("$SYS/x"), [false, false]);
    }

    #[test]
    fn a_name_or_id_with_several_levels_escapes_no_denial() {
        let mut with_id = client("bob");
        with_id.client = ClientId::new("a/b").unwrap();
        for (client, denial) in [(client("a/b"), "deny %u/x"), (with_id, "deny %c/x")] {
            let allows = |first| {
                (acl(&[first, "read #"]).unwrap()).allows(&client, Direction::Read, "a/b/x")
            };
            assert!(allows("deny y") && !allows(denial), "{denial}");
        }
    }

    #[test]
    fn invalid_rules_are_refused() {
        for text in [
            "a/#",
            "allow a",
            "read ",
            "read a/#/b",
            "deny %x",
            "deny  a",
        ] {
            assert!(acl(&[text]).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        #[test]
        fn an_acl_decides_like_its_rules_one_after_the_other(
            rules in prop::collection::vec(
                (prop::sample::select(&["read", "write", "readwrite", "deny"][..]), reference::rule()),
                0..12,
            ),
            client in reference::client(),
            topics in prop::collection::vec(reference::asked(), 20),
        ) {
            let texts: Vec<_> = rules.iter().map(|(effect, rule)| format!("{effect} {rule}")).collect();
            let acl = Acl::parse(&texts).unwrap();
            let name = client.user.as_deref().unwrap_or_default();
            let escapes = |rule: &str| {
                rule.contains("%c") && client.client.as_str().contains('/') || rule.contains("%u") && name.contains('/')
            };
            for topic in &topics {
                for (direction, other) in [(Direction::Read, "write"), (Direction::Write, "read")] {
                    let first = rules.iter().find(|(effect, rule)| {
                        *effect != other && (*effect == "deny" && escapes(rule) || reference::covers(rule, &client, topic))
                    });
                    let expected = first.is_some_and(|(effect, _)| *effect != "deny");
                    prop_assert_eq!(acl.allows(&client, direction, topic), expected, "{}", topic);
                }
            }
        }
    }
}
