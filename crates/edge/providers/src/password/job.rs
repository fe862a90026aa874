//! A password that waits for its check.

use std::sync::Arc;

use bifrust_model::TenantName;
use bifrust_plugin_api::{AuthRequest, Granted};
use bytes::Bytes;

use super::cost::Cost;
use super::hash::Hash;
use super::table::Account;

/// Checks are charged in multiples of this size, so that ordinary ones all count the same.
pub(super) const UNIT_BYTES: usize = 2048;
/// The charge for a waiting check without its texts.
const FIXED_BYTES: usize = 1024;

/// The tenant and user name that are charged for a check. It does not depend on whether the user exists.
#[derive(Clone)]
pub(super) struct Owner {
    /// Tenants without passwords share `None`, because anybody can invent their names.
    pub(super) tenant: Option<TenantName>,
    /// A keyed hash of the user name.
    pub(super) name: u64,
}

#[derive(Clone)]
pub(super) enum Subject {
    /// The check takes as long as this hash does, and fails.
    Unknown(Arc<Hash>),
    User {
        account: Arc<Account>,
        fingerprint: blake3::Hash,
        granted: Granted,
    },
}

#[derive(Clone)]
pub(super) struct Job {
    pub(super) owner: Owner,
    /// Its charge.
    pub(super) bytes: usize,
    subject: Subject,
    /// A hash of each cost that a refusal in this tenant computes.
    decoys: Vec<Arc<Hash>>,
    password: Bytes,
}

impl Job {
    pub(super) fn new(
        owner: Owner,
        subject: Subject,
        decoys: Vec<Arc<Hash>>,
        request: &AuthRequest,
    ) -> Self {
        let password = request.credentials.password.as_deref().unwrap_or_default();
        Self {
            owner,
            bytes: (FIXED_BYTES + crate::request_bytes(request)).next_multiple_of(UNIT_BYTES),
            subject,
            decoys,
            // The original is a part of the CONNECT, and would keep all of it in memory.
            password: Bytes::copy_from_slice(password),
        }
    }

    pub(super) fn has_user(&self) -> bool {
        matches!(self.subject, Subject::User { .. })
    }

    /// The grant, if the same password has been verified meanwhile.
    pub(super) fn verified(&self) -> Option<&Granted> {
        match &self.subject {
            Subject::User {
                account,
                fingerprint,
                granted,
            } if account.is_verified(fingerprint) => Some(granted),
            _ => None,
        }
    }

    /// The cost of the hash that [`Self::run`] computes.
    pub(super) fn cost(&self) -> Option<Cost> {
        match &self.subject {
            Subject::Unknown(hash) => Some(hash.cost()),
            Subject::User { account, .. } => account.hash.as_ref().map(Hash::cost),
        }
    }

    fn other_decoys(&self) -> impl Iterator<Item = &Arc<Hash>> {
        let own = self.cost();
        self.decoys.iter().filter(move |it| Some(it.cost()) != own)
    }

    /// The costs of the hashes that [`Self::run`] and [`Self::run_decoys`] compute.
    pub(super) fn costs(&self) -> impl Iterator<Item = Cost> {
        (self.other_decoys().map(|it| it.cost())).chain(self.cost())
    }

    /// Computes the hashes that a refusal needs besides the one of [`Self::run`].
    pub(super) fn run_decoys(&self) {
        for decoy in self.other_decoys() {
            std::hint::black_box(decoy.is_of(&self.password)); // only the time counts
        }
    }

    /// Computes one hash. Returns the grant if the password is right.
    pub(super) fn run(&self) -> Option<&Granted> {
        match &self.subject {
            Subject::Unknown(hash) => {
                std::hint::black_box(hash.is_of(&self.password)); // only the time counts
                None
            }
            Subject::User {
                account,
                fingerprint,
                granted,
            } => account.hash.as_ref()?.is_of(&self.password).then(|| {
                account.set_verified(*fingerprint);
                granted
            }),
        }
    }
}
