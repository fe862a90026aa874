//! The JSON of requests to an HTTP service and of its responses, as docs/tenants-and-security/auth-http.md describes it.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_model::{ClientInfo, Protocol, TenantName};
use bifrust_plugin_api::{Action, Refusal};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::methods::{Applicant, Identity, Outcome, Rules, short, unix_time, user_name};

/// Maximum size of a context, which each connection keeps.
const CONTEXT_BYTES_MAX: usize = 4096;

/// A check has no port number, so that the same question has the same text and is found in the cache.
#[derive(Serialize)]
struct Check<'a> {
    tenant: &'a str,
    user: Option<&'a str>,
    client_id: &'a str,
    address: Option<IpAddr>,
    #[serde(flatten)]
    question: Question<'a>,
}

#[derive(Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Question<'a> {
    Connect {
        protocol: &'static str,
        user_name: Option<&'a str>,
        password: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        password_base64: Option<String>,
        common_name: Option<&'a str>,
        listener: &'a str,
        host: Option<&'a str>,
        certificate: Option<&'a Certificate>,
        user_properties: Option<Vec<UserProperty<'a>>>,
    },
    Publish {
        topic: &'a str,
        qos: u8,
        retain: bool,
        context: Option<&'a str>,
    },
    Subscribe {
        topic: &'a str,
        qos: u8,
        context: Option<&'a str>,
    },
}

#[derive(Serialize)]
struct Certificate {
    subject: String,
    issuer: String,
    fingerprint_sha256: String,
}

impl Certificate {
    fn of(der: &[u8]) -> Self {
        let (subject, issuer) = bifrust_tls_files::subject_and_issuer(der).unwrap_or_default();
        let hash = Sha256::digest(der);
        Self {
            subject,
            issuer,
            fingerprint_sha256: hash.iter().map(|byte| format!("{byte:02x}")).collect(),
        }
    }
}

#[derive(Serialize)]
struct UserProperty<'a> {
    name: &'a str,
    value: &'a str,
}

impl Check<'_> {
    fn json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts and numbers can be serialised")
    }
}

/// The check of a CONNECT. Its user properties are null if they would make it larger than `bytes_max`.
pub(super) fn connect(applicant: &Applicant, bytes_max: usize) -> Vec<u8> {
    let properties = &applicant.user_properties;
    let all = (properties.as_wire().len() <= bytes_max).then(|| {
        let pairs = properties.iter();
        pairs
            .map(|(name, value)| UserProperty { name, value })
            .collect()
    });
    let check = connect_with(applicant, all);
    if check.len() <= bytes_max {
        return check;
    }
    connect_with(applicant, None)
}

fn connect_with(applicant: &Applicant, user_properties: Option<Vec<UserProperty<'_>>>) -> Vec<u8> {
    let request = &applicant.request;
    let bytes = request.credentials.password.as_deref();
    let password = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok());
    let certificate = (request.tls.as_ref()).and_then(|tls| tls.certificate.as_ref());
    let described = certificate.map(|it| Certificate::of(&it.der));
    let check = Check {
        tenant: applicant.tenant.as_str(),
        user: applicant.user.as_deref(),
        client_id: &request.client_id,
        address: Some(request.peer.ip()),
        question: Question::Connect {
            protocol: match request.protocol {
                Protocol::V31 => "3.1",
                Protocol::V311 => "3.1.1",
                Protocol::V5 => "5.0",
            },
            user_name: request.credentials.user_name.as_deref(),
            password,
            password_base64: (bytes.filter(|_| password.is_none())).map(|it| STANDARD.encode(it)),
            common_name: certificate.and_then(|it| it.common_name.as_deref()),
            listener: &applicant.listener,
            host: (request.tls.as_ref()).and_then(|tls| tls.server_name.as_deref()),
            certificate: described.as_ref(),
            user_properties,
        },
    };
    check.json()
}

/// The check of a publish or a subscription.
pub(super) fn topic(identity: &Identity, client: &ClientInfo, action: Action<'_>) -> Vec<u8> {
    let context = identity.context.as_deref();
    let check = Check {
        tenant: client.tenant.as_str(),
        user: client.user.as_deref(),
        client_id: client.client.as_str(),
        address: client.peer.map(|peer| peer.ip()),
        question: match action {
            Action::Publish { topic, qos, retain } => Question::Publish {
                topic,
                qos: qos.level(),
                retain,
                context,
            },
            Action::Subscribe { filter, qos } => Question::Subscribe {
                topic: filter,
                qos: qos.level(),
                context,
            },
            Action::Unsubscribe { .. } => unreachable!("rules always permit an UNSUBSCRIBE"),
        },
    };
    check.json()
}

/// The body of a request.
pub(super) fn request(checks: &[Vec<u8>]) -> Vec<u8> {
    [b"{\"checks\":[", &*checks.join(&b','), b"]}"].concat()
}

#[derive(Deserialize)]
struct Response {
    results: Vec<serde_json::Value>,
}

/// Unknown fields are errors, because the fallback rules may permit more than a misspelt `publish`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckResult {
    result: Word,
    reason: Option<String>,
    tenant: Option<String>,
    user: Option<String>,
    publish: Option<Vec<String>>,
    subscribe: Option<Vec<String>>,
    expires_at: Option<f64>,
    context: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Word {
    Allow,
    Deny,
    Ignore,
}

/// Parses a response that must have `count` results.
pub(super) fn results(body: &[u8], count: usize) -> Result<Vec<Result<Outcome, String>>, String> {
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
    let Response { results } = bifrust_text::json::parse(body).map_err(|error| {
        let error = short(&error.to_string());
        format!("the response is not JSON of the form {{\"results\":[...]}}: {error}")
    })?;
    if results.len() != count {
        let found = results.len();
        return Err(format!(
            "the response has {found} results for {count} checks"
        ));
    }
    let invalid = |error: String| format!("the result is invalid: {}", short(&error));
    let outcomes = results.into_iter().map(|it| outcome(it).map_err(invalid));
    Ok(outcomes.collect())
}

fn outcome(result: serde_json::Value) -> Result<Outcome, String> {
    let result: CheckResult = serde_json::from_value(result).map_err(|error| error.to_string())?;
    let because = |what: &str| match &result.reason {
        Some(reason) => format!("{what}: {:?}", short(reason)),
        None => what.to_owned(),
    };
    if (result.context.as_ref()).is_some_and(|context| context.len() > CONTEXT_BYTES_MAX) {
        return Err(format!("context is longer than {CONTEXT_BYTES_MAX} bytes"));
    }
    Ok(match result.result {
        Word::Deny => Outcome::Deny(Refusal::BadUserOrPassword, because("the service denies")),
        Word::Ignore => Outcome::Pass(because("the service ignores the client")),
        Word::Allow => {
            let tenant = result.tenant.as_deref().map(TenantName::new).transpose();
            let rules = Rules::new(result.publish.as_deref(), result.subscribe.as_deref())?;
            Outcome::Allow(Arc::new(Identity {
                tenant: tenant.map_err(|error| error.to_string())?,
                user: result.user.as_deref().map(user_name).transpose()?,
                client_id: None,
                expires: result.expires_at.map(unix_time),
                rules: Arc::new(rules),
                context: result.context,
            }))
        }
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_allowed(body: &[u8]) -> bool {
        results(body, 1).is_ok_and(|all| matches!(all[..], [Ok(Outcome::Allow(_))]))
    }

    #[test]
    fn an_invalid_result_fails_only_its_own_check() {
        let body = br##"{"results":[{"result":"allow"},{"result":"allow","publsh":[]},
            {"result":"allow","publish":["#/a"]},{"result":"allow","user":""},{"result":"yes"},7]}"##;
        let valid: Vec<bool> = (results(body, 6).unwrap().iter().map(Result::is_ok)).collect();
        assert_eq!(valid, [true, false, false, false, false, false]);
        assert!(results(body, 5).is_err());
    }

    proptest! {
        #[test]
        fn no_damaged_denial_is_an_acceptance(at in 0usize..31, bytes: Vec<u8>) {
            let mut body = br#"{"results":[{"result":"deny"}]}"#.to_vec();
            body.splice(at..=at, bytes);
            prop_assert!(!is_allowed(&body));
        }

        #[test]
        fn any_expiry_is_a_time(seconds: f64) {
            let body = serde_json::json!({"results": [{"result": "allow", "expires_at": seconds}]});
            prop_assert!(is_allowed(body.to_string().as_bytes()));
        }
    }
}
