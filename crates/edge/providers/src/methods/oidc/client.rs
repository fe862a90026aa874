//! The requests of a client to its issuer. They block, and are never repeated: codes and refresh tokens may work only once.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bifrust_http_client::Response;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Attempt, Error, Identity, Issuer, Metadata};
use crate::methods::{Secret, short};

/// The errors of OAuth that say nothing about the person.
const FAULTS_OF_SETUP: [&str; 5] = [
    "invalid_client",
    "unauthorized_client",
    "unsupported_grant_type",
    "server_error",
    "temporarily_unavailable",
];

/// The fields of requests that an issuer may quote in an error, and that must reach no log.
const SECRET_FIELDS: [&str; 6] = [
    "code",
    "code_verifier",
    "client_secret",
    "device_code",
    "refresh_token",
    "token",
];

/// An application that is registered at an issuer.
#[derive(Clone, Debug)]
pub struct Client {
    /// Where it is registered.
    pub issuer: Issuer,
    /// Its `client_id`.
    pub id: String,
    /// `None` for a public client.
    pub secret: Option<Secret>,
    /// The scopes that a login asks for, with spaces between them.
    pub scope: String,
    /// Further parameters of a login, in the form of a query.
    pub parameters: String,
}

/// Gets new tokens without the person. It is never displayed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshToken(String);

impl fmt::Debug for RefreshToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RefreshToken")
    }
}

/// What the issuer hands out. Nothing in it is verified yet.
#[derive(Deserialize)]
pub struct Tokens {
    /// For an API.
    pub access_token: String,
    /// Says who has logged in. An answer to a refresh token may have none.
    pub id_token: Option<String>,
    /// Replaces the previous one, if there is any.
    pub refresh_token: Option<RefreshToken>,
    /// Seconds for which the access token works.
    pub expires_in: Option<u64>,
    /// Seconds for which the refresh token works, under the names of Keycloak and of others. No standard defines their form.
    #[serde(default)]
    refresh_expires_in: Value,
    #[serde(default)]
    refresh_token_expires_in: Value,
}

impl Tokens {
    /// Seconds after which the refresh token should be used, early enough for a second attempt. `None` if it has no known end.
    pub fn renew_after(&self) -> Option<u64> {
        let named = [&self.refresh_expires_in, &self.refresh_token_expires_in];
        let seconds = |it: &Value| it.as_u64().or_else(|| it.as_str()?.parse().ok());
        // Keycloak sends 0 for an offline session without an end.
        let end = named.into_iter().filter_map(seconds).find(|it| *it > 0);
        end.map(|it| it / 3)
    }
}

/// A request that has failed.
pub(super) struct Failure {
    /// The error code of OAuth; empty if the issuer has sent none.
    pub(super) code: String,
    why: String,
}

impl From<Failure> for Error {
    fn from(Failure { code, why }: Failure) -> Self {
        if code.is_empty() || FAULTS_OF_SETUP.contains(&code.as_str()) {
            Self::Unavailable(why)
        } else {
            Self::Refused(why)
        }
    }
}

impl Failure {
    fn of_request(url: &str, why: impl fmt::Display) -> Self {
        Self {
            code: String::new(),
            why: format!("the request to the issuer at {url} has failed: {why}"),
        }
    }

    fn of_response(url: &str, response: &Response, fields: &[(&str, &str)]) -> Self {
        let body: Value = bifrust_text::json::parse(&response.body).unwrap_or_default();
        let (400 | 401 | 403, Some(code)) = (response.status, body["error"].as_str()) else {
            return Self::of_request(
                url,
                format_args!("the response has the status {}", response.status),
            );
        };
        let mut text = match body["error_description"].as_str() {
            Some(description) => format!("{code}: {description}"),
            None => code.to_owned(),
        };
        for (_, secret) in fields
            .iter()
            .filter(|(name, value)| SECRET_FIELDS.contains(name) && !value.is_empty())
        {
            text = text.replace(secret, "(hidden)");
        }
        let advice = match code {
            "invalid_client" | "unauthorized_client" => {
                "; compare the client in [oidc] with its settings at the issuer"
            }
            _ => "",
        };
        Self {
            code: code.to_owned(),
            why: format!("the issuer answers {}{advice}", short(&text)),
        }
    }
}

impl Client {
    /// Fails if the secret or the authorities cannot be read. Does not connect.
    pub fn check(&self) -> Result<(), String> {
        self.secret.as_ref().map(Secret::read).transpose()?;
        self.issuer.http(&self.issuer.url, Vec::new()).map(drop)
    }

    /// Exchanges the code of a login for tokens.
    pub fn redeem(
        &self,
        metadata: &Metadata,
        attempt: &Attempt,
        code: &str,
    ) -> Result<Tokens, Error> {
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &attempt.redirect_uri),
            ("code_verifier", &attempt.code_verifier),
        ];
        Ok(self.ask(metadata, &metadata.token_endpoint, &fields)?)
    }

    /// Gets new tokens. The issuer refuses that for a person who is disabled.
    pub fn refresh(&self, metadata: &Metadata, token: &RefreshToken) -> Result<Tokens, Error> {
        let fields = [("grant_type", "refresh_token"), ("refresh_token", &token.0)];
        Ok(self.ask(metadata, &metadata.token_endpoint, &fields)?)
    }

    /// Makes a refresh token invalid (RFC 7009). Returns whether the issuer supports that.
    pub fn revoke(&self, metadata: &Metadata, token: &RefreshToken) -> Result<bool, Error> {
        if let Some(url) = &metadata.revocation_endpoint {
            self.post(
                metadata,
                url,
                &[("token", &token.0), ("token_type_hint", "refresh_token")],
            )?;
        }
        Ok(metadata.revocation_endpoint.is_some())
    }

    /// The person as the UserInfo endpoint describes them; `None` if there is none, or if it does not take this token.
    pub fn user_info(
        &self,
        metadata: &Metadata,
        access_token: &str,
    ) -> Result<Option<Identity>, Error> {
        let Some(url) = &metadata.userinfo_endpoint else {
            return Ok(None);
        };
        let headers = vec![("authorization".to_owned(), format!("Bearer {access_token}"))];
        let http = self
            .issuer
            .http(url, headers)
            .map_err(|why| Failure::of_request(url, why))?;
        let response = http.get().map_err(|why| Failure::of_request(url, why))?;
        match response.status {
            200 => Ok(bifrust_text::json::parse(&response.body)
                .ok()
                .and_then(|claims| Identity::new(claims).ok())),
            400 | 401 | 403 => Ok(None),
            _ => Err(Failure::of_response(url, &response, &[]).into()),
        }
    }

    /// A query or form with these fields, and with the further parameters of other names. Only the request that begins a
    /// login gets all of those, because Google refuses its own `access_type` in later ones.
    pub(super) fn encode(&self, fields: &[(&str, &str)]) -> String {
        let further = form_urlencoded::parse(self.parameters.as_bytes());
        let has = |name: &str| fields.iter().any(|(own, _)| *own == name);
        let begins_login = !has("grant_type") && !has("token");
        let further = further.filter(|(name, _)| {
            !has(name) && (begins_login || matches!(&**name, "resource" | "audience"))
        });
        let mut text = form_urlencoded::Serializer::new(String::new());
        text.extend_pairs(fields).extend_pairs(further).finish()
    }

    /// Posts a form, and parses the answer.
    pub(super) fn ask<T: DeserializeOwned>(
        &self,
        metadata: &Metadata,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<T, Failure> {
        // Not serde's error, which may quote a token.
        bifrust_text::json::parse(&self.post(metadata, url, fields)?).map_err(|_| {
            Failure::of_request(
                url,
                "the response does not have the JSON that OAuth defines",
            )
        })
    }

    fn post(
        &self,
        metadata: &Metadata,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<Vec<u8>, Failure> {
        // Read for each request, so that a new secret needs no restart.
        let secret = self.secret.as_ref().map(Secret::read).transpose();
        let secret = secret.map_err(|why| Failure::of_request(url, why))?;
        let (mut fields, mut headers) = (fields.to_vec(), Vec::new());
        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        let takes_header =
            methods.is_none_or(|all| all.iter().any(|it| it == "client_secret_basic"));
        match &secret {
            Some(secret) if takes_header => {
                headers.push(("authorization".to_owned(), basic(&self.id, secret)))
            }
            // Some issuers refuse the id in the form beside the header.
            Some(secret) => fields.extend([("client_id", &*self.id), ("client_secret", secret)]),
            None => fields.push(("client_id", &self.id)),
        }
        let http = self
            .issuer
            .http(url, headers)
            .map_err(|why| Failure::of_request(url, why))?;
        let headers = [
            ("content-type", "application/x-www-form-urlencoded"),
            ("accept", "application/json"),
        ];
        let response = http.post(&headers, self.encode(&fields).as_bytes());
        let response = response.map_err(|why| Failure::of_request(url, why))?;
        if response.status != 200 {
            return Err(Failure::of_response(url, &response, &fields));
        }
        Ok(response.body)
    }
}

/// Unlike plain HTTP, OAuth encodes both parts first (RFC 6749, 2.3.1).
fn basic(id: &str, secret: &str) -> String {
    let [id, secret] =
        [id, secret].map(|it| String::from_iter(form_urlencoded::byte_serialize(it.as_bytes())));
    format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:{secret}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_beginning_of_a_login_gets_all_further_parameters() {
        let client = Client {
            issuer: Issuer {
                url: "https://id.test".to_owned(),
                ca_file: None,
                timeout: std::time::Duration::ZERO,
            },
            id: "console".to_owned(),
            secret: None,
            scope: String::new(),
            parameters: "access_type=offline&resource=api".to_owned(),
        };
        assert_eq!(
            client.encode(&[("scope", "a")]),
            "scope=a&access_type=offline&resource=api"
        );
        assert_eq!(
            client.encode(&[("grant_type", "b")]),
            "grant_type=b&resource=api"
        );
    }

    #[test]
    fn a_refresh_token_is_used_after_a_third_of_its_time() {
        for (more, expected) in [
            (r#""refresh_expires_in":900"#, Some(300)),
            (r#""refresh_token_expires_in":"90""#, Some(30)),
            (r#""refresh_expires_in":0"#, None),
            (r#""refresh_expires_in":-1"#, None),
            (r#""expires_in":300"#, None),
        ] {
            let text = format!(r#"{{"access_token":"a",{more}}}"#);
            let tokens: Tokens = bifrust_text::json::parse(text.as_bytes()).unwrap();
            assert_eq!(tokens.renew_after(), expected, "{more}");
        }
    }

    fn error(status: u16, body: &str) -> Error {
        let response = Response {
            status,
            body: body.into(),
        };
        Failure::of_response(
            "https://id.test/token",
            &response,
            &[("refresh_token", "r3fresh")],
        )
        .into()
    }

    #[test]
    fn only_an_answer_about_the_grant_is_a_refusal() {
        for (status, body, is_refused) in [
            (400, r#"{"error":"invalid_grant"}"#, true),
            (400, r#"{"error":"interaction_required"}"#, true),
            (401, r#"{"error":"invalid_client"}"#, false),
            (503, r#"{"error":"invalid_grant"}"#, false),
            (403, "<h1>A firewall</h1>", false),
            (302, "", false),
        ] {
            assert_eq!(
                matches!(error(status, body), Error::Refused(_)),
                is_refused,
                "{status} {body}"
            );
        }
    }

    #[test]
    fn an_error_does_not_repeat_the_token_that_the_issuer_quotes() {
        let error = error(
            400,
            r#"{"error":"invalid_grant","error_description":"r3fresh\nis old"}"#,
        );
        assert_eq!(
            error.to_string(),
            "the issuer answers invalid_grant: (hidden)is old"
        );
    }
}
