//! Collects the passwords of users with weak hashes at their logins, so that the node can replace those hashes.
//!
//! A new hash normally means a new password, and disconnects the user's clients. So the salt of a replacement ends with a
//! mark that names the replaced hash, and each node that still has that hash knows that the password has stayed.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Bound;

use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;
use bifrust_model::TenantName;
use parking_lot::{Mutex, MutexGuard};

use super::account::Account;
use super::cost::Cost;
use super::credential::Credential;
use super::hash::Hash;

/// Maximum number of waiting passwords of one tenant, and of all tenants. A password without a place gets its next chance
/// at the user's next login.
const OF_TENANT_MAX: usize = 10_000;
const OF_ALL_MAX: usize = 40_000;

/// The places that a tenant has even if other tenants have taken all the others.
const CERTAIN_PLACES: usize = 4;

/// Longer passwords keep their hashes, which bounds the memory of the waiting ones.
const PASSWORD_BYTES_MAX: usize = 256;

/// bcrypt ignores what follows 72 bytes, and PBKDF2 shortens passwords above 64 bytes.
const EXACT_BYTES_MAX: usize = 64;

const RANDOM_BYTES: usize = 16;
const MARK_BYTES: usize = 8;

/// Says whether a tenant wants its weak hashes replaced.
type IsWanted = dyn Fn(&TenantName) -> bool + Send + Sync;

/// Verified passwords whose hashes wait for their replacement.
pub struct WeakPasswords {
    is_wanted: Box<IsWanted>,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    /// By tenant and user name.
    passwords: BTreeMap<TenantName, BTreeMap<String, WeakPassword>>,
    len: usize,
    /// The tenant that had the last turn.
    last: Option<TenantName>,
}

/// A password that matches a weak hash.
pub struct WeakPassword {
    /// The tenant of the user.
    pub tenant: TenantName,
    /// The name of the user.
    pub user: String,
    /// The hash that the password was verified with.
    pub hash: String,
    password: Box<[u8]>,
}

impl WeakPasswords {
    /// `is_wanted` is called on connection shards, so it must not block.
    pub fn new(is_wanted: impl Fn(&TenantName) -> bool + Send + Sync + 'static) -> Self {
        Self {
            is_wanted: Box::new(is_wanted),
            waiting: Mutex::default(),
        }
    }

    /// What to [`add`](Self::add) if the password turns out to be right; `None` if the account keeps its hash.
    pub(super) fn candidate(
        &self,
        account: &Account,
        user: &str,
        password: &[u8],
    ) -> Option<WeakPassword> {
        // With two passwords, a login does not show that the password belongs to the new hash.
        let cost = (account.password.cost).filter(|_| account.old_password().is_none())?;
        // bcrypt and PBKDF2 accept several spellings of a long password, or of one with zero bytes. A replacement would
        // accept only this spelling, and lock out the devices that send another one.
        let is_exact = matches!(cost, Cost::Digest(_))
            || (password.len() <= EXACT_BYTES_MAX && !password.contains(&0));
        let is_replaceable = cost.is_weak() && is_exact && password.len() <= PASSWORD_BYTES_MAX;
        (is_replaceable && (self.is_wanted)(&account.tenant)).then(|| WeakPassword {
            tenant: account.tenant.clone(),
            user: user.to_owned(),
            hash: account.password.text.to_string(),
            password: password.into(),
        })
    }

    pub(super) fn add(&self, weak: WeakPassword) {
        let mut waiting = self.waiting();
        let own = waiting.passwords.get(&weak.tenant).map_or(0, BTreeMap::len);
        if own >= OF_TENANT_MAX || (own >= CERTAIN_PLACES && waiting.len >= OF_ALL_MAX) {
            return;
        }
        let of_tenant = waiting.passwords.entry(weak.tenant.clone()).or_default();
        if of_tenant.insert(weak.user.clone(), weak).is_none() {
            waiting.len += 1;
        }
    }

    /// Removes a waiting password. Tenants take turns, and those that no longer want replacements lose their passwords.
    pub fn take(&self) -> Option<WeakPassword> {
        let waiting = &mut *self.waiting();
        loop {
            let after = (waiting.last.as_ref()).map_or(Bound::Unbounded, Bound::Excluded);
            let mut later = (waiting.passwords).range::<TenantName, _>((after, Bound::Unbounded));
            let next = later.next().or_else(|| waiting.passwords.first_key_value());
            let tenant = next?.0.clone();
            let mut of_tenant = waiting.passwords.remove(&tenant)?;
            if !(self.is_wanted)(&tenant) {
                waiting.len -= of_tenant.len();
                continue;
            }
            let (_, weak) = of_tenant.pop_first()?;
            waiting.len -= 1;
            if !of_tenant.is_empty() {
                waiting.passwords.insert(tenant.clone(), of_tenant);
            }
            waiting.last = Some(tenant);
            return Some(weak);
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }
}

impl WeakPassword {
    /// Computes the argon2id hash that replaces the weak one. `None` if the system gives no random bytes.
    pub fn replacement(&self) -> Option<String> {
        let mut random = [0; RANDOM_BYTES];
        getrandom::fill(&mut random).ok()?;
        let salt = [&random[..], &mark(&self.hash)].concat();
        let hash = Argon2::default().hash_password_with_salt(&self.password, &salt);
        Some(hash.ok()?.to_string())
    }
}

/// Whether a stored hash is the replacement of a hash that a file gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replaced {
    /// The stored hash has another origin.
    No,
    /// Both have the same password, because the tools that write this kind of hash draw a salt for each password.
    Yes,
    /// The given hash has the kind and the salt of the replaced one. Some databases keep a user's salt for a new password.
    Probably,
    /// The given hash has no salt, so the stored one may have replaced that of another password.
    Perhaps,
}

impl Replaced {
    /// Compares two hashes without computing one.
    pub fn of(stored: &str, given: &str) -> Self {
        if stored == given {
            return Self::No;
        }
        match (Hash::parse(stored), Hash::parse(given)) {
            (Ok(new), Ok(old)) if has_mark_of(&new, old.cost(), given) => {
                if !old.has_own_salt() {
                    Self::Perhaps
                } else if given.starts_with("$sha") || given.starts_with("$pbkdf2") {
                    Self::Probably
                } else {
                    Self::Yes
                }
            }
            _ => Self::No,
        }
    }
}

/// Whether `new` is the [replacement](WeakPassword::replacement) of the old hash, and so has the same password.
pub(super) fn is_replacement(new: &Hash, old: &Credential) -> bool {
    (old.cost).is_some_and(|cost| has_mark_of(new, cost, &old.text))
}

fn has_mark_of(new: &Hash, old_cost: Cost, old: &str) -> bool {
    let Hash::Argon2id(new) = new else {
        return false;
    };
    let own_mark = (new.salt.as_deref()).and_then(|salt| salt.get(RANDOM_BYTES..));
    old_cost.is_weak() && own_mark == Some(&mark(old)[..])
}

/// Names a weak hash by its kind and its salt. The output is left out: it depends on the password, so the mark would be as
/// quick to crack as the weak hash was.
fn mark(hash: &str) -> [u8; MARK_BYTES] {
    /// bcrypt has no separator between its salt and its output.
    const BCRYPT_SALT_END: usize = 29;
    let public = if hash.starts_with("$2") {
        hash.get(..BCRYPT_SALT_END)
    } else {
        hash.rsplit_once('$').map(|(public, _)| public)
    };
    let mark = blake3::hash(public.unwrap_or_default().as_bytes());
    std::array::from_fn(|at| mark.as_bytes()[at])
}
