//! The check of servers' certificates. A file of authorities means what it means to curl and OpenSSL.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::{FileError, Purpose, certificates, crypto_provider, system_authorities};

/// Decides which certificates of servers are accepted.
#[derive(Debug)]
pub struct ServerCheck {
    algorithms: WebPkiSupportedAlgorithms,
    /// `None` accepts any certificate. The signatures of the handshake are not checked either: they would only prove
    /// that the server has the key of that certificate, and rustls cannot read certificates of version 1.
    roots: Option<RootCertStore>,
    /// The certificates of the user's file. A server may show one of them, whoever has signed it.
    listed: Vec<CertificateDer<'static>>,
    checks_name: bool,
    chain_max: Option<usize>,
}

impl ServerCheck {
    /// Accepts the certificates in a file, and those that they have signed.
    pub fn of_file(path: &Path) -> Result<Self, FileError> {
        let listed = certificates(path, &[Purpose::ServerAuth])?;
        Self::of_listed(listed).map_err(|why| FileError::new(path, why))
    }

    /// The same for a text in PEM that is not trusted. Each authority with the name of an issuer costs a signature, so at most
    /// two may have the same.
    pub fn of_text(text: &str) -> Result<Self, String> {
        let listed = certificates::of_text(text, &[Purpose::ServerAuth])?;
        let mut names: Vec<_> = listed.iter().filter_map(|it| subject(it)).collect();
        names.sort_unstable();
        if names.windows(3).any(|three| three[0] == three[2]) {
            return Err("more than two of its certificates have the same subject".to_owned());
        }
        Self::of_listed(listed)
    }

    /// Uses only the first `count` of the authorities that a server sends, and one of each name. Other chains can make the
    /// check try a hundred signatures.
    #[must_use]
    pub fn with_chain_max(self, count: usize) -> Self {
        Self {
            chain_max: Some(count),
            ..self
        }
    }

    fn of_listed(listed: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let check =
            Self::of_authorities(listed.clone()).ok_or("all its certificates are damaged")?;
        Ok(Self { listed, ..check })
    }

    /// Accepts what the authorities of the system have signed; `None` if it has none.
    pub fn of_system() -> Option<Self> {
        Self::of_authorities(system_authorities())
    }

    fn of_authorities(authorities: Vec<CertificateDer<'static>>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        (!roots.is_empty()).then(|| Self {
            roots: Some(roots),
            ..Self::insecure()
        })
    }

    /// Accepts any certificate.
    pub fn insecure() -> Self {
        Self {
            algorithms: crypto_provider().signature_verification_algorithms,
            roots: None,
            listed: Vec::new(),
            checks_name: true,
            chain_max: None,
        }
    }

    /// Also accepts a certificate that is issued for another host.
    #[must_use]
    pub fn for_any_name(self) -> Self {
        Self {
            checks_name: false,
            ..self
        }
    }

    /// The beginning of a client's config that uses this check.
    pub fn builder(self) -> ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
        ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
    }
}

impl ServerCertVerifier for ServerCheck {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(certificate)?;
        // webpki cannot use authorities of X.509 version 1 that the server sends, and would report their version instead
        // of the unknown issuer. Those in the file may be of version 1.
        let is_usable = |one: &&CertificateDer<'_>| ParsedCertificate::try_from(*one).is_ok();
        let mut chain: Vec<_> = chain.iter().filter(is_usable).cloned().collect();
        if let Some(count) = self.chain_max {
            let mut names = std::collections::BTreeSet::new();
            chain.retain(|it| names.len() < count && names.insert(subject(it)));
        }
        let algorithms = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, &chain, now, algorithms) {
            // webpki refuses an authority as a server's certificate, and `openssl req -x509` makes such certificates. It
            // checks the period of validity before that, and before it looks for the issuer.
            Err(Error::InvalidCertificate(
                CertificateError::Other(_) | CertificateError::UnknownIssuer,
            )) if self.listed.contains(certificate) => {}
            checked => checked?,
        }
        // Public authorities have to use alternative names.
        // webpki checks name constraints only against those, so a common name would escape them.
        let is_free = || {
            self.listed.contains(certificate)
                || !self.listed.iter().chain(&chain).any(|it| limits_names(it))
        };
        let is_named =
            || !self.listed.is_empty() && has_only_common_name(certificate, host) && is_free();
        match verify_server_name(&parsed, host) {
            Err(error) if self.checks_name && !is_named() => Err(error),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.roots.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.roots.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn subject(certificate: &[u8]) -> Option<crate::Issuer> {
    Some(crate::Issued::read(certificate)?.subject)
}

/// Whether the certificate of an authority has name constraints, or cannot be read.
fn limits_names(certificate: &[u8]) -> bool {
    !parse_x509_certificate(certificate)
        .is_ok_and(|(_, it)| matches!(it.name_constraints(), Ok(None)))
}

/// Whether the common name is the host, in a certificate that lists no hosts among its alternative names (RFC 6125, 6.4.4).
fn has_only_common_name(certificate: &[u8], host: &ServerName<'_>) -> bool {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else {
        return false;
    };
    let is_host = |name: &GeneralName<'_>| {
        matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_))
    };
    let lists_hosts = (certificate.subject_alternative_name()).map_or(true, |names| {
        names.is_some_and(|names| names.value.general_names.iter().any(is_host))
    });
    let name = certificate.subject().iter_common_name().last();
    let name = name.and_then(|name| name.as_str().ok());
    !lists_hosts && name.is_some_and(|name| name.eq_ignore_ascii_case(&host.to_str()))
}
