//! TLS settings that depend on the host name in the ClientHello.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// Maximum size of a client's certificates together.
const CHAIN_BYTES_MAX: usize = 16 << 10;

/// Chooses the settings of each handshake. Must not block.
pub trait Chooser: fmt::Debug + Send + Sync {
    /// `host` is in lower case.
    fn choose(&self, host: Option<&str>) -> Choice;
}

/// How a handshake differs from the listener's. If it does, no session is resumed or stored.
#[derive(Default)]
pub struct Choice {
    /// The server's certificate and key.
    pub identity: Option<Arc<CertifiedKey>>,
    /// Whether the client may offer a certificate of any authority.
    pub asks_for_certificate: bool,
}

/// The certificate that a client has offered, and those of its authorities. No issuer was checked. The client has the key
/// of the first one, if rustls can parse that.
pub type Offered = Vec<CertificateDer<'static>>;

/// Checks only that a client has the key of its certificate. It names no authority to the client.
#[derive(Debug)]
pub(super) struct AnyIssuer(pub(super) WebPkiSupportedAlgorithms);

/// No authority accepts a certificate that cannot be parsed. Its client goes on, so that it gets a reason code, or can use a
/// password.
fn if_parsed(
    certificate: &CertificateDer<'_>,
    verify: impl FnOnce() -> Result<HandshakeSignatureValid, Error>,
) -> Result<HandshakeSignatureValid, Error> {
    match ParsedCertificate::try_from(certificate) {
        Ok(_) => verify(),
        Err(_) => Ok(HandshakeSignatureValid::assertion()),
    }
}

impl ClientCertVerifier for AnyIssuer {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // The connection keeps them, each in an allocation of its own.
        let sizes = others
            .iter()
            .chain([own])
            .map(|it| it.len() + size_of_val(it));
        if sizes.sum::<usize>() > CHAIN_BYTES_MAX {
            return Err(Error::General(format!(
                "the client's certificates exceed {CHAIN_BYTES_MAX} bytes"
            )));
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if_parsed(own, || {
            verify_tls12_signature(message, own, signed, &self.0)
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if_parsed(own, || {
            verify_tls13_signature(message, own, signed, &self.0)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
