//! What a certificate says about itself and its issuer.

use ring::digest::{Context, SHA256};
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

use crate::names::normalized;

/// Minimum length of a key identifier that stands for a key without a name, in bytes (RFC 5280, 4.2.1.2).
const KEY_ID_BYTES_MIN: usize = 8;

/// The end of an [alias](Serial::alias). As a part of the hash, it survives nodes that know no aliases.
const ALIAS_MARK: [u8; 4] = [0xa1, 0x1a, 0x5e, 0xd0];

/// The hash of an authority's name, of the identifier of its key, or of both. It finds candidates, and proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Issuer(pub(crate) [u8; 16]);

/// The hash of an issuer's name and a serial number, which identify a certificate (RFC 5280, 4.1.2.2). It is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(pub [u8; 16]);

impl Issuer {
    pub(crate) fn of(name: &X509Name<'_>, key_id: &[u8]) -> Self {
        Self(hash(name.as_raw(), key_id))
    }

    /// The name and the public key of a certificate.
    pub(crate) fn identity_of(certificate: &X509Certificate<'_>) -> Self {
        Self::of(certificate.subject(), certificate.public_key().raw)
    }

    /// Equal for all spellings of a name.
    pub(crate) fn by_name(name: &X509Name<'_>) -> Self {
        Self(hash(b"name", &normalized(name)))
    }

    pub(crate) fn by_key(key_id: &[u8]) -> Option<Self> {
        (key_id.len() >= KEY_ID_BYTES_MIN).then(|| Self(hash(b"key", key_id)))
    }
}

impl Serial {
    /// `issuer` is a name in DER, or an [`Issuer`].
    pub(crate) fn of(issuer: &[u8], number: &[u8]) -> Self {
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        Self(hash(issuer, &number[zeros..]))
    }

    /// Every hash under which a list can revoke a certificate of `chain`: with its issuer's exact name, normalized name
    /// and key identifier.
    pub(crate) fn all_of(own: &X509Certificate<'_>, chain: &[X509Certificate<'_>]) -> Vec<Self> {
        let (name, number) = (own.issuer(), own.raw_serial());
        let issuers = chain
            .iter()
            .filter(|it| it.subject().as_raw() == name.as_raw());
        let key_ids = match issuer_key_id(own.extensions()) {
            Some(id) => vec![id],
            None => issuers.filter_map(own_key_id).collect(),
        };
        let keys = key_ids.into_iter().filter_map(Issuer::by_key);
        let others = keys
            .chain([Issuer::by_name(name)])
            .map(|it| Self::of(&it.0, number));
        others.chain([Self::of(name.as_raw(), number)]).collect()
    }

    /// The hashes of the first `count` certificates of a chain that a client has sent.
    pub fn of_chain(chain: &[CertificateDer<'_>], count: usize) -> Vec<Self> {
        let chain = parse_all(chain);
        let first = chain.iter().take(count);
        first.flat_map(|own| Self::all_of(own, &chain)).collect()
    }

    /// Marks the second hash of an entry in a list. An alias revokes like the hash itself, but is not counted.
    pub(crate) fn alias(mut self) -> Self {
        self.0[12..].copy_from_slice(&ALIAS_MARK);
        self
    }

    pub(crate) fn is_alias(self) -> bool {
        self.0.ends_with(&ALIAS_MARK)
    }
}

/// Whether a certificate has signed itself. No list revokes a root, because tools often give a root and its first
/// certificate the same number. Names do not tell, because the next key of an authority keeps its name.
pub(crate) fn is_root(it: &X509Certificate<'_>) -> bool {
    it.subject() == it.issuer() && it.verify_signature(None).is_ok()
}

/// The authority key identifier of a certificate or a list.
pub(crate) fn issuer_key_id<'a>(extensions: &[X509Extension<'a>]) -> Option<&'a [u8]> {
    extensions
        .iter()
        .find_map(|it| match it.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0),
            _ => None,
        })
}

/// The subject key identifier.
pub(crate) fn own_key_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate
        .iter_extensions()
        .find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
            _ => None,
        })
}

/// Skips what is not a certificate.
pub(crate) fn parse_all<'a>(all: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    let parsed = all.iter().filter_map(|it| parse_x509_certificate(it).ok());
    parsed.map(|it| it.1).collect()
}

/// `first` has a fixed length or contains its length, so no two pairs have the same bytes.
pub(crate) fn hash(first: &[u8], rest: &[u8]) -> [u8; 16] {
    let mut context = Context::new(&SHA256);
    context.update(first);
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
    /// Its own name and public key. Unlike a key identifier, this is the same in all certificates of one authority.
    pub identity: Issuer,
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
        let seconds = |time: ASN1Time| time.timestamp().try_into().unwrap_or(0);
        Some(Self {
            subject: Issuer::of(certificate.subject(), &[]),
            subject_key: own_key_id(&certificate).map(|id| Issuer::of(certificate.subject(), id)),
            identity: Issuer::identity_of(&certificate),
            issuer: Issuer::of(name, &[]),
            issuer_key: issuer_key_id(certificate.extensions()).map(|id| Issuer::of(name, id)),
            serial: Serial::of(name.as_raw(), certificate.raw_serial()),
            valid_from: seconds(certificate.validity().not_before),
            expires_at: seconds(certificate.validity().not_after),
        })
    }
}
