//! Verifies JSON Web Tokens, on threads of their own, so that signatures never delay a connection shard.

pub(super) mod claims;
pub(super) mod crypto;
pub(super) mod fetch;
pub(super) mod keys;
pub(super) mod source;
mod tenant;
pub(super) mod token;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_plugin_api::{AuthError, ExchangeRequest, Refusal};
use bytes::Bytes;
use serde_json::Value;

pub use self::claims::{ClaimNames, DefaultRules};
use self::claims::{Notices, check_audience, identity, not_before};
pub use self::fetch::KeyUrl;
use self::keys::{Key, Unsigned};
pub use self::source::KeySource;
use self::source::{Owner, Source};
pub use self::tenant::{TenantJwt, TenantKeys};
use self::token::Token;
use super::pool::{Lane, Pool, Size};
use super::{Applicant, Outcome, Surroundings};

/// The niceness of the threads, which gives priority to connections.
const NICENESS: i32 = 5;

/// Configuration of a JWT method.
#[derive(Clone, Debug)]
pub struct JwtConfig {
    /// Where the keys come from.
    pub keys: KeySource,
    /// What a token must say.
    pub rules: TokenRules,
    /// Maximum number of threads.
    pub threads: usize,
    /// Maximum number of waiting tokens.
    pub queue_max: usize,
}

/// What a token must say, and what its claims mean.
#[derive(Clone, Debug)]
pub struct TokenRules {
    /// The required `iss`. Tokens of other issuers go on to the next authenticator.
    pub issuer: Option<String>,
    /// A value that `aud` must contain. Without it, tokens that have an `aud` are refused (RFC 7519, 4.1.3).
    pub audience: Option<String>,
    /// The tolerance for `exp` and `nbf`.
    pub leeway: Duration,
    /// Claims that a token must have, besides the user.
    pub required: Vec<String>,
    /// The claims that describe the client.
    pub claims: ClaimNames,
    /// The rules of tokens that have none.
    pub default_rules: DefaultRules,
}

/// What the keys at hand say about a token.
enum Verified {
    Done(Outcome),
    Unsigned(Unsigned),
}

/// A JWT method.
pub struct JwtAuth {
    pool: Pool<(Bytes, Arc<Vec<Key>>), Verified>,
    source: Source,
}

impl JwtAuth {
    /// The authentication method of MQTT 5 whose data is a token.
    pub const METHOD: &str = "JWT";

    /// Reads a file with keys. A URL is fetched after [`start`](Self::start).
    pub fn open(config: &JwtConfig, around: Surroundings<'_>) -> Result<Self, String> {
        crypto::install();
        let size = Size {
            threads: config.threads,
            batch: 1,
            queue: config.queue_max,
        };
        let owner = Owner {
            what: "a JWT authenticator",
            method: Some(around.name.to_owned()),
            section: format!("auth.jwt.{}", around.name),
            failures: around.meters.counter(around.meter(
                "bifrust_auth_key_failures",
                "Failed reads of the keys of a JWT authenticator.",
            )),
        };
        let source = Source::open(&config.keys, owner)?;
        let config = Arc::new(config.rules.clone());
        let notices = Arc::new(Notices::of_method(around.name));
        let pool = Pool::new(size, around, move || {
            yield_to_connections();
            let (config, notices) = (config.clone(), notices.clone());
            Box::new(move |tokens: &[(Bytes, Arc<Vec<Key>>)]| {
                let outcomes = tokens
                    .iter()
                    .map(|(token, keys)| verify(&config, keys, token, &notices));
                Ok(outcomes.collect())
            })
        });
        Ok(Self { pool, source })
    }

    /// What is unusual in its secret, and which keys of its file are skipped.
    pub fn warnings(&self) -> &[String] {
        self.source.first_warnings()
    }

    /// Starts the thread that keeps the keys up to date.
    pub fn start(&self) -> std::io::Result<()> {
        self.source.start()
    }

    /// Whether a password has the form of a token: three parts, of which the first is a JSON object in Base64.
    pub fn is_token(password: &[u8]) -> bool {
        let mut parts = password.split(|byte| *byte == b'.');
        let header = parts.next().filter(|_| parts.count() == 2);
        let header = header.and_then(token::decode);
        header.is_some_and(|header| matches!(header.trim_ascii(), [b'{', .., b'}']))
    }

    /// The token in a CONNECT or in a step of enhanced authentication, or why there is none.
    pub fn token_of<'a>(
        applicant: &'a Applicant,
        exchange: Option<&'a ExchangeRequest>,
    ) -> Result<&'a [u8], &'static str> {
        let password = applicant.request.credentials.password.as_deref();
        match exchange {
            Some(it) if *it.method == *Self::METHOD => Ok(it.data.as_deref().unwrap_or_default()),
            Some(_) => Err("it does not support the client's authentication method"),
            None => password
                .filter(|it| Self::is_token(it))
                .ok_or("the password is no token"),
        }
    }

    /// Verifies a token. If none of the keys has signed it, fetches them again first.
    pub async fn authenticate(
        &self,
        applicant: &Applicant,
        token: &[u8],
    ) -> Result<Outcome, AuthError> {
        let token = Bytes::copy_from_slice(token);
        let bytes = token.len() + crate::request_bytes(&applicant.request);
        let verify = || {
            let check = (token.clone(), self.source.keys());
            (self.pool).submit(Lane::Connect(applicant.lane.clone()), bytes, check)
        };
        let mut verified = verify().await?;
        if let Verified::Unsigned(Unsigned { has_fitting_key }) = verified
            && self.source.is_fetched()
        {
            match self.source.refresh().await {
                Ok(()) => verified = verify().await?,
                Err(why) if !has_fitting_key => return Err(AuthError::Failed(why)),
                Err(_) => {}
            }
        }
        Ok(match verified {
            Verified::Done(outcome) => outcome,
            Verified::Unsigned(unsigned) => wrong(unsigned.why().to_owned()),
        })
    }
}

/// Linux has a niceness per thread. If this fails, verifying competes with connections.
pub(super) fn yield_to_connections() {
    bifrust_os::set_thread_niceness(NICENESS);
}

fn wrong(why: String) -> Outcome {
    Outcome::Deny(Refusal::BadUserOrPassword, why)
}

/// The chain checks the expiry, so that it can report an expired token for its tenant.
fn verify(config: &TokenRules, keys: &[Key], token: &[u8], notices: &Notices) -> Verified {
    let Some(token) = Token::parse(token) else {
        return Verified::Done(wrong(token::why_unreadable(token).to_owned()));
    };
    // The issuer comes first, because a later method may support an algorithm that this one does not.
    if let Some(issuer) = &config.issuer
        && token.claims.get("iss").and_then(Value::as_str) != Some(issuer)
    {
        let why = format!("the token's issuer (iss) is not {issuer:?}");
        return Verified::Done(Outcome::Pass(why));
    }
    let Some(header) = token.header() else {
        return Verified::Done(wrong(token::UNSUPPORTED.to_owned()));
    };
    if let Err(unsigned) = keys::check_signature(keys, &token, &header) {
        return Verified::Unsigned(unsigned);
    }
    Verified::Done(judge(config, &token, notices).unwrap_or_else(wrong))
}

/// Checks the claims of a token with a right signature.
fn judge(config: &TokenRules, token: &Token<'_>, notices: &Notices) -> Result<Outcome, String> {
    if not_before(&token.claims)? > Some(SystemTime::now() + config.leeway) {
        let why = "the token is not valid yet (nbf); compare the clocks, or set leeway_seconds";
        return Ok(Outcome::Deny(Refusal::NotAuthorized, why.to_owned()));
    }
    check_audience(&token.claims, config.audience.as_deref())?;
    Ok(Outcome::Allow(Arc::new(identity(
        config,
        &token.claims,
        notices,
    )?)))
}

#[cfg(test)]
mod tests;
