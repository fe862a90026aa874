//! `NewSetting` has the cluster version of this program, and exists only in the tests of this crate.

use bifrust_versions::{CURRENT, PREVIOUS};

use super::*;
use crate::{Adjustable, Change, ChangeError, Item, Overrides, Plan, Target, TenantState};

#[test]
fn a_new_setting_is_refused_during_an_upgrade() {
    let node = node();
    let registry = Registry::open(&node, Arc::new(DefaultSettings::default())).unwrap();
    let tenant = find(&registry, "a").unwrap().name.clone();
    for (setting, needs) in [("MaxUserConnections", PREVIOUS), ("NewSetting", CURRENT)] {
        let mut values = Overrides::default();
        values.set(setting, &9.into()).unwrap();
        let (mut given, mut chosen) = (TenantState::default(), TenantState::default());
        let (mut plan, mut adjustable) = (Plan::default(), Plan::default());
        (given.settings, chosen.chosen, plan.settings) = (values.clone(), values.clone(), values);
        adjustable.adjustable = [(setting.into(), Adjustable::Freely)].into();
        for (target, item) in [
            (Target::tenant(&tenant), Item::Tenant(given)),
            (Target::tenant(&tenant), Item::Tenant(chosen)),
            (Target::plan("default"), Item::Plan(plan)),
            (Target::plan("default"), Item::Plan(adjustable)),
        ] {
            for version in [PREVIOUS, CURRENT] {
                registry.set_cluster_version(version);
                let change = Change {
                    before: registry.get(&target),
                    target: target.clone(),
                    after: Some(item.clone()),
                };
                let result = wait(|done| registry.change(vec![change], done));
                let expected = (version >= needs)
                    .then_some(())
                    .ok_or(ChangeError::OlderNode);
                assert_eq!(result, expected, "version {version}: {item:?}");
            }
        }
    }
    node.stop();
}

#[test]
fn a_new_setting_of_the_config_waits_for_the_end_of_an_upgrade() {
    struct OfConfig;

    impl SettingsSource for OfConfig {
        fn settings(&self, _: &TenantName) -> Arc<Settings> {
            let mut values = Overrides::default();
            values.set("NewSetting", &9.into()).unwrap();
            values.set("BindClientIds", &true.into()).unwrap();
            Arc::new(values.over(&Default::default()))
        }

        fn version(&self) -> u64 {
            0
        }
    }

    let node = node();
    let registry = Registry::open(&node, Arc::new(OfConfig)).unwrap();
    let tenant = find(&registry, "a").unwrap();
    let read = || {
        registry.setting(tenant.number, |it| {
            (it.max_resend_times, it.bind_client_ids)
        })
    };
    // The settings of the previous release apply even before the node knows the cluster version.
    assert_eq!(read(), (3, true));
    assert!(registry.settings_by_name(&name("later")).bind_client_ids);
    registry.set_cluster_version(PREVIOUS);
    assert_eq!(read(), (3, true));
    let before = registry.settings_version();
    registry.set_cluster_version(CURRENT);
    assert_eq!(read(), (9, true));
    assert!(registry.settings_version() > before);
    node.stop();
}
