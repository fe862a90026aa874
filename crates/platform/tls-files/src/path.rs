//! Verifies the certificates of a client (RFC 5280, 6), and says in plain words why they are refused.
//!
//! webpki finds the path to an authority. It checks neither key usages nor common names, so this module does.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, DnsName, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{self, GeneralName, GeneralSubtree};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use crate::certificates::distinguished_name;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(crate::crypto_provider);

/// Authorities that are trusted, with their certificates.
#[derive(Debug)]
pub(crate) struct Anchors {
    pub(crate) store: RootCertStore,
    /// In the order of `store`.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

type PathCheck<'a> = &'a dyn Fn(&[CertificateDer<'_>]) -> Result<(), Error>;

impl Anchors {
    /// The certificates from the client's own to that of an anchor. If `check` refuses a path, the search goes on.
    pub(crate) fn path(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        check: Option<PathCheck<'_>>,
    ) -> Result<Vec<CertificateDer<'static>>, Error> {
        let parsed = EndEntityCert::try_from(own)?;
        let check =
            |path: &VerifiedPath<'_>| check.map_or(Ok(()), |it| it(&self.certificates_of(path)));
        let path = parsed.verify_for_usage(
            PROVIDER.signature_verification_algorithms.all,
            &self.store.roots,
            others,
            now,
            KeyUsage::client_auth(),
            None,
            Some(&check),
        )?;
        Ok(self.certificates_of(&path))
    }

    fn certificates_of(&self, path: &VerifiedPath<'_>) -> Vec<CertificateDer<'static>> {
        let mut found = vec![path.end_entity().der().into_owned()];
        found.extend((path.intermediate_certificates()).map(|it| it.der().into_owned()));
        let mut anchors = self.store.roots.iter().zip(&self.certificates);
        let anchor = anchors.find(|(anchor, _)| *anchor == path.anchor());
        found.extend(anchor.map(|(_, certificate)| certificate.clone()));
        found
    }
}

/// A rule of RFC 5280 that a chain with valid signatures breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flaw {
    /// What is wrong.
    pub text: String,
    /// Whether only a strict check refuses the chain. Fleets that work may have such a flaw.
    is_minor: bool,
}

impl Flaw {
    /// Whether the client must be refused.
    pub fn refuses(&self, is_strict: bool) -> bool {
        is_strict || !self.is_minor
    }

    /// The worst flaw of a result of [`Anchors::path`].
    pub(crate) fn of(path: &[CertificateDer<'_>], uses_common_name: bool) -> Option<Self> {
        let parsed = path.iter().map_while(|it| parse_x509_certificate(it).ok());
        let parsed: Vec<_> = parsed.map(|it| it.1).collect();
        let (own, issuers) = parsed.split_first()?;
        let name = common_name(own).filter(|_| uses_common_name);
        let of_names = (issuers.iter()).filter_map(|it| name_flaw(name.as_deref()?, it));
        let of_own = lacks(own, extensions::KeyUsage::digital_signature)
            .then(|| "its key usage lacks digitalSignature".to_owned());
        let of_issuers = issuers.iter().filter_map(|it| issuer_flaw(it, false));
        let of_usages = of_own.into_iter().chain(of_issuers).map(|text| Self {
            text,
            is_minor: true,
        });
        of_names.chain(of_usages).min_by_key(|it| it.is_minor)
    }
}

/// A certificate without the extension may be used for everything (RFC 5280, 6.1.4).
pub(crate) fn lacks(
    certificate: &X509Certificate<'_>,
    has: fn(&extensions::KeyUsage) -> bool,
) -> bool {
    matches!(certificate.key_usage(), Ok(Some(usage)) if !has(usage.value))
}

/// The key usage that an authority needs and lacks (RFC 5280, 4.2.1.3).
pub(crate) fn issuer_flaw(issuer: &X509Certificate<'_>, signs_lists: bool) -> Option<String> {
    let usage = if lacks(issuer, extensions::KeyUsage::key_cert_sign) {
        "keyCertSign"
    } else if signs_lists && lacks(issuer, extensions::KeyUsage::crl_sign) {
        "cRLSign"
    } else {
        return None;
    };
    let name = distinguished_name(issuer.subject());
    Some(format!(
        "the key usage of the authority {name} lacks {usage}"
    ))
}

/// The last common name, which is the user. Constraints are ASCII, so UTF-16 and UTF-32 are read without their zeros.
fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let last = certificate.subject().iter_common_name().last()?;
    Some(String::from_utf8_lossy(last.as_slice()).replace('\0', ""))
}

/// RFC 5280 (4.2.1.10) constrains alternative names only. The common name is the user, so it must obey the constraints too.
fn name_flaw(name: &str, issuer: &X509Certificate<'_>) -> Option<Flaw> {
    let constraints = issuer.name_constraints().ok()??.value;
    let permitted = constraints.permitted_subtrees.as_deref();
    let excluded = constraints.excluded_subtrees.as_deref();
    let has = |subtrees: &[GeneralSubtree<'_>]| subtrees.iter().any(|it| is_within(name, &it.base));
    let is_excluded =
        excluded.is_some_and(|all| all.iter().any(|it| is_excluded_by(name, &it.base)));
    if !is_excluded && permitted.is_none_or(has) {
        return None;
    }
    // OpenSSL applies constraints only to a common name that is a host name, so fleets may have others such as `pump-7`.
    let is_domain = |it: &GeneralSubtree<'_>| matches!(it.base, GeneralName::DNSName(_));
    let is_foreign_host =
        is_host_name(name) && permitted.is_some_and(|all| all.iter().any(is_domain));
    Some(Flaw {
        text: format!(
            "its common name {name:?} is outside the name constraints of the authority {}",
            distinguished_name(issuer.subject())
        ),
        is_minor: !is_excluded && !is_foreign_host,
    })
}

fn is_host_name(name: &str) -> bool {
    name.contains('.') && DnsName::try_from(name).is_ok()
}

/// An authority for clients often excludes the empty domain, so that it cannot sign for any server. That does not
/// exclude common names such as `pump-7`.
fn is_excluded_by(name: &str, base: &GeneralName<'_>) -> bool {
    match base {
        GeneralName::DNSName("") => is_host_name(name),
        _ => is_within(name, base),
    }
}

fn is_within(name: &str, base: &GeneralName<'_>) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    match base {
        GeneralName::DNSName(domain) => {
            let domain = domain.to_ascii_lowercase();
            let rest = name.strip_suffix(&domain);
            let is_open = domain.is_empty() || domain.starts_with('.');
            rest.is_some_and(|rest| is_open || rest.is_empty() || rest.ends_with('.'))
        }
        GeneralName::RFC822Name(base) => {
            let base = base.to_ascii_lowercase();
            name.rsplit_once('@').is_some_and(|(_, host)| {
                name == base || host == base || (base.starts_with('.') && host.ends_with(&base))
            })
        }
        GeneralName::IPAddress(range) => {
            let address = match name.parse() {
                Ok(IpAddr::V4(address)) => address.octets().to_vec(),
                Ok(IpAddr::V6(address)) => address.octets().to_vec(),
                Err(_) => return false,
            };
            let (network, mask) = range.split_at(range.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            network.len() == address.len() && bytes.all(|((a, b), mask)| a & mask == b & mask)
        }
        _ => false,
    }
}

/// Why webpki refuses a client's certificate, and how to fix it.
pub(crate) fn explain(error: &Error) -> String {
    let date = |time: &UnixTime| {
        let time = ASN1Time::from_timestamp(time.as_secs().try_into().unwrap_or(i64::MAX));
        time.map_or_else(|_| "an unknown date".to_owned(), |it| it.to_string())
    };
    let text = match error {
        Error::CertExpired { not_after, .. } => {
            let date = date(not_after);
            return format!("it or an intermediate authority expired on {date}");
        }
        Error::CertNotValidYet { not_before, .. } => {
            let date = date(not_before);
            return format!("it or an intermediate authority is not valid before {date}");
        }
        Error::InvalidCertValidity => "its validity ends before it begins",
        Error::CaUsedAsEndEntity => {
            "it is the certificate of an authority; sign it with basicConstraints=CA:FALSE"
        }
        Error::EndEntityUsedAsCa => {
            "its issuer is not an authority; sign the issuer with basicConstraints=CA:TRUE"
        }
        Error::PathLenConstraintViolated => {
            "it has more intermediate authorities than the pathlen of one of them allows"
        }
        Error::NameConstraintViolation => {
            "one of its names is outside the name constraints of an authority, or has constraints of an unsupported \
             kind; only constraints on host names and IP addresses are supported"
        }
        Error::RequiredEkuNotFoundContext(_) | Error::EmptyEkuExtension => {
            "its extended key usage, or that of an intermediate authority, lacks clientAuth"
        }
        Error::UnsupportedCertVersion => {
            "it or an intermediate authority is not of X.509 version 3; sign it with extensions, such as \
             extendedKeyUsage=clientAuth"
        }
        Error::UnsupportedCriticalExtension => {
            "it or an intermediate authority has a critical extension that is not supported"
        }
        Error::UnsupportedSignatureAlgorithmContext(_)
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "the algorithm of its signature is not supported; sign it with SHA-256 or SHA-384"
        }
        Error::InvalidCrlSignatureForPublicKey => {
            "no revocation list has a valid signature of its issuer's key; add the list of that key"
        }
        Error::IssuerNotCrlSigner => "the key usage of an intermediate authority lacks cRLSign",
        Error::MaximumNameConstraintComparisonsExceeded
        | Error::MaximumPathBuildCallsExceeded
        | Error::MaximumPathDepthExceeded
        | Error::MaximumSignatureChecksExceeded => {
            "its chain has too many certificates or names to be checked"
        }
        other => return format!("it or an intermediate authority is malformed ({other})"),
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excluding_all_host_names_excludes_no_other_common_name() {
        let names = ["pump.a.example", "pump-7", "Pump 7", "pump@a.example"];
        let excluded = names.map(|it| is_excluded_by(it, &GeneralName::DNSName("")));
        assert_eq!(excluded, [true, false, false, false]);
    }
}
