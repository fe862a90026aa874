//! The named authentication methods, HTTP, JWT and LDAP, and what they have in common.
//!
//! ```text
//! Applicant -> cache -> pool: bounded queue, turns by tenant -> circuit breaker -> thread -> Outcome
//! ```
//!
//! A method only says what the credentials prove. The node's chain decides which method is asked, and checks tenant and
//! expiry.

mod breaker;
mod cache;
mod http;
mod jwt;
mod ldap;
pub mod oidc;
mod pool;
mod share;

#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_fair_queue::Weights;
use bifrust_model::{ClientId, TenantName};
use bifrust_mqtt_codec::UserProperties;
use bifrust_plugin_api::{AuthRequest, Meter, Meters, Refusal};

pub use self::http::{HttpAuth, HttpConfig};
pub use self::jwt::{
    ClaimNames, DefaultRules, JwtAuth, JwtConfig, KeySource, KeyUrl, TenantJwt, TenantKeys,
    TokenRules,
};
pub use self::ldap::{LdapAuth, LdapConfig, LdapEntry};
pub use self::share::TenantShare;
use crate::decode_text;
use crate::rights::Rules;

/// Maximum size of a file with keys or a secret, and of a response.
const INPUT_BYTES_MAX: u64 = 4 << 20;

/// Maximum number of characters of a server's text in an error or a refusal.
const TEXT_CHARS_MAX: usize = 200;

/// A client that asks to be accepted.
#[derive(Clone, Debug)]
pub struct Applicant {
    /// Its CONNECT.
    pub request: AuthRequest,
    /// The tenant of its listener, or else the one that it claims.
    pub tenant: TenantName,
    /// Its user name, or else the common name of its certificate, without the tenant; `None` if that is empty.
    pub user: Option<String>,
    /// Its lane in queues. Unknown tenants share the lane `None`, because anybody can claim their names.
    pub lane: Option<TenantName>,
    /// The listener that it has connected to, such as `tls://0.0.0.0:8883`.
    pub listener: Arc<str>,
    /// The user properties of its CONNECT.
    pub user_properties: UserProperties,
    /// Increases when a tenant is deleted. Answers from before that may be about the deleted one.
    pub deletions_version: u64,
}

impl Applicant {
    /// Its user, unless that comes from a certificate. A password belongs only to the user name of the CONNECT.
    pub fn named_user(&self) -> Option<&str> {
        let name = self.request.credentials.user_name.as_deref();
        (self.user.as_deref()).filter(|_| name.is_some_and(|name| !name.is_empty()))
    }
}

/// What a method says about a client.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The credentials are valid, apart from their expiry.
    Allow(Arc<Identity>),
    /// The client must be refused. The text tells the operator why.
    Deny(Refusal, String),
    /// The method does not know the client, so the next one is asked. The text tells the operator why.
    Pass(String),
}

/// What valid credentials prove.
#[derive(Debug, Default)]
pub struct Identity {
    /// The tenant; `None` if the credentials say nothing about it.
    pub tenant: Option<TenantName>,
    /// The user; `None` for an anonymous client.
    pub user: Option<Arc<str>>,
    /// The only client identifier that may be used.
    pub client_id: Option<ClientId>,
    /// When the credentials expire.
    pub expires: Option<SystemTime>,
    /// The permitted topics.
    pub rules: Arc<Rules>,
    /// A text of an HTTP service, which it gets back with each topic check of the connection.
    context: Option<String>,
}

impl Identity {
    /// The approximate memory of the parts whose size a client or a service chooses.
    pub fn bytes(&self) -> usize {
        let texts = [self.user.as_deref(), self.context.as_deref()];
        texts.into_iter().flatten().map(str::len).sum::<usize>() + self.rules.bytes()
    }
}

/// What a method gets from its node.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    /// The method's name in the config.
    pub name: &'a str,
    /// The weights by which the checks of tenants take turns.
    pub weights: &'a Weights,
    /// Where metrics are registered.
    pub meters: &'a dyn Meters,
}

impl Surroundings<'_> {
    fn meter(&self, name: &'static str, help: &'static str) -> Meter {
        Meter::new(name, help).label("method", self.name)
    }
}

/// The limits of a method that asks a server.
#[derive(Clone, Debug)]
pub struct ServerLimits {
    /// Time limit of one request.
    pub timeout: Duration,
    /// Maximum number of simultaneous requests.
    pub concurrency: usize,
    /// Maximum number of waiting checks.
    pub queue_max: usize,
    /// How long an answer is reused; zero turns the cache off.
    pub cache_for: Duration,
    /// Maximum number of cached answers. Each 256 bytes of user, context and rules count as one more.
    pub cache_max: usize,
    /// Number of failed requests in a row that open the circuit breaker.
    pub breaker_failures: u32,
    /// How long the open breaker refuses checks before it lets one request through.
    pub breaker_pause: Duration,
}

/// A secret of the config. It is never displayed.
#[derive(Clone)]
pub enum Secret {
    /// The secret itself.
    Text(String),
    /// A text file with the secret.
    File(PathBuf),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// What to tell the operator if the secret of this config key has white space that is easy to overlook.
    fn warning(&self, key: &str) -> Option<String> {
        let secret = self.read().ok()?;
        let what = if secret.ends_with(char::is_whitespace) {
            "ends with white space"
        } else if secret.starts_with(char::is_whitespace) {
            "begins with white space"
        } else if secret.contains('\n') {
            "has more than one line"
        } else {
            return None;
        };
        let place = match self {
            Self::Text(_) => key.to_owned(),
            Self::File(path) => path.display().to_string(),
        };
        Some(format!(
            "{place} {what}. That is part of the secret, so it differs from a copy without it; remove it unless the \
             other side has it too"
        ))
    }

    fn read(&self) -> Result<String, String> {
        let path = match self {
            Self::Text(text) => return Ok(text.clone()),
            Self::File(path) => path,
        };
        // Editors end a file with a line break, which is not part of the secret.
        match read_text(path)?.trim_end_matches(['\n', '\r']) {
            "" => Err(format!(
                "{} is empty; put the secret into it",
                path.display()
            )),
            text => Ok(text.to_owned()),
        }
    }
}

fn read_text(path: &Path) -> Result<String, String> {
    let text = decode_text(read_bytes(path)?);
    text.map_err(|error| format!("{}:{}: {error}", path.display(), error.line))
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::File::open(path)
        .and_then(|file| bifrust_text::text_file::read_at_most(file, INPUT_BYTES_MAX))
        .map_err(|error| format!("{} cannot be read: {error}", path.display()))
}

/// The beginning of a server's text, for an error or a refusal.
fn short(text: &str) -> String {
    let chars = text.chars().take(TEXT_CHARS_MAX);
    chars.filter(|char| !char.is_control()).collect()
}

/// Checks a user name from a token or a service.
fn user_name(name: &str) -> Result<Arc<str>, String> {
    if name.is_empty() || name.len() > usize::from(u16::MAX) || name.contains('\0') {
        return Err("a user name must have 1 to 65535 bytes, and no U+0000".to_owned());
    }
    Ok(name.into())
}

/// Converts seconds since 1970. Times before that become 1970, and those after the year 9999 its end.
fn unix_time(seconds: f64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs_f64(seconds.clamp(0.0, 253_402_300_799.0))
}
