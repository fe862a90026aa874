use std::sync::Arc;

use bifrust_model::{Qos, TenantName};
use proptest::prelude::*;

use super::*;
use crate::roles::{Roles, TopicRole};
use crate::rules::reference;

/// Few filters, so that rules often overlap.
const FILTERS: &[&str] = &["#", "a/#", "a/+", "a/b", "+/b", "%u/#", "$SYS/#"];
const TOPICS: [&str; 6] = ["a", "a/b", "a/c", "c/b", "bob/x", "$SYS/x"];
const WILDCARDS: [&str; 3] = ["#", "a/#", "a/+"];

#[derive(Clone, Debug, Default)]
struct Role {
    rules: Vec<String>,
    lists: [Vec<String>; 2],
    is_default: bool,
}

/// A client and the roles of its tenant, which are named by their index.
#[derive(Clone, Debug, Default)]
struct Case {
    lists: [Option<Vec<String>>; 2],
    acl: Option<Vec<String>>,
    names: Option<Vec<String>>,
    roles: Vec<Role>,
}

fn texts(all: &[&str]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

fn publish(topic: &str) -> Action<'_> {
    let (qos, retain) = (Qos::AtMostOnce, false);
    Action::Publish { topic, qos, retain }
}

fn subscribe(filter: &str) -> Action<'_> {
    let qos = Qos::AtMostOnce;
    Action::Subscribe { filter, qos }
}

impl Case {
    fn compiled(&self) -> (Rules, Arc<TenantRoles>) {
        let (tenant, roles) = (TenantName::new("t").unwrap(), Roles::default());
        let changes = self.roles.iter().enumerate().map(|(at, it)| {
            let role = TopicRole::new(&it.rules, &it.lists[0], &it.lists[1], it.is_default);
            (
                tenant.clone(),
                at.to_string(),
                Some(Arc::new(role.unwrap())),
            )
        });
        roles.change(&Vec::from_iter(changes), 1);
        let rules = Rules::new(self.lists[0].as_deref(), self.lists[1].as_deref()).unwrap();
        let acl = self.acl.as_deref().map(|it| Acl::parse(it).unwrap());
        let rules = rules.with_acl(acl).with_roles(self.names.as_deref());
        (rules, roles.with(&tenant, Arc::clone))
    }

    /// For each topic, whether the client may publish to it, and whether a message reaches the client through each filter.
    fn rights(&self) -> Vec<bool> {
        let ((rules, roles), client) = (self.compiled(), reference::named("c", Some("bob")));
        let may = |action: Action<'_>| {
            let is_allowed = rules.decide(&roles, &client, action).is_allowed();
            assert!(!(is_allowed && rules.lack_direction(Some(&roles), action)));
            is_allowed
        };
        let mut all = Vec::new();
        for topic in TOPICS {
            all.push(may(publish(topic)));
            for filter in WILDCARDS.into_iter().chain([topic]) {
                all.push(may(subscribe(filter)) && rules.let_receive(&client, topic));
            }
        }
        all
    }

    /// Whether the client may publish and subscribe to `a/b`, and whether it lacks any rule for these directions.
    fn outcome(&self) -> [[bool; 2]; 2] {
        let ((rules, roles), client) = (self.compiled(), reference::named("c", Some("bob")));
        let actions = [publish("a/b"), subscribe("a/b")];
        [
            actions.map(|it| rules.decide(&roles, &client, it).is_allowed()),
            actions.map(|it| rules.lack_direction(Some(&roles), it)),
        ]
    }

    /// Each case that results from taking away one thing that only allows.
    fn reduced(&self) -> Vec<Self> {
        let mut all = Vec::new();
        let mut add = |change: &dyn Fn(&mut Self)| {
            let mut case = self.clone();
            change(&mut case);
            all.push(case);
        };
        // Beside an `acl`, a list is a limit. So is an empty one beside a default role.
        let only_allows = |list: &Option<Vec<String>>| {
            self.acl.is_none() && list.as_ref().is_some_and(|it| !it.is_empty())
        };
        let has_no_denial = |role: &Role| role.rules.iter().all(|it| it.starts_with("allow"));
        for (direction, list) in self.lists.iter().enumerate() {
            for at in 0..list.as_ref().map_or(0, Vec::len) {
                add(&|it| drop(it.lists[direction].as_mut().unwrap().remove(at)));
            }
            if only_allows(list) {
                add(&|it| it.lists[direction] = None);
            }
        }
        for (at, rule) in self.acl.iter().flatten().enumerate() {
            if !rule.starts_with("deny") {
                add(&|it| drop(it.acl.as_mut().unwrap().remove(at)));
            }
        }
        let is_harmless = |name: &String| {
            let role = self.roles.get(name.parse::<usize>().unwrap());
            role.is_some_and(has_no_denial)
        };
        for (at, name) in self.names.iter().flatten().enumerate() {
            if is_harmless(name) {
                add(&|it| drop(it.names.as_mut().unwrap().remove(at)));
            }
        }
        if only_allows(&self.names) && self.names.iter().flatten().all(is_harmless) {
            add(&|it| it.names = None);
        }
        for (number, role) in self.roles.iter().enumerate() {
            for (at, rule) in role.rules.iter().enumerate() {
                if rule.starts_with("allow") {
                    add(&|it| drop(it.roles[number].rules.remove(at)));
                }
            }
            for (direction, list) in role.lists.iter().enumerate() {
                for at in 0..list.len() {
                    add(&|it| drop(it.roles[number].lists[direction].remove(at)));
                }
            }
            if has_no_denial(role) {
                add(&|it| it.roles[number].is_default = false);
            }
        }
        all
    }
}

/// Rules that begin with one of these words.
fn rules_with(words: &'static [&'static str]) -> impl Strategy<Value = Vec<String>> {
    let parts = (prop::sample::select(words), prop::sample::select(FILTERS));
    let rule = parts.prop_map(|(word, filter)| format!("{word}{filter}"));
    prop::collection::vec(rule, 0..3)
}

fn cases() -> impl Strategy<Value = Case> {
    const OF_ROLE: &[&str] = &[
        "allow all ",
        "allow publish ",
        "deny all ",
        "deny subscribe ",
    ];
    const OF_ACL: &[&str] = &["read ", "write ", "readwrite ", "deny "];
    let list = || rules_with(&[""]);
    let role = (rules_with(OF_ROLE), list(), list(), any::<bool>());
    let role = role.prop_map(|(rules, publish, subscribe, is_default)| Role {
        rules,
        lists: [publish, subscribe],
        is_default,
    });
    (
        prop::option::of(list()),
        prop::option::of(list()),
        prop::option::weighted(0.3, rules_with(OF_ACL)),
        prop::option::of(prop::collection::vec("[012]", 0..3)),
        prop::collection::vec(role, 0..4),
    )
        .prop_map(|(publish, subscribe, acl, names, roles)| Case {
            lists: [publish, subscribe],
            acl,
            names,
            roles,
        })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn removing_an_allowing_rule_never_adds_a_right(case in cases()) {
        let before = case.rights();
        for reduced in case.reduced() {
            let has_gained = std::iter::zip(&before, reduced.rights()).any(|(had, has)| has && !had);
            prop_assert!(!has_gained, "{:?}", reduced);
        }
    }
}

#[test]
fn a_direction_without_a_rule_allows_no_topic() {
    let mut case = Case::default();
    assert!(case.rights().iter().all(|it| !it));
    assert_eq!(case.outcome(), [[false, false], [true, true]]);
    case.lists[0] = Some(texts(&["a/#"]));
    assert_eq!(case.outcome(), [[true, false], [false, true]]);
    case.lists = [Some(Vec::new()), Some(texts(&["other"]))];
    assert_eq!(case.outcome(), [[false, false], [true, false]]);
    let client = reference::named("c", None);
    assert!(Rules::default().allow(&client, Action::Unsubscribe { filter: "a" }));
}

#[test]
fn a_default_role_allows_unless_a_list_is_empty() {
    let role = Role {
        rules: texts(&["allow all a/#"]),
        is_default: true,
        ..Role::default()
    };
    let mut case = Case {
        roles: vec![role],
        ..Case::default()
    };
    assert_eq!(case.outcome(), [[true, true], [false, false]]);
    case.lists[0] = Some(Vec::new());
    assert_eq!(case.outcome(), [[false, true], [true, false]]);
    case.names = Some(Vec::new());
    assert_eq!(case.outcome(), [[false, false], [true, true]]);
}

#[test]
fn an_acl_allows_only_where_there_is_no_list_and_no_role() {
    let mut case = Case {
        acl: Some(texts(&["readwrite a/#"])),
        ..Case::default()
    };
    assert_eq!(case.outcome()[0], [true, true]);
    case.lists[0] = Some(texts(&["other"]));
    assert_eq!(case.outcome()[0], [false, true]);
    case.names = Some(Vec::new());
    assert_eq!(case.outcome()[0], [false, false]);
    (case.lists[0], case.acl) = (Some(texts(&["#"])), Some(texts(&["read #"])));
    assert_eq!(case.outcome()[0], [false, false]);
}
