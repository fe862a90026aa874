//! Creates a persistent session, and sets its limits and its expiry.

use std::sync::Arc;

use bifrust_inbox::{EndReason, InboxError, SessionLimits};
use bifrust_mqtt::Uncreated;

use super::ask::{INBOX_WITHIN, call, read};
use super::find::Target;
use crate::error::Error;
use crate::when_full::WhenFull;

impl Target<'_> {
    /// Creates the session unless the user has it already. Returns whether it is new.
    pub async fn create(&self, user: Option<Arc<str>>, expiry_seconds: u32) -> Result<bool, Error> {
        let client = &self.key.client;
        let in_use = || {
            Error::conflict(format!(
                "the client id {client:?} has a session of another user, or a connection without a persistent session; \
                 end that session, or choose another id"
            ))
        };
        if let Some(stored) = self.stored().await? {
            return if stored.user == user {
                Ok(false)
            } else {
                Err(in_use())
            };
        }
        let (services, tenant, whose) = (
            self.broker.services.clone(),
            self.tenant.clone(),
            (client.clone(), user),
        );
        // In a task of its own, which goes on if the caller hangs up.
        let created = tokio::spawn(async move {
            bifrust_mqtt::create_session(&services, &tenant, whose, expiry_seconds).await
        });
        match created.await.unwrap_or(Err(Uncreated::Unavailable)) {
            Ok(()) => Ok(true),
            Err(Uncreated::InUse) => Err(in_use()),
            Err(error @ Uncreated::Quota(_)) => Err(Error::conflict(error.to_string())),
            Err(error @ Uncreated::Unavailable) => Err(Error::unavailable(error.to_string())),
        }
    }

    /// Raises the expiry of the client's persistent session, if the client is away and its session would end earlier.
    pub async fn extend(&self, expiry_seconds: u32) -> Result<(), Error> {
        let services = &self.broker.services;
        let stored = self.stored().await?;
        let Some(stored) = stored.filter(|it| it.expiry_seconds < expiry_seconds) else {
            return Ok(());
        };
        let extended = call(INBOX_WITHIN, |done| {
            (services.inbox).extend(&self.key, stored.incarnation, expiry_seconds, done)
        });
        extended.await.map_err(change_error)
    }

    /// What the client's persistent session does when it is full.
    pub async fn when_full(&self) -> Result<WhenFull, Error> {
        let inbox = &self.broker.services.inbox;
        let limits = read(|done| inbox.limits(&self.key, done)).await?;
        Ok(WhenFull {
            refuses_publishers: limits.refuses_publishers,
            drops_oldest: limits.drops_oldest,
        })
    }

    /// Whether nothing has happened to the session since [`Self::create`], as after a request that has failed halfway.
    pub async fn is_blank(&self) -> Result<bool, Error> {
        let inbox = &self.broker.services.inbox;
        let stored = self.stored().await?.filter(|it| {
            it.owner.is_none()
                && it
                    .last_end
                    .is_some_and(|end| end.reason == EndReason::Created)
        });
        let Some(stored) = stored else {
            return Ok(false);
        };
        let (all, _) = read(|done| inbox.stored_subscriptions(&stored, None, 1, done)).await?;
        let limits = read(|done| inbox.limits(&self.key, done)).await?;
        Ok(all.is_empty() && limits == SessionLimits::default())
    }

    /// Replaces the limits of the client's persistent session.
    pub async fn set_limits(&self, limits: SessionLimits) -> Result<(), Error> {
        let Some(stored) = self.session_of(&self.find().await?).await? else {
            return Err(Error::conflict(
                "only a persistent session can have limits, and this client has none",
            ));
        };
        let inbox = &self.broker.services.inbox;
        let set = call(INBOX_WITHIN, |done| {
            inbox.set_limits(&self.key, stored.incarnation, limits, done)
        });
        set.await.map_err(change_error)
    }
}

fn change_error(error: InboxError) -> Error {
    match error {
        InboxError::Fenced => Error::not_found("the session has just ended"),
        error => Error::unavailable(format!("{error}; repeat the request")),
    }
}
