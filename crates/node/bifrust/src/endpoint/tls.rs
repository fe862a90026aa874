//! TLS for client connections.

use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use bifrust_tls_files::{FileError, Purpose, authorities, certificates, identity};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore,
    SignatureScheme,
};

/// Files with the system's trusted certificate authorities.
const SYSTEM_AUTHORITIES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// TLS settings that all connections to one host share.
#[derive(Clone)]
pub(crate) struct Config {
    client: Arc<ClientConfig>,
    host: ServerName<'static>,
}

impl Config {
    pub(crate) fn read(
        host: &str,
        alpn: &str,
        authorities: Option<&Path>,
        shown: Option<(&Path, &Path)>,
        is_insecure: bool,
    ) -> anyhow::Result<Self> {
        let provider = bifrust_tls_files::crypto_provider();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?;
        let authorities = match authorities {
            Some(path) => Some(Authorities::read(path)?),
            None if is_insecure => None,
            None => Some(Authorities::of_system()?),
        };
        let check = Check {
            provider,
            authorities,
            is_any_name: is_insecure,
        };
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(check));
        let mut client = match shown {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let identity = identity(cert, key)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };
        client.alpn_protocols = vec![alpn.as_bytes().to_vec()];
        Ok(Self {
            client: Arc::new(client),
            host: ServerName::try_from(host.to_owned())?,
        })
    }

    pub(crate) fn connection(&self) -> anyhow::Result<ClientConnection> {
        let mut connection = ClientConnection::new(self.client.clone(), self.host.clone())?;
        connection.set_buffer_limit(None);
        Ok(connection)
    }
}

/// The authorities that may have signed the broker's certificate.
#[derive(Debug)]
struct Authorities {
    roots: RootCertStore,
    /// All certificates in the file of --cafile.
    certificates: Vec<CertificateDer<'static>>,
}

impl Authorities {
    fn read(path: &Path) -> Result<Self, FileError> {
        Ok(Self {
            roots: authorities(path, &[Purpose::ServerAuth])?,
            certificates: certificates(path, &[Purpose::ServerAuth])?,
        })
    }

    fn of_system() -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        let there = SYSTEM_AUTHORITIES.map(Path::new);
        if let Some(path) = there.into_iter().find(|path| path.exists()) {
            // Some of the system's certificates cannot be parsed and are skipped.
            roots.add_parsable_certificates(certificates(path, &[Purpose::ServerAuth])?);
        }
        ensure!(
            !roots.is_empty(),
            "no certificate authority was found to check the broker's certificate; name one with --cafile"
        );
        Ok(Self {
            roots,
            certificates: Vec::new(),
        })
    }
}

/// Checks a broker's certificate according to --cafile and --insecure.
#[derive(Debug)]
struct Check {
    provider: Arc<CryptoProvider>,
    /// `None` accepts any certificate. The signatures of the handshake are not checked either: they would only prove
    /// that the broker has the key of that certificate, and rustls cannot read certificates of version 1.
    authorities: Option<Authorities>,
    /// Whether the certificate may be issued for another host.
    is_any_name: bool,
}

impl ServerCertVerifier for Check {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(authorities) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let roots = &authorities.roots;
        // webpki cannot use authorities of X.509 version 1 that the broker sends, and would report their version instead
        // of the missing --cafile. Those in --cafile may be of version 1.
        let is_usable = |one: &&CertificateDer<'_>| ParsedCertificate::try_from(*one).is_ok();
        let chain: Vec<_> = chain.iter().filter(is_usable).cloned().collect();
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, &chain, now, algorithms) {
            // `openssl req -x509` creates certificates that are their own authority. webpki refuses
            // an authority as a server certificate; OpenSSL accepts it if the file contains this
            // very certificate. Its validity period is checked before.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                if authorities.certificates.contains(certificate) => {}
            checked => checked?,
        }
        if !self.is_any_name {
            verify_server_name(&parsed, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.authorities.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.authorities.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
