//! A registry in memory, for tests.

use std::sync::Arc;

use bifrust_kv::{Clock, Node};
use bifrust_model::TenantName;
use bifrust_plugin_api::DefaultSettings;
use bifrust_registry::{Change, Item, Registry, Target, TenantState};
use bifrust_storage::Store;

/// A registry with one tenant.
pub(crate) struct Fixture {
    node: Node,
    pub(crate) registry: Registry,
}

impl Fixture {
    pub(crate) fn tenant() -> TenantName {
        TenantName::new("acme").unwrap()
    }

    pub(crate) async fn new() -> Self {
        let keyspaces = [bifrust_kv::keyspaces(), bifrust_registry::keyspaces()].concat();
        let store = Store::memory(&keyspaces);
        let node = Node::open(store, bifrust_kv::Config::default(), Clock::new()).unwrap();
        let registry = Registry::open(&node, Arc::new(DefaultSettings::default())).unwrap();
        let fixture = Self { node, registry };
        let tenant = Some(Item::Tenant(TenantState::default()));
        fixture.set(&Target::tenant(&Self::tenant()), tenant).await;
        fixture
    }

    pub(crate) async fn set(&self, target: &Target, item: Option<Item>) {
        let plan = || {
            Ok(vec![Change {
                target: target.clone(),
                before: self.registry.get(target),
                after: item.clone(),
            }])
        };
        super::update::<super::Error>(&self.registry, plan)
            .await
            .unwrap();
    }

    pub(crate) fn stop(self) {
        self.node.stop();
    }
}
