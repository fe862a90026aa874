//! One certificate authority that signs the certificates of clients.

use std::time::{SystemTime, UNIX_EPOCH};

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA384, SHA512, digest};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::AlgorithmIdentifier;

use crate::certificates::{Purpose, distinguished_name, of_text};
use crate::issued::{Issued, Issuer, Serial, is_root, own_key_id, parse_all};
use crate::lists::signer::names_in_lists;
use crate::path::{Anchors, Flaw, explain, issuer_flaw};

/// Minimum length of a key identifier for which no second key can be found, in bytes.
const KEY_ID_BYTES_MIN: usize = 16;

/// The name and the public key of an authority.
#[derive(Debug)]
pub struct Authority {
    anchor: Anchors,
    issuers: Vec<Issuer>,
    identity: Issuer,
    /// The name of its issuer, and the name with the key if its certificate identifies that.
    parent: Option<(Issuer, Option<Issuer>)>,
    subject: String,
    /// Its normalized name.
    pub(crate) name: Issuer,
    pub(crate) names_in_lists: Box<[Issuer]>,
    is_root: bool,
    expires_at: u64,
}

/// Why an authority does not vouch for a certificate.
#[derive(Debug, PartialEq, Eq)]
pub enum Untrusted {
    /// It has not signed it.
    Foreign,
    /// No authority could, for this reason.
    Invalid(String),
}

impl Authority {
    /// Reads a PEM text with one certificate.
    pub fn of_text(text: &str) -> Result<Self, String> {
        let all = of_text(text, &[Purpose::ClientAuth])?;
        let [der] = &all[..] else {
            return Err(format!(
                "it has {} certificates; register each authority under a name of its own",
                all.len()
            ));
        };
        let certificate = parse(der)?;
        if matches!(certificate.basic_constraints(), Ok(Some(it)) if !it.value.ca) {
            return Err("it is not the certificate of an authority (CA:FALSE)".to_owned());
        }
        let mut roots = RootCertStore::empty();
        roots
            .add(der.clone())
            .map_err(|error| format!("it is damaged ({error})"))?;
        roots.roots.shrink_to_fit();
        let key_ids = [&[][..]].into_iter().chain(derived_key_id(&certificate));
        Ok(Self {
            anchor: Anchors {
                store: roots,
                certificates: vec![der.clone()],
            },
            identity: Issuer::identity_of(&certificate),
            name: Issuer::by_name(certificate.subject()),
            names_in_lists: names_in_lists(&certificate),
            is_root: is_root(&certificate),
            parent: Issued::read(der).map(|it| (it.issuer, it.issuer_key)),
            issuers: key_ids
                .map(|id| Issuer::of(certificate.subject(), id))
                .collect(),
            subject: distinguished_name(certificate.subject()),
            expires_at: certificate
                .validity()
                .not_after
                .timestamp()
                .try_into()
                .unwrap_or(0),
        })
    }

    /// Checks that the authority in `text` has signed the first certificate in `proof`, and that this has the common name.
    pub fn check_proof(text: &str, proof: &str, common_name: &str) -> Result<(), String> {
        let (own, proof) = (of_text(text, &[Purpose::ClientAuth])?, of_text(proof, &[])?);
        let (own, proof) = (parse(&own[0])?, parse(&proof[0])?);
        if !proof
            .subject()
            .iter_common_name()
            .map(|it| it.as_str().ok())
            .eq([Some(common_name)])
        {
            return Err("it has another common name".to_owned());
        }
        let is_weak = is_sha1(&proof.signature_algorithm);
        let is_signed = !is_weak && proof.verify_signature(Some(own.public_key())).is_ok();
        is_signed.then_some(()).ok_or_else(|| {
            "the authority has not signed it, or not with RSA from 2048 bits on, P-256, P-384 or Ed25519, and SHA-256 or SHA-384".to_owned()
        })
    }

    /// How the certificates that it signs may name it.
    pub fn issuers(&self) -> &[Issuer] {
        &self.issuers
    }

    /// Its name and public key. Authorities with the same identity verify the same certificates.
    pub fn identity(&self) -> Issuer {
        self.identity
    }

    /// How its certificate names its issuer, the most exact way first. A root has none.
    pub fn parents(&self) -> impl Iterator<Item = Issuer> {
        let parent = self.parent.filter(|_| !self.is_root);
        (parent.into_iter()).flat_map(|(name, key)| key.into_iter().chain([name]))
    }

    /// Whether it has signed the certificate of another authority.
    pub fn has_signed(&self, other: &Self) -> bool {
        let (Some(own), Some(below)) = (self.certificate(), other.certificate()) else {
            return false;
        };
        self.identity != other.identity
            && below.issuer().as_raw() == own.subject().as_raw()
            && below.verify_signature(Some(own.public_key())).is_ok()
    }

    /// What revocation lists can call the certificates of a chain that it has verified, and its own certificate.
    pub fn serials(&self, chain: &[CertificateDer<'_>]) -> Box<[Serial]> {
        let mut all = parse_all(chain);
        let sent = all.len();
        all.extend(self.certificate());
        let revocable = all.iter().enumerate().filter(|(at, it)| match *at {
            0 => true,
            at if at == sent => !self.is_root,
            _ => !is_root(it),
        });
        let mut serials: Vec<_> = revocable
            .flat_map(|(_, it)| Serial::all_of(it, &all))
            .collect();
        serials.sort_unstable();
        serials.dedup();
        serials.into()
    }

    /// Its name, like `O=Acme, CN=Devices`.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// The end of the validity of its certificate, in seconds since 1970.
    pub fn expires_at(&self) -> u64 {
        self.expires_at
    }

    /// Whether both have the same name, key and constraints, as after a renewal.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.anchor.store.roots == other.anchor.store.roots
    }

    /// Whether the certificate of `other` names this authority as its issuer. No signature is checked, so the answer may
    /// restrict a device but must not admit one.
    pub fn is_parent_of(&self, other: &Self) -> bool {
        let is_named = |(name, key): (Issuer, Option<Issuer>)| match key.zip(self.issuers.get(1)) {
            Some((named, own)) => named == *own,
            None => self.issuers.contains(&name),
        };
        other.parent.is_some_and(is_named) && !self.is_same_as(other)
    }

    /// The key usage that its own certificate lacks to sign certificates, and lists if it `signs_lists`.
    pub fn missing_key_usage(&self, signs_lists: bool) -> Option<String> {
        issuer_flaw(&self.certificate()?, signs_lists)
    }

    pub(crate) fn certificate(&self) -> Option<X509Certificate<'_>> {
        parse(self.anchor.certificates.first()?).ok()
    }

    /// Verifies a client's certificate, which is followed by those of intermediate authorities. The caller decides about a
    /// flaw. With `uses_common_name`, the common name must obey name constraints.
    pub fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        uses_common_name: bool,
        now: SystemTime,
    ) -> Result<Option<Flaw>, Untrusted> {
        let (own, intermediates) = chain.split_first().ok_or(Untrusted::Foreign)?;
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        match self.anchor.path(own, intermediates, now, None) {
            Ok(path) => Ok(Flaw::of(&path, uses_common_name)),
            Err(
                Error::UnknownIssuer
                | Error::InvalidSignatureForPublicKey
                | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_),
            ) => Err(Untrusted::Foreign),
            Err(error) => Err(Untrusted::Invalid(explain(&error))),
        }
    }
}

/// x509-parser accepts SHA-1, also with keys of 1024 bits.
pub(crate) fn is_sha1(signature: &AlgorithmIdentifier<'_>) -> bool {
    [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&signature.algorithm)
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let parsed = parse_x509_certificate(der).map_err(|error| format!("it is damaged ({error})"));
    Ok(parsed?.1)
}

/// The subject key identifier, if it is a hash of the key (RFC 5280, 4.2.1.2; RFC 7093). Any other could be a copy of
/// another authority's identifier.
fn derived_key_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    let id = own_key_id(certificate)?;
    let key = certificate.public_key();
    let is_hash = |bytes: &[u8]| {
        let mut algorithms = [&SHA1_FOR_LEGACY_USE_ONLY, &SHA256, &SHA384, &SHA512].into_iter();
        algorithms.any(|algorithm| digest(algorithm, bytes).as_ref().starts_with(id))
    };
    (id.len() >= KEY_ID_BYTES_MIN && (is_hash(&key.subject_public_key.data) || is_hash(key.raw)))
        .then_some(id)
}
