//! A certificate with its key.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{Error, InconsistentKeys};
use x509_parser::parse_x509_certificate;

use crate::certificates::{certificates, of_text};
use crate::contents::{Wanted, instead_of};
use crate::{FileError, any_file, invalid, pem, read};

/// Labels of keys that are not encrypted; a block of the last two may be.
const LABELS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];

/// A certificate, those between it and its authority, and its private key. Peers decide whether the certificate is
/// valid. It may be of X.509 version 1, which rustls itself refuses.
pub fn identity(cert: &Path, key: &Path) -> Result<CertifiedKey, FileError> {
    let chain = certificates(cert, &[])?;
    let signing = read(key, |bytes| signing_key(key, bytes))?;
    let identity = CertifiedKey::new(chain, signing);
    if !is_of_one_key(&identity).map_err(|why| FileError::new(cert, why))? {
        let cert = cert.display();
        let why = format!("this key does not belong to the first certificate in {cert}");
        return Err(FileError::new(key, why));
    }
    Ok(identity)
}

/// The same for a node of a cluster: the others check its certificate, and take version 3 only.
pub fn node_identity(cert: &Path, key: &Path) -> Result<CertifiedKey, FileError> {
    let identity = identity(cert, key)?;
    let own = identity.end_entity_cert();
    let checked = own.and_then(|own| ParsedCertificate::try_from(own).map(drop));
    checked.map_err(|error| {
        let mend = "the authority has to sign it as version 3 (openssl x509 -req -extfile FILE)";
        FileError::new(
            cert,
            format!("other nodes would refuse it: {error}; {mend}"),
        )
    })?;
    Ok(identity)
}

/// The same from texts, for a certificate that must be issued for `host`. Errors begin with the part at fault.
pub fn host_identity(host: &str, certificate: &str, key: &str) -> Result<CertifiedKey, String> {
    let in_certificate = |why: String| format!("certificate: {why}");
    let chain = of_text(certificate, &[]).map_err(in_certificate)?;
    let signing =
        signing_key(any_file(), key.as_bytes()).map_err(|error| format!("key: {error}"))?;
    let identity = CertifiedKey::new(chain, signing);
    if !is_of_one_key(&identity).map_err(in_certificate)? {
        return Err("key: it does not belong to the first certificate".to_owned());
    }
    let own = identity
        .end_entity_cert()
        .and_then(ParsedCertificate::try_from);
    match (own, ServerName::try_from(host)) {
        (Ok(own), Ok(name)) if verify_server_name(&own, &name).is_ok() => Ok(identity),
        _ => Err(in_certificate(format!(
            "the first one is not issued for {host}; it needs subjectAltName=DNS:{host}"
        ))),
    }
}

fn signing_key(path: &Path, bytes: &[u8]) -> io::Result<Arc<dyn SigningKey>> {
    let der = private_key(path, bytes)?;
    let signing = crate::crypto_provider().key_provider.load_private_key(der);
    signing.map_err(|error| {
        let kinds =
            "TLS takes RSA from 2048 bits on, EC on the curves P-256 and P-384, and Ed25519";
        invalid(format!(
            "this kind of key is not supported; {kinds} ({error})"
        ))
    })
}

fn private_key(path: &Path, bytes: &[u8]) -> io::Result<PrivateKeyDer<'static>> {
    let text = pem::text(bytes)?;
    let blocks = pem::blocks(&text);
    let mut keys = blocks.iter().filter(|block| {
        let is_encrypted = block.body.is_some_and(|body| body.contains("ENCRYPTED"));
        LABELS.contains(&block.label) && !is_encrypted
    });
    match keys.next() {
        Some(block) => block.decode(block.label),
        None => Err(instead_of(Wanted::Key, path, bytes, &blocks)),
    }
}

fn is_of_one_key(identity: &CertifiedKey) -> Result<bool, String> {
    match identity.keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(true),
        Err(Error::InconsistentKeys(_)) => Ok(false),
        // It reads version 3 only.
        Err(_) => {
            let own = identity.cert.first().map_or(&[][..], |own| own);
            let (_, own) = parse_x509_certificate(own)
                .map_err(|error| format!("the first certificate in it is damaged ({error})"))?;
            let key = identity.key.public_key();
            Ok(key.is_none_or(|key| key.as_ref() == own.public_key().raw))
        }
    }
}
