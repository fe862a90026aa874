use super::follow::user;
use super::*;
use crate::{Change, ChangeError, Forecast, Item, Kind, Object, Plan, Quota, Target, TenantState};

/// Changes of a few tenants, plans, users and hosts, each of which follows from those before it.
fn random_changes(registry: &Registry, below: &mut impl FnMut(u64) -> u64) -> Vec<Change> {
    let mut changes: Vec<Change> = Vec::new();
    for _ in 0..3 {
        let now = |target: &Target| match changes.iter().rfind(|it| it.target == *target) {
            Some(change) => change.after.clone(),
            None => registry.get(target),
        };
        let (tenant, own) = (name(&format!("t{}", below(4))), below(9).to_string());
        let mut quotas = crate::Limits::default();
        quotas.set(Quota::TotalUsers, (below(3) == 0).then(|| below(4)));
        let choice = now(&Target::tenant(&tenant)).map_or(0, |_| below(8));
        let (target, item) = match choice {
            0 => {
                let state = TenantState {
                    quotas,
                    plan: (below(2) == 0).then(|| "pro".to_owned()),
                    ..TenantState::default()
                };
                (Target::tenant(&tenant), Item::Tenant(state))
            }
            1 => {
                let plan = Plan {
                    quotas,
                    ..Plan::default()
                };
                let target = Target::plan(if below(2) == 0 { "pro" } else { "default" });
                (target, Item::Plan(plan))
            }
            2 => {
                let (kind, json) = (Kind::Host, "{}".into());
                let target = Target::new(Some(&tenant), kind, &own);
                (target, Item::Object(Object { kind, json }))
            }
            _ => (Target::user(&tenant, &own), user(1)),
        };
        let before = now(&target);
        let after = (choice == 0 || before.is_none() || below(2) == 0).then_some(item);
        changes.extend((before != after).then_some(Change {
            target,
            before,
            after,
        }));
    }
    changes
}

#[test]
fn a_forecast_refuses_exactly_what_the_range_refuses() {
    let mut seen = [false; 5];
    for seed in 0..4_u64 {
        let config = Config {
            tenants_max: NonZeroU64::new(3).unwrap(),
            tenant_bytes_max: 4 << 10,
            bytes_max: 8 << 10,
            must_exist: false,
        };
        let (node, settings) = (node(), Arc::new(DefaultSettings::default()));
        let registry = Registry::open_with(&node, settings, &config).unwrap();
        let mut state = seed;
        let mut below = |end: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % end
        };
        for _ in 0..200 {
            let changes = random_changes(&registry, &mut below);
            let expected = Forecast::of(&registry).add(&changes);
            let result = wait(|done| registry.change(changes.clone(), done));
            assert_eq!(expected, result, "seed {seed}: {changes:?}");
            seen[match result {
                Err(ChangeError::TooManyTenants { .. }) => 1,
                Err(ChangeError::Quota(..)) => 2,
                Err(ChangeError::Taken(_)) => 3,
                Err(ChangeError::Full { .. }) => 4,
                _ => 0,
            }] = true;
        }
        node.stop();
    }
    assert_eq!(seen, [true; 5]);
}
