use std::collections::BTreeMap;

use bifrust_model::Settings;
use proptest::prelude::*;

use super::follow::{open, set};
use super::*;
use crate::{Adjustable, Item, Limits, Overrides, Plan, Quota, Target, TenantState};

/// Counts the tenants whose settings are built. The tenant `own` has other settings than the rest.
#[derive(Default)]
struct Counting {
    calls: AtomicU32,
    common: Arc<Settings>,
}

impl SettingsSource for Counting {
    fn settings(&self, tenant: &TenantName) -> Arc<Settings> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        match tenant.as_str() {
            "own" => Arc::new(Settings::default().with(|it| it.max_topic_levels = 9)),
            _ => self.common.clone(),
        }
    }

    fn version(&self) -> u64 {
        0
    }
}

fn inflight(max: Option<u32>) -> Overrides {
    let mut settings = Overrides::default();
    settings.set("MaxInflight", &max.into()).unwrap();
    settings
}

fn plan(connections: u64, max_inflight: u32) -> Option<Item> {
    Some(Item::Plan(Plan {
        quotas: [(Quota::TotalConnections, connections)]
            .into_iter()
            .collect(),
        settings: inflight(Some(max_inflight)),
        ..Plan::default()
    }))
}

fn on_plan(plan: &str) -> Option<Item> {
    Some(Item::Tenant(TenantState {
        plan: Some(plan.to_owned()),
        ..TenantState::default()
    }))
}

fn versions(registry: &Registry) -> [u64; 3] {
    [
        registry.settings_version(),
        registry.limits_version(),
        registry.statuses_version(),
    ]
}

#[test]
fn a_sign_up_starts_no_review_of_connections() {
    let node = node();
    let registry = open(&node);
    set(&registry, Target::plan("pro"), plan(5, 7)).unwrap();
    let [settings, limits, statuses] = versions(&registry);
    set(&registry, Target::tenant(&name("new")), on_plan("pro")).unwrap();
    assert_eq!(versions(&registry), [settings, limits, statuses]);
    set(&registry, Target::tenant(&name("new")), None).unwrap();
    assert_eq!(versions(&registry), [settings, limits, statuses + 1]);

    // A tenant that a client has created may have connections.
    find(&registry, "early").unwrap();
    set(&registry, Target::tenant(&name("early")), on_plan("pro")).unwrap();
    let expected = [settings + 1, limits + 1, statuses + 1];
    assert_eq!(versions(&registry), expected);
    node.stop();
}

#[test]
fn a_plan_visits_only_its_own_tenants_and_only_for_new_settings() {
    let (node, source) = (node(), Arc::new(Counting::default()));
    let registry = Registry::open(&node, source.clone()).unwrap();
    set(&registry, Target::plan("default"), plan(1, 1)).unwrap();
    set(&registry, Target::plan("pro"), plan(5, 7)).unwrap();
    for (tenant, plan) in [("a", "pro"), ("b", "pro"), ("own", "pro"), ("c", "default")] {
        set(&registry, Target::tenant(&name(tenant)), on_plan(plan)).unwrap();
    }
    let [a, b, own] = ["a", "b", "own"].map(|it| find(&registry, it).unwrap());
    let visits = || source.calls.swap(0, Ordering::Relaxed);
    let ([settings, limits, statuses], _) = (versions(&registry), visits());

    set(&registry, Target::plan("pro"), plan(6, 7)).unwrap();
    assert_eq!(visits(), 0);
    assert_eq!(versions(&registry), [settings, limits + 1, statuses]);
    let limit = registry.limits(a.number).get(Quota::TotalConnections);
    assert_eq!(limit, Some(6));

    set(&registry, Target::plan("pro"), plan(6, 8)).unwrap();
    assert_eq!(visits(), 3);
    assert_eq!(versions(&registry), [settings + 1, limits + 1, statuses]);
    assert!(Arc::ptr_eq(&a.settings.load(), &b.settings.load()));
    let seen = [a, own].map(|it| it.settings.load_full());
    let seen = seen.map(|it| (it.max_inflight, it.max_topic_levels));
    assert_eq!(seen, [(8, 256), (8, 9)]);
    node.stop();
}

fn limits() -> impl Strategy<Value = Limits> {
    let quotas = [Quota::TotalConnections, Quota::TotalUsers, Quota::TotalKeys];
    let limit = (prop::sample::select(quotas.to_vec()), 1..4u64);
    let limits = prop::collection::vec(limit, 0..3);
    limits.prop_map(|all| all.into_iter().map(|(it, n)| (it, n << 17)).collect())
}

fn settings() -> impl Strategy<Value = Overrides> {
    prop::option::of(1..4u32).prop_map(inflight)
}

#[derive(Clone, Debug)]
enum Step {
    Plan(String, Option<Plan>),
    Tenant(u64, Option<TenantState>),
}

fn steps() -> impl Strategy<Value = Step> {
    let plan = (settings(), limits(), any::<bool>()).prop_map(|(settings, quotas, is_free)| Plan {
        settings,
        quotas,
        adjustable: Vec::from_iter(is_free.then(|| ("MaxInflight".into(), Adjustable::Freely)))
            .into_iter()
            .collect(),
    });
    let name = || "default|pro|gold";
    let state = (settings(), settings(), limits(), prop::option::of(name())).prop_map(
        |(settings, chosen, quotas, plan)| TenantState {
            settings,
            chosen,
            quotas,
            plan,
            ..TenantState::default()
        },
    );
    prop_oneof![
        (name(), prop::option::of(plan)).prop_map(|(name, plan)| Step::Plan(name, plan)),
        (0..4u64, prop::option::of(state)).prop_map(|(at, state)| Step::Tenant(at + 1, state)),
    ]
}

proptest! {
    #[test]
    fn what_is_shared_and_summed_equals_what_each_tenant_would_get_alone(
        steps in prop::collection::vec(steps(), 0..30),
    ) {
        let (source, config) = (Arc::new(Counting::default()), Config::default());
        let tenants = Tenants::new(source.clone(), Weights::default(), &config);
        let name_of = |number: u64| name(["own", "a", "b", "c"][number as usize - 1]);
        let (mut plans, mut states) = (BTreeMap::new(), BTreeMap::new());
        let mut before = BTreeMap::<u64, (Settings, Limits)>::new();
        for step in steps {
            let read = || [&tenants.versions.settings, &tenants.versions.quotas].map(|it| it.load(Ordering::Relaxed));
            let old_versions = read();
            match step {
                Step::Plan(name, plan) => {
                    tenants.set_plan(&name, plan.as_ref());
                    plans.insert(name, plan);
                }
                Step::Tenant(number, state) => {
                    let known = Known { name: name_of(number), number: TenantNumber(number) };
                    if let Some(state) = state {
                        tenants.set(known, state.clone());
                        states.insert(number, state);
                    } else {
                        tenants.delete(known);
                        tenants.remove(TenantNumber(number));
                        states.remove(&number);
                        before.remove(&number);
                    }
                }
            }
            for (&number, state) in &states {
                let declared = |name: &str| plans.get(name).cloned().flatten();
                let plan = state.plan.as_deref().and_then(declared).or_else(|| declared("default")).unwrap_or_default();
                let settings = plan.settings_of(state).over(&source.settings(&name_of(number)));
                let limits: Limits = plan.quotas.iter().chain(state.quotas.iter()).collect();
                let tenant = tenants.by_number(TenantNumber(number)).unwrap();
                prop_assert_eq!(&*tenants.setting(tenant.number, Arc::clone), &settings);
                prop_assert_eq!(&*tenant.settings.load_full(), &settings);
                prop_assert_eq!(&tenants.limits(tenant.number), &limits);
                if let Some(old) = before.insert(number, (settings.clone(), limits.clone())) {
                    prop_assert!(old.0 == settings || read()[0] > old_versions[0]);
                    prop_assert!(old.1 == limits || read()[1] > old_versions[1]);
                }
            }
            let raised: u64 = states.values().map(|it| config.raised_room(Some(it))).sum();
            prop_assert_eq!(tenants.raised_room(), raised);
            let first = states.iter().find(|it| it.1.plan.as_deref() == Some("pro"));
            prop_assert_eq!(tenants.first_with_plan("pro").map(|it| it.number.0), first.map(|it| *it.0));
        }
    }
}
