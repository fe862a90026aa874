//! Authenticates users with passwords from the users file and the registry.
//!
//! The watcher thread replaces the table of users when the file changes. Generated secrets, and passwords that
//! have a [proof] of an earlier check, are accepted at once. All other passwords wait in a limited queue for the hashing threads.
//! The refusal of an unknown user takes as long as that of a wrong password.

mod account;
mod accounts;
mod cost;
mod credential;
mod decoys;
mod digest;
mod enhanced;
mod hash;
mod job;
mod lane;
mod listing;
mod old_password;
mod pace;
mod pool;
mod proof;
mod queue;
mod secret;
mod table;
mod trial;
mod watch;
mod weak;

#[cfg(test)]
pub(crate) mod tests;

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;
use bifrust_fair_queue::Weights;
use bifrust_model::ClientInfo;
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthError, AuthMethod, AuthRequest, ExchangeAnswer,
    ExchangeRequest, Granted, Refusal, Review,
};
use bifrust_threads::{JobStatus, Thread};

use self::account::Account;
use self::accounts::Accounts;
pub use self::accounts::{RegistryUser, UserChange};
use self::credential::Presented;
use self::hash::Hash;
use self::job::{Job, Owner, Subject};
pub use self::listing::ListedUser;
pub use self::old_password::PasswordUse;
use self::pool::Pool;
use self::proof::NewProofs;
pub use self::proof::SharedProof;
pub use self::secret::GeneratedSecret;
pub use self::trial::TrialUser;
pub use self::weak::{Replaced, WeakPassword, WeakPasswords};
use crate::roles::RoleChange;
use crate::tenant_of;
use crate::user_file::{ANONYMOUS, UserFile, UserFileError};

const REFUSED: AuthAnswer = Ok(Err(Refusal::BadUserOrPassword));

/// Configuration of password checks.
#[derive(Clone, Debug)]
pub struct PasswordConfig {
    /// The users file. It does not have to exist.
    pub file: PathBuf,
    /// Number of hashing threads, at least 1. More threads make it faster to reconnect many clients
    /// after a restart, and take more CPU time from connections.
    pub threads: usize,
    /// Maximum number of waiting checks. They have 2 KiB each, and at least 16 MiB together. A client that gets no place,
    /// or loses it to a tenant or user name that holds less, is refused as busy.
    pub queue_max: usize,
    /// How long a login may take. A client whose check would not get its turn in that time is refused as busy, without waiting
    /// that long.
    pub wait_max: Duration,
    /// The weights by which the checks of tenants take turns.
    pub weights: Weights,
}

/// Implements [`Auth`] with a users file, and with the users that [`PasswordAuth::change_users`] gets.
#[derive(Debug)]
pub struct PasswordAuth {
    inner: Arc<Inner>,
    pool: Pool,
    watch: Thread,
    /// Its owner holds the registry, which holds this. A strong reference would keep both alive for ever.
    weak_passwords: OnceLock<Weak<WeakPasswords>>,
}

#[derive(Debug)]
struct Inner {
    file: UserFile,
    reloading: JobStatus,
    accounts: Accounts,
    fingerprint: AtomicU64,
    /// Derives the SCRAM salts of users that do not exist.
    unknown_users_key: [u8; 32],
    new_proofs: Arc<NewProofs>,
    name_hasher: RandomState,
}

impl PasswordAuth {
    /// Reads the users and starts the threads. Fails if the file is invalid. If it becomes invalid
    /// later, the last valid users stay in force.
    pub fn open(config: &PasswordConfig) -> Result<Self, UserFileError> {
        let file = UserFile::new(&config.file);
        let mut unknown_users_key = [0; 32];
        getrandom::fill(&mut unknown_users_key).map_err(|error| UserFileError::Io {
            path: config.file.clone(),
            cause: std::io::Error::other(error.to_string()),
        })?;
        // Taken first, so that an edit during the read is read again instead of missed.
        let stamp = watch::stamp(file.path());
        let content = file.load_for_node()?.unwrap_or_default();
        watch::warn(&content);
        let inner = Arc::new(Inner {
            fingerprint: UserFile::fingerprint(&content.users).into(),
            file,
            reloading: JobStatus::of_reload("reloading the users file"),
            accounts: Accounts::new(&content.users),
            unknown_users_key,
            new_proofs: Arc::default(),
            name_hasher: RandomState::new(),
        });
        let io = |cause| UserFileError::Io {
            path: config.file.clone(),
            cause,
        };
        let pool = Pool::start(
            config.threads.max(1),
            config.queue_max,
            config.wait_max,
            config.weights.clone(),
        )
        .map_err(io)?;
        let watch = watch::start(inner.clone(), stamp).map_err(io)?;
        Ok(Self {
            inner,
            pool,
            watch,
            weak_passwords: OnceLock::new(),
        })
    }

    /// Current number of users in the file.
    pub fn user_count(&self) -> usize {
        self.inner.accounts.file.load().len()
    }

    /// Whether the file or the registry has a user.
    pub fn has_users(&self) -> bool {
        !self.inner.accounts.is_empty()
    }

    /// Whether the file or the registry has a password for this user.
    pub fn has_user(&self, tenant: &bifrust_model::TenantName, user: &str) -> bool {
        (self.inner.accounts).with(tenant, user, |account| account.has_password()) == Some(true)
    }

    /// Whether the file or the registry has an account for this name, with or without a password.
    pub fn has_account(&self, tenant: &bifrust_model::TenantName, user: &str) -> bool {
        self.inner.accounts.with(tenant, user, |_| ()).is_some()
    }

    /// The user of this name in the users file, also if a user of the registry hides it, but not if it was removed.
    pub fn file_user(&self, tenant: &str, user: &str) -> Option<ListedUser> {
        let accounts = &self.inner.accounts;
        let found = accounts.file.load().listing.get(tenant, user);
        found.filter(|_| !accounts.is_removed(tenant, user))
    }

    /// The [user of the users file](Self::file_user) that follows this tenant and name in their order.
    pub fn next_file_user(&self, tenant: &str, user: &str) -> Option<ListedUser> {
        let accounts = &self.inner.accounts;
        let file = accounts.file.load();
        let next = |it: &ListedUser| file.listing.next(&it.tenant, &it.name);
        std::iter::successors(file.listing.next(tenant, user), next)
            .find(|it| !accounts.is_removed(&it.tenant, &it.name))
    }

    /// Whether the users file has this name, also if its user has no effect.
    pub fn file_has_name(&self, tenant: &bifrust_model::TenantName, user: &str) -> bool {
        self.inner.accounts.file.load().get(tenant, user).is_some()
    }

    /// The names of a tenant in the users file that the registry hides.
    pub fn hidden_file_names(&self, tenant: &bifrust_model::TenantName) -> Vec<String> {
        let accounts = &self.inner.accounts;
        let file = accounts.file.load();
        let hidden = file.names(tenant).filter(|it| accounts.hides(tenant, it));
        hidden.map(str::to_owned).collect()
    }

    /// Sets or clears the tenant's or the cluster's record that a user was removed. While either exists, the users file has no
    /// effect for the name. A user of the registry is not affected.
    pub fn set_removed(
        &self,
        tenant: bifrust_model::TenantName,
        user: &str,
        by_cluster: bool,
        is_set: bool,
    ) {
        self.inner
            .accounts
            .set_removed(tenant, user, by_cluster, is_set);
    }

    /// Applies changes of the registry's users. Each hides the user of the same name in the file.
    pub fn change_users(&self, changes: Vec<UserChange>) {
        self.inner.accounts.change_registry(changes);
    }

    /// Applies changes of topic roles to all users that have them.
    pub fn change_roles(&self, changes: &[RoleChange]) {
        self.inner.accounts.change_roles(changes);
    }

    /// Whether the client may perform the action, and why; `None` if no topic role applies to its user.
    pub fn role_verdict(&self, client: &ClientInfo, action: Action<'_>) -> Option<(bool, String)> {
        let accounts = &self.inner.accounts;
        let account = accounts.with(&client.tenant, client.user.as_deref()?, Arc::clone)?;
        (accounts.roles).with(&client.tenant, |it| {
            account.rules.role_verdict(it, client, action)
        })
    }

    /// Whether the client's user, or one of its topic roles, binds its client ids to the user's name.
    pub fn binds_client_id(&self, client: &ClientInfo) -> bool {
        self.with_account(client, |it| it.binds_client_id(&self.inner.accounts.roles))
    }

    /// Whether the file or the registry has this user, and its client ids are bound to its name.
    pub fn has_bound_user(&self, tenant: &bifrust_model::TenantName, user: &str) -> bool {
        self.inner.accounts.has_bound_user(tenant, user)
    }

    /// Whether the client's user has this topic role.
    pub fn has_role(&self, client: &ClientInfo, role: &str) -> bool {
        let roles = &self.inner.accounts.roles;
        self.with_account(client, |account| {
            roles.with(&client.tenant, |it| it.has_role(account.held(), role))
        })
    }

    /// Whether the client's user may perform the action; `None` if there is no such user.
    #[inline]
    pub(crate) fn allows(&self, client: &ClientInfo, action: Action<'_>) -> Option<bool> {
        let accounts = &self.inner.accounts;
        accounts.with(&client.tenant, client.user.as_deref()?, |account| {
            account.allows(&accounts.roles, client, action)
        })
    }

    /// Like [`Auth::version`], but also increases when a user is added.
    pub(crate) fn version_with_additions(&self) -> u64 {
        let accounts = &self.inner.accounts;
        accounts.version() + accounts.registry_changes.load(Ordering::Acquire)
    }

    /// From now on, adds the passwords that match weak hashes to `collector`. Further calls have no effect.
    pub fn collect_weak_passwords(&self, collector: &Arc<WeakPasswords>) {
        self.weak_passwords
            .get_or_init(|| Arc::downgrade(collector));
    }

    /// Equal on nodes with the same users, rules and password hashes.
    pub fn fingerprint(&self) -> u64 {
        self.inner.fingerprint.load(Ordering::Relaxed)
    }

    /// Number of checks that wait for a thread.
    pub fn waiting(&self) -> usize {
        self.pool.waiting()
    }

    /// Whether the client's user has an `acl`, so that [`may_receive`](Self::may_receive) must be asked for each message.
    pub fn has_acl(&self, client: &ClientInfo) -> bool {
        self.with_account(client, Account::has_acl)
    }

    /// Whether the client may receive a message with this topic.
    pub fn may_receive(&self, client: &ClientInfo, topic: &str) -> bool {
        self.with_account(client, |account| account.may_receive(client, topic))
    }

    /// Whether the client's user has no rule and no role for the direction of the action.
    pub fn lacks_direction(&self, client: &ClientInfo, action: Action<'_>) -> bool {
        let roles = &self.inner.accounts.roles;
        self.with_account(client, |account| {
            roles.with(&client.tenant, |it| {
                account.rules.lack_direction(Some(it), action)
            })
        })
    }

    /// The number of the tenant's users in the users file that no user of the registry hides.
    pub fn file_user_count(&self, tenant: &bifrust_model::TenantName) -> usize {
        self.inner.accounts.file_user_count(tenant)
    }

    /// Asks the client's account; false if it has none.
    #[inline]
    fn with_account(&self, client: &ClientInfo, ask: impl FnOnce(&Account) -> bool) -> bool {
        let accounts = &self.inner.accounts;
        (client.user.as_deref()).is_some_and(|user| {
            accounts.with(&client.tenant, user, |account| ask(account)) == Some(true)
        })
    }

    /// Stops the threads and waits for them. Waiting clients are refused.
    pub fn stop(&self) {
        self.watch.stop();
        self.pool.stop();
    }

    /// Authenticates with the first method for which the client gives credentials.
    fn check(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        let credentials = &request.credentials;
        for method in &request.methods {
            let name = match method {
                AuthMethod::Password if credentials.user_name.is_some() => {
                    return self.check_password(request);
                }
                AuthMethod::Certificate => request
                    .tls
                    .as_ref()
                    .and_then(|tls| tls.certificate.as_ref())
                    .and_then(|certificate| certificate.common_name.as_deref()),
                AuthMethod::Anonymous if credentials.user_name.is_none() => Some(ANONYMOUS),
                AuthMethod::Anonymous => (credentials.user_name.as_deref())
                    .filter(|name| self.accepts_any_password(name, &request)),
                AuthMethod::Password => None,
            };
            if let Some(name) = name {
                return Answer::Now(Ok(self.known(name, &request)));
            }
        }
        Answer::Now(REFUSED)
    }

    /// Whether the name belongs to a user with `password = "any"`.
    fn accepts_any_password(&self, name: &str, request: &AuthRequest) -> bool {
        tenant_of(name, request.listener_tenant.as_ref()).is_some_and(|named| {
            let accounts = &self.inner.accounts;
            accounts.with(&named.tenant, named.user, |account| {
                account.accepts_any_password()
            }) == Some(true)
        })
    }

    /// Finds a user that needs no password. The user must still have an account, which contains its
    /// permissions.
    fn known(&self, name: &str, request: &AuthRequest) -> Result<Granted, Refusal> {
        let named = tenant_of(name, request.listener_tenant.as_ref());
        let named = named.ok_or(Refusal::NotAuthorized)?;
        match self.inner.accounts.with(&named.tenant, named.user, |_| ()) {
            Some(()) => Ok(Granted {
                tenant: named.tenant,
                user: Some(named.user.into()),
            }),
            None => Err(Refusal::NotAuthorized),
        }
    }

    fn check_password(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        let credentials = &request.credentials;
        let (Some(user_name), Some(password)) = (&credentials.user_name, &credentials.password)
        else {
            return Answer::Now(REFUSED);
        };
        let accounts = &self.inner.accounts;
        let named = tenant_of(user_name, request.listener_tenant.as_ref());
        let found = named
            .as_ref()
            .and_then(|named| accounts.with(&named.tenant, named.user, Arc::clone))
            .filter(|account| account.has_password());
        let presented = Presented::new(password);
        let (mut user, mut weak) = (None, None);
        if let (Some(named), Some(account)) = (&named, found) {
            weak = self.weak_passwords.get().and_then(|collector| {
                let collector = collector.upgrade()?;
                Some((
                    collector.candidate(&account, named.user, password)?,
                    collector,
                ))
            });
            if let Some(granted) = account.admit_known(&presented) {
                if let Some((password, collector)) = weak {
                    collector.add(password);
                }
                return Answer::Now(Ok(Ok(granted)));
            }
            user = Some(Subject::User(account, self.inner.new_proofs.clone()));
        }
        let name = named.as_ref().map_or(&**user_name, |named| named.user);
        let name = self.inner.name_hasher.hash_one(name);
        let tenant = named.map(|named| named.tenant);
        let decoys = (tenant.as_ref()).map_or_else(Vec::new, |tenant| accounts.decoys_of(tenant));
        let tenant = tenant.filter(|_| !decoys.is_empty());
        let subject = user.unwrap_or_else(|| {
            let usual = decoys.first().cloned();
            Subject::Unknown(usual.unwrap_or_else(|| accounts.file.load().any_hash()))
        });
        let job = Job::new(Owner { tenant, name }, subject, decoys, &request, presented);
        match (self.pool.submit(job), weak) {
            (None, _) => Answer::Now(Err(AuthError::Busy)),
            (Some(waiting), None) => Answer::Later(Box::pin(waiting)),
            (Some(waiting), Some((password, collector))) => Answer::Later(Box::pin(async move {
                let answer = waiting.await;
                if matches!(answer, Ok(Ok(_))) {
                    collector.add(password);
                }
                answer
            })),
        }
    }
}

impl Drop for PasswordAuth {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Auth for PasswordAuth {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        self.check(request)
    }

    fn exchange(&self, request: ExchangeRequest) -> Answer<ExchangeAnswer> {
        if !request.connect.methods.contains(&AuthMethod::Password) {
            return Answer::Now(Ok(Err(Refusal::BadMethod)));
        }
        Answer::Now(self.inner.exchange(&request))
    }

    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        let allowed = match action {
            // Clients may always remove their subscriptions.
            Action::Unsubscribe { .. } => true,
            action => self.allows(client, action) == Some(true),
        };
        Answer::Now(Ok(allowed))
    }

    fn version(&self) -> u64 {
        self.inner.accounts.version()
    }

    fn review(&self, client: &Arc<ClientInfo>, version: u64) -> Review {
        self.inner.accounts.review(client, version)
    }
}

/// Hashes a password for the users file (argon2id, 19 MiB, 2 passes).
pub fn hash_password(password: &[u8]) -> Result<String, AuthError> {
    Argon2::default()
        .hash_password(password)
        .map(|hash| hash.to_string())
        .map_err(|error| AuthError::Failed(error.to_string()))
}

/// Whether the password matches a hash from the users file.
pub fn is_password(password: &[u8], hash: &str) -> bool {
    Hash::parse(hash).is_ok_and(|hash| hash.is_of(password))
}

/// Checks that a text is a hash for a user in the registry.
pub fn check_password_hash(text: &str) -> Result<(), String> {
    Hash::of_registry(text).map(drop)
}

/// Like [`check_password_hash`], with the lower limits of cost for the hashes that a tenant's admin can import.
pub fn check_imported_hash(text: &str) -> Result<(), String> {
    Hash::of_registry(text)?.cost().check_import_limit()
}

/// Checks the rules of an `acl`.
pub fn check_acl(rules: &[String]) -> Result<(), String> {
    crate::acl::Acl::parse(rules).map(drop)
}

/// Checks that a text is a hash for the users file.
pub fn check_file_hash(text: &str) -> Result<(), String> {
    Hash::parse(text).map(drop)
}
