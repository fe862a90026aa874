use std::collections::BTreeMap;

use bifrust_kv::QueryError;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::{
    Author, Change, ChangeError, Item, Overrides, Quota, Target, TenantState, TenantStatus, User,
};

pub(super) fn open(node: &Node) -> Registry {
    Registry::open(node, Arc::new(DefaultSettings::default())).unwrap()
}

pub(super) fn set(
    registry: &Registry,
    target: Target,
    after: Option<Item>,
) -> Result<(), ChangeError> {
    let change = Change {
        before: registry.get(&target),
        target,
        after,
    };
    wait(|done| registry.change(vec![change], done))
}

pub(super) fn user(password: u8) -> Item {
    Item::User(User {
        password_hash: password.to_string(),
        scram: None,
        publish: None,
        subscribe: None,
        acl: None,
        binds_client_id: false,
        old_password: None,
        roles: None,
    })
}

#[test]
fn a_change_is_in_effect_when_it_is_answered() {
    let node = node();
    let registry = open(&node);
    let tenant = find(&registry, "a").unwrap();
    let versions = || {
        [
            registry.settings_version(),
            registry.limits_version(),
            registry.statuses_version(),
        ]
    };
    let before = versions();
    let mut settings = Overrides::default();
    settings.set("MaxInflight", &7.into()).unwrap();
    let state = TenantState {
        plan: None,
        chosen: Default::default(),
        labels: Default::default(),
        weight: crate::Weight::new(2).unwrap(),
        is_suspended: true,
        is_suspended_by_apply: false,
        settings,
        quotas: [(Quota::TotalConnections, 3)].into_iter().collect(),
    };
    let target = Target::tenant(&tenant.name);
    set(&registry, target, Some(Item::Tenant(state.clone()))).unwrap();
    assert_eq!(versions(), before.map(|version| version + 1));
    assert_eq!(
        registry.tenant_status(tenant.number),
        TenantStatus::Suspended
    );
    assert_eq!(registry.limits(tenant.number), state.quotas);
    registry.refresh_settings();
    assert_eq!(tenant.settings.load().max_inflight, 7);
    node.stop();
}

#[test]
fn tenants_leave_room_for_small_ones_and_for_the_operator() {
    let node = node();
    let config = Config {
        tenant_bytes_max: 128 << 10,
        bytes_max: 128 << 10,
        ..Config::default()
    };
    let registry =
        Registry::open_with(&node, Arc::new(DefaultSettings::default()), &config).unwrap();
    // Adds users until one is refused, and returns their number.
    let fill = |author, tenant: &str| {
        let tenant = find(&registry, tenant).unwrap();
        let add = |n: &u32| {
            let (target, after) = (Target::user(&tenant.name, &n.to_string()), Some(user(1)));
            let change = Change {
                target,
                before: None,
                after,
            };
            wait(|done| registry.change_as(author, vec![change], done)).is_ok()
        };
        (0..).take_while(add).count()
    };
    let large = fill(Author::Tenant, "large");
    let small: usize = (0..100)
        .map(|n| fill(Author::Tenant, &format!("small{n}")))
        .sum();
    let operator = fill(Author::Operator, "operator");
    let sixteenths = |users| (16 * users + 8) / (large + small + operator).max(1);
    assert!(
        (11..=12).contains(&sixteenths(large)),
        "{large} {small} {operator}"
    );
    assert!(
        small > 2 * operator && operator >= 10,
        "{large} {small} {operator}"
    );
    node.stop();
}

#[test]
fn the_name_of_a_deleted_tenant_does_not_stand_for_a_later_one() {
    let node = node();
    let registry = open(&node);
    let deleted = find(&registry, "a").unwrap();
    assert_eq!(registry.owner_of(&deleted.name), Some(deleted.number));
    set(&registry, Target::tenant(&name("a")), None).unwrap();
    let later = find(&registry, "a").unwrap();
    assert_eq!(registry.owner_of(&deleted.name), None);
    assert_eq!(registry.owner_of(&name("a")), Some(later.number));
    node.stop();
}

#[test]
fn a_tenant_records_origins_once_the_setting_is_on() {
    let node = node();
    let registry = open(&node);
    let mut state = TenantState::default();
    state.settings.set("MessageOrigin", &true.into()).unwrap();
    assert!(!registry.records_origin(find(&registry, "a").unwrap().number));
    set(
        &registry,
        Target::tenant(&name("a")),
        Some(Item::Tenant(state)),
    )
    .unwrap();
    assert!(registry.records_origin(find(&registry, "a").unwrap().number));
    node.stop();
}

#[test]
fn a_setting_is_turned_on_by_the_tenant_or_its_plan() {
    let node = node();
    let registry = open(&node);
    let tenant = find(&registry, "a").unwrap().name.clone();
    let mut on = Overrides::default();
    on.set("BindClientIds", &true.into()).unwrap();
    let (mut given, mut chosen) = (TenantState::default(), TenantState::default());
    let (mut plan, mut adjustable) = (crate::Plan::default(), crate::Plan::default());
    (given.settings, chosen.chosen, plan.settings) = (on.clone(), on.clone(), on);
    adjustable.adjustable = [("BindClientIds".into(), crate::Adjustable::Freely)].into();
    for (target, item, is_on) in [
        (Target::tenant(&tenant), Item::Tenant(given), true),
        (Target::tenant(&tenant), Item::Tenant(chosen), false),
        (Target::plan("default"), Item::Plan(adjustable), true),
        (Target::plan("default"), Item::Plan(plan), true),
    ] {
        set(&registry, target, Some(item)).unwrap();
        let settings = registry.settings_by_name(&tenant);
        assert_eq!(settings.bind_client_ids, is_on);
    }
    assert!(registry.settings_by_name(&name("later")).bind_client_ids);
    node.stop();
}

#[test]
fn a_late_report_does_not_bring_a_deleted_tenant_back() {
    let node = node();
    let registry = open(&node);
    let number = find(&registry, "a").unwrap().number;
    let name = name("a");
    let report = || {
        registry.tenants.add(Known {
            name: name.clone(),
            number,
        })
    };
    set(&registry, Target::tenant(&name), None).unwrap();
    assert!(report().is_none());
    assert_eq!(
        wait(|done| registry.finish_deletion(number, done)),
        Ok(true)
    );
    assert!(report().is_none());
    assert!(registry.by_number(number).is_none());
    node.stop();
}

#[test]
fn a_node_follows_the_history_while_it_reads_everything() {
    /// Adds a user each time that the follower takes the tenant.
    struct Importer(Registry, AtomicU32);

    impl bifrust_plugin_api::SettingsSource for Importer {
        fn settings(&self, tenant: &TenantName) -> Arc<Settings> {
            let name = self.1.fetch_add(1, Ordering::Relaxed).to_string();
            set(&self.0, Target::user(tenant, &name), Some(user(1))).unwrap();
            Arc::default()
        }

        fn version(&self) -> u64 {
            0
        }
    }

    let node = node();
    let (registry, tenant) = (open(&node), name("a"));
    let state = Item::Tenant(TenantState::default());
    set(&registry, Target::tenant(&tenant), Some(state)).unwrap();
    // The new users sort before this one, so a later page has none of them.
    set(&registry, Target::user(&tenant, "z"), Some(user(1))).unwrap();
    let importer = Arc::new(Importer(registry.clone(), AtomicU32::new(0)));
    let tenants = Arc::new(Tenants::new(
        importer,
        Default::default(),
        &Config::default(),
    ));
    let items = Arc::new(Items::default());
    let mut follower = Follower::new(registry.range.clone(), tenants, items.clone());
    follower.catch_up().unwrap();
    let number = registry.known(&tenant).unwrap().number;
    let count = registry.count(number, crate::Kind::User);
    assert!(count > 2, "{count}");
    assert_eq!(items.count(number, crate::Kind::User), count);
    node.stop();
}

/// Lets a query of the follower fail whenever `fails` says so.
fn disturb(follower: &mut Follower, fails: impl Fn() -> bool + Send + 'static) {
    let ask = std::mem::replace(&mut follower.ask, Box::new(|_| Err(QueryError::Busy)));
    follower.ask = Box::new(move |query| match fails() {
        true => Err(QueryError::Busy),
        false => ask(query),
    });
}

#[test]
fn a_node_that_reads_everything_goes_on_after_a_refused_query() {
    let node = node();
    let (registry, tenant) = (open(&node), name("a"));
    let number = find(&registry, "a").unwrap().number;
    let large = Item::User(User {
        password_hash: "x".repeat(30_000),
        ..User::default()
    });
    for name in 100..150 {
        let target = Target::user(&tenant, &name.to_string());
        set(&registry, target, Some(large.clone())).unwrap();
    }
    let source = Arc::new(DefaultSettings::default());
    let tenants = Arc::new(Tenants::new(source, Default::default(), &Config::default()));
    let items = Arc::new(Items::default());
    let mut follower = Follower::new(registry.range.clone(), tenants, items.clone());
    let queries = AtomicU32::new(1);
    disturb(&mut follower, move || {
        queries.fetch_add(1, Ordering::Relaxed).is_multiple_of(6)
    });
    follower.catch_up().unwrap_err();
    // The follower has read this user already.
    set(&registry, Target::user(&tenant, "100"), None).unwrap();
    assert!((0..4).any(|_| follower.catch_up().is_ok()));
    assert_eq!(items.count(number, crate::Kind::User), 49);
    node.stop();
}

#[test]
fn users_with_an_ended_password_are_found_without_reading_the_others() {
    let node = node();
    let (registry, tenant) = (open(&node), name("a"));
    find(&registry, "a").unwrap();
    let with_old = |name, until: Option<u64>| {
        let mut user = User::default();
        user.set_password("first", None, 0);
        user.set_password("second", until, 0);
        let target = Target::user(&tenant, name);
        set(&registry, target, Some(Item::User(user))).unwrap();
    };
    let ended = |now| {
        let users = registry.with_ended_password(now, 9).into_iter();
        Vec::from_iter(users.map(|(target, _)| target.name))
    };
    with_old("late", Some(20));
    with_old("early", Some(10));
    with_old("none", None);
    assert_eq!([ended(9), ended(10)], [vec![], vec!["early"]]);
    with_old("early", None);
    assert_eq!(ended(20), ["late"]);
    node.stop();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A second copy catches up now and then, by the history or by reading everything, and some of its queries fail.
    #[test]
    fn a_node_that_was_away_gets_the_same_state(
        steps in prop::collection::vec((0..11u8, "[ab]", "[uv]", 0..3u8), 0..40),
    ) {
        let node = node();
        let registry = open(&node);
        let tenants = Arc::new(Tenants::new(Arc::new(DefaultSettings::default()), Default::default(), &Config::default()));
        let items = Arc::new(Items::default());
        let watched = Arc::new(Mutex::new(BTreeMap::new()));
        let told = watched.clone();
        items.watch(Box::new(move |_, users| told.lock().extend(users.flatten())));
        let answers = Arc::new(AtomicU32::new(0));
        let follower = || {
            let mut follower = Follower::new(registry.range.clone(), tenants.clone(), items.clone());
            let answers = answers.clone();
            disturb(&mut follower, move || answers.fetch_sub(1, Ordering::Relaxed) == 0);
            follower
        };
        let mut away = follower();
        set(&registry, Target::tenant(&name("c")), Some(Item::Tenant(TenantState::default()))).unwrap();
        for (step, tenant, who, password) in steps {
            let who = Target::user(&name(&tenant), &who);
            match step {
                0..=2 => {
                    find(&registry, &tenant).unwrap();
                    set(&registry, who, (password > 0).then(|| user(password))).unwrap();
                }
                3 | 4 => set(&registry, Target::tenant(&name(&tenant)), None).unwrap(),
                5 => for deleted in registry.unfinished_deletions() {
                    wait(|done| registry.finish_deletion(deleted.number, done)).unwrap();
                },
                6 => away = follower(),
                _ => {
                    answers.store(u32::from(step - 6 + password), Ordering::Relaxed);
                    let _ = away.catch_up();
                }
            }
        }
        answers.store(u32::MAX, Ordering::Relaxed);
        away.catch_up().unwrap();
        let numbers = |all: Vec<Arc<Tenant>>| all.iter().map(|it| it.number).collect::<Vec<_>>();
        prop_assert_eq!(numbers(tenants.page(None, 9)), numbers(registry.tenants(None, 9)));
        prop_assert_eq!(numbers(tenants.deleted()), numbers(registry.unfinished_deletions()));
        for (tenant, who) in [("a", "u"), ("a", "v"), ("b", "u"), ("b", "v")] {
            let target = Target::user(&name(tenant), who);
            let told = watched.lock().get(&target).cloned().flatten();
            prop_assert_eq!(told, registry.get(&target));
        }
        node.stop();
    }
}

#[test]
fn the_users_of_a_topic_role_are_counted() {
    let node = node();
    let (registry, tenant) = (open(&node), name("a"));
    let state = Item::Tenant(TenantState::default());
    set(&registry, Target::tenant(&tenant), Some(state)).unwrap();
    let (kind, json) = (crate::Kind::Role, "{}".into());
    let holder = Item::User(User {
        password_hash: String::new(),
        scram: None,
        publish: None,
        subscribe: None,
        acl: None,
        binds_client_id: false,
        old_password: None,
        roles: Some(vec!["r".to_owned()]),
    });
    for (target, item) in [
        (
            Target::new(Some(&tenant), kind, "r"),
            Item::Object(crate::Object { kind, json }),
        ),
        (Target::user(&tenant, "one"), holder.clone()),
        (Target::user(&tenant, "two"), holder),
    ] {
        set(&registry, target, Some(item)).unwrap();
    }
    assert_eq!(registry.users_with_role(&tenant, "r"), 2);
    set(&registry, Target::user(&tenant, "one"), None).unwrap();
    assert_eq!(registry.users_with_role(&tenant, "r"), 1);
    node.stop();
}

#[test]
fn the_quota_of_users_raises_the_room_of_its_tenant_alone_and_the_room_is_exact() {
    let (node, tenants) = (node(), [name("large"), name("other")]);
    let config = crate::Config {
        tenant_bytes_max: 4 << 10,
        bytes_max: 8 << 10,
        ..crate::Config::default()
    };
    let registry =
        Registry::open_with(&node, Arc::new(DefaultSettings::default()), &config).unwrap();
    let raised = TenantState {
        quotas: [(Quota::TotalUsers, 30)].into_iter().collect(),
        ..TenantState::default()
    };
    for (tenant, state) in tenants.iter().zip([raised, TenantState::default()]) {
        set(&registry, Target::tenant(tenant), Some(Item::Tenant(state))).unwrap();
    }
    let fill = |tenant| {
        let fits = |number: &u32| {
            let change = Change {
                target: Target::user(tenant, &number.to_string()),
                before: None,
                after: Some(user(1)),
            };
            let has_room =
                change.growth().unsigned_abs() <= registry.room(Author::Operator, tenant);
            let result = wait(|done| registry.change(vec![change], done));
            assert_eq!(matches!(result, Err(ChangeError::Full { .. })), !has_room);
            result.is_ok()
        };
        (0..).take_while(fits).count()
    };
    assert_eq!(tenants.each_ref().map(fill), [30, 7]);
    let rooms = |registry: &Registry| {
        tenants
            .each_ref()
            .map(|it| registry.room(Author::Operator, it))
    };
    let before = rooms(&registry);
    let removal = Change {
        target: Target::user(&tenants[1], "0"),
        before: Some(user(1)),
        after: None,
    };
    let freed = removal.growth().unsigned_abs();
    wait(|done| registry.change(vec![removal], done)).unwrap();
    assert_eq!(rooms(&registry)[1], before[1] + freed);
    node.stop();
}

#[test]
fn a_second_change_within_the_overlap_keeps_the_password_that_devices_still_have() {
    let mut user = User::default();
    let mut change = |hash, keep_until, now| {
        user.set_password(hash, keep_until, now);
        user.old_password_at(now)
            .map(|it| (it.hash.clone(), it.until))
    };
    assert_eq!(change("first", Some(10), 0), None);
    assert_eq!(change("lost", Some(10), 1), Some(("first".into(), 10)));
    assert_eq!(change("second", Some(20), 2), Some(("first".into(), 20)));
    assert_eq!(change("second", None, 3), Some(("first".into(), 20)));
    assert_eq!(change("third", Some(40), 20), Some(("second".into(), 40)));
    assert_eq!(change("fourth", None, 21), None);
}
