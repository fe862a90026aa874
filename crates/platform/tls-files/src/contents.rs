//! What a file is that has nothing of the kind that it should have, and the command that converts it.

use std::fmt;
use std::io;
use std::path::Path;

use rustls::pki_types::PrivateKeyDer;
use x509_parser::asn1_rs::{Any, FromDer as _, Oid};
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::pem::{self, Block};
use crate::{certificates, invalid, lists};

/// What a file should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Certificate,
    Key,
    PublicKey,
    RevocationList,
}

/// What it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    Certificate,
    Request,
    Key,
    EncryptedKey,
    OpenSshKey,
    PublicKey,
    RevocationList,
    /// PKCS#7: certificates without a key.
    Certificates,
    /// PKCS#12: certificates with a key.
    Bundle,
    Unknown,
}

/// Why a file without a block of the right kind cannot be used.
pub(crate) fn instead_of(
    wanted: Wanted,
    path: &Path,
    bytes: &[u8],
    blocks: &[Block<'_>],
) -> io::Error {
    let text = pem::text(bytes).unwrap_or_default();
    if let ([], Some(line)) = (blocks, pem::commented_line(&text)) {
        return invalid(format!(
            "expected {wanted} in PEM, but the block at line {line} is commented out; remove the characters before \
             -----BEGIN"
        ));
    }
    // The block that can be converted counts, then any that is known.
    let rank = |found: &Found| {
        let is_known = *found != Found::Unknown;
        (command(wanted, *found, false).is_none(), !is_known)
    };
    let (found, is_der) = match blocks.iter().map(of_label).min_by_key(rank) {
        Some(found) => (found, false),
        None if bytes.iter().all(u8::is_ascii_whitespace) => (Found::Nothing, false),
        None => (of_der(bytes), true),
    };
    let form = match found {
        Found::Nothing | Found::Unknown | Found::Bundle => "",
        _ if is_der => " in DER",
        _ => "",
    };
    let told = format!("expected {wanted} in PEM, found {found}{form}");
    match command(wanted, found, is_der) {
        Some(command) => {
            let command = command.replace("FILE", &format!("{path:?}"));
            invalid(format!("{told}; convert it with: {command}"))
        }
        None => invalid(told),
    }
}

/// The command that makes of `FILE` what is wanted, if it is in there.
fn command(wanted: Wanted, found: Found, is_der: bool) -> Option<&'static str> {
    let command = match (wanted, found, is_der) {
        (Wanted::Certificate | Wanted::PublicKey, Found::Certificate, _) => {
            "openssl x509 -inform der -in FILE -out NEW.pem"
        }
        (Wanted::Certificate, Found::Certificates, false) => {
            "openssl pkcs7 -in FILE -print_certs -out NEW.pem"
        }
        (Wanted::Certificate, Found::Certificates, true) => {
            "openssl pkcs7 -inform der -in FILE -print_certs -out NEW.pem"
        }
        (Wanted::Certificate, Found::Bundle, _) => "openssl pkcs12 -in FILE -nokeys -out NEW.pem",
        (Wanted::Key, Found::Bundle, _) => "openssl pkcs12 -in FILE -nocerts -nodes -out NEW.pem",
        (Wanted::Key, Found::Key | Found::EncryptedKey, true) => {
            "openssl pkey -inform der -in FILE -out NEW.pem"
        }
        (Wanted::Key, Found::EncryptedKey, false) => "openssl pkey -in FILE -out NEW.pem",
        (Wanted::Key, Found::OpenSshKey, _) => "ssh-keygen -p -N '' -m PEM -f FILE",
        (Wanted::PublicKey, Found::PublicKey, true) => {
            "openssl pkey -pubin -inform der -in FILE -out NEW.pem"
        }
        (Wanted::RevocationList, Found::RevocationList, _) => {
            "openssl crl -inform der -in FILE -out NEW.pem"
        }
        _ => return None,
    };
    Some(command)
}

fn of_label(block: &Block<'_>) -> Found {
    match block.label {
        label if certificates::LABELS.contains(&label) => Found::Certificate,
        lists::LABEL => Found::RevocationList,
        "PKCS7" | "CMS" => Found::Certificates,
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => Found::Request,
        "OPENSSH PRIVATE KEY" => Found::OpenSshKey,
        "ENCRYPTED PRIVATE KEY" => Found::EncryptedKey,
        label if label.ends_with("PRIVATE KEY") => {
            if block.body.is_some_and(|body| body.contains("ENCRYPTED")) {
                Found::EncryptedKey
            } else {
                Found::Key
            }
        }
        label if label.ends_with("PUBLIC KEY") => Found::PublicKey,
        _ => Found::Unknown,
    }
}

fn of_der(bytes: &[u8]) -> Found {
    /// The version of all PKCS#12 files (RFC 7292, 4).
    const BUNDLE: u32 = 3;
    if parse_x509_certificate(bytes).is_ok() {
        return Found::Certificate;
    }
    if parse_x509_crl(bytes).is_ok() {
        return Found::RevocationList;
    }
    if SubjectPublicKeyInfo::from_der(bytes).is_ok() {
        return Found::PublicKey;
    }
    let Ok((_, whole)) = Any::from_der(bytes) else {
        return Found::Unknown;
    };
    if u32::from_der(whole.data).is_ok_and(|(_, version)| version == BUNDLE) {
        Found::Bundle
    } else if PrivateKeyDer::try_from(bytes).is_ok() {
        Found::Key
    } else if Oid::from_der(whole.data).is_ok() {
        Found::Certificates
    } else if AlgorithmIdentifier::from_der(whole.data).is_ok() {
        Found::EncryptedKey
    } else {
        Found::Unknown
    }
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Certificate => "a certificate",
            Self::Key => "a private key",
            Self::PublicKey => "a public key or a certificate",
            Self::RevocationList => "a revocation list",
        })
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "an empty file",
            Self::Certificate => "a certificate",
            Self::Request => "a request for a certificate, which an authority has yet to sign",
            Self::Key => "a private key",
            Self::EncryptedKey => "an encrypted private key",
            Self::OpenSshKey => "a private key of OpenSSH",
            Self::PublicKey => "a public key",
            Self::RevocationList => "a revocation list",
            Self::Certificates => "certificates in PKCS#7",
            Self::Bundle => "a PKCS#12 bundle",
            Self::Unknown => "no known kind of data",
        })
    }
}
