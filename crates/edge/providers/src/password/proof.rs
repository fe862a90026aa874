//! Proofs of verified passwords. With a proof, a node checks a password without its slow hash.
//!
//! A proof also lets its holder test guesses quickly. So proofs stay in memory, and reach other nodes only over private links.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bifrust_model::TenantName;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::PasswordAuth;
use super::credential::{Credential, Presented};

/// Maximum number of new proofs that wait for their way to the other nodes. For a further one, they compute the hash.
const UNSENT_MAX: usize = 10_000;

/// A keyed hash of a tenant, a user, a stored hash and the digest of the password. Each proof has a random key of its own, so nodes need
/// not agree on a key.
pub(super) struct Proof {
    key: [u8; blake3::KEY_LEN],
    output: blake3::Hash,
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proof")
    }
}

fn output_of(
    key: &[u8; blake3::KEY_LEN],
    tenant: &TenantName,
    of: &Credential,
    password: &Presented,
) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_keyed(key);
    for part in [tenant.as_str(), &of.user, &of.text] {
        hasher.update(&part.len().to_le_bytes()[..4]);
        hasher.update(part.as_bytes());
    }
    hasher.update(password.digest.as_bytes()).finalize()
}

impl Proof {
    /// The comparison takes constant time.
    pub(super) fn confirms(
        &self,
        tenant: &TenantName,
        of: &Credential,
        password: &Presented,
    ) -> bool {
        output_of(&self.key, tenant, of, password) == self.output
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = STANDARD_NO_PAD.decode(text).ok()?;
        let (key, output) = bytes.split_first_chunk()?;
        Some(Self {
            key: *key,
            output: blake3::Hash::from_slice(output).ok()?,
        })
    }
}

/// A proof on its way to another node.
#[derive(Clone, Serialize, Deserialize)]
pub struct SharedProof {
    tenant: String,
    user: String,
    /// The [fingerprint](crate::fingerprint) of the stored hash. The other node may have a newer or an older hash.
    hash: u64,
    proof: String,
}

impl SharedProof {
    fn of(tenant: &TenantName, credential: &Credential) -> Option<Self> {
        let proof = credential.proof.get()?;
        Some(Self {
            tenant: tenant.to_string(),
            user: credential.user.to_string(),
            hash: crate::fingerprint(&credential.text),
            proof: STANDARD_NO_PAD.encode([proof.key, *proof.output.as_bytes()].concat()),
        })
    }
}

/// The proofs that this node has made and not yet passed on; `None` until something asks for them.
#[derive(Debug, Default)]
pub(super) struct NewProofs(Mutex<Option<Unsent>>);

type Unsent = Vec<(TenantName, Arc<Credential>)>;

impl NewProofs {
    /// Makes the proof of a password that has matched its hash.
    pub(super) fn add(
        &self,
        tenant: &TenantName,
        credential: &Arc<Credential>,
        password: &Presented,
    ) {
        let mut key = [0; blake3::KEY_LEN];
        if !credential.lacks_proof() || getrandom::fill(&mut key).is_err() {
            return;
        }
        let output = output_of(&key, tenant, credential, password);
        if credential
            .proof
            .set(Box::new(Proof { key, output }))
            .is_ok()
            && let Some(unsent) = self.lock().as_mut().filter(|it| it.len() < UNSENT_MAX)
        {
            unsent.push((tenant.clone(), credential.clone()));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Unsent>> {
        self.0.lock()
    }
}

impl PasswordAuth {
    /// The proofs that this node has made since the previous call. The first call begins to collect them.
    pub fn take_new_proofs(&self) -> Vec<SharedProof> {
        let unsent = self.inner.new_proofs.lock().replace(Vec::new());
        let unsent = unsent.iter().flatten();
        (unsent.filter_map(|(tenant, it)| SharedProof::of(tenant, it))).collect()
    }

    /// The tenants and names of the users whose next login may wait for a hash.
    pub fn users_without_proof(&self) -> Vec<(TenantName, Arc<str>)> {
        let mut users = Vec::new();
        self.inner.accounts.for_each(|account| {
            if account.credentials().any(|it| it.lacks_proof()) {
                users.push((account.tenant.clone(), account.password.user.clone()));
            }
        });
        users
    }

    /// The proofs that this node has of a user's passwords.
    pub fn proofs_of(&self, tenant: &TenantName, user: &str) -> Vec<SharedProof> {
        let proofs = self.inner.accounts.with(tenant, user, |account| {
            (account
                .credentials()
                .filter_map(|it| SharedProof::of(tenant, it)))
            .collect()
        });
        proofs.unwrap_or_default()
    }

    /// Keeps a proof of another node, if the user has the same hash here.
    pub fn add_proof(&self, shared: &SharedProof) {
        let (Ok(tenant), Some(proof)) = (
            TenantName::new(&shared.tenant),
            Proof::decode(&shared.proof),
        ) else {
            return;
        };
        self.inner.accounts.with(&tenant, &shared.user, |account| {
            let mut credentials = account.credentials();
            if let Some(credential) =
                credentials.find(|it| crate::fingerprint(&it.text) == shared.hash)
            {
                credential.proof.get_or_init(|| Box::new(proof));
            }
        });
    }
}
