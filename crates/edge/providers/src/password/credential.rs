//! One password of a user, and what this node has learned about it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bifrust_model::{ClientInfo, TenantName};
use bytes::Bytes;

use super::cost::Cost;
use super::hash::Hash;
use super::proof::Proof;
use super::weak::is_replacement;
use crate::user_file::{ANY_PASSWORD, NO_PASSWORD};

/// A password that a client has sent.
#[derive(Clone)]
pub(super) struct Presented {
    pub(super) bytes: Bytes,
    /// Computed for each client. If only users with a proof had a long password hashed, the time would show that they exist.
    pub(super) digest: blake3::Hash,
}

impl Presented {
    pub(super) fn new(password: &[u8]) -> Self {
        Self {
            // The original is a part of the CONNECT, and would keep all of it in memory.
            bytes: Bytes::copy_from_slice(password),
            digest: blake3::hash(password),
        }
    }
}

#[derive(Debug)]
pub(super) struct Credential {
    /// The name of the user. Each login with this password gets this very allocation, which therefore tells the password of
    /// a connection. `Granted` cannot get a field for that, because embedding programs build it with a literal.
    pub(super) user: Arc<str>,
    /// The stored hash. It is parsed for each check, because the parsed form takes several times the memory.
    pub(super) text: Box<str>,
    /// `None` if the user has no password.
    pub(super) cost: Option<Cost>,
    pub(super) proof: OnceLock<Box<Proof>>,
    /// The latest login on this node while the user had two passwords, in milliseconds since 1970; 0 if there was none.
    pub(super) login_ms: AtomicU64,
    /// While this is an old password, each connection that has logged in with it holds a clone.
    pub(super) connections: OnceLock<Arc<()>>,
}

impl Credential {
    /// The credential for a stored hash; `None` if the hash is invalid. It continues one of the `earlier` credentials
    /// that has the same password.
    pub(super) fn of(user: &str, text: &str, earlier: &[&Arc<Self>]) -> Option<Arc<Self>> {
        if let Some(same) = earlier.iter().find(|it| *it.text == *text) {
            return Some(Arc::clone(same));
        }
        let has_hash = ![NO_PASSWORD, ANY_PASSWORD].contains(&text);
        let hash = has_hash.then(|| Hash::parse(text)).transpose().ok()?;
        let is_replaced =
            |old: &&&Arc<Self>| hash.as_ref().is_some_and(|new| is_replacement(new, old));
        let replaced = earlier.iter().find(is_replaced);
        Some(Arc::new(Self {
            user: replaced.map_or_else(|| user.into(), |old| old.user.clone()),
            text: text.into(),
            cost: hash.as_ref().map(Hash::cost),
            proof: OnceLock::new(),
            login_ms: AtomicU64::new(0),
            connections: OnceLock::new(),
        }))
    }

    /// `None` if the user has no password.
    pub(super) fn hash(&self) -> Option<Hash> {
        Hash::parse(&self.text).ok()
    }

    pub(super) fn has_password_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.user, &other.user)
    }

    /// Whether the client has logged in with this password.
    pub(super) fn has_admitted(&self, client: &ClientInfo) -> bool {
        (client.user.as_ref()).is_some_and(|user| Arc::ptr_eq(user, &self.user))
    }

    /// Whether the password is right, as far as that can be told without a slow hash.
    pub(super) fn is_known(&self, tenant: &TenantName, password: &Presented) -> bool {
        match self.proof.get() {
            Some(proof) => proof.confirms(tenant, self, password),
            None => {
                self.cost == Some(Cost::Secret)
                    && self.hash().is_some_and(|it| it.is_of(&password.bytes))
            }
        }
    }

    /// Whether the next login would wait for a hash.
    pub(super) fn lacks_proof(&self) -> bool {
        self.proof.get().is_none() && self.cost.is_some_and(|it| it != Cost::Secret)
    }
}

/// A password that stays valid for a while after a change.
#[derive(Debug)]
pub(super) struct OldPassword {
    pub(super) credential: Arc<Credential>,
    /// Its end, in seconds since 1970.
    pub(super) until: u64,
    /// The version of the users in which it has ended; 0 while it is valid.
    pub(super) ended_in: AtomicU64,
}

impl OldPassword {
    pub(super) fn is_valid(&self) -> bool {
        self.ended_in.load(Ordering::Acquire) == 0
    }
}
