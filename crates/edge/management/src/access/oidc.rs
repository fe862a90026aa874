//! Single sign-on by OpenID Connect: turns what the issuer confirms into callers and logins.
//!
//! ```text
//! console:  begin -> the issuer's page -> finish -> Login --(each renewal asks the issuer)--> renew -> Login
//! API:      access token -> caller_of_token -> Caller
//! ```
//!
//! No node stores anything about a person. Nothing else waits for the issuer, so API keys work while it is down.

mod requests;
mod rules;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_formats::fields::Time;
use bifrust_formats::types::{OidcCli, OidcInfo};
use bifrust_model::TenantName;
use bifrust_plugin_api::{Meter, Meters};
use bifrust_providers::oidc::{self, Attempt, Audience, Client, Identity, Tokens, Verifier};

use self::requests::{Lane, Requests};
pub use self::rules::OidcRule;
use self::rules::Reach;
use crate::access::caller::Caller;
use crate::access::login::{ENDED, Login};
use crate::error::{Error, ErrorKind};

/// Begins the name of each caller of single sign-on, so that a person cannot pass for a key or a local administrator.
pub(super) const NAME_PREFIX: &str = "oidc:";

/// Maximum time for which a logout waits for the issuer.
const REVOKE_WITHIN: Duration = Duration::from_secs(2);

/// The section `[oidc]` of the config.
#[derive(Clone, Debug)]
pub struct OidcConfig {
    /// The issuer's name for people.
    pub name: String,
    /// The client of the console.
    pub client: Client,
    /// `None` if the API accepts no access tokens.
    pub audience: Option<Audience>,
    /// `None` if the command line cannot log in.
    pub cli: Option<OidcCli>,
    /// The first rule that matches gives the rights.
    pub rules: Vec<OidcRule>,
}

/// The single sign-on of a node.
pub struct Oidc {
    config: OidcConfig,
    verifier: Verifier,
    requests: Requests,
}

impl Oidc {
    /// Reads the files of the config, and begins to fetch the issuer's keys. Does not wait for the issuer.
    pub fn start(config: OidcConfig, meters: &dyn Meters) -> Result<Self, String> {
        config.client.check()?;
        let failures = meters.counter(Meter::new(
            "bifrust_oidc_failures",
            "Requests to the issuer of single sign-on that got no usable answer.",
        ));
        Ok(Self {
            verifier: Verifier::start(&config.client, failures.clone())?,
            requests: Requests::new(Arc::new(config.client.clone()), failures),
            config,
        })
    }

    /// What anybody may know.
    pub fn info(&self) -> OidcInfo {
        OidcInfo {
            name: self.config.name.clone(),
            issuer: self.issuer().to_owned(),
            cli: self.config.cli.clone(),
        }
    }

    /// Whether anybody can get rights for only one tenant.
    pub fn has_rule_for_tenant(&self) -> bool {
        self.config.rules.iter().any(|rule| rule.tenant.is_some())
    }

    /// Whether this `ISSUER#SUB` is of the configured issuer.
    pub fn is_issuer_of(&self, person: &str) -> bool {
        person
            .split_once('#')
            .is_some_and(|(issuer, _)| issuer == self.issuer())
    }

    /// Begins a login. Returns what the browser must keep, and the page that it must open.
    pub async fn begin(&self, redirect_uri: String) -> Result<(Attempt, String), Error> {
        let (metadata, attempt) = (self.requests.metadata().await?, Attempt::new(redirect_uri)?);
        let url = attempt.url(&self.config.client, &metadata);
        Ok((attempt, url))
    }

    /// Finishes a login with the query that the issuer has sent the browser back with.
    pub async fn finish(
        &self,
        attempt: Attempt,
        query: &str,
        is_for_tenants: bool,
    ) -> Result<(Caller, Tokens), Error> {
        let code = attempt.code_in(query, self.issuer(), &*self.requests.metadata().await?)?;
        let sent = attempt.clone();
        let redeem = move |client: &Client, metadata: &_| client.redeem(metadata, &sent, &code);
        let tokens = self.requests.send(Lane::Strangers, redeem).await?;
        let Some(id_token) = &tokens.id_token else {
            return Err(Error::unavailable(
                "the issuer has sent no ID token; let the client use the scope openid",
            ));
        };
        let identity = self.verifier.id_token(id_token, Some(&attempt)).await?;
        let caller = self
            .caller_of_login(Some(identity), &tokens, Reach::of_port(is_for_tenants))
            .await?;
        if tokens.refresh_token.is_none() {
            self.requests.warn(
                "it has sent no refresh token, so the login ends after an hour; check oidc.scopes",
            );
        }
        Ok((caller, tokens))
    }

    /// Lets the issuer confirm the person of a login again, and gives it the role that the rules give now.
    ///
    /// Only success lengthens the login. It may have a new refresh token also after a failure.
    pub async fn renew(
        &self,
        login: &mut Login,
        tenant: Option<&TenantName>,
        now: u64,
    ) -> Result<(), Error> {
        let token = login.refresh_token.clone().ok_or(ENDED)?;
        let refresh = move |client: &Client, metadata: &_| client.refresh(metadata, &token);
        let mut tokens = self.requests.send(Lane::People, refresh).await?;
        if let Some(new) = tokens.refresh_token.take() {
            login.refresh_token = Some(new);
        }
        login.renew_after = tokens.renew_after();
        let identity = match &tokens.id_token {
            Some(token) => Some(self.verifier.id_token(token, None).await?),
            None => None,
        };
        let caller = self
            .caller_of_login(identity, &tokens, Reach::Same(tenant))
            .await?;
        if caller.person != login.person {
            return Err(Error::fixed(
                ErrorKind::Unauthenticated,
                "the issuer has confirmed another person (sub)",
            ));
        }
        (login.name, login.role) = (caller.name, caller.role);
        *login = login.renewed(now);
        Ok(())
    }

    /// Asks the issuer not to renew this login any more, so that a stolen copy of its cookie ends within an hour.
    pub async fn end(&self, login: Login) {
        if let Some(token) = login.refresh_token {
            let revoke = move |client: &Client, metadata: &_| client.revoke(metadata, &token);
            // A person can log out while the issuer is down.
            let _ =
                tokio::time::timeout(REVOKE_WITHIN, self.requests.send(Lane::People, revoke)).await;
        }
    }

    /// The caller that has this access token. Its tenant may not exist.
    pub async fn caller_of_token(
        &self,
        token: &str,
        is_for_tenants: bool,
    ) -> Result<Caller, Error> {
        let Some(audience) = &self.config.audience else {
            let why = "this node accepts no access tokens; send an API key, or set oidc.audience";
            return Err(Error::fixed(ErrorKind::Unauthenticated, why));
        };
        let (identity, end) = self.verifier.access_token(token, audience).await?;
        let mut caller = self.caller_of(&identity, Reach::of_port(is_for_tenants))?;
        caller.token_end = Some(Time(
            end.duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs(),
        ));
        Ok(caller)
    }

    /// The caller with this ID token. Some issuers name the groups only at their UserInfo endpoint.
    async fn caller_of_login(
        &self,
        identity: Option<Identity>,
        tokens: &Tokens,
        reach: Reach<'_>,
    ) -> Result<Caller, Error> {
        if let Some(Ok(caller)) = identity.as_ref().map(|it| self.caller_of(it, reach)) {
            return Ok(caller);
        }
        let token = tokens.access_token.clone();
        let ask = move |client: &Client, metadata: &_| client.user_info(metadata, &token);
        let identity = match (identity, self.requests.send(Lane::People, ask).await?) {
            (Some(mut identity), Some(more)) => {
                identity.complete(more);
                identity
            }
            (Some(identity), None) | (None, Some(identity)) => identity,
            (None, None) => {
                let why = "the issuer has sent neither an ID token nor UserInfo, so the person's rights are unknown";
                return Err(Error::fixed(ErrorKind::Unauthenticated, why));
            }
        };
        self.caller_of(&identity, reach)
    }

    fn caller_of(&self, identity: &Identity, reach: Reach<'_>) -> Result<Caller, Error> {
        let name = format!("{NAME_PREFIX}{}", identity.name());
        let person = format!("{}#{}", self.issuer(), identity.subject());
        match rules::first_match(&self.config.rules, identity, reach) {
            Ok(rule) => Ok(Caller::of_person(
                person,
                name,
                rule.role,
                rule.tenant.clone(),
            )),
            Err(why) => Err(Error::forbidden(format!(
                "the account {name} ({person}) {why}"
            ))),
        }
    }

    fn issuer(&self) -> &str {
        &self.config.client.issuer.url
    }
}

impl From<oidc::Error> for Error {
    fn from(error: oidc::Error) -> Self {
        match error {
            oidc::Error::Refused(why) => Self::new(ErrorKind::Unauthenticated, why),
            oidc::Error::Unavailable(why) => Self::unavailable(format!(
                "single sign-on does not work now, but API keys do: {why}"
            )),
        }
    }
}
