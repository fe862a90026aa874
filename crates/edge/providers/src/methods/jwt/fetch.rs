//! Fetches a JWKS, from its URL or from the one that its issuer names (OpenID Connect Discovery 1.0).

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bifrust_egress::{Cause, Endpoint};
use bifrust_http_client::{Client, Config, Location, Response};
use futures_util::FutureExt as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::keys::{self, Found};
use crate::decode_text;
use crate::methods::{INPUT_BYTES_MAX, short};

/// What follows an issuer's URL in that of its metadata.
const METADATA: &str = "/.well-known/openid-configuration";

/// Where a JWKS is.
#[derive(Clone, Debug)]
pub enum KeyUrl {
    /// At this URL.
    Direct(String),
    /// Where the metadata of this issuer say.
    OfIssuer(String),
}

/// A URL with the client that may reach it. A URL that the metadata name inherits the client's address policy.
pub(super) trait Document: Sized {
    async fn get(&self) -> Result<Response, String>;
    fn at(&self, url: &str) -> Result<Self, String>;
}

/// A URL of the operator.
impl Document for (Client, Config) {
    async fn get(&self) -> Result<Response, String> {
        self.0.get().map_err(|error| error.to_string())
    }

    fn at(&self, url: &str) -> Result<Self, String> {
        let mut config = self.1.clone();
        config.url = url.to_owned();
        let client =
            Client::for_any_address(&config).map_err(|error| format!("jwks_uri: {error}"))?;
        Ok((client, config))
    }
}

/// A URL of a tenant.
impl Document for Endpoint {
    async fn get(&self) -> Result<Response, String> {
        let turn = self.turn(Cause::Tenant, 0).await;
        let turn = turn.ok_or("too many requests of the tenant wait")?;
        turn.get().await.map_err(|error| error.to_string())
    }

    fn at(&self, url: &str) -> Result<Self, String> {
        self.sibling(url)
    }
}

/// Finds the JWKS of an issuer.
pub(super) struct Discovery<D> {
    issuer: String,
    /// The time after which the metadata are read again.
    interval: Duration,
    /// The URL of the JWKS, once it is known.
    keys: Option<(String, D)>,
    /// When the issuer last named a URL that works.
    done: Option<Instant>,
}

#[derive(Deserialize)]
struct Metadata<T> {
    issuer: String,
    #[serde(flatten)]
    rest: T,
}

#[derive(Deserialize)]
struct KeysMember {
    jwks_uri: String,
}

/// A blocking function that fetches the operator's keys. Checks the URL and reads `ca_file`; does not connect yet.
pub(super) fn fetcher(
    url: KeyUrl,
    ca_file: Option<PathBuf>,
    timeout: Duration,
    interval: Duration,
) -> Result<impl FnMut() -> Result<Found, String>, String> {
    let (url, mut discovery) = match url {
        KeyUrl::Direct(url) => (url, None),
        KeyUrl::OfIssuer(issuer) => (
            metadata_url(&issuer),
            Some(Discovery::new(issuer, interval)),
        ),
    };
    let config = Config {
        url,
        ca_file,
        headers: Vec::new(),
        timeout,
        idle_connections_max: 0,
        response_bytes_max: INPUT_BYTES_MAX,
    };
    let client = Client::for_any_address(&config).map_err(|error| error.to_string())?;
    let document = (client, config);
    Ok(move || {
        let fetched = fetch(&document, discovery.as_mut(), Ok).now_or_never();
        fetched.expect("a blocking client never awaits")
    })
}

/// Fails unless the issuer publishes a key that can verify tokens. Blocks.
pub(in crate::methods) fn check_keys_of(
    issuer: String,
    ca_file: Option<PathBuf>,
    timeout: Duration,
) -> Result<(), String> {
    let mut fetch = fetcher(KeyUrl::OfIssuer(issuer), ca_file, timeout, Duration::ZERO)?;
    if fetch()?.keys.is_empty() {
        return Err("its list of keys is empty".to_owned());
    }
    Ok(())
}

/// Fetches keys and passes them through `check`. With `discovery`, the document is the issuer's metadata, else the JWKS.
pub(super) async fn fetch<D: Document, T>(
    document: &D,
    discovery: Option<&mut Discovery<D>>,
    check: fn(Found) -> Result<T, String>,
) -> Result<T, String> {
    let parse = |response| check(keys::of_jwks(&text_of(response)?, false)?);
    let Some(discovery) = discovery else {
        let found = document.get().await.and_then(parse);
        return found.map_err(|why| format!("jwks_url: {why}"));
    };
    let failure = discovery.update(document).await.err();
    // While only the metadata are out of reach, the URL that they named last is used.
    let Some((_, jwks)) = &discovery.keys else {
        let why = failure.unwrap_or_default();
        return Err(format!("{METADATA} of the issuer: {why}"));
    };
    if let Some(why) = failure {
        tracing::warn!(
            issuer = discovery.issuer,
            why,
            "could not read {METADATA} of the issuer, so its previous jwks_uri is used"
        );
        discovery.done = Some(Instant::now());
    }
    jwks.get().await.and_then(parse).map_err(|why| {
        discovery.done = None;
        format!("jwks_uri of the issuer: {why}")
    })
}

impl<D: Document> Discovery<D> {
    pub(super) fn new(issuer: String, interval: Duration) -> Self {
        Self {
            issuer,
            interval,
            keys: None,
            done: None,
        }
    }

    async fn update(&mut self, metadata: &D) -> Result<(), String> {
        if self.done.is_some_and(|done| done.elapsed() < self.interval) {
            return Ok(());
        }
        let url = jwks_url(&self.issuer, &text_of(metadata.get().await?)?)?;
        if self.keys.as_ref().is_none_or(|(known, _)| *known != url) {
            self.keys = Some((url.clone(), metadata.at(&url)?));
        }
        self.done = Some(Instant::now());
        Ok(())
    }
}

pub(in crate::methods) fn text_of(response: Response) -> Result<String, String> {
    if response.status != 200 {
        let status = response.status;
        return Err(format!("the response has the status {status}, not 200"));
    }
    decode_text(response.body).map_err(|_| "the response is no text".to_owned())
}

/// The URL of an issuer's metadata.
pub(in crate::methods) fn metadata_url(issuer: &str) -> String {
    format!("{}{METADATA}", issuer.trim_end_matches('/'))
}

/// The URL of the keys in the metadata of the issuer `expected`.
fn jwks_url(expected: &str, metadata: &str) -> Result<String, String> {
    let KeysMember { jwks_uri } = members_of(expected, metadata)?;
    check_tls(expected, "jwks_uri", &jwks_uri)?;
    Ok(jwks_uri)
}

/// Further members of the metadata, if these are of the issuer `expected`.
pub(in crate::methods) fn members_of<T: DeserializeOwned>(
    expected: &str,
    metadata: &str,
) -> Result<T, String> {
    let Metadata { issuer, rest } = bifrust_text::json::parse(metadata.as_bytes())
        .map_err(|error| format!("it is no OpenID metadata: {}", short(&error.to_string())))?;
    if issuer != expected {
        return Err(format!(
            "it is for the issuer {:?}; the key issuer must have exactly that text",
            short(&issuer)
        ));
    }
    Ok(rest)
}

/// An issuer with TLS must not name a URL without it, and an issuer on this machine no such URL on another machine.
pub(in crate::methods) fn check_tls(issuer: &str, member: &str, url: &str) -> Result<(), String> {
    let has_tls = |url| Location::of_http(url).is_ok_and(|it| it.has_tls);
    let is_secure = |url| Location::of_http(url).is_ok_and(|it| it.is_secure());
    if (has_tls(issuer) && !has_tls(url)) || (is_secure(issuer) && !is_secure(url)) {
        return Err(format!("its {member} does not begin with https://"));
    }
    Ok(())
}
