//! A list of rules, in a form that is small and quick to search.

use bifrust_model::ClientInfo;

use super::search::Codes;
use super::{ALL, AccessRule, AccessRuleError};

/// Rules without their order. Each distinct one takes at most the length of its text and 4 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RuleSet {
    bytes: Box<[u8]>,
    bounds: Box<[u32]>,
}

impl RuleSet {
    pub(crate) fn parse(texts: &[String]) -> Result<Self, AccessRuleError> {
        let rules = texts.iter().map(|text| text.parse());
        Ok(Self::new(&rules.collect::<Result<Vec<AccessRule>, _>>()?))
    }

    pub(crate) fn new<'a>(rules: impl IntoIterator<Item = &'a AccessRule>) -> Self {
        let mut codes: Vec<&[u8]> = rules.into_iter().map(|rule| &*rule.code).collect();
        codes.sort_unstable();
        codes.dedup();
        let ends = codes.iter().scan(0, |end, code| {
            *end += code.len();
            Some(u32::try_from(*end).expect("a list of rules has less than 4 GiB"))
        });
        Self {
            bounds: std::iter::once(0).chain(ends).collect(),
            bytes: codes.concat().into(),
        }
    }

    /// Number of distinct rules.
    pub(crate) fn len(&self) -> usize {
        self.codes().len()
    }

    /// The memory that the set has allocated.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.bounds)
    }

    /// The index of one of the rules that the set was made of.
    pub(crate) fn index_of(&self, rule: &AccessRule) -> usize {
        self.codes().skip(0..self.len(), |code| *code < *rule.code)
    }

    /// Whether a rule covers the topic, or all that the filter matches.
    #[inline]
    pub(crate) fn covers(&self, client: &ClientInfo, asked: &str) -> bool {
        // The rule `#` needs no search. Its code is the last, unless a rule begins with a placeholder.
        (self.bytes.last() == Some(&ALL) && asked.as_bytes().first() != Some(&b'$'))
            || self.search(client, asked)
    }

    #[inline(never)]
    fn search(&self, client: &ClientInfo, asked: &str) -> bool {
        self.codes().search(client, asked, |_| true)
    }

    /// Calls `found` with the index of each rule that covers the topic.
    pub(crate) fn each_covering(
        &self,
        client: &ClientInfo,
        topic: &str,
        mut found: impl FnMut(usize),
    ) {
        self.codes().search(client, topic, |index| {
            found(index);
            false
        });
    }

    fn codes(&self) -> Codes<'_> {
        Codes {
            bytes: &self.bytes,
            bounds: &self.bounds,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rules::reference;
    use crate::rules::search::LOOKS;

    /// The decision, and how often the search has looked at a rule.
    fn check(texts: &[String], topic: &str) -> (bool, usize) {
        let set = RuleSet::parse(texts).unwrap();
        LOOKS.set(0);
        let is_covered = set.covers(&reference::named("id", Some("bob")), topic);
        (is_covered, LOOKS.get())
    }

    #[test]
    fn a_check_looks_at_few_of_many_rules() {
        let long = "b".repeat(4000);
        for (form, covered, other) in [
            ("N", "9999", &*long),
            ("site/N/#", "site/9999/a", "site/10000/a"),
            ("+/N", &format!("{long}/9999"), &format!("{long}/x")),
            ("%cN/%u", "id9999/bob", "id9999/eve"),
            ("N%u", "9999bob", "9999"),
            ("a", "a", &*long),
        ] {
            let rule = |number: u32| form.replace('N', &number.to_string());
            let texts: Vec<_> = (0..10_000).map(rule).collect();
            for (topic, expected) in [(covered, true), (other, false)] {
                let (is_covered, looks) = check(&texts, topic);
                assert_eq!(is_covered, expected, "{form}");
                assert!(looks < 200, "{form}: {looks}");
            }
        }
    }

    #[test]
    fn rules_that_all_fit_until_their_end_cost_no_more_than_their_text() {
        let rule = |bits: u32| {
            let levels = (0..10).map(|bit| ["a/", "+/"][(bits >> bit & 1) as usize]);
            levels.chain(["x"]).collect::<String>()
        };
        let texts: Vec<_> = (0..1024).map(rule).collect();
        let (is_covered, looks) = check(&texts, &("a/".repeat(10) + "y"));
        assert!(!is_covered && looks < texts.concat().len(), "{looks}");
    }

    #[test]
    fn rules_take_little_more_memory_than_their_text() {
        for form in ["N", "N////////////////", "%c%u%c%uN/+/+/#"] {
            let rule = |number: u32| form.replace('N', &number.to_string());
            let texts: Vec<_> = (0..1000).map(rule).collect();
            let bytes = RuleSet::parse(&texts).unwrap().bytes();
            assert!(bytes <= texts.concat().len() + 4 * 1001, "{form}: {bytes}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn a_set_finds_the_rules_that_the_reference_finds(
            texts in prop::collection::vec(reference::rule(), 0..24),
            client in reference::client(),
            asked in prop::collection::vec(reference::asked(), 20),
        ) {
            let rules: Vec<AccessRule> = texts.iter().map(|text| text.parse().unwrap()).collect();
            let set = RuleSet::new(&rules);
            for asked in &asked {
                let mut found = Vec::new();
                set.each_covering(&client, asked, |index| found.push(index));
                for (text, rule) in texts.iter().zip(&rules) {
                    let expected = reference::covers(text, &client, asked);
                    prop_assert_eq!(found.contains(&set.index_of(rule)), expected, "{} for {}", text, asked);
                    prop_assert_eq!(rule.covers(&client, asked), expected, "{} for {}", text, asked);
                }
                prop_assert_eq!(set.covers(&client, asked), !found.is_empty());
            }
        }
    }
}
