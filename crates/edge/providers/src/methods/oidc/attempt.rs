//! One login in a browser: the authorization code flow with PKCE (OpenID Connect Core 3.1, RFC 7636).

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{Client, Error, Metadata};
use crate::methods::short;

/// What the browser must keep while the person is at the issuer. It ties the issuer's answer to that browser.
#[derive(Clone, Serialize, Deserialize)]
pub struct Attempt {
    state: String,
    pub(super) nonce: String,
    pub(super) code_verifier: String,
    pub(super) redirect_uri: String,
}

/// A text that nobody can guess, in the form of a code verifier (RFC 7636, 4.1).
pub(super) fn random() -> Result<String, Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::Unavailable(format!("the system gave no random bytes: {error}")))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

/// The code challenge of the method S256.
pub(super) fn challenge_of(code_verifier: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(code_verifier))
}

impl Attempt {
    /// An attempt after which the issuer sends the browser to `redirect_uri`.
    pub fn new(redirect_uri: String) -> Result<Self, Error> {
        Ok(Self {
            state: random()?,
            nonce: random()?,
            code_verifier: random()?,
            redirect_uri,
        })
    }

    /// The page of the issuer at which the person logs in.
    pub fn url(&self, client: &Client, metadata: &Metadata) -> String {
        let challenge = challenge_of(&self.code_verifier);
        let query = client.encode(&[
            ("response_type", "code"),
            ("client_id", &client.id),
            ("redirect_uri", &self.redirect_uri),
            ("scope", &client.scope),
            ("state", &self.state),
            ("nonce", &self.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        let endpoint = &metadata.authorization_endpoint;
        let joint = if endpoint.contains('?') { '&' } else { '?' };
        format!("{endpoint}{joint}{query}")
    }

    /// The code in the query with which the issuer has sent the browser back.
    pub fn code_in(&self, query: &str, issuer: &str, metadata: &Metadata) -> Result<String, Error> {
        let get = |name| {
            let mut pairs = form_urlencoded::parse(query.as_bytes());
            pairs.find_map(|(found, value)| (found == name).then(|| value.into_owned()))
        };
        let refuse = |why: &str| Err(Error::Refused(why.to_owned()));
        // First, so that a link of a stranger cannot put its own text on the login page.
        if get("state").is_none_or(|state| state != self.state) {
            return refuse(
                "the issuer's answer belongs to another login (state), perhaps one in another tab; log in again",
            );
        }
        let is_required = metadata.authorization_response_iss_parameter_supported;
        if get("iss").map_or(is_required, |named| named != issuer) {
            return refuse(
                "the answer does not come from the configured issuer (iss); log in again",
            );
        }
        match (get("error"), get("code")) {
            (None, Some(code)) => Ok(code),
            (None, None) => refuse("the issuer's answer has no code; log in again"),
            (Some(error), _) => {
                let description = get("error_description").map(|it| format!(": {it}"));
                let why = short(&(error + &description.unwrap_or_default()));
                refuse(&format!("the issuer has refused the login with {why}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_challenge_is_that_of_the_example_in_rfc_7636() {
        assert_eq!(
            challenge_of("dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk"),
            "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM"
        );
    }

    #[test]
    fn only_the_answer_of_the_issuer_to_this_attempt_has_a_code() {
        let attempt = Attempt::new(String::new()).unwrap();
        let code = |query: &str, must_name_itself| {
            let metadata = Metadata {
                authorization_response_iss_parameter_supported: must_name_itself,
                ..Metadata::default()
            };
            let query = query.replace("STATE", &attempt.state);
            attempt.code_in(&query, "https://id.test", &metadata)
        };
        assert_eq!(code("code=a%2Fb&state=STATE", false).unwrap(), "a/b");
        code("code=a&state=STATE&iss=https%3A%2F%2Fid.test", true).unwrap();
        for (query, must_name_itself, why) in [
            ("code=a", false, "(state)"),
            ("code=a&state=other", false, "(state)"),
            ("error=call+us&state=other", false, "(state)"),
            ("code=a&state=STATE", true, "(iss)"),
            ("code=a&state=STATE&iss=https://other.test", false, "(iss)"),
            ("state=STATE", false, "no code"),
            (
                "error=access_denied&error_description=not%0A+you&state=STATE",
                false,
                "access_denied: not you",
            ),
        ] {
            let error = code(query, must_name_itself).unwrap_err().to_string();
            assert!(error.contains(why), "{query}: {error}");
        }
    }
}
