//! Creates a persistent session for a client that has never connected. The node connects in its name and disconnects, so
//! the session is like any other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bifrust_inbox::{Cause, Detach, EndReason, InboxError, Open, SessionRef};
use bifrust_model::{
    ClientId, ClientInfo, Event, EventKind, NodeRef, Protocol, SessionKey, Tenant,
};
use bifrust_plugin_api::Resource;
use bifrust_registry::Quota;
use bifrust_session_dict::{Claim, Claimant, ConnectionRef};
use bifrust_usage::{Exceeded, Level, Reservation};
use tokio::sync::oneshot;

use super::stored::call;
use super::totals::when_known;
use crate::operator::BY_OPERATOR;
use crate::services::Services;

/// How often a step is tried, and the pause between two attempts.
const ATTEMPTS: u32 = 20;
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Why a session was not created.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum Uncreated {
    /// The client has a connection, or a session of another user.
    #[error("the client id is in use")]
    InUse,
    /// The tenant has no room for it.
    #[error("{0}")]
    Quota(Exceeded),
    /// It may or may not exist now.
    #[error("the session cannot be stored now; repeat the request")]
    Unavailable,
}

/// A connection that no client has. No shard has its number, so kicks and messages for it get lost: a client that claims
/// its session waits until it is released.
pub fn unserved_connection(node: NodeRef) -> ConnectionRef {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let number = LAST.fetch_add(1, Ordering::Relaxed);
    ConnectionRef {
        node,
        shard: u16::MAX,
        slot: number as u32,
        generation: (number >> 32) as u32,
    }
}

/// Creates a session without a connection; `expiry_seconds` must be above 0. The future must run to its end, or the
/// session stays claimed.
pub async fn create_session(
    services: &Services,
    tenant: &Arc<Tenant>,
    (client, user): (ClientId, Option<Arc<str>>),
    expiry_seconds: u32,
) -> Result<(), Uncreated> {
    let reserved = reserve(services, tenant).await;
    let _reserved = reserved.map_err(|it| Uncreated::Quota(services.usage.exceeded(it)))?;
    let key = SessionKey {
        tenant: tenant.number,
        client: client.clone(),
    };
    let owner = unserved_connection(services.node);
    let (tell, told) = oneshot::channel();
    let done = Box::new(move |claim| {
        let _ = tell.send(claim); // Received below.
    });
    let mut claimant = Claimant::new(owner, services.clock.stamp(), done);
    claimant.only_if_free = true;
    services.dict.claim_for(key.clone(), user.clone(), claimant);
    match told.await {
        Ok(Claim::Granted { .. } | Claim::GrantedWithoutRows) => {}
        Ok(Claim::OtherUser | Claim::Superseded | Claim::Outdated(_)) => {
            return Err(Uncreated::InUse);
        }
        Ok(Claim::Undecided) | Err(_) => return Err(Uncreated::Unavailable),
    }
    let client = ClientInfo::new(tenant.name.clone(), user, client, None, Protocol::V5);
    let open = Open {
        tenant: tenant.clone(),
        client: Arc::new(client),
        owner,
        clean_start: false,
        expiry_seconds,
        window: 1,
        will: None,
        certificates: Vec::new(),
        begins_untold: false,
    };
    let stored = store(services, &open).await;
    services.dict.release(&key, owner);
    stored.map_err(|error| match error {
        InboxError::OtherUser | InboxError::Fenced => Uncreated::InUse,
        InboxError::Refused | InboxError::Unknown => Uncreated::Unavailable,
    })
}

/// Checks the quotas of a CONNECT that creates a session.
async fn reserve(services: &Services, tenant: &Tenant) -> Result<Option<Reservation>, Quota> {
    const SESSIONS: Quota = Quota::TotalPersistentSessions;
    const SPACE: Quota = Quota::TotalPersistentSessionSpaceBytes;
    if !services
        .quotas
        .has(tenant, Resource::TotalPersistentSessions)
    {
        return Err(SESSIONS);
    }
    let Some(limits) = services.usage.limits(tenant.number) else {
        return Ok(None);
    };
    let account = services.usage.account(tenant.number);
    if let Some(limit) = limits.get(SPACE) {
        let check = || account.check_room(Level::QueuedBytes, 1, limit);
        when_known(&account, check).await.map_err(|_| SPACE)?;
    }
    let Some(limit) = limits.get(SESSIONS) else {
        return Ok(None);
    };
    let reserve = || account.reserve(Level::PersistentSessions, 1, limit);
    (when_known(&account, reserve).await.map(Some)).map_err(|_| SESSIONS)
}

async fn store(services: &Services, open: &Open) -> Result<(), InboxError> {
    let inbox = &services.inbox;
    let opened = insist(|| call(|done| inbox.attach(open.clone(), done))).await?;
    let session = SessionRef {
        tenant: open.tenant.clone(),
        client: open.client.client.clone(),
        epoch: opened.epoch,
    };
    let leave = || Detach {
        cause: Cause::Normal,
        expiry_seconds: None,
        sent_before: 0,
        routed: Vec::new(),
        report: EndReason::Created.into(),
    };
    insist(|| call(|done| inbox.detach(&session, leave(), done))).await?;
    if !opened.session_present {
        let kind = EventKind::MqttSessionStart;
        services.events.emit(kind, || {
            Event::new(kind, services.clock.event_stamp())
                .client(&open.client)
                .detail(BY_OPERATOR)
        });
    }
    Ok(())
}

/// Repeats a call that may succeed later. Giving up at once could leave a session that waits for its connection's end.
async fn insist<T, F>(attempt: impl Fn() -> F) -> Result<T, InboxError>
where
    F: Future<Output = Result<T, InboxError>>,
{
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Err(InboxError::Refused | InboxError::Unknown) => tokio::time::sleep(AGAIN_AFTER).await,
            result => return result,
        }
    }
    attempt().await
}
