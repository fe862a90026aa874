use bifrust_model::{ClientId, Protocol, Qos, TopicFilter};
use proptest::prelude::*;

use super::pattern::Pattern;
use super::*;
use crate::rights::Rules;

const QOS: Qos = Qos::AtLeastOnce;

fn client(id: &str) -> ClientInfo {
    ClientInfo::new(
        TenantName::new("t").unwrap(),
        Some("bob".into()),
        ClientId::new(id).unwrap(),
        Some("[::ffff:10.0.0.7]:1".parse().unwrap()),
        Protocol::V5,
    )
}

fn publish(topic: &str) -> Action<'_> {
    let (qos, retain) = (QOS, false);
    Action::Publish { topic, qos, retain }
}

fn subscribe(filter: &str) -> Action<'_> {
    Action::Subscribe { filter, qos: QOS }
}

fn role(rules: &[&str], is_default: bool) -> TopicRole {
    let rules: Vec<_> = rules.iter().map(ToString::to_string).collect();
    TopicRole::new(&rules, &["listed/#".to_owned()], &[], is_default).unwrap()
}

fn tenant<const N: usize>(roles: [(&str, TopicRole); N]) -> TenantRoles {
    let mut all = TenantRoles::default();
    for (version, (name, role)) in (1..).zip(roles) {
        all.set(name, Some(Arc::new(role)), version);
    }
    all
}

fn named(names: &[Box<str>]) -> Held<'_> {
    Held {
        names: Some(names),
        ..Held::default()
    }
}

/// The rules of a user that may subscribe to `own`.
fn user(publish: Option<&[&str]>, names: Option<&[&str]>) -> Rules {
    let texts = |all: &[&str]| Vec::from_iter(all.iter().map(ToString::to_string));
    let rules = Rules::new(publish.map(texts).as_deref(), Some(&texts(&["own"])));
    rules.unwrap().with_roles(names.map(texts).as_deref())
}

fn allows(rules: &[&str], client: &ClientInfo, action: Action<'_>) -> bool {
    (role(rules, false).decide("r", client, action)).is_some_and(Decision::is_allowed)
}

#[test]
fn the_first_rule_that_matches_decides_before_the_lists() {
    let rules = [
        "allow all a/open",
        "deny all a/#",
        "deny publish listed/x",
        "allow subscribe +/+",
    ];
    let may = |action| allows(&rules, &client("c"), action);
    assert!(may(publish("a/open")) && may(publish("listed/y")) && may(subscribe("listed/x")));
    assert!(!may(publish("a/other")) && !may(publish("listed/x")) && !may(publish("b/c")));
}

#[test]
fn a_wider_filter_or_a_chosen_name_escapes_no_denial() {
    let rules = [
        "deny subscribe a/secret",
        "deny all b/%c/x",
        "deny subscribe # exact",
        "allow all #",
    ];
    let may = |id, action| allows(&rules, &client(id), action);
    for filter in ["a/+", "a/#", "+/secret", "a/secret/#", "b/+/x", "#"] {
        assert!(!may("c", subscribe(filter)), "{filter}");
    }
    assert!(
        may("c", subscribe("a/+/+"))
            && may("c", subscribe("b/d/#"))
            && may("c", publish("a/secret"))
    );
    assert!(!may("c/d", publish("b/c/d/x")) && may("c/d", publish("e")));
    let system = |first| {
        allows(
            &[first, "allow all $SYS/#", "allow all #"],
            &client("c"),
            subscribe("$SYS/x"),
        )
    };
    assert!(!system("deny all +/x") && system("deny all y"));
}

#[test]
fn all_conditions_of_a_rule_must_hold() {
    for (conditions, holds) in [
        ("user=bob client_id=\"pump 7\"", true),
        ("user=bob client_id=pump", false),
        ("user=bo", false),
        ("user_prefix=bo client_id_prefix=pump", true),
        ("client_id_prefix=7", false),
        ("network=10.0.0.0/8", true),
        ("network=10.0.0.8", false),
        ("qos=0,1 retain=false", true),
        ("qos=2", false),
        ("retain=true", false),
    ] {
        let rule = format!("allow all a {conditions}");
        assert_eq!(
            allows(&[&rule], &client("pump 7"), publish("a")),
            holds,
            "{rule}"
        );
    }
    let mut offline = client("c");
    offline.peer = None;
    assert!(!allows(
        &["allow all a network=0.0.0.0/0"],
        &offline,
        publish("a")
    ));
    assert!(!allows(
        &["deny all a network=192.0.2.1", "allow all a"],
        &offline,
        publish("a")
    ));
}

#[test]
fn mistakes_in_rules_are_named() {
    for (rule, words) in [
        ("a/#", "allow or deny"),
        ("deny read a", "publish, subscribe or all"),
        ("deny all a/#/b", "not a topic filter"),
        ("deny all my home", "needs double quotes"),
        ("deny all \"a", "double quotes around"),
        ("deny all a\"b\"", "double quotes around"),
        ("deny all a user=", "a user name"),
        ("deny all a qos=3", "0, 1 or 2"),
        ("deny all a network=x", "10.0.0.0/8"),
        ("deny subscribe a retain=true", "no retain flag"),
    ] {
        let error = rule.parse::<RoleRule>().unwrap_err();
        assert!(error.contains(words), "{rule}: {error}");
    }
}

#[test]
fn a_denial_or_a_missing_role_outweighs_other_roles_and_own_rules() {
    let all = tenant([
        ("wide", role(&["allow all a/#"], false)),
        ("strict", role(&["deny all +/secret"], false)),
        ("future", TopicRole::unreadable(false)),
    ]);
    for (names, topic, own, is_allowed, reason) in [
        (
            &["wide", "strict"][..],
            "a/b",
            false,
            true,
            "the role wide allows",
        ),
        (
            &["wide", "strict"],
            "a/secret",
            true,
            false,
            "the role strict denies",
        ),
        (&["strict"], "listed/b", false, true, "by its publish list"),
        (&["strict"], "b", true, true, "user or authority allows"),
        (&["strict"], "b", false, false, "no rule allows"),
        (&[], "b", false, false, "is empty"),
        (&["wide", "gone"], "a/b", true, false, "gone does not exist"),
        (&["wide", "future"], "a/b", true, false, "cannot read"),
    ] {
        let rules = user(own.then_some(&["#"][..]), Some(names));
        let decision = rules.decide(&all, &client("c"), publish(topic));
        assert_eq!(decision.is_allowed(), is_allowed, "{decision}");
        assert!(decision.to_string().contains(reason), "{decision}");
    }
}

#[test]
fn own_rules_and_roles_add_to_a_default_role_and_never_lift_its_denials() {
    let all = tenant([
        ("base", role(&["deny all secret", "allow all base"], true)),
        ("more", role(&["allow all secret"], false)),
    ]);
    let may =
        |rules: &Rules, action: Action<'_>| rules.decide(&all, &client("c"), action).is_allowed();
    let secret = Some(&["secret"][..]);
    for (rules, gains) in [
        (user(secret, None), true),
        (user(secret, Some(&["more"])), true),
        (user(secret, Some(&[])), false),
        (user(Some(&[]), None), false),
    ] {
        assert!(!may(&rules, publish("secret")), "{rules:?}");
        assert!(may(&rules, subscribe("own")) && !may(&rules, subscribe("other")));
        assert_eq!(may(&rules, publish("base")), gains, "{rules:?}");
    }
    assert!(may(&user(Some(&[]), None), subscribe("base")));
}

#[test]
fn only_the_clients_of_a_changed_role_are_reviewed() {
    let mut all = tenant([
        ("base", role(&[], true)),
        ("more", role(&[], true)),
        ("own", role(&[], false)),
    ]);
    let names = [Box::from("own")];
    let changed = |all: &TenantRoles, version| {
        [Held::default(), named(&names)].map(|it| all.has_changed(it, version))
    };
    assert_eq!(
        [1, 2, 3].map(|it| changed(&all, it)),
        [[true, true], [false, true], [false, false]]
    );
    all.set("more", Some(Arc::new(role(&[], false))), 4);
    assert_eq!(changed(&all, 3), [true, true]);
    all.set("own", None, 5);
    assert_eq!(changed(&all, 4), [false, true]);
}

#[test]
fn tenants_without_roles_are_forgotten_and_their_clients_are_still_reviewed() {
    let (all, count) = (Roles::default(), 2 * EMPTIED_MAX as u64);
    let name = |number: u64| TenantName::new(&format!("t{number}")).unwrap();
    let base = Arc::new(role(&[], true));
    for number in 1..=count {
        all.change(
            &[(name(number), "base".into(), Some(base.clone()))],
            2 * number,
        );
        all.change(&[(name(number), "base".into(), None)], 2 * number + 1);
    }
    assert_eq!(all.tenants.len(), EMPTIED_MAX);
    let has_changed = |number, version| all.has_changed(&name(number), Held::default(), version);
    assert!(has_changed(1, 2) && has_changed(count, 2 * count));
    assert!(!has_changed(0, 2 * count), "another tenant's clients");
}

proptest! {
    #[test]
    fn filters_overlap_if_a_topic_matches_both(rule in "[ab+](/[ab+]){0,2}(/#)?|#", asked in "[ab+](/[ab+]){0,2}(/#)?|#") {
        let filters = [&rule, &asked].map(|it| TopicFilter::new(it.clone().into()).unwrap());
        let topic = |levels: u32, bits: u32| Vec::from_iter((0..levels).map(|at| ["a", "b"][(bits >> at & 1) as usize])).join("/");
        let mut topics = (1..=3).flat_map(|levels| (0..8).map(move |bits| topic(levels, bits)));
        let expected = topics.any(|topic| filters.iter().all(|it| it.matches(&topic)));
        prop_assert_eq!(Pattern::new(&rule).overlaps(&client("c"), &asked), expected);
    }

    #[test]
    fn any_name_can_be_quoted_and_no_text_causes_a_panic(id in "[a \"\\\\=é\t]{1,6}", text in "deny all [a%c\"\\\\ =é]{0,8}") {
        let mut named = client("c");
named.user = Some(id.as_str().into());
        let rule = format!("allow all a user={}", quote_rule_word(&id));
        prop_assert!(allows(&[&rule], &named, publish("a")));
        if let Ok(rule) = text.parse::<RoleRule>() {
            rule.matches(&named, publish("a"));
        }
    }
}
