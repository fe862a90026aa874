//! A login of a program that has no browser: the device flow (RFC 8628).

use std::time::{Duration, Instant};

use serde::Deserialize;

use super::attempt::{challenge_of, random};
use super::{Client, Error, Metadata, Tokens};

/// The default pause between two requests, and what `slow_down` adds to it.
const PAUSE: Duration = Duration::from_secs(5);

/// Maximum time to wait for the person, whatever the issuer allows.
const WAIT_MAX: Duration = Duration::from_secs(1800);

/// Number of failed requests in a row after which the login is given up.
const FAILURES_MAX: u32 = 3;

/// A login that waits until the person confirms it in a browser.
#[derive(Deserialize)]
pub struct DeviceLogin {
    device_code: String,
    /// The code that the person enters or compares.
    pub user_code: String,
    verification_uri: String,
    verification_uri_complete: Option<String>,
    expires_in: u64,
    interval: Option<u64>,
    #[serde(skip)]
    code_verifier: String,
}

impl DeviceLogin {
    /// Asks the issuer for the codes.
    pub fn begin(client: &Client, metadata: &Metadata) -> Result<Self, Error> {
        let Some(url) = &metadata.device_authorization_endpoint else {
            let why = format!(
                "the issuer {} does not offer the device flow; turn it on there",
                client.issuer.url
            );
            return Err(Error::Unavailable(why));
        };
        // Keycloak can require PKCE in this flow too. Other issuers must ignore it (RFC 8628, 3.1).
        let code_verifier = random()?;
        let challenge = challenge_of(&code_verifier);
        let fields = [
            ("scope", client.scope.as_str()),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let login: Self = client.ask(metadata, url, &fields)?;
        Ok(Self {
            code_verifier,
            ..login
        })
    }

    /// The page that the person opens.
    pub fn url(&self) -> &str {
        self.verification_uri_complete
            .as_ref()
            .unwrap_or(&self.verification_uri)
    }

    /// Blocks until the person has answered, or the codes have expired.
    pub fn wait(&self, client: &Client, metadata: &Metadata) -> Result<Tokens, Error> {
        let end = Instant::now() + WAIT_MAX.min(Duration::from_secs(self.expires_in));
        let mut pause = (self.interval).map_or(PAUSE, |it| Duration::from_secs(it.max(1)));
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
            ("device_code", &self.device_code),
            ("code_verifier", &self.code_verifier),
        ];
        let mut failures = 0;
        while pause < end.saturating_duration_since(Instant::now()) {
            std::thread::sleep(pause);
            let failure = match client.ask(metadata, &metadata.token_endpoint, &fields) {
                Ok(tokens) => return Ok(tokens),
                Err(failure) => failure,
            };
            failures = if failure.code.is_empty() {
                failures + 1
            } else {
                0
            };
            match failure.code.as_str() {
                "authorization_pending" => {}
                "slow_down" => pause += PAUSE,
                "" if failures < FAILURES_MAX => pause *= 2,
                "expired_token" => break,
                _ => return Err(failure.into()),
            }
        }
        Err(Error::Refused(
            "the code has expired before the login was confirmed; try again".to_owned(),
        ))
    }
}
