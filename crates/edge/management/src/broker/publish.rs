//! Publishes messages for the API.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bifrust_model::{Tenant, TenantName};
use bifrust_mqtt::{Draft, Publisher, Unpublished};
use bifrust_registry::{RegistryError, TenantStatus};
use tokio::time::Instant;

use super::Broker;
use crate::error::Error;
use crate::outage::{self, answer};

/// Maximum time to wait for the stores and the other nodes. A message to a large fleet may take longer.
const PUBLISH_WITHIN: Duration = Duration::from_secs(20);

impl Broker {
    /// The tenant for a new message, as a client would get it: created unless it must exist or was deleted, and not
    /// suspended.
    pub async fn tenant_for_writing(&self, name: &TenantName) -> Result<Arc<Tenant>, Error> {
        let registry = &self.services.registry;
        let tenant = if registry.must_exist() {
            self.existing_tenant(name).await?
        } else {
            let found = answer(outage::REGISTRY, PUBLISH_WITHIN, |done| {
                registry.tenant(name, done)
            })
            .await;
            found
                .unwrap_or(Err(RegistryError::Unknown))
                .map_err(|error| match error {
                    RegistryError::Full { .. } => Error::conflict(error.to_string()),
                    RegistryError::Deleted => Error::not_found(error.to_string()),
                    error => Error::unavailable(error.to_string()),
                })?
        };
        match registry.tenant_status(tenant.number) {
            TenantStatus::Active => Ok(tenant),
            TenantStatus::Suspended => {
                Err(Error::conflict(format!("the tenant {name} is suspended")))
            }
            TenantStatus::Deleted => Err(Error::conflict(format!(
                "the tenant {name} is being deleted"
            ))),
        }
    }

    /// Like [`Self::find_tenant`], but a missing tenant is an error.
    pub async fn existing_tenant(&self, name: &TenantName) -> Result<Arc<Tenant>, Error> {
        let tenant = self.find_tenant(name).await?;
        tenant.ok_or_else(|| crate::registry::missing(&bifrust_registry::Target::tenant(name)))
    }

    /// Publishes a message; the result says whether a subscription matched.
    pub async fn publish(&self, tenant: Arc<Tenant>, draft: Draft) -> Result<bool, Unpublished> {
        let (number, publisher) = (tenant.number, self.publisher(tenant));
        let mut publish = pin!(publisher.publish(draft));
        loop {
            let began = Instant::now();
            if let Some(result) = outage::wait(outage::DELIVERY, PUBLISH_WITHIN, &mut publish).await
            {
                return result;
            }
            // An earlier end of the wait means an outage.
            if began.elapsed() < PUBLISH_WITHIN || !self.services.inbox.has_broadcast(number) {
                return Err(Unpublished::Unknown);
            }
        }
    }

    /// Stores a retained message without sending it.
    pub async fn retain(&self, tenant: Arc<Tenant>, draft: Draft) -> Result<(), Unpublished> {
        let publisher = self.publisher(tenant);
        let result = outage::wait(outage::DELIVERY, PUBLISH_WITHIN, publisher.retain(draft)).await;
        result.unwrap_or(Err(Unpublished::Unknown))
    }

    fn publisher(&self, tenant: Arc<Tenant>) -> Publisher<'_> {
        Publisher {
            services: &self.services,
            mailboxes: &self.mailboxes,
            tenant,
        }
    }
}
