//! Verifies JSON Web Tokens, on threads of their own, so that signatures never delay a connection shard.

mod claims;
mod crypto;
mod keys;
mod source;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifrust_plugin_api::{AuthError, Refusal};
use bytes::Bytes;
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use serde_json::Value;

pub use self::claims::ClaimNames;
use self::claims::{Claims, Notices, identity};
use self::keys::Key;
pub use self::source::KeySource;
use self::source::Source;
use super::pool::{Lane, Pool, Size};
use super::{Applicant, Outcome, Surroundings};

/// The niceness of the threads, which gives priority to connections.
const NICENESS: i32 = 5;

/// Configuration of a JWT method.
#[derive(Clone, Debug)]
pub struct JwtConfig {
    /// Where the keys come from.
    pub keys: KeySource,
    /// The required `iss`. Tokens of other issuers go on to the next method.
    pub issuer: Option<String>,
    /// A value that `aud` must contain. Without it, tokens that have an `aud` are refused (RFC 7519, 4.1.3).
    pub audience: Option<String>,
    /// The tolerance for `exp` and `nbf`.
    pub leeway: Duration,
    /// Claims that a token must have, besides the user.
    pub required: Vec<String>,
    /// The claims that describe the client.
    pub claims: ClaimNames,
    /// Maximum number of threads.
    pub threads: usize,
    /// Maximum number of waiting tokens.
    pub queue_max: usize,
}

/// A JWT method.
pub struct JwtAuth {
    /// The answer is `None` if no key fits the token.
    pool: Pool<(Bytes, Arc<Vec<Key>>), Option<Outcome>>,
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
        let source = Source::open(&config.keys, around)?;
        let config = Arc::new(config.clone());
        let notices = Arc::new(Notices::of_method(around.name));
        let pool = Pool::new(size, around, move || {
            // Linux has a niceness per thread. If this fails, verifying competes with connections.
            let _ = rustix::process::setpriority_process(None, NICENESS);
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

    /// Starts the thread that keeps the keys up to date.
    pub fn start(&self) -> std::io::Result<()> {
        self.source.start()
    }

    /// Whether a password has the form of a token: three parts, of which the first is a JSON object in Base64.
    pub fn is_token(password: &[u8]) -> bool {
        let mut parts = password.split(|byte| *byte == b'.');
        let header = parts.next().filter(|_| parts.count() == 2);
        let header = header.and_then(|header| URL_SAFE_NO_PAD.decode(header).ok());
        header.is_some_and(|header| matches!(header.trim_ascii(), [b'{', .., b'}']))
    }

    /// Verifies a token. If its key is unknown, reads the keys again first.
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
        if let Some(outcome) = verify().await? {
            return Ok(outcome);
        }
        self.source.refresh().await.map_err(AuthError::Failed)?;
        let unknown = || wrong("no key has the token's key id (kid) and algorithm".to_owned());
        Ok(verify().await?.unwrap_or_else(unknown))
    }
}

fn wrong(why: String) -> Outcome {
    Outcome::Deny(Refusal::BadUserOrPassword, why)
}

/// `None` if no key fits the token. The chain checks the expiry, so that it can report an expired token for its tenant.
fn verify(config: &JwtConfig, keys: &[Key], token: &[u8], notices: &Notices) -> Option<Outcome> {
    // The issuer comes first, because a later method may support an algorithm that this one does not.
    if let Some(issuer) = &config.issuer
        && let Some(unverified) = unverified_claims(token)
        && unverified.get("iss").and_then(Value::as_str) != Some(issuer)
    {
        let why = format!("the token's issuer (iss) is not {issuer:?}");
        return Some(Outcome::Pass(why));
    }
    let Ok(header) = jsonwebtoken::decode_header(token) else {
        let why = "the token's header is malformed, or its algorithm is not supported";
        return Some(wrong(why.to_owned()));
    };
    let mut validation = Validation::new(header.alg);
    validation.leeway = config.leeway.as_secs();
    validation.validate_exp = false;
    validation.validate_nbf = true;
    validation.required_spec_claims.clear();
    if let Some(audience) = &config.audience {
        validation.set_audience(&[audience]);
        validation.set_required_spec_claims(&["aud"]);
    }
    let mut outcome = None;
    for key in keys.iter().filter(|key| key.fits(&header)) {
        match jsonwebtoken::decode::<Claims>(token, &key.key, &validation) {
            Ok(verified) => {
                let identity = identity(config, &verified.claims, notices);
                return Some(identity.map_or_else(wrong, |it| Outcome::Allow(Arc::new(it))));
            }
            Err(error) if *error.kind() == ErrorKind::InvalidSignature => {
                outcome = Some(wrong("the token's signature is wrong".to_owned()));
            }
            Err(error) => return Some(refusal(config, error.kind())),
        }
    }
    outcome
}

/// The claims of a token, whatever its header and signature are.
fn unverified_claims(token: &[u8]) -> Option<Claims> {
    let encoded = token.split(|byte| *byte == b'.').nth(1)?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
}

fn refusal(config: &JwtConfig, error: &ErrorKind) -> Outcome {
    wrong(match (error, &config.audience) {
        (ErrorKind::ImmatureSignature, _) => {
            let why = "the token is not valid yet (nbf); compare the clocks, or set leeway_seconds";
            return Outcome::Deny(Refusal::NotAuthorized, why.to_owned());
        }
        (ErrorKind::InvalidAudience | ErrorKind::MissingRequiredClaim(_), Some(audience)) => {
            format!("the token's audience (aud) is not {audience:?}")
        }
        (ErrorKind::InvalidAudience, None) => {
            "the token has an audience (aud); set the method's key audience to accept it".to_owned()
        }
        (ErrorKind::InvalidClaimFormat(name), _) => format!("the claim {name:?} has a wrong type"),
        _ => "the token is malformed".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ring::hmac;

    use super::*;
    use crate::methods::Secret;

    const SECRET: &str = "a secret of at least thirty-two bytes";

    fn token(claims: &str) -> Vec<u8> {
        let parts = [r#"{"alg":"HS256"}"#, claims].map(|part| URL_SAFE_NO_PAD.encode(part));
        let (message, key) = (parts.join("."), SECRET.as_bytes());
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message.as_bytes());
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)).into_bytes()
    }

    fn is_allowed(token: &[u8]) -> bool {
        crypto::install();
        let config = JwtConfig {
            keys: KeySource::Secret(Secret::Text(SECRET.to_owned())),
            issuer: None,
            audience: None,
            leeway: Duration::from_secs(3600),
            required: vec!["exp".to_owned()],
            claims: ClaimNames {
                tenant: "tenant".to_owned(),
                user: "sub".to_owned(),
                client_id: "clientid".to_owned(),
                publish: None,
                subscribe: None,
            },
            threads: 1,
            queue_max: 1,
        };
        let keys = keys::of_secret(SECRET).unwrap();
        matches!(
            verify(&config, &keys, token, &Notices::of_method("t")),
            Some(Outcome::Allow(_))
        )
    }

    #[test]
    fn a_password_with_dots_is_not_taken_for_a_token() {
        assert!(JwtAuth::is_token(&token("{}")));
        for password in ["eyes.wide.shut", "..", "e30.e30"] {
            assert!(!JwtAuth::is_token(password.as_bytes()), "{password}");
        }
    }

    #[test]
    fn a_claim_of_the_wrong_type_refuses_the_token() {
        assert!(is_allowed(&token(r#"{"sub":"bob","exp":1e300}"#)));
        for claim in [
            r#""publish":"a/b""#,
            r#""publish":null"#,
            r##""subscribe":["#/a"]"##,
            r#""tenant":"no tenant""#,
            r#""clientid":7"#,
            r#""exp":"never""#,
            r#""sub":"""#,
        ] {
            let claims = format!(r#"{{"sub":"bob","exp":1,{claim}}}"#);
            assert!(!is_allowed(&token(&claims)), "{claim}");
        }
    }

    /// Fails if a dependency turns on serde_json's feature `raw_value`. Strings would then be parsed as JSON, each with a new
    /// limit of depth, and also in the header, before the signature is checked.
    #[test]
    fn no_name_makes_a_string_count_as_json() {
        let object = r#"{"$serde_json::private::RawValue":"[]"}"#;
        let claims = unverified_claims(&token(&format!(r#"{{"a":{object}}}"#)));
        assert_eq!(claims.unwrap()["a"].to_string(), object);
    }

    proptest! {
        #[test]
        fn no_changed_token_is_accepted(at: prop::sample::Index, bytes in prop::collection::vec(any::<u8>(), 0..4)) {
            let right = token(r#"{"sub":"bob","exp":1}"#);
            let (mut changed, at) = (right.clone(), at.index(right.len()));
            changed.splice(at..=at, bytes);
            prop_assert_eq!(is_allowed(&changed), changed == right);
        }

        #[test]
        fn only_a_comment_is_a_key_file_without_keys(text in "(\\{\"keys\":\\[|-----BEGIN PUBLIC KEY-----\n)?\\PC*") {
            let is_comment = text.trim_start().starts_with('#');
            let count = keys::of_file(text.into()).map(|keys| keys.len());
            prop_assert!(count.is_err() || is_comment && count == Ok(0));
        }
    }
}
