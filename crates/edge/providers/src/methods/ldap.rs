//! Checks a password by an LDAP bind (RFC 4513). Each thread keeps one connection.

mod connection;
mod results;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_model::TenantName;
use bifrust_plugin_api::AuthError;
use ldap3::controls::RawControl;
use ldap3::{
    Ldap, LdapError, Scope, SearchEntry, SearchOptions, SearchResult, dn_escape, ldap_escape,
};

use self::connection::Dialer;
use self::results::{PASSWORD_POLICY, code, failure, in_words, objection, wrong};
use super::cache::Cache;
use super::pool::{Failure, Lane, Pool};
use super::{Applicant, Identity, Outcome, Rules, Secret, ServerLimits, Surroundings, user_name};

/// Maximum size of a user name and of a password. A server may close the connection after a larger request, which would
/// count as its failure.
const CREDENTIAL_BYTES_MAX: usize = 1024;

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
    /// The attribute of the entry that names the user; `None` for the name that the client has sent,
    /// [in its plain form](LdapAuth::plain_name).
    pub name_attribute: Option<String>,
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

impl LdapEntry {
    /// Whether a bind proves this tenant. Directories ignore case, so a user of `acme` could also claim the tenant `ACME`.
    pub fn proves(&self, tenant: &TenantName) -> bool {
        self.has_word(is_tenant_alone) && !tenant.as_str().contains(char::is_uppercase)
    }

    /// Whether the templates have the tenant, but several tenants can give them the same text.
    pub fn has_ambiguous_tenant(&self) -> bool {
        self.has_word(|word| word.contains("%t")) && !self.has_word(is_tenant_alone)
    }

    /// Words end at the characters that no tenant's name has.
    fn has_word(&self, is_meant: fn(&str) -> bool) -> bool {
        let is_border = |it: char| !it.is_ascii_alphanumeric() && !"._-%*".contains(it);
        let has = |template: &String| template.replace("%%", "").split(is_border).any(is_meant);
        match self {
            Self::Named(dn) => has(dn),
            Self::Searched { base, filter, .. } => has(base) || has(filter),
        }
    }
}

/// In `%t-%u`, the user `b-c` of the tenant `a` is also the user `c` of the tenant `a-b`.
fn is_tenant_alone(word: &str) -> bool {
    word.contains("%t") && !word.contains("%u") && !word.contains('*')
}

/// An LDAP method.
pub struct LdapAuth {
    pool: Pool<Login, Bound>,
    /// The users of right logins.
    cache: Cache<Arc<str>>,
    rules: Arc<Rules>,
    directory: Arc<Directory>,
}

struct Login {
    tenant: String,
    user: String,
    password: String,
}

/// The user of a right login, or why it is not accepted.
type Bound = Result<Arc<str>, Outcome>;

/// The outer error is one of the connection, the inner one an unexpected result.
type Answered<T> = Result<Result<T, Failure>, LdapError>;

struct Directory {
    dialer: Dialer,
    entry: LdapEntry,
    name_attribute: Option<String>,
    /// The DN and password for searches; both are empty for anonymous ones.
    account: (String, String),
}

impl LdapConfig {
    /// What is unusual in the password of its account.
    pub fn warning(&self) -> Option<String> {
        match &self.entry {
            LdapEntry::Searched { account, .. } => account.as_ref()?.1.warning("bind_password"),
            LdapEntry::Named(_) => None,
        }
    }
}

impl LdapAuth {
    /// Checks the config and reads its files; does not connect yet.
    pub fn open(config: &LdapConfig, around: Surroundings<'_>) -> Result<Self, String> {
        let directory = Arc::new(Directory::new(config)?);
        Ok(Self {
            directory: directory.clone(),
            pool: Pool::for_server(&config.limits, 1, around, move || {
                let (directory, mut connection) = (directory.clone(), None);
                Box::new(move |logins: &[Login]| {
                    let check = |login| {
                        let log_in = async |ldap: &mut Ldap| directory.log_in(ldap, login).await;
                        directory.dialer.run(&mut connection, log_in)
                    };
                    logins.iter().map(check).collect()
                })
            }),
            cache: Cache::new(&config.limits, around)?,
            rules: config.rules.clone(),
        })
    }

    /// The one form of all spellings that a directory takes for the same name (RFC 4518): in lower case, and without
    /// insignificant spaces. `None` beyond printable ASCII, where directories differ in what they take for equal.
    pub fn plain_name(name: &str) -> Option<String> {
        let words: Vec<_> = name.split(' ').filter(|word| !word.is_empty()).collect();
        let is_plain = |word: &&str| word.bytes().all(|byte| byte.is_ascii_graphic());
        (!words.is_empty() && words.iter().all(is_plain))
            .then(|| words.join(" ").to_ascii_lowercase())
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
        // The directory gets the plain name too. Otherwise two entries that differ only in case could become one user.
        let name = match self.directory.name_attribute {
            Some(_) => Some(user.to_owned()),
            None => Self::plain_name(user),
        };
        let Some(user) = name.as_deref() else {
            let why = "the user name is not printable ASCII, so only the directory can tell its user; set name_attribute";
            return Ok(Outcome::Pass(why.to_owned()));
        };
        let tenant = applicant.tenant.as_str();
        let key = self.cache.key(&[tenant, user, password].map(str::as_bytes));
        let user = if let Some(user) = self.cache.get(&key, Instant::now()) {
            user
        } else {
            let login = Login {
                tenant: tenant.to_owned(),
                user: user.to_owned(),
                password: password.to_owned(),
            };
            let bytes = user.len() + password.len() + crate::request_bytes(&applicant.request);
            let lane = Lane::Connect(applicant.lane.clone());
            let answer = self.pool.submit(lane, bytes, login);
            let user = match answer.await? {
                Ok(user) => user,
                Err(objection) => return Ok(objection),
            };
            (self.cache).put(key, user.clone(), 1, Duration::MAX, Instant::now());
            user
        };
        let is_proved = self.directory.entry.proves(&applicant.tenant);
        Ok(Outcome::Allow(Arc::new(Identity {
            tenant: is_proved.then(|| applicant.tenant.clone()),
            user: Some(user),
            rules: self.rules.clone(),
            ..Identity::default()
        })))
    }
}

impl Directory {
    fn new(config: &LdapConfig) -> Result<Self, String> {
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
            dialer: Dialer::new(config)?,
            entry: config.entry.clone(),
            name_attribute: config.name_attribute.clone(),
            account: searcher,
        })
    }

    async fn log_in(&self, ldap: &mut Ldap, login: &Login) -> Answered<Bound> {
        let Login { tenant, user, .. } = login;
        let in_dn = |template| fill(template, &dn_escape(tenant), &dn_escape(user));
        let (dn, mut entry) = match &self.entry {
            LdapEntry::Named(template) => (in_dn(template), None),
            LdapEntry::Searched { base, filter, .. } => {
                let bound = ldap.simple_bind(&self.account.0, &self.account.1).await?;
                if bound.rc != code::SUCCESS {
                    let why = format!("the bind for the search failed: {}", in_words(&bound));
                    return Ok(Err(Failure::Outage(why)));
                }
                let filter = fill(filter, &ldap_escape(tenant), &ldap_escape(user));
                match self
                    .search(ldap, &in_dn(base), Scope::Subtree, &filter)
                    .await?
                {
                    Ok(Ok(entry)) => (entry.dn.clone(), Some(entry)),
                    Ok(Err(outcome)) => return Ok(Ok(Err(outcome))),
                    Err(failure) => return Ok(Err(failure)),
                }
            }
        };
        let bind = ldap.with_controls(RawControl {
            ctype: PASSWORD_POLICY.to_owned(),
            crit: false,
            val: None,
        });
        match objection(&bind.simple_bind(&dn, &login.password).await?) {
            Ok(None) => {}
            Ok(Some(objection)) => return Ok(Ok(Err(objection))),
            Err(failure) => return Ok(Err(failure)),
        }
        let Some(attribute) = &self.name_attribute else {
            return Ok(Ok(Ok(user.as_str().into())));
        };
        if entry.is_none() {
            match self
                .search(ldap, &dn, Scope::Base, "(objectClass=*)")
                .await?
            {
                Ok(Ok(own)) => entry = Some(own),
                Ok(Err(outcome)) => return Ok(Ok(Err(outcome))),
                Err(failure) => return Ok(Err(failure)),
            }
        }
        Ok(Ok(
            name_in(entry.as_ref(), attribute).map_err(|why| wrong(&why))
        ))
    }

    /// The only entry that a search finds.
    async fn search(
        &self,
        ldap: &mut Ldap,
        base: &str,
        scope: Scope,
        filter: &str,
    ) -> Answered<Result<SearchEntry, Outcome>> {
        // "1.1" asks for no attributes.
        let attributes = [self.name_attribute.as_deref().unwrap_or("1.1")];
        let search = ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let SearchResult(mut entries, result) =
            search.search(base, scope, filter, attributes).await?;
        Ok(Ok(match (result.rc, entries.pop()) {
            (code::SUCCESS, Some(entry)) if entries.is_empty() => Ok(SearchEntry::construct(entry)),
            (code::SUCCESS | code::SIZE_LIMIT_EXCEEDED, Some(_)) => {
                Err(wrong("the search finds several entries"))
            }
            (code::SUCCESS, None) => Err(Outcome::Pass("the search finds no entry".to_owned())),
            (code::NO_SUCH_OBJECT | code::INVALID_DN_SYNTAX, None) => Err(Outcome::Pass(format!(
                "the search finds no entry, because its base {base:?} does not exist or may not be read ({})",
                in_words(&result)
            ))),
            _ => return Ok(Err(failure("search", &result))),
        }))
    }
}

/// The value of the one attribute that was asked for. The server may spell its name differently.
fn name_in(entry: Option<&SearchEntry>, attribute: &str) -> Result<Arc<str>, String> {
    let values: Vec<_> = entry
        .iter()
        .flat_map(|it| it.attrs.values())
        .flatten()
        .collect();
    match values[..] {
        [name] if name.len() <= CREDENTIAL_BYTES_MAX => user_name(name),
        [] => Err(format!(
            "the entry has no {attribute} that can be read as text; check name_attribute"
        )),
        _ => Err(format!(
            "the entry's {attribute} is too long or has several values, so it names no user"
        )),
    }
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
    use super::*;

    #[test]
    fn all_spellings_of_a_name_have_one_plain_form() {
        for name in ["bob m", "BOB M", " Bob   m "] {
            assert_eq!(LdapAuth::plain_name(name).as_deref(), Some("bob m"));
        }
        for name in [" ", "bob\t", "ｂｏｂ", "bo\u{ad}b", "böb"] {
            assert_eq!(LdapAuth::plain_name(name), None, "{name:?}");
        }
    }

    #[test]
    fn a_template_proves_a_tenant_only_if_no_other_tenant_gives_the_same_text() {
        let proves =
            |dn: &str| LdapEntry::Named(dn.to_owned()).proves(&TenantName::new("a").unwrap());
        assert!(
            ["uid=%u,ou=%t", "%u@%t.example.com", "uid=%u,ou=of-%t"]
                .into_iter()
                .all(proves)
        );
        assert!(
            ![
                "uid=%u",
                "uid=%u,o=%%t",
                "uid=%t-%u",
                "uid=%u.%t",
                "uid=%u,ou=%t*"
            ]
            .into_iter()
            .any(proves)
        );
    }

    #[test]
    fn values_are_not_taken_for_placeholders() {
        assert_eq!(fill("uid=%u,o=%t,c=%%u%", "%u", "%t"), "uid=%t,o=%u,c=%u%");
    }
}
