//! The parts of a running node that the management API uses.

mod publish;
mod retained;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bifrust_formats::types::{AuthTest, AuthTestReport};
use bifrust_kv::RuleBook;
use bifrust_model::{Tenant, TenantName};
use bifrust_mqtt::{Listener, Mailboxes, Services};
use bifrust_plugin_api::Later;

use crate::access::login::Logins;
use crate::audit::records::AuditRecords;
use crate::erased::Erased;
use crate::error::Error;
use crate::nodes::Nodes;
use crate::outage::{self, answer};
use crate::registry::user_imports::UserImports;

/// Maximum time to wait for the changes of the registry.
const REGISTRY_WITHIN: Duration = Duration::from_secs(15);

/// The services of a running node.
pub struct Broker(Erased<Handles>);

impl From<Handles> for Broker {
    fn from(handles: Handles) -> Self {
        Self(Erased::new(handles))
    }
}

impl Deref for Broker {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.0
    }
}

/// Handles of a node's services.
pub struct Handles {
    /// The services that connections use.
    pub services: Services,
    /// What tenants use on this node.
    pub ledger: bifrust_usage::Ledger,
    /// The objects of tenants on this node.
    pub objects: Arc<bifrust_objects::Objects>,
    /// The users of this node; `None` in development mode, and if an embedding program authenticates the clients.
    pub passwords: Option<Arc<bifrust_providers::PasswordAuth>>,
    /// The way to the connections of this node.
    pub mailboxes: Arc<Mailboxes>,
    /// Requests to the nodes of the cluster.
    pub nodes: Nodes,
    /// The rules for ranges, if the node is in a cluster.
    pub rule_book: Option<Arc<RuleBook>>,
    /// Asks the chain of a listener.
    pub test_auth: Box<TestAuth>,
    /// The listeners for clients, with the ports that they got.
    pub listeners: Vec<Listener>,
    /// The logins to the console.
    pub logins: Logins,
}

/// Asks the chain of a listener about credentials, or says what is wrong with the request. If the caller's key belongs
/// to a tenant, the trial must be for this tenant, and the report has only what the tenant may know.
pub type TestAuth =
    dyn Fn(AuthTest, Option<TenantName>) -> Result<Later<AuthTestReport>, String> + Send + Sync;

impl Broker {
    /// The tenant with this name, also if another node has only just created it. Never creates one.
    pub async fn find_tenant(&self, name: &TenantName) -> Result<Option<Arc<Tenant>>, Error> {
        if let Some(tenant) = self.services.registry.known(name) {
            return Ok(Some(tenant));
        }
        self.read_registry().await?;
        Ok(self.services.registry.known(name))
    }

    /// The number of the tenant's users that only this node's users file has.
    pub fn file_user_count(&self, tenant: &TenantName) -> u64 {
        (self.passwords.as_ref()).map_or(0, |it| it.file_user_count(tenant) as u64)
    }

    /// Waits until this node has every change of the registry that any node has acknowledged.
    pub async fn read_registry(&self) -> Result<(), Error> {
        match answer(outage::REGISTRY, REGISTRY_WITHIN, |done| {
            self.services.registry.catch_up(done)
        })
        .await
        {
            Some(true) => Ok(()),
            _ => Err(Error::unavailable(
                "the registry of tenants cannot be read now; `bifrust status --ranges` shows whether it has a leader",
            )),
        }
    }
}

/// The [`Broker`], set once the node has started. Clones share it.
#[derive(Clone, Default)]
pub struct BrokerSlot {
    broker: Arc<OnceLock<Arc<Broker>>>,
    /// The imports of users that this node runs or has run.
    pub user_imports: UserImports,
    sharing_nodes: Arc<OnceLock<Nodes>>,
    /// Here, because the HTTP port adds to them before the services run.
    pub audit_records: AuditRecords,
}

impl BrokerSlot {
    /// Sets the services. Further calls have no effect.
    pub fn set(&self, broker: Broker) {
        let _ = self.broker.set(Arc::new(broker)); // as said above
    }

    /// The services; `None` while the node starts.
    pub fn get(&self) -> Option<Arc<Broker>> {
        self.broker.get().cloned()
    }

    /// Sets the way to the other nodes of the cluster, which works while the start still waits for a majority. Further
    /// calls have no effect.
    pub fn set_sharing_nodes(&self, nodes: Nodes) {
        let _ = self.sharing_nodes.set(nodes); // as said above
    }

    /// What [`Self::set_sharing_nodes`] has set.
    pub fn sharing_nodes(&self) -> Option<Nodes> {
        self.sharing_nodes.get().cloned()
    }
}
