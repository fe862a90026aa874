use super::*;
use crate::{Change, ChangeError, Item, Mark, Target, TenantState};

fn open(node: &Node, bytes_max: u64) -> Registry {
    let config = Config {
        bytes_max,
        ..Config::default()
    };
    let settings = Arc::new(DefaultSettings::default());
    let registry = Registry::open_with(node, settings, &config).unwrap();
    registry.set_cluster_version(bifrust_versions::REMOVALS);
    registry
}

fn delete(registry: &Registry, text: &str, now: u64) -> Result<(), ChangeError> {
    let mut changes = registry.forget_deletions(1);
    changes.extend(registry.set_mark(&Mark::DeletedTenant(name(text)), now));
    changes.push(Change {
        target: Target::tenant(&name(text)),
        before: Some(Item::Tenant(TenantState::default())),
        after: None,
    });
    wait(|done| registry.change(changes, done))
}

#[test]
fn only_a_declared_change_creates_a_deleted_tenant() {
    let node = node();
    let registry = open(&node, 1 << 20);
    find(&registry, "acme").unwrap();
    assert!(!registry.has_had_changes());
    registry.set_cluster_version(bifrust_versions::REMOVALS - 1);
    assert_eq!(delete(&registry, "acme", 1), Err(ChangeError::OlderNode));
    registry.set_cluster_version(bifrust_versions::REMOVALS);
    delete(&registry, "acme", 1).unwrap();
    assert!(registry.has_had_changes());
    assert_eq!(find(&registry, "acme").unwrap_err(), RegistryError::Deleted);

    // As a node that has not seen the mark yet.
    registry.tenants.set_deleted_name(name("acme"), false);
    assert_eq!(find(&registry, "acme").unwrap_err(), RegistryError::Deleted);

    let creation = vec![Change::new_tenant(&name("acme"))];
    wait(|done| registry.change(creation, done)).unwrap();
    find(&registry, "acme").unwrap();
    assert!(!registry.has_mark(&Mark::DeletedTenant(name("acme"))));
    assert_eq!(registry.occupancy().bytes.used, 0);
    node.stop();
}

#[test]
fn a_full_registry_remembers_the_latest_deletions() {
    let node = node();
    let registry = open(&node, 1);
    // The order of the names is not that of the deletions.
    let tenants = Vec::from_iter((10..30).rev().map(|number| format!("t{number}")));
    for (now, tenant) in (1..).zip(&tenants) {
        find(&registry, tenant).unwrap();
        delete(&registry, tenant, now).unwrap();
    }
    let remembered = tenants.iter().filter(|it| registry.was_deleted(&name(it)));
    assert!(remembered.eq(&tenants[4..]));
    node.stop();
}
