//! A tenant's certificate authority, and the proof that the tenant has its key.

use bifrust_model::TenantName;
use bifrust_providers::Rules;
use bifrust_tls_files::{Authority, Revoked};

use crate::fields::AuthorityFields;
use crate::{in_field, required};

pub(crate) struct DeviceAuthority {
    pub(crate) signer: Authority,
    pub(crate) revoked: Revoked,
    pub(crate) rules: Rules,
    /// Equal for equal rules.
    pub(crate) rules_hash: blake3::Hash,
}

impl DeviceAuthority {
    pub(crate) fn open(fields: &AuthorityFields) -> Result<Self, String> {
        let signer = Authority::of_text(required("certificate", &fields.certificate)?);
        let revoked = fields
            .revocation_list
            .as_deref()
            .map(Revoked::of_text)
            .transpose();
        let (publish, subscribe) = (fields.publish.as_deref(), fields.subscribe.as_deref());
        Ok(Self {
            signer: signer.map_err(in_field("certificate"))?,
            revoked: revoked
                .map_err(in_field("revocation_list"))?
                .unwrap_or_default(),
            rules: Rules::new(publish, subscribe)?,
            rules_hash: blake3::hash(format!("{publish:?}{subscribe:?}").as_bytes()),
        })
    }
}

/// The common name of the certificate by which a tenant proves that it has the key of an authority. It has a hash of the
/// tenant's name, because a common name has at most 64 characters.
pub fn proof_name(tenant: &TenantName) -> String {
    format!(
        "bifrust-proof-{}",
        &blake3::hash(tenant.as_str().as_bytes()).to_hex()[..32]
    )
}

pub(crate) fn check_proof(fields: &AuthorityFields, tenant: &TenantName) -> Result<(), String> {
    let (name, certificate) = (
        proof_name(tenant),
        required("certificate", &fields.certificate)?,
    );
    let proof = fields
        .proof
        .as_deref()
        .ok_or_else(|| "it is missing".to_owned());
    proof.and_then(|proof| Authority::check_proof(certificate, proof, &name)).map_err(|why| {
        format!(
            "proof: {why}; let the authority sign a certificate for this tenant's proof name: openssl req -new -newkey \
             rsa:2048 -nodes -keyout /dev/null -subj /CN={name} -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -out proof.pem"
        )
    })
}

/// Fails if a change would accept revoked certificates again by mistake, as an old file for `apply` would.
pub(crate) fn check_lists(new: &AuthorityFields, old: &AuthorityFields) -> Result<(), String> {
    let read = |fields: &AuthorityFields| Revoked::of_text(fields.revocation_list.as_deref()?).ok();
    let signer = |fields: &AuthorityFields| Authority::of_text(fields.certificate.as_deref()?).ok();
    let lists = read(new).zip(read(old)).filter(|_| {
        signer(new)
            .zip(signer(old))
            .is_some_and(|(new, old)| new.is_same_as(&old))
    });
    match lists
        .as_ref()
        .and_then(|(new, old)| new.outdated_issuer(old))
    {
        None => Ok(()),
        Some(issuer) => Err(format!(
            "revocation_list: it lacks the list of {issuer}, or has an older one, so revoked certificates would be accepted \
             again; give the newest lists of all issuers together, or remove the field first"
        )),
    }
}
