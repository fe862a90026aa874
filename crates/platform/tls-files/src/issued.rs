//! What a certificate says about itself and its issuer.

use ring::digest::{Context, SHA256};
use x509_parser::extensions::ParsedExtension;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

/// The hash of an authority's name, alone or with the identifier of its key. It finds candidates, and proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Issuer([u8; 16]);

/// The hash of an issuer's name and a serial number, which identify a certificate (RFC 5280, 4.1.2.2). It is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(pub [u8; 16]);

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

    pub(crate) fn of(issuer: &X509Name<'_>, number: &[u8]) -> Self {
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        Self(hash(issuer, &number[zeros..]))
    }
}

/// The name has its length in it, so no two pairs have the same bytes.
pub(crate) fn hash(name: &X509Name<'_>, rest: &[u8]) -> [u8; 16] {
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
    /// Its own name and key, if it has a subject key identifier.
    pub subject_key: Option<Issuer>,
    /// Its issuer by name.
    pub issuer: Issuer,
    /// Its issuer by name and key, if it has an authority key identifier.
    pub issuer_key: Option<Issuer>,
    /// What a revocation list calls it.
    pub serial: Serial,
    /// The start of its validity, in seconds since 1970.
    pub valid_from: u64,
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
        let own_key_id = certificate
            .iter_extensions()
            .find_map(|it| match it.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
                _ => None,
            });
        let seconds = |time: ASN1Time| time.timestamp().try_into().unwrap_or(0);
        Some(Self {
            subject: Issuer::of(certificate.subject(), &[]),
            subject_key: own_key_id.map(|id| Issuer::of(certificate.subject(), id)),
            issuer: Issuer::of(name, &[]),
            issuer_key: key_id.map(|id| Issuer::of(name, id.0)),
            serial: Serial::of(name, certificate.raw_serial()),
            valid_from: seconds(certificate.validity().not_before),
            expires_at: seconds(certificate.validity().not_after),
        })
    }
}
