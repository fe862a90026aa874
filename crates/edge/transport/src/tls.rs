//! TLS settings of a listener. They can be replaced while the listener is running; later handshakes
//! use the new ones.

pub(crate) mod choice;
mod hello;
pub(crate) mod session;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwap;
use bifrust_tls_files::{Revoked, Serial};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ProducesTickets, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, SupportedProtocolVersion};

use self::choice::{AnyIssuer, Chooser};
use crate::certificate::ServerCertificate;
use crate::config::ListenerKind;

/// The certificates and TLS options of a listener.
#[derive(Clone, Debug)]
pub struct TlsMaterial {
    /// The certificate and key for clients that send no host name (SNI), or none of `hosts`.
    pub default: Arc<CertifiedKey>,
    /// Certificates and keys by the host name that the client sends (SNI). `*.DOMAIN` stands for the other names with one
    /// label before the domain.
    pub hosts: Vec<(String, Arc<CertifiedKey>)>,
    /// Verifies client certificates; `None` does not request any.
    pub clients: Option<Arc<dyn ClientCertVerifier>>,
    /// The certificates that `clients` refuses as revoked; `None` if it has no revocation list.
    pub revoked: Option<Arc<Revoked>>,
    /// Whether TLS 1.2 is refused.
    pub is_tls13_only: bool,
}

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The settings contradict each other.
    #[error("TLS cannot be set up: {0}")]
    Setup(rustls::Error),
}

/// The TLS side of a listener. Clones share the same settings.
#[derive(Clone)]
pub struct Tls {
    inner: Arc<Inner>,
    chooser: Option<Arc<dyn Chooser>>,
}

struct Inner {
    alpn: Vec<Vec<u8>>,
    config: ArcSwap<Configs>,
    revocations_version: AtomicU32,
}

struct Configs {
    usual: Arc<ServerConfig>,
    /// Asks for a certificate of any authority; `None` if the listener has authorities of its own.
    asking: Option<Arc<ServerConfig>>,
    certificates: Certificates,
    /// Set if the listener has revocation lists.
    revoking: Option<(Arc<Revoked>, Arc<dyn ClientCertVerifier>)>,
}

impl Configs {
    fn of(material: &TlsMaterial, alpn: &[Vec<u8>]) -> Result<Self, TlsError> {
        let algorithms = bifrust_tls_files::crypto_provider().signature_verification_algorithms;
        let asking = material.clients.is_none().then(|| {
            let clients = Some(Arc::new(AnyIssuer(algorithms)) as _);
            build(
                &TlsMaterial {
                    clients,
                    ..material.clone()
                },
                alpn,
            )
            .map(Arc::new)
        });
        Ok(Self {
            usual: Arc::new(build(material, alpn)?),
            asking: asking.transpose()?,
            certificates: Certificates::of(material),
            revoking: material.revoked.clone().zip(material.clients.clone()),
        })
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    /// Checks the settings.
    pub fn new(kind: ListenerKind, material: &TlsMaterial) -> Result<Self, TlsError> {
        let protocols: &[&[u8]] = if kind.is_websocket() {
            &[b"http/1.1"]
        } else {
            // The device SDKs of AWS IoT offer only the second name on port 443.
            &[b"mqtt", b"x-amzn-mqtt-ca"]
        };
        let alpn: Vec<_> = protocols.iter().map(|name| name.to_vec()).collect();
        let config = ArcSwap::from_pointee(Configs::of(material, &alpn)?);
        Ok(Self {
            inner: Arc::new(Inner {
                alpn,
                config,
                revocations_version: AtomicU32::new(0),
            }),
            chooser: None,
        })
    }

    /// Uses new settings for later handshakes. If they are invalid, the old ones stay.
    pub fn replace(&self, material: &TlsMaterial) -> Result<(), TlsError> {
        let config = Configs::of(material, &self.inner.alpn)?;
        let before = self.inner.config.swap(Arc::new(config));
        if before.revoking.as_ref().map(|it| &it.0) != material.revoked.as_ref() {
            self.inner
                .revocations_version
                .fetch_add(1, Ordering::Release);
        }
        Ok(())
    }

    /// Changes when the listener's revocations do.
    pub fn revocations_version(&self) -> u32 {
        self.inner.revocations_version.load(Ordering::Acquire)
    }

    fn has_revocation_lists(&self) -> bool {
        self.inner.config.load().revoking.is_some()
    }

    /// Whether a revocation would now fail the handshake of a client with this chain.
    fn revokes(&self, chain: &[CertificateDer<'_>]) -> bool {
        let configs = self.inner.config.load();
        let (Some((revoked, verifier)), [own, others @ ..]) = (&configs.revoking, chain) else {
            return false;
        };
        // The hashes spare most clients the signatures. The verifier decides, because a client may send more than its path.
        (Serial::of_chain(chain, chain.len()).iter()).any(|it| revoked.contains(it))
            && verifier
                .verify_client_cert(own, others, UnixTime::now())
                .is_err()
    }

    /// The settings for one handshake.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.inner.config.load().usual.clone()
    }

    /// The certificate that a client gets now if it requests this host name.
    pub fn certificate(&self, host: Option<&str>) -> Option<ServerCertificate> {
        let chosen = (self.chooser.as_ref()).and_then(|it| it.choose(host).identity);
        let identity =
            chosen.unwrap_or_else(|| self.inner.config.load().certificates.for_host(host));
        ServerCertificate::read(identity.cert.first()?)
    }

    /// Lets `chooser` adapt each handshake.
    #[must_use]
    pub fn with_chooser(self, chooser: Arc<dyn Chooser>) -> Self {
        Self {
            chooser: Some(chooser),
            ..self
        }
    }

    /// The settings for a client that requests this host name, and whether they accept a certificate of any authority.
    fn choose(&self, host: Option<&str>) -> (Arc<ServerConfig>, bool) {
        let choice = self
            .chooser
            .as_ref()
            .map(|it| it.choose(host))
            .unwrap_or_default();
        let configs = self.inner.config.load();
        let asking = configs
            .asking
            .as_ref()
            .filter(|_| choice.asks_for_certificate);
        let mut config = asking.unwrap_or(&configs.usual).clone();
        if let Some(identity) = choice.identity {
            let own = Arc::make_mut(&mut config);
            own.cert_resolver = Arc::new(SingleCertAndKey::from(identity));
            // The name may belong to another tenant by the time of a resumption.
            forbid_resumption(own);
        }
        (config, asking.is_some())
    }
}

fn build(material: &TlsMaterial, alpn: &[Vec<u8>]) -> Result<ServerConfig, TlsError> {
    let certificates = Certificates::of(material);
    let versions: &[&'static SupportedProtocolVersion] = if material.is_tls13_only {
        &[&rustls::version::TLS13]
    } else {
        rustls::ALL_VERSIONS
    };
    let provider = bifrust_tls_files::listener_crypto_provider();
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(TlsError::Setup)?;
    let verified = match &material.clients {
        None => builder.with_no_client_auth(),
        Some(check) => builder.with_client_cert_verifier(check.clone()),
    };
    let mut config = verified.with_cert_resolver(Arc::new(certificates));
    config.alpn_protocols = alpn.to_vec();
    if material.clients.is_some() {
        // A resumed session would skip the check of the client's certificate, which may have
        // expired or been revoked meanwhile.
        forbid_resumption(&mut config);
    } else {
        // Its random keys stay in this config, and rotate every six hours. A cache would hold only a part of a fleet.
        config.ticketer = rustls::crypto::ring::Ticketer::new().map_err(TlsError::Setup)?;
        config.send_tls13_tickets = 1;
    }
    Ok(config)
}

fn forbid_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = Arc::new(NoTickets);
    config.send_tls13_tickets = 0;
}

/// Neither issues nor accepts a session ticket.
#[derive(Debug)]
struct NoTickets;

impl ProducesTickets for NoTickets {
    fn enabled(&self) -> bool {
        false
    }

    fn lifetime(&self) -> u32 {
        0
    }

    fn encrypt(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn decrypt(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// Chooses the certificate by the host name that the client sends (SNI).
#[derive(Debug)]
struct Certificates {
    default: Arc<CertifiedKey>,
    hosts: HashMap<String, Arc<CertifiedKey>>,
}

impl Certificates {
    fn of(material: &TlsMaterial) -> Self {
        let hosts = material.hosts.iter();
        Self {
            default: material.default.clone(),
            hosts: hosts
                .map(|(name, own)| (name.to_ascii_lowercase(), own.clone()))
                .collect(),
        }
    }

    fn for_host(&self, host: Option<&str>) -> Arc<CertifiedKey> {
        let named = host.and_then(|name| {
            let name = name.to_ascii_lowercase();
            let of_wildcard = || self.hosts.get(&format!("*.{}", name.split_once('.')?.1));
            self.hosts.get(&name).or_else(of_wildcard)
        });
        named.unwrap_or(&self.default).clone()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.for_host(hello.server_name()))
    }
}
