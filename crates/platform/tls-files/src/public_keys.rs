//! Public keys that verify signatures, on their own or in certificates.

use std::io;

use rustls::pki_types::SubjectPublicKeyInfoDer;
use x509_parser::asn1_rs::FromDer as _;
use x509_parser::oid_registry::{
    OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::parse_x509_certificate;
use x509_parser::public_key::RSAPublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::certificates;
use crate::contents::{Wanted, instead_of};
use crate::pem::{self, Block};

const LABELS: [&str; 2] = ["PUBLIC KEY", "RSA PUBLIC KEY"];

/// A public key of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    /// The line at which its block begins.
    pub line: usize,
    /// Its algorithm.
    pub kind: KeyKind,
    /// The key itself: PKCS#1 for RSA, otherwise the point on its curve.
    pub bytes: Vec<u8>,
}

/// The algorithm of a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// RSA.
    Rsa,
    /// ECDSA, on any curve.
    Ec,
    /// Ed25519.
    Ed25519,
    /// Any other one.
    Other,
}

/// The public keys in the contents of a file, with those of its certificates, in order. The list is empty if the file
/// has only comments, or blocks that are commented out. Any other file without a key, also an empty one, is an error of
/// the kind `NotFound`. A private key is an error too, because it belongs only to the one who signs.
pub fn public_keys(bytes: &[u8]) -> io::Result<Vec<PublicKey>> {
    let text = pem::text(bytes)?;
    let blocks = pem::blocks(&text);
    if let Some(block) = blocks.iter().find(|it| it.label.ends_with("PRIVATE KEY")) {
        return Err(block
            .invalid("this is a private key; give the public one: openssl pkey -pubout -in FILE"));
    }
    let has_key = |block: &&Block<'_>| {
        LABELS.contains(&block.label) || certificates::LABELS.contains(&block.label)
    };
    let keys = blocks.iter().filter(has_key).map(of_block);
    let keys = keys.collect::<io::Result<Vec<_>>>()?;
    let is_withdrawn = blocks.is_empty()
        && (pem::commented_line(&text).is_some() || pem::has_only_comments(&text));
    if keys.is_empty() && !is_withdrawn {
        let cause = instead_of(Wanted::PublicKey, "FILE".as_ref(), bytes, &blocks);
        return Err(io::Error::new(io::ErrorKind::NotFound, cause));
    }
    Ok(keys)
}

fn of_block(block: &Block<'_>) -> io::Result<PublicKey> {
    let der: SubjectPublicKeyInfoDer<'static> = block.decode(LABELS[0])?;
    // The contents decide, because programs confuse the two labels of public keys.
    let key = PublicKey::of_der(&der).ok_or_else(|| block.damaged("it has no public key"))?;
    Ok(PublicKey {
        line: block.line,
        ..key
    })
}

impl PublicKey {
    /// The key in DER, on its own or in a certificate. Its line is 1.
    pub fn of_der(der: &[u8]) -> Option<Self> {
        let key = |kind, bytes: &[u8]| Self {
            line: 1,
            kind,
            bytes: bytes.to_vec(),
        };
        if RSAPublicKey::from_der(der).is_ok() {
            return Some(key(KeyKind::Rsa, der));
        }
        let (_, info) = SubjectPublicKeyInfo::from_der(der).ok().or_else(|| {
            let (rest, certificate) = parse_x509_certificate(der).ok()?;
            Some((rest, certificate.tbs_certificate.subject_pki))
        })?;
        let kinds = [
            (OID_PKCS1_RSAENCRYPTION, KeyKind::Rsa),
            (OID_KEY_TYPE_EC_PUBLIC_KEY, KeyKind::Ec),
            (OID_SIG_ED25519, KeyKind::Ed25519),
        ];
        let known = kinds
            .iter()
            .find(|(oid, _)| *oid == info.algorithm.algorithm);
        let kind = known.map_or(KeyKind::Other, |(_, kind)| *kind);
        Some(key(kind, &info.subject_public_key.data))
    }
}
