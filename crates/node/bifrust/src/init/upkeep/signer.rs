//! A certificate authority that `bifrust init` has saved earlier.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, anyhow, ensure};
use bifrust_text::time::format_seconds;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyIdMethod, KeyPair};
use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use super::nodes::StoredNode;
use super::read_key;
use crate::init::certificates::node_params;

/// An authority with its key, which is valid at `now`.
pub(super) struct Signer {
    /// The file with its certificate.
    pub(super) path: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    der: Vec<u8>,
    now: SystemTime,
    end: SystemTime,
}

/// A new certificate of a node.
pub(super) struct Signed {
    pub(super) pem: String,
    end: SystemTime,
    /// Its host names and IP addresses.
    names: String,
}

impl Signer {
    /// While the CA changes, the file `path` may have several certificates. The key selects one.
    pub(super) fn read(path: &Path, key_path: &Path, now: SystemTime) -> anyhow::Result<Self> {
        let file = path.display();
        let all = bifrust_tls_files::certificates(path, &[]).map_err(|error| {
            anyhow!("{error}; --ca names the file ca.pem that `bifrust init` wrote")
        })?;
        let key = read_key(
            key_path,
            "--ca-key names the key of the CA. If that key is lost, change the CA: see docs/operating/certificates.md",
        )?;
        let parsed = all.iter().filter_map(|der| {
            let (_, certificate) = parse_x509_certificate(der).ok()?;
            Some((der.to_vec(), certificate))
        });
        let of_key = parsed.filter(|(_, it)| {
            it.is_ca() && it.public_key().subject_public_key.data[..] == *key.public_key_raw()
        });
        let latest = of_key.max_by_key(|(_, it)| it.validity().not_after.timestamp());
        let (der, certificate) = latest.with_context(|| {
            format!(
                "{} is not the key of a CA in {file}; give the two files of one CA with --ca and --ca-key",
                key_path.display()
            )
        })?;
        let validity = certificate.validity();
        let (begin, end) = (time(validity.not_before), time(validity.not_after));
        ensure!(
            begin <= now,
            "the CA in {file} is not valid before {}; check this machine's clock",
            format_seconds(begin)
        );
        ensure!(
            now < end,
            "the CA in {file} expired at {}, so clients refuse every certificate that it signs; change the CA: see \
             docs/operating/certificates.md",
            format_seconds(end)
        );
        let params = issuer_params(&certificate).with_context(|| {
            format!("`bifrust init` did not create the CA in {file}; sign certificates with the tools of that CA")
        })?;
        Ok(Self {
            path: path.to_owned(),
            issuer: Issuer::new(params, key),
            der,
            now,
            end,
        })
    }

    pub(super) fn has_signed(&self, node: &StoredNode) -> bool {
        match (
            parse_x509_certificate(&self.der),
            parse_x509_certificate(&node.der),
        ) {
            (Ok((_, own)), Ok((_, other))) => {
                other.verify_signature(Some(own.public_key())).is_ok()
            }
            _ => false,
        }
    }

    /// The certificate expires with the authority at the latest, so that the node's warnings about its expiry come in time.
    pub(super) fn sign(
        &self,
        names: Vec<String>,
        has_client_auth: bool,
        key: &KeyPair,
    ) -> anyhow::Result<Signed> {
        let listed = names.join(", ");
        let mut params = node_params(names, self.now)?;
        let end = self.end.min(SystemTime::from(params.not_after));
        params.not_after = end.into();
        if has_client_auth {
            params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ClientAuth);
        }
        Ok(Signed {
            pem: params.signed_by(key, &self.issuer)?.pem(),
            end,
            names: listed,
        })
    }

    /// What to tell the operator if the authority has shortened a certificate.
    pub(super) fn warning(&self, signed: &Signed) -> Option<String> {
        (signed.end == self.end).then(|| {
            format!(
                "the CA in {} expires at {}, and no certificate can last longer; change the CA before then: see \
                 docs/operating/certificates.md",
                self.path.display(),
                format_seconds(self.end)
            )
        })
    }
}

impl Signed {
    pub(super) fn in_words(&self) -> String {
        let end = format_seconds(self.end);
        format!("valid until {end} for {}", self.names)
    }
}

fn time(time: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}

/// How the certificates that an authority signs must name it. Clients compare the bytes of the name, so this is `None`
/// unless the name has the form that `init` gives it: only a common name, in UTF-8.
fn issuer_params(authority: &X509Certificate<'_>) -> Option<CertificateParams> {
    let subject = authority.subject();
    let name = subject.iter_common_name().next()?;
    if subject.iter_attributes().count() != 1 || name.attr_value().tag() != Tag::Utf8String {
        return None;
    }
    let mut params = CertificateParams::default();
    (params.distinguished_name).push(DnType::CommonName, name.as_str().ok()?);
    for extension in authority.iter_extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
        }
    }
    Some(params)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::init::certificates::Authority;

    const YEAR: Duration = Duration::from_secs(365 * 86_400);

    /// Saves a new authority behind another one in one file, and reads it at this time.
    fn signer_at(now: SystemTime) -> anyhow::Result<Signer> {
        let folder = TempDir::new().unwrap();
        let (path, key) = (folder.path().join("ca.pem"), folder.path().join("ca.key"));
        let (other, own) = (Authority::new().unwrap(), Authority::new().unwrap());
        fs::write(&path, other.certificate() + own.certificate().as_str()).unwrap();
        fs::write(&key, own.key()).unwrap();
        Signer::read(&path, &key, now)
    }

    #[test]
    fn a_certificate_expires_with_its_authority_at_the_latest() {
        let key = KeyPair::generate().unwrap();
        for (years, is_shortened) in [(2, false), (19, true)] {
            let now = SystemTime::now() + YEAR * years;
            let signer = signer_at(now).unwrap();
            let signed = signer.sign(vec!["a".to_owned()], false, &key).unwrap();
            assert_eq!(signer.warning(&signed).is_some(), is_shortened);
            assert_eq!(signed.end < now + YEAR * 2, is_shortened);
            assert!(now < signed.end && signed.end <= signer.end);
        }
    }

    #[test]
    fn an_authority_signs_only_while_it_is_valid() {
        let now = SystemTime::now();
        for (at, expected) in [(now + YEAR * 21, "expired at"), (now - YEAR, "clock")] {
            let error = signer_at(at).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
