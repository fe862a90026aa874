//! The check of clients' certificates, with the lists of those that were revoked.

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
use webpki::{CertRevocationList, OwnedCertRevocationList};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::time::ASN1Time;
use x509_parser::x509::{AlgorithmIdentifier, X509Name, X509Version};

use crate::certificates::{Purpose, anchors, subject_and_issuer};
use crate::contents::{Wanted, instead_of};
use crate::lists::{LABEL, List};
use crate::path::{Anchors, Flaw, explain};
use crate::pem::{self, Block};
use crate::{FileError, Issued, Issuer, Revoked, Serial, read};

/// The files by which a listener checks the certificates of clients.
#[derive(Debug)]
pub struct ClientCheck {
    /// The revocation lists that it uses, without those that say no date.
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
        if earlier.count() > 0 {
            let count = (revoked.without(&Revoked::of_lists(&self.parsed, &[]))).count();
            if count > 0 {
                tracing::warn!(
                    count,
                    "client_crl no longer names some revoked certificates, and they stay revoked until the node \
                     restarts; unless they have expired, put all current lists into the file"
                );
            }
        }
        let verifier = Verifier {
            revoked: revoked.clone(),
            is_strict,
            ..self.verifier
        };
        (Arc::new(verifier), revoked)
    }
}

/// A revocation list that says when the next one is due.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RevocationList {
    path: PathBuf,
    line: usize,
    issuer: String,
    next_update: ASN1Time,
}

impl RevocationList {
    /// What to tell the operator if the authority has published a newer list by now. The old one stays in use.
    pub fn overdue(&self, now: SystemTime) -> Option<String> {
        let next = self.next_update;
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
        Some(path) => read(path, |bytes| revocation_lists(path, bytes))?,
        None => Found::default(),
    };
    let (roots, provider) = (Arc::new(anchors.store.clone()), crate::crypto_provider());
    let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider);
    if !is_required {
        builder = builder.allow_unauthenticated();
    }
    let handshake = builder.build();
    Ok(ClientCheck {
        lists: found.due,
        parsed: found.parsed,
        verifier: Verifier {
            handshake: handshake.map_err(|error| FileError::new(signers, error.to_string()))?,
            anchors,
            complete: found.complete,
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
    complete: Vec<Complete>,
    revoked: Arc<Revoked>,
    is_strict: bool,
    has_warned: AtomicBool,
}

/// A list that is no delta list, with its issuer's name and key.
type Complete = (Option<Issuer>, CertRevocationList<'static>);

impl Verifier {
    /// webpki takes the first list with the issuer's name, so the lists of the keys in the chain come first.
    fn lists_for(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
    ) -> Vec<&CertRevocationList<'static>> {
        let mut lists: Vec<_> = self.complete.iter().collect();
        if lists.len() > 1 {
            let issued = others.iter().chain([own]).filter_map(|it| Issued::read(it));
            let keys: Vec<_> = issued.filter_map(|it| it.issuer_key).collect();
            lists.sort_by_key(|(key, _)| !key.is_some_and(|key| keys.contains(&key)));
        }
        lists.into_iter().map(|(_, list)| list).collect()
    }

    fn is_revoked(&self, path: &[CertificateDer<'_>]) -> bool {
        let is_listed = |der: &&CertificateDer<'_>| {
            Issued::read(der).is_some_and(|it| self.revoked.contains(&it.serial))
        };
        self.revoked.count() > 0
            && (path.iter().filter(is_listed)).any(|der| Serial::below_root(der).is_some())
    }
}

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let lists = self.lists_for(own, others);
        let path = (self.anchors.path(own, others, &lists, now)).map_err(refusal)?;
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
    complete: Vec<Complete>,
    parsed: Vec<List>,
    due: Vec<RevocationList>,
}

fn revocation_lists(path: &Path, bytes: &[u8]) -> io::Result<Found> {
    let text = pem::text(bytes);
    let blocks = pem::blocks(&text);
    let (mut found, mut deltas) = (Found::default(), Vec::new());
    for block in blocks.iter().filter(|block| block.label == LABEL) {
        let der: CertificateRevocationListDer<'static> = block.decode(LABEL)?;
        let parsed = List::read(&der, block.line).ok();
        match &parsed {
            Some(list) if list.is_delta => match &list.objection {
                Some(why) => return Err(block.invalid(why)),
                None => deltas.push((block, list.issuer)),
            },
            _ => {
                let list = OwnedCertRevocationList::from_der(&der);
                let list = list.map_err(|error| unusable(block, &der, parsed.as_ref(), &error))?;
                let key = parsed.as_ref().and_then(|it| it.issuer_key);
                found.complete.push((key, list.into()));
            }
        }
        found.parsed.extend(parsed);
        let due = next_update(&der).map(|(issuer, next_update)| RevocationList {
            path: path.to_owned(),
            line: block.line,
            issuer,
            next_update,
        });
        found.due.extend(due);
    }
    let has_base = |issuer| (found.parsed.iter()).any(|it| !it.is_delta && it.issuer == issuer);
    if let Some((block, _)) = deltas.iter().find(|(_, issuer)| !has_base(*issuer)) {
        return Err(block.invalid(
            "this is a delta list, which has only recent changes; put the issuer's complete list into the file too",
        ));
    }
    if found.complete.is_empty() {
        return Err(instead_of(Wanted::RevocationList, path, bytes, &blocks));
    }
    Ok(found)
}

fn unusable(
    block: &Block<'_>,
    der: &[u8],
    list: Option<&List>,
    error: &webpki::Error,
) -> io::Error {
    if let Some(why) = list.and_then(|it| it.objection.as_ref()) {
        return block.invalid(why);
    }
    // Version 1 says no version.
    if contents(der).is_some_and(|list| X509Version::from_der(list).is_err()) {
        return block.invalid(
            "this revocation list is of version 1, and version 2 is needed; for openssl ca -gencrl, set \
             crl_extensions in its config",
        );
    }
    block.damaged(&error.to_string())
}

/// What the authority signed: a TBSCertList (RFC 5280, 5.1).
fn contents(der: &[u8]) -> Option<&[u8]> {
    let (_, list) = Any::from_der(der).ok()?;
    let (_, contents) = Any::from_der(list.data).ok()?;
    Some(contents.data)
}

/// The issuer of a list, and when its next one is due, if it says that. What follows, maybe millions of certificates, is
/// not read.
fn next_update(der: &[u8]) -> Option<(String, ASN1Time)> {
    let (rest, _) = X509Version::from_der(contents(der)?).ok()?;
    let (rest, _) = AlgorithmIdentifier::from_der(rest).ok()?;
    let (rest, issuer) = X509Name::from_der(rest).ok()?;
    let (rest, _) = ASN1Time::from_der(rest).ok()?;
    let (_, next_update) = ASN1Time::from_der(rest).ok()?;
    Some((issuer.to_string(), next_update))
}

#[cfg(test)]
mod tests;
