//! Creates a certificate authority and the certificates of nodes, or checks the certificate that the operator gives.

use std::path::{self, Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow};
use bifrust_text::text_file::{decode_text, read_small};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

use super::host::Host;
use super::random_hex;

const DAY: Duration = Duration::from_secs(86_400);

/// Devices are hard to update, so the authority that they trust lasts long.
const AUTHORITY_DAYS: u32 = 20 * 365;

/// Apple's systems refuse a server's certificate that is valid for longer.
const NODE_DAYS: u32 = 825;

/// Maximum length of a common name in X.509.
const COMMON_NAME_MAX: usize = 64;

/// A new certificate authority.
pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(super) fn new() -> anyhow::Result<Self> {
        // Clients look authorities up by name, so two installations must not share one. The console recognises the
        // beginning of the name.
        let name = format!("BifRust CA {}", random_hex::<4>()?);
        let mut params = params(&name, Vec::new(), SystemTime::now(), AUTHORITY_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self(CertifiedIssuer::self_signed(
            params,
            KeyPair::generate()?,
        )?))
    }

    pub(super) fn certificate(&self) -> String {
        self.0.pem()
    }

    pub(super) fn key(&self) -> String {
        self.0.key().serialize_pem()
    }

    /// Returns the certificate and the private key of a node, both in PEM.
    pub(super) fn issue(
        &self,
        host: &Host,
        aliases: &[String],
    ) -> anyhow::Result<(String, String)> {
        let params = node_params(names_of(host, aliases), SystemTime::now())?;
        let key = KeyPair::generate()?;
        Ok((params.signed_by(&key, &self.0)?.pem(), key.serialize_pem()))
    }
}

/// The names and addresses in the certificate of a new node, with its own name first.
pub(super) fn names_of(host: &Host, aliases: &[String]) -> Vec<String> {
    let mut names = vec![host.name.clone()];
    add_names(&mut names, host.ip.map(|ip| ip.to_string()).as_slice());
    if host.is_localhost() {
        add_names(&mut names, &["::1".to_owned()]);
    }
    add_names(&mut names, aliases);
    names
}

/// Skips the names that `names` already has.
pub(super) fn add_names(names: &mut Vec<String>, more: &[String]) {
    for name in more {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
}

/// The contents of a node's certificate.
pub(super) fn node_params(
    names: Vec<String>,
    now: SystemTime,
) -> anyhow::Result<CertificateParams> {
    let own = names.first().filter(|name| name.len() <= COMMON_NAME_MAX);
    let common_name = own.map_or("BifRust node", String::as_str).to_owned();
    let mut params = params(&common_name, names, now, NODE_DAYS)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true; // Python requires it from version 3.13.
    // The default is a hash of the key, which a renewal keeps. Firefox refuses a serial number that an authority repeats.
    params.serial_number = Some(random_hex::<10>()?.into_bytes().into());
    Ok(params)
}

fn params(
    common_name: &str,
    names: Vec<String>,
    now: SystemTime,
    days: u32,
) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(names)?;
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    // The clock of a client may be behind.
    let begin = now - DAY;
    params.not_before = begin.into();
    params.not_after = (begin + DAY * days - Duration::from_secs(1)).into();
    Ok(params)
}

/// A certificate of the operator. The config names its files where they are, so that a node notices their renewal.
pub(super) struct GivenCertificate {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    cert_text: String,
    key_text: String,
}

impl GivenCertificate {
    /// Fails unless a node could use these files.
    pub(super) fn read(cert: &Path, key: &Path) -> anyhow::Result<Self> {
        bifrust_tls_files::identity(cert, key)?;
        let text = |path: &Path| {
            let text = || {
                anyhow::Ok(decode_text(
                    std::fs::File::open(path).and_then(read_small)?,
                )?)
            };
            text().with_context(|| path.display().to_string())
        };
        Ok(Self {
            // Symbolic links are not resolved, because ACME clients renew a certificate by changing one.
            cert: path::absolute(cert)?,
            key: path::absolute(key)?,
            cert_text: text(cert)?,
            key_text: text(key)?,
        })
    }

    /// The name under which clients can verify this node: its host name, or else an alias. The certificate must be
    /// valid for all aliases.
    pub(super) fn name_for_clients<'a>(
        &self,
        host: &'a Host,
        aliases: &'a [String],
    ) -> anyhow::Result<&'a str> {
        aliases.iter().try_for_each(|alias| self.check(alias))?;
        match (self.check(&host.name), aliases.first()) {
            (Ok(()), _) => Ok(&host.name),
            (Err(_), Some(alias)) => Ok(alias),
            (Err(error), None) => Err(error),
        }
    }

    fn check(&self, name: &str) -> anyhow::Result<()> {
        let identity = bifrust_tls_files::host_identity(name, &self.cert_text, &self.key_text);
        // `read` has ruled out all other errors.
        identity.map(drop).map_err(|_| {
            anyhow!(
                "{} is not issued for {name}, so clients would refuse it; give one of its subject alternative names as \
                 --host or --alias",
                self.cert.display()
            )
        })
    }
}
