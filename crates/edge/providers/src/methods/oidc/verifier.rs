//! Verifies ID tokens (OpenID Connect Core, 3.1.3.7) and access tokens (RFC 9068, 4), and keeps the two apart.

#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime};

use bifrust_plugin_api::Counter;
use jsonwebtoken::Algorithm;
use serde_json::Value;

use super::{Attempt, Client, Error, Identity};
use crate::methods::jwt::claims::{Claims, check_audience, claim, not_before, time};
use crate::methods::jwt::source::{Owner, Source};
use crate::methods::jwt::token::{self, Header, Token};
use crate::methods::jwt::{crypto, keys};
use crate::methods::{KeySource, KeyUrl, short};

/// Maximum age of a token. An issuer cannot take one back, so a person who has left keeps access for this long.
pub const TOKEN_AGE_MAX: Duration = Duration::from_secs(3600);

/// The time by which the issuer's clock may be ahead.
const LEEWAY: Duration = Duration::from_secs(60);

/// Time between two requests for the keys while all tokens have known keys. These requests also tell the health
/// within a minute that the issuer is down.
const KEYS_INTERVAL: Duration = Duration::from_secs(30);

/// Claims that ID tokens and logout tokens have, and access tokens do not.
const OF_ID_TOKENS: [&str; 4] = ["nonce", "at_hash", "c_hash", "events"];

/// Claims that access tokens have, and ID tokens do not. The token of a program may have only one of the last three:
/// `appid` or `azpacr` at Entra ID, and `gty` at Auth0.
const OF_ACCESS_TOKENS: [&str; 5] = ["scope", "scp", "appid", "azpacr", "gty"];

/// Zitadel gives both kinds of tokens the same audiences, and the claim `client_id`. Only its access tokens have all of
/// the first claims, and only its ID tokens have any of the second, which describe a login.
const OF_ZITADEL_ACCESS_TOKENS: [&str; 3] = ["client_id", "jti", "nbf"];
const OF_LOGINS: [&str; 4] = ["auth_time", "amr", "acr", "sid"];

/// The audience of the API, and those that the API's tokens must not also have.
#[derive(Clone, Debug)]
pub struct Audience {
    /// The value that the claim `aud` must contain.
    pub own: String,
    /// The audiences of ID tokens: the ids of the clients.
    pub of_clients: Vec<String>,
    /// The audiences of the tokens of MQTT clients.
    pub of_mqtt: Vec<String>,
}

/// Verifies the tokens of one issuer.
pub struct Verifier {
    issuer: String,
    client_id: String,
    keys: Source,
}

impl Verifier {
    /// Starts the thread that fetches the issuer's keys, and counts its failures.
    pub fn start(client: &Client, failures: Counter) -> Result<Self, String> {
        crypto::install();
        let issuer = &client.issuer;
        let source = KeySource::Url {
            url: KeyUrl::OfIssuer(issuer.url.clone()),
            ca_file: issuer.ca_file.clone(),
            timeout: issuer.timeout,
            interval: KEYS_INTERVAL,
        };
        let owner = Owner {
            what: "oidc.issuer",
            method: None,
            section: "oidc.issuer".to_owned(),
            failures,
        };
        let keys = Source::open(&source, owner)?;
        keys.start().map_err(|error| error.to_string())?;
        Ok(Self {
            issuer: issuer.url.clone(),
            client_id: client.id.clone(),
            keys,
        })
    }

    /// Verifies the ID token of a login. `attempt` is `None` for a renewal, which has no nonce to check.
    pub async fn id_token(
        &self,
        token: &str,
        attempt: Option<&Attempt>,
    ) -> Result<Identity, Error> {
        let nonce = attempt.map(|it| it.nonce.as_str());
        let check = |claims: &Claims, _: &Header| check_id_token(claims, &self.client_id, nonce);
        Ok(self.verify(token, check).await?.0)
    }

    /// Verifies an access token. Also returns the time from which it no longer works.
    pub async fn access_token(
        &self,
        token: &str,
        audience: &Audience,
    ) -> Result<(Identity, SystemTime), Error> {
        self.verify(token, |claims, header| {
            check_access_token(claims, header, audience)
        })
        .await
    }

    async fn verify(
        &self,
        token: &str,
        check_kind: impl Fn(&Claims, &Header) -> Result<(), String>,
    ) -> Result<(Identity, SystemTime), Error> {
        let refused = |why: &str| Error::Refused(why.to_owned());
        let text = token.as_bytes();
        let token = Token::parse(text).ok_or_else(|| refused(token::why_unreadable(text)))?;
        let header = token.header().ok_or_else(|| refused(token::UNSUPPORTED))?;
        if matches!(
            header.algorithm,
            Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512
        ) {
            return Err(refused(
                "no key has the token's algorithm, because it was signed with a secret; give the issuer a signing key",
            ));
        }
        // Before the signature, so that a token for somebody else causes no request for keys.
        let end = check_issuer(&token.claims, &self.issuer)
            .and_then(|()| check_kind(&token.claims, &header))
            .and_then(|()| end_of(&token.claims, SystemTime::now()))
            .map_err(Error::Refused)?;
        let check_signature = || keys::check_signature(&self.keys.keys(), &token, &header);
        if let Err(unsigned) = check_signature() {
            if let Err(why) = self.keys.refresh().await
                && !unsigned.has_fitting_key
            {
                return Err(Error::Unavailable(format!(
                    "the issuer's keys cannot be read: {why}"
                )));
            }
            check_signature().map_err(|unsigned| refused(unsigned.why()))?;
        }
        Ok((Identity::new(token.claims).map_err(Error::Refused)?, end))
    }
}

fn check_issuer(claims: &Claims, issuer: &str) -> Result<(), String> {
    let named = claims
        .get("iss")
        .and_then(Value::as_str)
        .unwrap_or_default();
    // Google documents both spellings.
    if named == issuer || (named, issuer) == ("accounts.google.com", "https://accounts.google.com")
    {
        return Ok(());
    }
    let advice = if named.starts_with("https://sts.windows.net/") {
        "; Entra ID has issued a token of version 1, so set requestedAccessTokenVersion to 2 in the manifest of the API"
    } else {
        ""
    };
    Err(format!(
        "the token's issuer (iss) is {:?}, not {issuer:?}{advice}",
        short(named)
    ))
}

/// The time from which a token no longer works, if it works now.
fn end_of(claims: &Claims, now: SystemTime) -> Result<SystemTime, String> {
    let required = |name| {
        claim(claims, name, time)?.ok_or_else(|| format!("the token lacks the claim {name:?}"))
    };
    let (issued, expires) = (required("iat")?, required("exp")?);
    if not_before(claims)?.max(Some(issued)) > Some(now + LEEWAY) {
        return Err(
            "the token is not valid yet (iat, nbf); compare the clocks of the node and the issuer"
                .to_owned(),
        );
    }
    if expires <= now {
        return Err("the token has expired (exp); get a new one".to_owned());
    }
    if issued + TOKEN_AGE_MAX <= now {
        return Err("the token was issued over an hour ago (iat); get a new one".to_owned());
    }
    Ok(expires.min(issued + TOKEN_AGE_MAX))
}

fn check_id_token(claims: &Claims, client_id: &str, nonce: Option<&str>) -> Result<(), String> {
    check_audience(claims, Some(client_id))?;
    if claims.get("azp").is_some_and(|party| party != client_id) {
        return Err(format!(
            "the token was issued to another client (azp) than {client_id:?}"
        ));
    }
    if nonce.is_some_and(|nonce| claims.get("nonce").is_none_or(|it| it != nonce)) {
        return Err("the token belongs to another login (nonce); log in again".to_owned());
    }
    Ok(())
}

fn check_access_token(claims: &Claims, header: &Header, audience: &Audience) -> Result<(), String> {
    let is_for = |other: &String| check_audience(claims, Some(other)).is_ok();
    let has_any = |names: &[&str]| names.iter().any(|name| claims.contains_key(*name));
    let media_type = header
        .media_type
        .as_deref()
        .unwrap_or_default()
        .to_ascii_lowercase();
    // RFC 9068 names the kind in the header, Keycloak in a claim, and others not at all. Then a token needs a sign of an
    // access token, because some issuers put any audience into an ID token if they are asked to.
    let is_access_token = media_type.trim_start_matches("application/") == "at+jwt"
        || match claims.get("typ") {
            Some(kind) => kind == "Bearer",
            None => {
                let mut of_zitadel = OF_ZITADEL_ACCESS_TOKENS.into_iter();
                let is_of_zitadel =
                    of_zitadel.all(|name| claims.contains_key(name)) && !has_any(&OF_LOGINS);
                // An ID token may have `client_id` too, and a token exchange can take the clients out of its audience.
                let is_of_client =
                    has_any(&["client_id"]) && (has_any(&["jti"]) || !has_any(&OF_LOGINS));
                (has_any(&OF_ACCESS_TOKENS) || is_of_client)
                    && !has_any(&OF_ID_TOKENS)
                    // Cognito names the kind here.
                    && claims.get("token_use").is_none_or(|kind| kind != "id")
                    && (is_of_zitadel || !audience.of_clients.iter().any(is_for))
            }
        };
    if !is_access_token {
        return Err(format!(
            "this is an ID token, or another token that is no access token; send an access token for the audience {:?}",
            audience.own
        ));
    }
    check_audience(claims, Some(&audience.own))?;
    if let Some(other) = audience.of_mqtt.iter().find(|it| is_for(it)) {
        return Err(format!(
            "the token also has the audience {other:?} of MQTT clients, so it cannot open the API; get one without it"
        ));
    }
    if claims.contains_key("cnf") {
        return Err("the token is bound to a key of its owner (cnf), which the API cannot check; get a plain bearer token".to_owned());
    }
    Ok(())
}
