//! Checks a password by an LDAP bind (RFC 4513). Each thread keeps one connection.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_plugin_api::{AuthError, Refusal};
use ldap3::controls::RawControl;
use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, LdapError, LdapResult, Scope, SearchEntry,
    SearchOptions, SearchResult, dn_escape, ldap_escape,
};
use tokio::runtime::Runtime;

use super::cache::Cache;
use super::pool::{Failure, Lane, Pool};
use super::{Applicant, Identity, Outcome, Rules, Secret, ServerLimits, Surroundings};

/// Maximum size of a user name and of a password. A server may close the connection after a larger request, which would
/// count as its failure.
const CREDENTIAL_BYTES_MAX: usize = 1024;
/// The control that asks why a bind has failed (draft-behera-ldap-password-policy).
const PASSWORD_POLICY: &str = "1.3.6.1.4.1.42.2.27.8.5.1";

/// Result codes (RFC 4511, appendix A).
mod code {
    pub(super) const SUCCESS: u32 = 0;
    pub(super) const SIZE_LIMIT_EXCEEDED: u32 = 4;
    pub(super) const CONSTRAINT_VIOLATION: u32 = 19;
    pub(super) const NO_SUCH_OBJECT: u32 = 32;
    pub(super) const INVALID_DN_SYNTAX: u32 = 34;
    pub(super) const INAPPROPRIATE_AUTHENTICATION: u32 = 48;
    pub(super) const INVALID_CREDENTIALS: u32 = 49;
    pub(super) const BUSY: u32 = 51;
    pub(super) const UNAVAILABLE: u32 = 52;
    pub(super) const UNWILLING_TO_PERFORM: u32 = 53;
    pub(super) const OTHER: u32 = 80;
}

/// Configuration of an LDAP method.
#[derive(Clone, Debug)]
pub struct LdapConfig {
    /// An `ldap://` or `ldaps://` URL.
    pub url: String,
    /// Whether an `ldap://` connection changes to TLS before the first bind.
    pub uses_starttls: bool,
    /// The authorities that may sign the server's certificate; `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// How the entry of a user is found.
    pub entry: LdapEntry,
    /// The topic rules of all its users.
    pub rules: Arc<Rules>,
    /// Limits of requests, queue and cache.
    pub limits: ServerLimits,
}

/// How the entry of a user is found. In templates, `%u` stands for the user and `%t` for the tenant.
#[derive(Clone, Debug)]
pub enum LdapEntry {
    /// The template of its DN.
    Named(String),
    /// A search that must find exactly one entry.
    Searched {
        /// The template of the DN below which the search looks.
        base: String,
        /// The template of the filter.
        filter: String,
        /// The DN and the password of the account that searches; `None` searches anonymously.
        account: Option<(String, Secret)>,
    },
}

/// An LDAP method.
pub struct LdapAuth {
    pool: Pool<Login, Option<Outcome>>,
    cache: Cache<()>,
    rules: Arc<Rules>,
    /// Whether a template has the tenant. Otherwise a bind says nothing about it.
    proves_tenant: bool,
}

struct Login {
    tenant: String,
    user: String,
    password: String,
}

struct Directory {
    url: String,
    settings: LdapConnSettings,
    entry: LdapEntry,
    /// The DN and password for searches; both are empty for anonymous ones.
    account: (String, String),
    timeout: Duration,
}

impl LdapAuth {
    /// Checks the config and reads its files; does not connect yet.
    pub fn open(config: &LdapConfig, around: Surroundings<'_>) -> Result<Self, String> {
        let directory = Arc::new(Directory::new(config)?);
        let names_tenant = |template: &String| template.replace("%%", "").contains("%t");
        Ok(Self {
            pool: Pool::for_server(&config.limits, 1, around, move || {
                let (directory, mut connection) = (directory.clone(), None);
                Box::new(move |logins: &[Login]| {
                    let check = |login| directory.check(&mut connection, login);
                    logins.iter().map(check).collect()
                })
            }),
            cache: Cache::new(&config.limits, around)?,
            rules: config.rules.clone(),
            proves_tenant: match &config.entry {
                LdapEntry::Named(dn) => names_tenant(dn),
                LdapEntry::Searched { base, filter, .. } => {
                    [base, filter].into_iter().any(names_tenant)
                }
            },
        })
    }

    /// Checks the client's user name and password. Only acceptances are cached.
    pub async fn authenticate(&self, applicant: &Applicant) -> Result<Outcome, AuthError> {
        let Some(user) = applicant.named_user() else {
            return Ok(Outcome::Pass("the client has no user name".to_owned()));
        };
        let password = applicant.request.credentials.password.as_deref();
        let password = std::str::from_utf8(password.unwrap_or_default()).unwrap_or_default();
        // A server takes a bind with an empty password as anonymous, and reports success (RFC 4513, 5.1.2).
        if password.is_empty() {
            return Ok(wrong("the password is missing, empty or not UTF-8"));
        }
        if user.len().max(password.len()) > CREDENTIAL_BYTES_MAX {
            return Ok(wrong("the user name or the password is too long"));
        }
        let tenant = applicant.tenant.as_str();
        let key = self.cache.key(&[tenant, user, password].map(str::as_bytes));
        if self.cache.get(&key, Instant::now()).is_none() {
            let login = Login {
                tenant: tenant.to_owned(),
                user: user.to_owned(),
                password: password.to_owned(),
            };
            let bytes = user.len() + password.len() + crate::request_bytes(&applicant.request);
            let lane = Lane::Connect(applicant.lane.clone());
            let answer = self.pool.submit(lane, bytes, login);
            if let Some(objection) = answer.await? {
                return Ok(objection);
            }
            self.cache.put(key, (), 1, Duration::MAX, Instant::now());
        }
        // Directories ignore case, so a user of `acme` could also claim the tenant `ACME`.
        let is_proved = self.proves_tenant && !tenant.contains(char::is_uppercase);
        Ok(Outcome::Allow(Arc::new(Identity {
            tenant: is_proved.then(|| applicant.tenant.clone()),
            user: Some(user.into()),
            rules: self.rules.clone(),
            ..Identity::default()
        })))
    }
}

fn wrong(why: &str) -> Outcome {
    Outcome::Deny(Refusal::BadUserOrPassword, why.to_owned())
}

/// A connection, and the runtime that reads from it. Dropping it closes the connection.
struct Connection {
    runtime: Option<Runtime>,
    ldap: Option<Ldap>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A name resolution may still run, and must not hold the thread beyond its time limit.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Directory {
    fn new(config: &LdapConfig) -> Result<Self, String> {
        let mut settings = LdapConnSettings::new().set_starttls(config.uses_starttls);
        if config.uses_starttls || config.url.starts_with("ldaps:") {
            let tls = bifrust_http_client::tls_config(config.ca_file.as_deref());
            settings = settings.set_config(tls.map_err(|error| error.to_string())?);
        }
        let mut searcher = Default::default();
        if let LdapEntry::Searched {
            filter, account, ..
        } = &config.entry
        {
            if ldap3::parse_filter(fill(filter, "tenant", "user")).is_err() {
                return Err(format!(
                    "{filter:?} is no LDAP filter; write it like \"(uid=%u)\""
                ));
            }
            if let Some((dn, password)) = account {
                searcher = (dn.clone(), password.read()?);
            }
        }
        Ok(Self {
            url: config.url.clone(),
            settings,
            entry: config.entry.clone(),
            account: searcher,
            timeout: config.limits.timeout,
        })
    }

    /// Returns `None` if the login is right. After an error, `kept` has no connection.
    fn check(
        &self,
        kept: &mut Option<Connection>,
        login: &Login,
    ) -> Result<Option<Outcome>, Failure> {
        let mut connection = kept.take().unwrap_or(Connection {
            runtime: None,
            ldap: None,
        });
        let runtime = match &connection.runtime {
            Some(runtime) => runtime,
            None => {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build();
                (connection.runtime)
                    .insert(runtime.map_err(|error| Failure::Outage(error.to_string()))?)
            }
        };
        let attempts = async {
            // The server may have closed the connection while it was idle.
            if let Some(ldap) = &mut connection.ldap
                && let Ok(answer) = self.log_in(ldap, login).await
            {
                return Ok(answer);
            }
            let (driver, ldap) =
                LdapConnAsync::with_settings(self.settings.clone(), &self.url).await?;
            tokio::spawn(driver.drive());
            self.log_in(connection.ldap.insert(ldap), login).await
        };
        let limited = async { tokio::time::timeout(self.timeout, Box::pin(attempts)).await };
        let answer = runtime
            .block_on(limited)
            .map_err(|_| format!("no response within {} ms", self.timeout.as_millis()))
            .map_err(Failure::Outage)?
            .map_err(|error: LdapError| match error {
                LdapError::ResultRecv { .. }
                | LdapError::OpSend { .. }
                | LdapError::EndOfStream => {
                    "the server closed the connection, or does not speak LDAP".to_owned()
                }
                other => other.to_string(),
            })
            .map_err(Failure::Outage)??;
        *kept = Some(connection);
        Ok(answer)
    }

    /// The outer error is one of the connection, the inner one an unexpected result.
    async fn log_in(
        &self,
        ldap: &mut Ldap,
        login: &Login,
    ) -> Result<Result<Option<Outcome>, Failure>, LdapError> {
        let Login { tenant, user, .. } = login;
        let in_dn = |template| fill(template, &dn_escape(tenant), &dn_escape(user));
        let dn = match &self.entry {
            LdapEntry::Named(template) => in_dn(template),
            LdapEntry::Searched { base, filter, .. } => {
                let bound = ldap.simple_bind(&self.account.0, &self.account.1).await?;
                if bound.rc != code::SUCCESS {
                    let why = format!("the bind for the search failed: {bound}");
                    return Ok(Err(Failure::Outage(why)));
                }
                let filter = fill(filter, &ldap_escape(tenant), &ldap_escape(user));
                let search = ldap.with_search_options(SearchOptions::new().sizelimit(2));
                // "1.1" asks for no attributes.
                let SearchResult(mut entries, result) =
                    (search.search(&in_dn(base), Scope::Subtree, &filter, ["1.1"])).await?;
                match (result.rc, entries.pop()) {
                    (code::SUCCESS, Some(entry)) if entries.is_empty() => {
                        SearchEntry::construct(entry).dn
                    }
                    (code::SUCCESS | code::SIZE_LIMIT_EXCEEDED, Some(_)) => {
                        return Ok(Ok(Some(wrong("the search finds several entries"))));
                    }
                    (code::SUCCESS | code::NO_SUCH_OBJECT | code::INVALID_DN_SYNTAX, None) => {
                        let why = "the search finds no entry".to_owned();
                        return Ok(Ok(Some(Outcome::Pass(why))));
                    }
                    _ => return Ok(Err(failure("search", &result))),
                }
            }
        };
        let bind = ldap.with_controls(RawControl {
            ctype: PASSWORD_POLICY.to_owned(),
            crit: false,
            val: None,
        });
        Ok(objection(&bind.simple_bind(&dn, &login.password).await?))
    }
}

/// An unexpected result of an operation with a client's input. Most codes may depend on that input.
fn failure(operation: &str, result: &LdapResult) -> Failure {
    let why = format!("the {operation} failed: {result}");
    match result.rc {
        code::BUSY | code::UNAVAILABLE | code::OTHER => Failure::Outage(why),
        _ => Failure::Rejected(why),
    }
}

/// Why the result of a user's bind refuses the client; `None` if it does not.
fn objection(result: &LdapResult) -> Result<Option<Outcome>, Failure> {
    let controls = result.ctrls.iter().map(|control| &control.1);
    let policy = controls
        .filter(|it| it.ctype == PASSWORD_POLICY)
        .find_map(|it| it.val.as_deref());
    let barred = |why: &str| Some(Outcome::Deny(Refusal::NotAuthorized, why.to_owned()));
    // The control's value is a sequence whose last element, with the tag [1], is the error. Only one warning, of one
    // number, can come before it.
    let error = match policy {
        Some([0x30, 3, 0x81, 1, error]) => Some(*error),
        Some([0x30, _, 0xA0, length, rest @ ..]) => match rest.get(usize::from(*length)..) {
            Some([0x81, 1, error]) => Some(*error),
            _ => None,
        },
        _ => None,
    };
    Ok(match (result.rc, error) {
        (_, Some(0)) => barred("the password has expired"),
        (_, Some(1)) => barred("the account is locked"),
        (_, Some(2)) => barred("the password must be changed first"),
        (code::SUCCESS, _) => None,
        (
            code::INVALID_CREDENTIALS
            | code::NO_SUCH_OBJECT
            | code::INVALID_DN_SYNTAX
            | code::INAPPROPRIATE_AUTHENTICATION,
            _,
        ) => Some(wrong("the directory refuses the user name or the password")),
        // Some servers report locked and disabled accounts in this way.
        (code::CONSTRAINT_VIOLATION | code::UNWILLING_TO_PERFORM, _) => {
            barred(&format!("the directory refuses the account: {result}"))
        }
        _ => return Err(failure("bind", result)),
    })
}

/// Replaces `%t`, `%u` and `%%` in one pass, so that a value is never taken for a placeholder.
fn fill(template: &str, tenant: &str, user: &str) -> String {
    let (mut text, mut chars) = (String::new(), template.chars().peekable());
    while let Some(char) = chars.next() {
        match chars.next_if(|next| char == '%' && matches!(next, 't' | 'u' | '%')) {
            Some('t') => text.push_str(tenant),
            Some('u') => text.push_str(user),
            _ => text.push(char),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use ldap3::controls::Control;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn values_are_not_taken_for_placeholders() {
        assert_eq!(fill("uid=%u,o=%t,c=%%u%", "%u", "%t"), "uid=%t,o=%u,c=%u%");
    }

    proptest! {
        #[test]
        fn no_control_makes_a_failed_bind_succeed(rc in 1u32..100, head in 0usize..4, rest: Vec<u8>) {
            let control = RawControl {
                ctype: PASSWORD_POLICY.to_owned(),
                crit: false,
                val: Some([&[0x30, 9, 0xA0][..head], &rest].concat()),
            };
            let (matched, text, refs) = Default::default();
            let result = LdapResult { rc, matched, text, refs, ctrls: vec![Control(None, control)] };
            prop_assert!(!matches!(objection(&result), Ok(None | Some(Outcome::Allow(_)))));
        }
    }
}
