//! Fetches a JWKS, from its URL or from the one that its issuer names (OpenID Connect Discovery 1.0).

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bifrust_http_client::{Client, Config, Location, Response};
use serde::Deserialize;

use super::keys::{self, Found};
use crate::decode_text;
use crate::methods::{INPUT_BYTES_MAX, short};

/// What follows an issuer's URL in that of its metadata.
pub(super) const METADATA: &str = "/.well-known/openid-configuration";

/// Where a JWKS is.
#[derive(Clone, Debug)]
pub enum KeyUrl {
    /// At this URL.
    Direct(String),
    /// Where the metadata of this issuer say.
    OfIssuer(String),
}

pub(super) struct Fetcher {
    /// The URL of the JWKS, once it is known, and its client.
    keys: Option<(String, Client)>,
    discovery: Option<Discovery>,
}

struct Discovery {
    issuer: String,
    config: Config,
    client: Client,
    interval: Duration,
    /// When the issuer last named a URL that works.
    done: Option<Instant>,
}

#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    jwks_uri: String,
}

impl Fetcher {
    /// Checks the URL and reads `ca_file`; does not connect yet. An issuer is asked again after `interval`.
    pub(super) fn new(
        url: KeyUrl,
        ca_file: Option<PathBuf>,
        timeout: Duration,
        interval: Duration,
    ) -> Result<Self, String> {
        let config = Config {
            url: match &url {
                KeyUrl::Direct(url) => url.clone(),
                KeyUrl::OfIssuer(issuer) => metadata_url(issuer),
            },
            ca_file,
            headers: Vec::new(),
            timeout,
            idle_connections_max: 0,
            response_bytes_max: INPUT_BYTES_MAX,
        };
        let client = Client::new(&config).map_err(|error| error.to_string())?;
        Ok(match url {
            KeyUrl::Direct(url) => Self {
                keys: Some((url, client)),
                discovery: None,
            },
            KeyUrl::OfIssuer(issuer) => Self {
                keys: None,
                discovery: Some(Discovery {
                    issuer,
                    config,
                    client,
                    interval,
                    done: None,
                }),
            },
        })
    }

    pub(super) fn fetch(&mut self) -> Result<Found, String> {
        let discovered = self.discovery.as_mut().map(|it| it.update(&mut self.keys));
        // While only the metadata are out of reach, the URL that they named last is used.
        let Some((_, client)) = &self.keys else {
            let why = discovered.and_then(Result::err).unwrap_or_default();
            return Err(format!("{METADATA} of the issuer: {why}"));
        };
        if let Some((Err(why), discovery)) = discovered.zip(self.discovery.as_mut()) {
            tracing::warn!(
                issuer = discovery.issuer,
                why,
                "could not read {METADATA} of the issuer, so its previous jwks_uri is used"
            );
            discovery.done = Some(Instant::now());
        }
        let found = get(client).and_then(|text| keys::of_jwks(&text, false));
        found.map_err(|why| match &mut self.discovery {
            Some(discovery) => {
                discovery.done = None;
                format!("jwks_uri of the issuer: {why}")
            }
            None => format!("jwks_url: {why}"),
        })
    }
}

impl Discovery {
    fn update(&mut self, keys: &mut Option<(String, Client)>) -> Result<(), String> {
        if self.done.is_some_and(|done| done.elapsed() < self.interval) {
            return Ok(());
        }
        let url = jwks_url(&self.issuer, &get(&self.client)?)?;
        if keys.as_ref().is_none_or(|(known, _)| *known != url) {
            let client = Client::new(&Config {
                url: url.clone(),
                ..self.config.clone()
            });
            *keys = Some((url, client.map_err(|error| format!("jwks_uri: {error}"))?));
        }
        self.done = Some(Instant::now());
        Ok(())
    }
}

fn get(client: &Client) -> Result<String, String> {
    text_of(client.get().map_err(|error| error.to_string())?)
}

pub(super) fn text_of(response: Response) -> Result<String, String> {
    if response.status != 200 {
        let status = response.status;
        return Err(format!("the response has the status {status}, not 200"));
    }
    decode_text(response.body).map_err(|_| "the response is no text".to_owned())
}

/// The URL of an issuer's metadata.
pub(super) fn metadata_url(issuer: &str) -> String {
    format!("{}{METADATA}", issuer.trim_end_matches('/'))
}

/// The URL of the keys in the metadata of the issuer `expected`.
pub(super) fn jwks_url(expected: &str, metadata: &str) -> Result<String, String> {
    let Metadata {
        issuer,
        jwks_uri: url,
    } = serde_json::from_str(metadata)
        .map_err(|error| format!("it is no OpenID metadata: {}", short(&error.to_string())))?;
    if issuer != expected {
        return Err(format!(
            "it is for the issuer {:?}; the key issuer must have exactly that text",
            short(&issuer)
        ));
    }
    let has_tls = |url| Location::of_http(url).is_ok_and(|it| it.has_tls);
    if has_tls(expected) && !has_tls(&url) {
        return Err("its jwks_uri does not begin with https://".to_owned());
    }
    Ok(url)
}
