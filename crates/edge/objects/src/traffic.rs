//! Meters the requests that a node sends to the URLs of tenants, and charges those of webhooks to their quota.

use std::sync::{Arc, OnceLock, Weak};

use bifrust_egress::SentBytes;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::{Kind, Metered, Quota, Registry, Target};
use bifrust_usage::Usage;

const WEBHOOKS: Quota = Quota::TotalWebhookBytesPerSecond;

/// The way from objects to the accounts of their tenants. Clones share it.
#[derive(Clone, Default)]
pub struct Traffic(Arc<OnceLock<Weak<Accounts>>>);

/// Keeps the counting going. Objects must not own the registry, because the registry owns them.
pub struct Accounts {
    registry: Registry,
    usage: Usage,
}

impl Traffic {
    /// Counts until the result is dropped. Objects are opened before the accounts exist, but send nothing until then.
    pub fn start(&self, registry: Registry, usage: Usage) -> Arc<Accounts> {
        let accounts = Arc::new(Accounts { registry, usage });
        self.0.get_or_init(|| Arc::downgrade(&accounts));
        accounts
    }

    /// Fails while the webhooks of the tenant are above their quota.
    pub fn check_webhooks(&self, tenant: &TenantName) -> Result<(), String> {
        let Some((usage, tenant)) = self.usage_of(tenant) else {
            return Ok(());
        };
        match webhook_limit(&usage, tenant) {
            Some(limit) if !usage.account(tenant).spend(WEBHOOKS, 0, limit).is_zero() => Err(
                format!("{} of {limit}, so events wait", usage.exceeded(WEBHOOKS)),
            ),
            _ => Ok(()),
        }
    }

    /// Counts the requests of one object.
    pub(crate) fn counter(&self, target: &Target) -> SentBytes {
        let (traffic, name, kind) = (self.clone(), target.tenant.clone(), target.kind);
        Arc::new(move |bytes| {
            let Some((usage, tenant)) = name.as_ref().and_then(|it| traffic.usage_of(it)) else {
                return;
            };
            let (account, mut metered) = (usage.account(tenant), Metered::default());
            if kind == Kind::Sink {
                metered.webhook_bytes_out = bytes;
                if let Some(limit) = webhook_limit(&usage, tenant) {
                    account.spend(WEBHOOKS, bytes, limit);
                }
            } else {
                metered.auth_bytes_out = bytes;
            }
            account.meter(&metered);
        })
    }

    fn usage_of(&self, tenant: &TenantName) -> Option<(Usage, TenantNumber)> {
        let accounts = self.0.get()?.upgrade()?;
        Some((
            accounts.usage.clone(),
            accounts.registry.known(tenant)?.number,
        ))
    }
}

/// A plan that limits what subscribers get also limits webhooks. They count apart, so that subscribers which use all of
/// their rate do not stop the events that report it.
fn webhook_limit(usage: &Usage, tenant: TenantNumber) -> Option<u64> {
    let limits = usage.limits(tenant)?;
    (limits.get(WEBHOOKS)).or_else(|| limits.get(Quota::TotalTransientFanOutBytesPerSeconds))
}
