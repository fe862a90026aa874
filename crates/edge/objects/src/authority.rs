//! A tenant's certificate authority, and the proof that the tenant has its key.

pub(crate) mod changes;
pub(crate) mod overlap;
pub(crate) mod warnings;

use bifrust_model::TenantName;
use bifrust_plugin_api::PeerCertificate;
use bifrust_providers::{Held, Rules};
use bifrust_tls_files::{Authority, Issued, Lists, Revoked, UnknownSigner, without_private_keys};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::fields::{AuthorityFields, IdentitySource};
use crate::{in_field, required};

pub(crate) struct DeviceAuthority {
    pub(crate) signer: Authority,
    /// The start of the validity of its certificate, in seconds since 1970.
    pub(crate) valid_from: Option<u64>,
    /// By its lists, and those that it keeps.
    pub(crate) revoked: Revoked,
    pub(crate) kept_count: usize,
    /// The issuers of its lists.
    pub(crate) revoked_by: Vec<String>,
    unknown_signers: Vec<UnknownSigner>,
    /// The warning if its complete list is too old for its delta list.
    gap: Option<String>,
    /// The number of kept revocations that an old release may have hashed with a name that no certificate has.
    doubtful_count: usize,
    pub(crate) identity: IdentitySource,
    pub(crate) binds_client_id: bool,
    pub(crate) is_strict: bool,
    /// The key usage that its own certificate lacks.
    pub(crate) flaw: Option<String>,
    pub(crate) rules: Rules,
    /// The rules for publishing and for subscribing, as they were entered.
    filters: [Option<Vec<String>>; 2],
    /// Equal for equal rules and names of roles.
    pub(crate) rules_hash: blake3::Hash,
}

fn valid_from(pem: &str) -> Option<u64> {
    // Rewriting the text removes the indentation and the line ends that rustls would refuse.
    let der = CertificateDer::from_pem_slice(without_private_keys(pem).as_bytes()).ok()?;
    Some(Issued::read(&der)?.valid_from)
}

impl DeviceAuthority {
    pub(crate) fn open(fields: &AuthorityFields) -> Result<Self, String> {
        let signer = Authority::of_text(required("certificate", &fields.certificate)?);
        let signer = signer.map_err(in_field("certificate"))?;
        let lists = fields
            .revocation_list
            .as_deref()
            .map(|it| Lists::of_text(it, Some(&signer)));
        let lists = (lists.transpose().map_err(in_field("revocation_list"))?).unwrap_or_default();
        let kept = fields.kept_revocations.as_deref().unwrap_or_default();
        let kept: Revoked = kept.parse().map_err(in_field("kept_revocations"))?;
        let (revoked_by, is_strict) = (lists.issuers(), fields.strict_certificates == Some(true));
        // Not by `revoked_by`, because a stored authority must still open when one of its lists is recognized by its key.
        let flaw = signer.missing_key_usage(lists.has_written_name(signer.subject()));
        if let Some(flaw) = flaw.as_ref().filter(|_| is_strict) {
            return Err(format!(
                "certificate: {flaw}; issue it again with keyUsage=keyCertSign,cRLSign, or set strict_certificates to false"
            ));
        }
        let (publish, subscribe) = (fields.publish.as_deref(), fields.subscribe.as_deref());
        let roles = fields.roles.as_deref();
        Ok(Self {
            signer,
            valid_from: fields.certificate.as_deref().and_then(valid_from),
            revoked: Revoked::of(&lists, &[&kept]),
            kept_count: kept.count(),
            revoked_by,
            unknown_signers: lists.unknown_signers(),
            gap: lists.gap(),
            doubtful_count: if lists.has_other_spelling() {
                kept.count().saturating_sub(kept.alias_count())
            } else {
                0
            },
            identity: fields.identity.unwrap_or_default(),
            binds_client_id: fields.bind_client_id == Some(true),
            is_strict,
            flaw,
            rules: Rules::new(publish, subscribe)?.with_roles(roles),
            filters: [fields.publish.clone(), fields.subscribe.clone()],
            rules_hash: blake3::hash(format!("{publish:?}{subscribe:?}{roles:?}").as_bytes()),
        })
    }

    pub(crate) fn held(&self) -> Held<'_> {
        self.rules.held()
    }

    /// The user of a device. The error says which name its certificate lacks.
    pub(crate) fn user_of<'a>(&self, certificate: &'a PeerCertificate) -> Result<&'a str, String> {
        let (name, kind) = match self.identity {
            IdentitySource::CommonName => (certificate.common_name.as_ref(), "common name"),
            IdentitySource::SanDns => (certificate.dns_names.first(), "alternative DNS name"),
            IdentitySource::SanEmail => (certificate.emails.first(), "alternative mail address"),
            IdentitySource::SanUri => (certificate.uris.first(), "alternative URI"),
        };
        name.map(String::as_str)
            .ok_or_else(|| format!("the certificate has no {kind}"))
    }
}

/// The common name of the certificate by which a tenant proves that it has the key of a CA. It has a hash of the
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
