//! What a certificate says about its issuer, and the certificates that revocation lists name.

use std::collections::BTreeMap;

use ring::digest::{Context, SHA256};
use rustls::pki_types::CertificateRevocationListDer;
use x509_parser::extensions::ParsedExtension;
use x509_parser::x509::{ReasonCode, X509Name};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::certificates::distinguished_name;
use crate::contents::{Wanted, instead_of};
use crate::revocation::LABEL;
use crate::{any_file, pem};

/// The hash of an authority's name, alone or with the identifier of its key. It finds candidates, and proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Issuer([u8; 16]);

/// The hash of an issuer's name and a serial number, which identify a certificate (RFC 5280, 4.1.2.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial([u8; 16]);

impl Issuer {
    pub(crate) fn of(name: &X509Name<'_>, key_id: &[u8]) -> Self {
        Self(hash(name, key_id))
    }
}

impl Serial {
    /// That of a certificate in DER, unless it has signed itself: tools often give a root and its first certificate the same
    /// number. Names do not tell, because the next key of an authority keeps its name.
    pub fn below_root(der: &[u8]) -> Option<Self> {
        let (_, it) = parse_x509_certificate(der).ok()?;
        let is_root = it.subject() == it.issuer() && it.verify_signature(None).is_ok();
        (!is_root).then(|| Self::of(it.issuer(), it.raw_serial()))
    }

    fn of(issuer: &X509Name<'_>, number: &[u8]) -> Self {
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        Self(hash(issuer, &number[zeros..]))
    }
}

/// The name has its length in it, so no two pairs have the same bytes.
fn hash(name: &X509Name<'_>, rest: &[u8]) -> [u8; 16] {
    let mut context = Context::new(&SHA256);
    context.update(name.as_raw());
    context.update(rest);
    let digest = context.finish();
    std::array::from_fn(|at| digest.as_ref()[at])
}

/// The claims of a certificate, which are not verified.
#[derive(Clone, Debug)]
pub struct Issued {
    /// Its own name, as the certificates that it signs have it.
    pub subject: Issuer,
    /// Its issuer by name.
    pub issuer: Issuer,
    /// Its issuer by name and key, if it has an authority key identifier.
    pub issuer_key: Option<Issuer>,
    /// What a revocation list calls it.
    pub serial: Serial,
    /// The end of its validity, in seconds since 1970.
    pub expires_at: u64,
}

impl Issued {
    /// `None` if this is no certificate in DER.
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        let name = certificate.issuer();
        let key_id = certificate
            .iter_extensions()
            .find_map(|it| match it.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref(),
                _ => None,
            });
        Some(Self {
            subject: Issuer::of(certificate.subject(), &[]),
            issuer: Issuer::of(name, &[]),
            issuer_key: key_id.map(|id| Issuer::of(name, id.0)),
            serial: Serial::of(name, certificate.raw_serial()),
            expires_at: certificate
                .validity()
                .not_after
                .timestamp()
                .try_into()
                .unwrap_or(0),
        })
    }
}

/// The certificates that some revocation lists name. Signatures and dates of the lists are not checked: they come from
/// somebody who may remove the whole authority, and those of intermediate authorities could not be checked.
#[derive(Debug, Default)]
pub struct Revoked {
    /// Sorted.
    serials: Vec<Serial>,
    /// When the newest list of each issuer was made, in seconds since 1970.
    issuers: BTreeMap<String, i64>,
}

impl Revoked {
    /// Reads all lists in a PEM text; at least one.
    pub fn of_text(text: &str) -> std::io::Result<Self> {
        let (decoded, mut revoked) = (pem::text(text.as_bytes()), Self::default());
        let blocks = pem::blocks(&decoded);
        for block in blocks.iter().filter(|block| block.label == LABEL) {
            let der: CertificateRevocationListDer<'static> = block.decode(LABEL)?;
            let (_, list) =
                parse_x509_crl(&der).map_err(|error| block.damaged(&error.to_string()))?;
            let entries = (list.iter_revoked_certificates())
                .filter(|it| !matches!(it.reason_code(), Some((_, ReasonCode::RemoveFromCRL))));
            (revoked.serials).extend(entries.map(|it| Serial::of(list.issuer(), it.raw_serial())));
            let newest = revoked
                .issuers
                .entry(distinguished_name(list.issuer()))
                .or_default();
            *newest = list.last_update().timestamp().max(*newest);
        }
        if revoked.issuers.is_empty() {
            return Err(instead_of(
                Wanted::RevocationList,
                any_file(),
                text.as_bytes(),
                &blocks,
            ));
        }
        revoked.serials.sort_unstable();
        revoked.serials.dedup();
        revoked.serials.shrink_to_fit();
        Ok(revoked)
    }

    /// Whether a list names the certificate.
    pub fn contains(&self, serial: &Serial) -> bool {
        self.serials.binary_search(serial).is_ok()
    }

    /// The number of revoked certificates.
    pub fn count(&self) -> usize {
        self.serials.len()
    }

    /// The issuer of each list, like `O=Acme, CN=Devices`.
    pub fn issuers(&self) -> Vec<&str> {
        self.issuers.keys().map(String::as_str).collect()
    }

    /// An issuer whose list in `earlier` is missing here or newer, if certificates are no longer revoked.
    pub fn outdated_issuer<'a>(&self, earlier: &'a Self) -> Option<&'a str> {
        earlier.serials.iter().find(|it| !self.contains(it))?;
        let found = earlier
            .issuers
            .iter()
            .find(|(issuer, made)| self.issuers.get(*issuer) < Some(*made));
        found.map(|(issuer, _)| issuer.as_str())
    }
}
