//! Finds out who sends a request by single sign-on: from an access token, or from the issuer's answer to a login.

use std::time::Instant;

use axum::http::{HeaderMap, StatusCode};
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::login::Login;
use bifrust_management::access::oidc::Oidc;
use bifrust_management::broker::Broker;
use bifrust_model::TenantNumber;

use super::Guard;
use crate::cookie;
use crate::listener::Peer;
use crate::problem::Problem;

/// Begins the bearer token of the console after a login at the issuer. The query of the issuer's redirect follows.
pub(super) const ANSWER_PREFIX: &str = "oidc:";

/// Logins per second of one address. Failed API keys do not count here, because behind a proxy all have one address.
pub(super) const ANSWERS_PER_SECOND: u32 = 10;

const TOO_MANY_ANSWERS: Problem = Problem::fixed(
    StatusCode::TOO_MANY_REQUESTS,
    "this address has sent too many logins in the last second; log in again",
);

const NO_ATTEMPT: Problem = Problem::fixed(
    StatusCode::UNAUTHORIZED,
    "this login has taken too long, or has begun in another browser or at another address; log in again",
);

impl Guard {
    pub(super) async fn of_token(
        &self,
        oidc: &Oidc,
        broker: &Broker,
        token: &str,
        is_for_tenants: bool,
    ) -> Result<Caller, Problem> {
        let caller = oidc.caller_of_token(token, is_for_tenants).await?;
        self.tenant_of(broker, &caller).await?;
        Ok(caller)
    }

    pub(super) async fn of_answer(
        &self,
        oidc: &Oidc,
        broker: &Broker,
        (peer, headers): (Peer, &HeaderMap),
        query: &str,
        is_for_tenants: bool,
    ) -> Result<Login, Problem> {
        let value = cookie::attempt(headers, self.api.tls.is_some())
            .filter(|_| cookie::is_from_console(headers));
        let attempt = value.and_then(|value| broker.logins.attempt_of_cookie(value, Time::now().0));
        let attempt = attempt.ok_or(NO_ATTEMPT)?;
        // Anybody can get that cookie and invent a code, so this counts before the issuer is asked.
        if !self.answers.lock().take(peer.ip(), Instant::now()) {
            return Err(TOO_MANY_ANSWERS);
        }
        let (caller, tokens) = oidc.finish(attempt, query, is_for_tenants).await?;
        let (tenant, now) = (self.tenant_of(broker, &caller).await?, Time::now());
        let mut login = caller.into_login(tenant, now);
        login.renew_after = tokens.renew_after();
        match tokens.refresh_token {
            Some(token) => login.refresh_token = Some(token),
            None => login.drop_refresh_token(now.0),
        }
        Ok(login)
    }

    /// The number of the caller's tenant. Unlike a key, a rule of the config can name a tenant that does not exist.
    async fn tenant_of(
        &self,
        broker: &Broker,
        caller: &Caller,
    ) -> Result<Option<TenantNumber>, Problem> {
        let Some(name) = &caller.tenant else {
            return Ok(None);
        };
        if self.number_of(name).is_none() {
            self.catch_up(broker).await;
        }
        self.number_of(name).map(Some).ok_or_else(|| {
            Problem::forbidden(format!(
                "the account {} has rights for the tenant {name}, which does not exist; ask the broker's operator to \
                 create it, or to correct oidc.rules",
                caller.name
            ))
        })
    }
}
