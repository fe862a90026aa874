//! The check of clients' certificates, with the lists of those that were revoked.

mod coverage;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_crl;
use x509_parser::time::ASN1Time;

use self::coverage::{Candidate, Coverage};
use crate::certificates::{Purpose, anchors, subject_and_issuer};
use crate::contents::{Wanted, instead_of};
use crate::issued::{is_root, parse_all};
use crate::lists::signer::{Signer, names_in_lists};
use crate::lists::{LABEL, List};
use crate::path::{Anchors, Flaw, explain};
use crate::{FileError, Revoked, Serial, pem, read};

/// The files by which a listener checks the certificates of clients.
#[derive(Debug)]
pub struct ClientCheck {
    /// The revocation lists that it uses.
    pub lists: Vec<RevocationList>,
    parsed: Vec<List>,
    verifier: Verifier,
}

impl ClientCheck {
    /// Returns the verifier, and the certificates that it refuses as revoked. Those in `earlier` stay revoked, even if the
    /// file no longer names them. `is_strict` decides about a minor [`Flaw`].
    pub fn finish(
        self,
        is_strict: bool,
        earlier: &Revoked,
    ) -> (Arc<dyn ClientCertVerifier>, Arc<Revoked>) {
        let revoked = Arc::new(Revoked::of_lists(&self.parsed, &[earlier]));
        let verifier = Verifier {
            revoked: revoked.clone(),
            is_strict,
            ..self.verifier
        };
        (Arc::new(verifier), revoked)
    }
}

/// What an operator has to know about a revocation list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RevocationList {
    path: PathBuf,
    line: usize,
    issuer: String,
    next_update: Option<ASN1Time>,
    fits_authority: bool,
    gap: Option<String>,
}

impl RevocationList {
    /// What to tell the operator if the list belongs to none of the listener's authorities.
    pub fn misfit(&self) -> Option<String> {
        (!self.fits_authority).then(|| {
            format!(
                "{}: line {}: the revocation list of {} fits no authority in client_ca; unless it belongs to an \
                 intermediate authority that clients send, it revokes nothing, so check that this is the right file",
                self.path.display(),
                self.line,
                self.issuer
            )
        })
    }

    /// What to tell the operator if this is a delta list, and the complete list in the file is older than its base.
    pub fn gap(&self) -> Option<String> {
        let gap = self.gap.as_ref()?;
        Some(format!(
            "{}: line {}: {gap}",
            self.path.display(),
            self.line
        ))
    }

    /// What to tell the operator if the authority has published a newer list by now. The old one stays in use.
    pub fn overdue(&self, now: SystemTime) -> Option<String> {
        let next = self.next_update?;
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let is_overdue = i64::try_from(now.as_secs()).is_ok_and(|now| next.timestamp() < now);
        is_overdue.then(|| {
            format!(
                "{}: line {}: the revocation list of {} expired on {next}; it stays in use, but certificates \
                 revoked since then are let in until the file has a newer list",
                self.path.display(),
                self.line,
                self.issuer
            )
        })
    }
}

/// Certificates that one of the authorities signed and none of the lists revokes. With lists, a certificate that no
/// list speaks for is refused.
pub fn client_check(
    signers: &Path,
    revoked: Option<&Path>,
    is_required: bool,
) -> Result<ClientCheck, FileError> {
    let anchors = anchors(signers, &[Purpose::ClientAuth])?;
    let found = match revoked {
        Some(path) => read(path, |bytes| {
            revocation_lists(path, bytes, &parse_all(&anchors.certificates))
        })?,
        None => Found::default(),
    };
    let (roots, provider) = (Arc::new(anchors.store.clone()), crate::crypto_provider());
    let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider);
    if !is_required {
        builder = builder.allow_unauthenticated();
    }
    let handshake = builder.build();
    Ok(ClientCheck {
        lists: found.reported,
        parsed: found.parsed,
        verifier: Verifier {
            handshake: handshake.map_err(|error| FileError::new(signers, error.to_string()))?,
            anchors,
            coverage: found.coverage,
            revoked: Arc::default(),
            is_strict: false,
            has_warned: AtomicBool::new(false),
        },
    })
}

/// The verifier of rustls reads only the first list of an issuer, and refuses delta lists. This one uses all lists.
#[derive(Debug)]
struct Verifier {
    /// Does all but the check of the certificates.
    handshake: Arc<dyn ClientCertVerifier>,
    anchors: Anchors,
    coverage: Coverage,
    /// By all lists, verified or not, and by the files that this one has replaced.
    revoked: Arc<Revoked>,
    is_strict: bool,
    has_warned: AtomicBool,
}

impl Verifier {
    fn is_revoked(&self, path: &[CertificateDer<'_>]) -> bool {
        if self.revoked.is_empty() {
            return false;
        }
        let path = parse_all(path);
        path.iter().any(|own| {
            Serial::all_of(own, &path)
                .iter()
                .any(|it| self.revoked.contains(it))
                && !is_root(own)
        })
    }
}

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let check = |path: &[CertificateDer<'_>]| self.coverage.check(path);
        let path = (self.anchors.path(own, others, now, Some(&check))).map_err(refusal)?;
        if self.is_revoked(&path) {
            return Err(CertificateError::Revoked.into());
        }
        match Flaw::of(&path, true) {
            Some(flaw) if flaw.refuses(self.is_strict) => return Err(in_words(flaw.text).into()),
            Some(flaw) if !self.has_warned.swap(true, Ordering::Relaxed) => tracing::warn!(
                subject = subject_and_issuer(own).unwrap_or_default().0,
                why = flaw.text,
                "accepted a client certificate that strict_certificates = true would refuse"
            ),
            _ => {}
        }
        Ok(ClientCertVerified::assertion())
    }

    fn client_auth_mandatory(&self) -> bool {
        self.handshake.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.handshake.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify_tls12_signature(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify_tls13_signature(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.handshake.supported_verify_schemes()
    }
}

/// Keeps the causes for which TLS has an alert of their own.
fn refusal(error: webpki::Error) -> CertificateError {
    use webpki::Error as E;
    match error {
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        E::UnknownIssuer => CertificateError::UnknownIssuer,
        E::CertRevoked => CertificateError::Revoked,
        E::UnknownRevocationStatus => CertificateError::UnknownRevocationStatus,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        other => in_words(explain(&other)),
    }
}

fn in_words(why: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(why))))
}

/// The lists of a file.
#[derive(Default)]
struct Found {
    coverage: Coverage,
    parsed: Vec<List>,
    reported: Vec<RevocationList>,
}

fn revocation_lists(
    path: &Path,
    bytes: &[u8],
    anchors: &[X509Certificate<'_>],
) -> io::Result<Found> {
    let text = pem::text(bytes)?;
    let blocks = pem::blocks(&text);
    let names: Vec<_> = anchors.iter().flat_map(names_in_lists).collect();
    let (mut found, of_lists) = (
        Found::default(),
        blocks.iter().filter(|it| it.label == LABEL),
    );
    for block in of_lists.clone() {
        let der: CertificateRevocationListDer<'static> = block.decode(LABEL)?;
        let (_, parsed) = parse_x509_crl(&der).map_err(|why| block.damaged(&why.to_string()))?;
        let signer = Signer::find(&parsed, anchors, &mut anchors.len());
        let list = List::new(&parsed, block.line, signer);
        if let Some(why) = &list.objection {
            return Err(block.invalid(why));
        }
        if parsed.version().is_none() {
            return Err(block.invalid(
                "this revocation list is of version 1, and version 2 is needed; for openssl ca -gencrl, set \
                 crl_extensions in its config",
            ));
        }
        let candidate = Candidate::new(&der, &parsed, &list).map_err(|why| block.invalid(why))?;
        found.coverage.lists.push(candidate);
        let unknown = list.unknown_signer.as_ref();
        found.reported.push(RevocationList {
            path: path.to_owned(),
            line: block.line,
            issuer: parsed.issuer().to_string(),
            next_update: parsed.next_update(),
            fits_authority: unknown.is_none_or(|it| it.issuers.iter().any(|it| names.contains(it))),
            gap: None,
        });
        found.parsed.push(list);
    }
    let has_base = |list| (found.parsed.iter()).any(|it| !it.is_delta && it.has_issuer_of(list));
    if let Some((block, _)) = of_lists
        .zip(&found.parsed)
        .find(|(_, it)| it.is_delta && !has_base(it))
    {
        return Err(block.invalid(
            "this is a delta list, which has only recent changes; put the issuer's complete list into the file too",
        ));
    }
    for (reported, list) in found.reported.iter_mut().zip(&found.parsed) {
        reported.gap = list.gap(found.parsed.iter().filter(|it| !it.is_delta));
    }
    if found.parsed.is_empty() {
        return Err(instead_of(Wanted::RevocationList, path, bytes, &blocks));
    }
    found.coverage.prepare(anchors);
    Ok(found)
}

#[cfg(test)]
mod tests;
