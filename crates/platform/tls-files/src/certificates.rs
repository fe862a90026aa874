//! Certificates, and authorities that are believed.

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Class, DerParser, FromDer as _, Oid, SequenceIterator, Tag, oid};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use crate::contents::{Wanted, instead_of};
use crate::path::Anchors;
use crate::pem::{self, Block};
use crate::{FileError, read};

const TRUSTED: &str = "TRUSTED CERTIFICATE";
/// All labels that certificates have: that of the standard, an old one, and OpenSSL's own.
pub(crate) const LABELS: [&str; 3] = ["CERTIFICATE", "X509 CERTIFICATE", TRUSTED];

/// What certificates that an authority signs are used for. `TRUSTED CERTIFICATE` blocks may limit it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Clients authenticate with them.
    ClientAuth,
    /// Servers authenticate with them.
    ServerAuth,
}

/// All certificates of a file, in order; at least one. Those that are not trusted for all `purposes` are skipped.
pub fn certificates(
    path: &Path,
    purposes: &[Purpose],
) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let keep = |_: &Block<'_>, certificate| Ok(certificate);
    read(path, |bytes| each(path, bytes, purposes, keep))
}

/// The same for a text.
pub(crate) fn of_text(
    text: &str,
    purposes: &[Purpose],
) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = each(
        crate::any_file(),
        pem::without_zeros(text).as_bytes(),
        purposes,
        |_, certificate| Ok(certificate),
    );
    found.map_err(|error| error.to_string())
}

/// The same as authorities that may have signed other certificates.
pub fn authorities(path: &Path, purposes: &[Purpose]) -> Result<RootCertStore, FileError> {
    anchors(path, purposes).map(|it| it.store)
}

pub(crate) fn anchors(path: &Path, purposes: &[Purpose]) -> Result<Anchors, FileError> {
    read(path, |bytes| {
        let mut store = RootCertStore::empty();
        let certificates = each(path, bytes, purposes, |block, certificate| {
            let added = store.add(certificate.clone());
            added.map_err(|error| block.damaged(&error.to_string()))?;
            Ok(certificate)
        })?;
        Ok(Anchors {
            store,
            certificates,
        })
    })
}

/// The number of different subjects among the certificates of a file.
pub fn count_subjects(path: &Path) -> Result<usize, FileError> {
    let anchors = authorities(path, &[])?.roots;
    let subjects: HashSet<_> = anchors.iter().map(|anchor| &*anchor.subject).collect();
    Ok(subjects.len())
}

/// The subject and the issuer of a certificate in DER, each like `O=Acme, CN=pump-7`.
pub fn subject_and_issuer(der: &[u8]) -> Option<(String, String)> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    Some((
        distinguished_name(certificate.subject()),
        distinguished_name(certificate.issuer()),
    ))
}

/// Escapes values as in RFC 4514, so that one value cannot pose as several.
pub(crate) fn distinguished_name(name: &X509Name<'_>) -> String {
    let part = |part: &AttributeTypeAndValue<'_>| {
        let kind = oid2abbrev(part.attr_type(), oid_registry());
        let kind = kind.map_or_else(|_| part.attr_type().to_id_string(), str::to_owned);
        let mut text = kind + "=";
        match part.as_str() {
            Ok(value) => value.chars().for_each(|char| {
                text.extend(",+\"\\<>;=#".contains(char).then_some('\\'));
                text.push(char);
            }),
            Err(_) => {
                text.push('#');
                text.extend(part.as_slice().iter().map(|byte| format!("{byte:02x}")));
            }
        }
        text
    };
    let parts: Vec<_> = name.iter_attributes().map(part).collect();
    parts.join(", ")
}

fn each<T>(
    path: &Path,
    bytes: &[u8],
    purposes: &[Purpose],
    mut take: impl FnMut(&Block<'_>, CertificateDer<'static>) -> io::Result<T>,
) -> io::Result<Vec<T>> {
    let text = pem::text(bytes)?;
    let blocks = pem::blocks(&text);
    let mut taken = Vec::new();
    let mut refused = None;
    for block in &blocks {
        match of_block(block, purposes)? {
            Entry::Trusted(certificate) => taken.push(take(block, certificate)?),
            Entry::Refused(purpose) => refused = refused.or(Some((block, purpose))),
            Entry::Other => {}
        }
    }
    if taken.is_empty() {
        return Err(match refused {
            Some((block, purpose)) => block.invalid(&format!(
                "OpenSSL's trust settings in this certificate do not allow {purpose}; remove them with: openssl x509 \
                 -in {path:?} -clrtrust -clrreject -out NEW.pem"
            )),
            None => instead_of(Wanted::Certificate, path, bytes, &blocks),
        });
    }
    Ok(taken)
}

/// What a block of a file with certificates is.
pub(crate) enum Entry {
    Trusted(CertificateDer<'static>),
    /// A certificate whose trust settings do not allow this purpose.
    Refused(Purpose),
    /// No certificate.
    Other,
}

pub(crate) fn of_block(block: &Block<'_>, purposes: &[Purpose]) -> io::Result<Entry> {
    if !LABELS.contains(&block.label) {
        return Ok(Entry::Other);
    }
    let der: CertificateDer<'static> = block.decode(LABELS[0])?;
    let (settings, _) = Any::from_der(&der).map_err(|error| block.damaged(&error.to_string()))?;
    let is_refused = |purpose: &&Purpose| !purpose.is_allowed(settings);
    if block.label == TRUSTED
        && let Some(purpose) = purposes.iter().find(is_refused)
    {
        return Ok(Entry::Refused(*purpose));
    }
    let len = der.len() - settings.len();
    Ok(Entry::Trusted(der[..len].to_vec().into()))
}

impl Purpose {
    /// Whether the trust settings that OpenSSL writes behind a certificate (`X509_CERT_AUX`) allow this purpose. As in
    /// OpenSSL, it must not be in the list of rejected purposes, and if there is a list of trusted ones, it must be in that.
    fn is_allowed(self, settings: &[u8]) -> bool {
        let own = match self {
            Self::ClientAuth => oid!(1.3.6.1.5.5.7.3.2),
            Self::ServerAuth => oid!(1.3.6.1.5.5.7.3.1),
        };
        let any = oid!(2.5.29.37.0);
        let mut rest = Any::from_der(settings).map_or(&[][..], |(_, settings)| settings.data);
        while let Ok((behind, setting)) = Any::from_der(rest) {
            let mut listed = SequenceIterator::<Oid<'_>, DerParser>::new(setting.data).flatten();
            let is_refused = match (setting.class(), setting.tag()) {
                (Class::Universal, Tag::Sequence) => !listed.any(|one| one == own || one == any),
                (Class::ContextSpecific, Tag(0)) => listed.any(|one| one == own || one == any),
                _ => false, // its alias, or a key identifier
            };
            if is_refused {
                return false;
            }
            rest = behind;
        }
        true
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ClientAuth => "client authentication",
            Self::ServerAuth => "server authentication",
        })
    }
}
