//! The access token that `bifrust login` has saved, and its renewal at the issuer.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use bifrust_api::types::OidcCli;
use bifrust_formats::fields::Time;
use bifrust_providers::oidc::{Client, Issuer, RefreshToken, TOKEN_AGE_MAX, Tokens};
use serde::{Deserialize, Serialize};

use crate::escape::printable;

/// Time limit of a request to the issuer.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// Where a token comes from. A refresh token goes only to this issuer, whatever a node names later.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) issuer: String,
    pub(super) cafile: Option<PathBuf>,
    #[serde(flatten)]
    pub(super) cli: OidcCli,
}

impl Origin {
    pub(super) fn client(&self) -> Client {
        Client {
            issuer: Issuer {
                url: self.issuer.clone(),
                ca_file: self.cafile.clone(),
                timeout: ANSWER_WITHIN,
            },
            id: self.cli.client_id.clone(),
            secret: None,
            scope: self.cli.scope.clone(),
            parameters: self.cli.parameters.clone(),
        }
    }
}

/// A token as a context has it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Token {
    pub(super) access_token: String,
    refresh_token: Option<RefreshToken>,
    /// In seconds since 1970: when the token is renewed, and when it stops working.
    renew_at: u64,
    expires_at: u64,
    #[serde(flatten)]
    origin: Origin,
}

impl Token {
    pub(super) fn new(origin: Origin, tokens: Tokens) -> Self {
        let longest = TOKEN_AGE_MAX.as_secs();
        let (Time(now), seconds) = (
            Time::now(),
            tokens.expires_in.unwrap_or(longest).min(longest),
        );
        // Early enough also for issuers that date their tokens some minutes back.
        let renew_after = (seconds * 3 / 4).min(tokens.renew_after().unwrap_or(u64::MAX));
        Self {
            access_token: tokens.access_token,
            refresh_token: tokens.refresh_token,
            renew_at: now + renew_after,
            expires_at: now + seconds,
            origin,
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.renew_at <= Time::now().0
    }

    pub(super) fn has_expired(&self) -> bool {
        self.expires_at <= Time::now().0
    }

    /// Whether both come from the same client of the same issuer.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let (own, other) = (&self.origin, &other.origin);
        (&own.issuer, &own.cli.client_id) == (&other.issuer, &other.cli.client_id)
    }

    pub(super) fn issuer_cafile(&self) -> Option<PathBuf> {
        self.origin.cafile.clone()
    }

    /// Gets the next token from the issuer.
    pub(super) fn renewed(&self) -> anyhow::Result<Self> {
        let old = self
            .refresh_token
            .as_ref()
            .context("the issuer has sent no refresh token")?;
        let client = self.origin.client();
        let mut tokens = client.refresh(&client.issuer.discover()?, old)?;
        tokens.refresh_token.get_or_insert_with(|| old.clone());
        Ok(Self::new(self.origin.clone(), tokens))
    }

    /// Ends the login at the issuer. The access token cannot be taken back.
    pub(super) fn revoke(&self) -> anyhow::Result<()> {
        let Some(token) = &self.refresh_token else {
            return Ok(());
        };
        let client = self.origin.client();
        if !client.revoke(&client.issuer.discover()?, token)? {
            let issuer = printable(&self.origin.issuer);
            eprintln!(
                "warning: {issuer} cannot revoke tokens; end the session in your account there"
            );
        }
        Ok(())
    }

    /// Revokes a token that the caller is about to forget. A failure does not stop the caller.
    pub(super) fn discard(&self) {
        if let Err(error) = self.revoke() {
            let (issuer, why) = (&self.origin.issuer, error.to_string());
            eprintln!(
                "warning: the login at {} could not be ended: {}; end the session in your account there",
                printable(issuer),
                printable(&why)
            );
        }
    }

    /// The same token, which is used until it expires without another attempt to renew it.
    pub(super) fn without_renewal(self) -> Self {
        Self {
            renew_at: self.expires_at,
            ..self
        }
    }
}
