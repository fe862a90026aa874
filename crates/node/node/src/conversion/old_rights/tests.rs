use bifrust_registry::{Object, Plan, Target, User};

use super::*;

fn acme() -> TenantName {
    TenantName::new("acme").unwrap()
}

fn list(rules: &[&str]) -> Vec<String> {
    rules.iter().map(ToString::to_string).collect()
}

fn user(publish: Option<&[&str]>, subscribe: Option<&[&str]>) -> Item {
    Item::User(User {
        publish: publish.map(list),
        subscribe: subscribe.map(list),
        ..User::default()
    })
}

fn object(kind: Kind, json: &str) -> Item {
    let json = json.into();
    Item::Object(Object { kind, json })
}

fn change(name: &str, before: Option<Item>, after: Option<Item>) -> Change {
    let kind = before.as_ref().or(after.as_ref()).unwrap().kind();
    Change {
        target: Target::new(Some(&acme()), kind, name),
        before,
        after,
    }
}

/// Whether release 0.5.0 allows all topics in a direction, by the rows 4 to 9 of its order of evaluation.
fn was_open(holder: Holder, closers: Closers, direction: Direction) -> bool {
    let (own, other) = match direction {
        Direction::Publish => (holder.has_publish, holder.has_subscribe),
        Direction::Subscribe => (holder.has_subscribe, holder.has_publish),
    };
    let denials = [
        own,
        holder.has_acl_or_roles,
        closers.default_role,
        holder.is_user && closers.deny_without_rules,
        other && closers.deny_unnamed_direction,
    ];
    !denials.contains(&true)
}

#[test]
fn only_open_directions_get_lists_and_each_loss_is_named() {
    for bits in 0..1_u8 << 7 {
        let bit = |number: u8| (bits >> number) & 1 == 1;
        let holder = Holder {
            is_user: bit(0),
            has_publish: bit(1),
            has_subscribe: bit(2),
            has_acl_or_roles: bit(3),
        };
        let closers = Closers {
            default_role: bit(4),
            deny_without_rules: bit(5),
            deny_unnamed_direction: bit(6),
        };
        let open =
            [Direction::Publish, Direction::Subscribe].map(|it| was_open(holder, closers, it));
        let expected = match holder.fate(closers) {
            Fate::AllTopics => [true, true],
            Fate::Loses(Direction::Publish) => [true, false],
            Fate::Loses(Direction::Subscribe) => [false, true],
            Fate::Same | Fate::StaysClosed => [false, false],
        };
        assert_eq!(open, expected, "{holder:?} {closers:?}");
    }
}

#[test]
fn an_authority_keeps_its_fields_and_is_converted_once() {
    let closers = Closers {
        deny_without_rules: true,
        ..Closers::default()
    };
    let old = object(
        Kind::Authority,
        r#"{"certificate":"c","strict_certificates":true}"#,
    );
    assert_eq!(fate_of(&old, closers), Fate::AllTopics);
    let new = with_lists(old, &list(&["a"]));
    let json =
        r#"{"certificate":"c","publish":["a"],"strict_certificates":true,"subscribe":["a"]}"#;
    assert_eq!(new, object(Kind::Authority, json));
    for same in [
        new,
        object(Kind::Authority, "damaged"),
        object(Kind::Method, r#"{"kind":"jwt"}"#),
    ] {
        assert_eq!(fate_of(&same, closers), Fate::Same, "{same:?}");
    }
}

#[test]
fn the_lists_have_a_valid_rule_for_each_further_level() {
    let mut levels = Levels::default();
    let long = format!("${}", "x".repeat(LEVEL_BYTES_MAX));
    for filter in [
        "a/$b",
        "#",
        "$SYS/x",
        "$app/1",
        "$app/+/2",
        "$share/g/$jobs/#",
        "$share/g/plain",
        "$100%u",
        "$share/g/$share/h/x",
        long.as_str(),
    ] {
        if let Ok(filter) = TopicFilter::new(filter.to_owned().into()) {
            levels.add(&filter);
        }
    }
    let further = list(&["$100%%u/#", "$app/#", "$jobs/#"]);
    assert_eq!(levels.lists(), [all_topics(), further].concat());
    for number in 0..2 * LEVELS_MAX {
        levels.add(&TopicFilter::new(format!("$z{number}").into()).unwrap());
    }
    assert!(levels.is_full() && levels.lists().contains(&"$app/#".to_owned()));
}

#[test]
fn a_list_that_this_program_leaves_out_is_stored_empty() {
    let (open, narrow) = (user(None, None), user(Some(&["a"]), Some(&["b"])));
    let closed = user(Some(&[]), Some(&[]));
    let with_role = Item::User(User {
        roles: Some(list(&["r"])),
        ..User::default()
    });
    let with_password = Item::User(User {
        password_hash: "new".to_owned(),
        ..User::default()
    });
    for (before, after, stored) in [
        (None, open.clone(), closed.clone()),
        (Some(narrow.clone()), open.clone(), closed.clone()),
        (Some(with_role.clone()), open.clone(), closed),
        (
            None,
            user(Some(&["a"]), None),
            user(Some(&["a"]), Some(&[])),
        ),
        (None, narrow.clone(), narrow),
        (None, with_role.clone(), with_role),
        (Some(open), with_password.clone(), with_password),
    ] {
        let mut changes = [change("u", before, Some(after))];
        assert_eq!(restrict(&mut changes, |_| Vec::new()), Ok(()));
        assert_eq!(changes[0].after, Some(stored));
    }
}

#[test]
fn a_default_role_closes_its_users_and_so_the_last_one_stays() {
    let default = || Some(object(Kind::Role, r#"{"default":true}"#));
    let new_user = change("u", None, Some(user(None, None)));
    let (added, removed) = (change("b", None, default()), change("a", default(), None));
    let demoted = change("a", default(), Some(object(Kind::Role, "{}")));
    let check = |changes: &[Change], defaults: &[&str]| {
        let mut stored = changes.to_vec();
        restrict(&mut stored, |_| list(defaults)).map(|()| stored == changes)
    };
    assert_eq!(check(std::slice::from_ref(&new_user), &["a"]), Ok(true));
    assert_eq!(check(&[new_user, added.clone()], &[]), Ok(true));
    assert_eq!(check(&[removed.clone(), added], &["a"]), Ok(true));
    assert_eq!(check(std::slice::from_ref(&removed), &["a", "c"]), Ok(true));
    for change in [removed, demoted] {
        assert_eq!(check(&[change], &["a"]), Err(ChangeError::OlderNode));
    }
}

#[test]
fn the_setting_that_older_nodes_need_is_not_taken_away() {
    let mut settings = Overrides::default();
    settings.set("DenyUnnamedDirection", &true.into()).unwrap();
    let of_plan = |state: &TenantState| match state.plan {
        Some(_) => settings.clone(),
        None => state.settings.clone(),
    };
    let tenant = |settings: &Overrides, plan: Option<&str>| {
        Some(Item::Tenant(TenantState {
            settings: settings.clone(),
            plan: plan.map(str::to_owned),
            ..TenantState::default()
        }))
    };
    let none = Overrides::default();
    let plan = Some(Item::Plan(Plan {
        settings: settings.clone(),
        ..Plan::default()
    }));
    for (before, after, opens) in [
        (tenant(&settings, None), tenant(&none, None), true),
        (tenant(&none, Some("strict")), tenant(&none, None), true),
        (
            tenant(&settings, None),
            tenant(&none, Some("strict")),
            false,
        ),
        (tenant(&settings, None), None, false),
        (plan.clone(), Some(Item::Plan(Plan::default())), true),
        (plan, None, true),
    ] {
        let change = change("", before, after);
        assert_eq!(
            opens_unnamed_directions(&change, of_plan),
            opens,
            "{change:?}"
        );
    }
}
