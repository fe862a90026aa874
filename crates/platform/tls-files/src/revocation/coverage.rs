//! Checks each certificate of a client's chain against the lists that its issuer has signed (RFC 5280, 6.3.3).
//!
//! webpki would compare names byte by byte, read only one list of an issuer, and verify that list in every handshake.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{DistributionPointName, GeneralName, KeyUsage, ParsedExtension};
use x509_parser::oid_registry::{
    OID_X509_EXT_CRL_DISTRIBUTION_POINTS, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::authority::is_sha1;
use crate::lists::List;
use crate::lists::signer::{Signer, has_signed, may_have_signed};
use crate::path::lacks;
use crate::{Issuer, Revoked, Serial};

/// Maximum number of cached issuers, besides one for each list.
const ISSUERS_MAX: usize = 1024;

/// The lists of a listener.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) lists: Vec<Candidate>,
    /// By name and public key. The key of an intermediate authority is unknown until a client sends it.
    issuers: RwLock<HashMap<Issuer, Arc<SignedLists>>>,
}

/// A list whose signature is not verified yet.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) der: CertificateRevocationListDer<'static>,
    name: Issuer,
    key: Option<Issuer>,
    is_of_anchor: bool,
    /// `None` for a delta list, which covers no certificate alone.
    scope: Option<Scope>,
}

/// What the lists of one issuer say.
#[derive(Debug)]
struct SignedLists {
    scopes: Vec<Scope>,
    revoked: Revoked,
}

/// The certificates that a complete list covers (RFC 5280, 5.2.5).
#[derive(Clone, Debug, Default)]
struct Scope {
    only_clients: bool,
    only_authorities: bool,
    /// The URIs of its distribution point, if it names one.
    uris: Option<Vec<String>>,
}

impl Candidate {
    pub(super) fn new(
        der: &CertificateRevocationListDer<'static>,
        parsed: &CertificateRevocationList<'_>,
        list: &List,
    ) -> Result<Self, &'static str> {
        Ok(Self {
            der: der.clone(),
            name: list.issuer,
            key: list.issuer_key,
            is_of_anchor: list.unknown_signer.is_none(),
            scope: (!list.is_delta).then(|| Scope::of(parsed)).transpose()?,
        })
    }
}

impl Coverage {
    /// Verifies the lists of the trusted authorities now, so that no handshake waits for that.
    pub(super) fn prepare(&self, anchors: &[X509Certificate<'_>]) {
        for anchor in anchors {
            self.signed_by(anchor);
        }
    }

    /// `path` leads from the client's certificate to an anchor, and has valid signatures.
    pub(super) fn check(&self, path: &[CertificateDer<'_>]) -> Result<(), Error> {
        if self.lists.is_empty() {
            return Ok(());
        }
        let parsed = path
            .iter()
            .map(|it| Some(parse_x509_certificate(it).ok()?.1));
        let path: Vec<_> = parsed.collect::<Option<_>>().ok_or(Error::BadDer)?;
        // From the anchor down, so that a revoked authority causes no work for the certificates below it.
        for (at, (own, issuer)) in path.iter().zip(path.iter().skip(1)).enumerate().rev() {
            let signed = self.signed_by(issuer);
            if !signed.scopes.iter().any(|it| it.covers(own, at == 0)) {
                let name = Issuer::by_name(issuer.subject());
                let has_other_key =
                    signed.scopes.is_empty() && self.lists.iter().any(|it| it.name == name);
                return Err(if has_other_key {
                    Error::InvalidCrlSignatureForPublicKey
                } else {
                    Error::UnknownRevocationStatus
                });
            }
            let is_anchor = at + 2 == path.len();
            if !is_anchor && lacks(issuer, KeyUsage::crl_sign) {
                return Err(Error::IssuerNotCrlSigner);
            }
            if signed
                .revoked
                .contains(&Serial::of(own.issuer().as_raw(), own.raw_serial()))
            {
                return Err(Error::CertRevoked);
            }
        }
        Ok(())
    }

    fn signed_by(&self, issuer: &X509Certificate<'_>) -> Arc<SignedLists> {
        let key = Issuer::identity_of(issuer);
        if let Some(cached) = self.issuers.read().get(&key) {
            return cached.clone();
        }
        let (signed, max) = (
            Arc::new(self.verify(issuer)),
            ISSUERS_MAX + self.lists.len(),
        );
        let mut issuers = self.issuers.write();
        if issuers.len() >= max {
            issuers.retain(|_, it| !it.scopes.is_empty());
        }
        if issuers.len() < max {
            issuers.insert(key, signed.clone());
        }
        signed
    }

    fn verify(&self, issuer: &X509Certificate<'_>) -> SignedLists {
        let (name, mut scopes, mut lists) =
            (Issuer::by_name(issuer.subject()), Vec::new(), Vec::new());
        // Two anchors can share a key, and still number their certificates separately.
        for it in self
            .lists
            .iter()
            .filter(|it| !it.is_of_anchor || it.name == name)
        {
            if may_have_signed(issuer, it.name, it.key)
                && has_signed(issuer, &it.der)
                && let Ok((_, list)) = parse_x509_crl(&it.der)
                && !is_sha1(&list.signature_algorithm)
            {
                scopes.extend(it.scope.clone());
                lists.push(List::new(&list, 0, Signer::Known(issuer.subject())));
            }
        }
        SignedLists {
            scopes,
            revoked: Revoked::of_lists(&lists, &[]),
        }
    }
}

impl Scope {
    fn of(list: &CertificateRevocationList<'_>) -> Result<Self, &'static str> {
        let Some(extension) = list
            .tbs_cert_list
            .find_extension(&OID_X509_EXT_ISSUER_DISTRIBUTION_POINT)
        else {
            return Ok(Self::default());
        };
        let ParsedExtension::IssuingDistributionPoint(point) = extension.parsed_extension() else {
            return Err("the issuing distribution point of this list is damaged");
        };
        if point.only_some_reasons.is_some() {
            return Err(
                "lists for only some reasons of revocation are not supported; create one list for all reasons",
            );
        }
        Ok(Self {
            only_clients: point.only_contains_user_certs,
            only_authorities: point.only_contains_ca_certs,
            uris: point.distribution_point.as_ref().map(uris),
        })
    }

    fn covers(&self, certificate: &X509Certificate<'_>, is_client: bool) -> bool {
        let is_excluded = if is_client {
            self.only_authorities
        } else {
            self.only_clients
        };
        let points = certificate
            .iter_extensions()
            .find(|it| it.oid == OID_X509_EXT_CRL_DISTRIBUTION_POINTS);
        !is_excluded
            && self.uris.as_ref().zip(points).is_none_or(|(own, points)| {
                let ParsedExtension::CRLDistributionPoints(points) = points.parsed_extension()
                else {
                    return false;
                };
                let direct = points
                    .iter()
                    .filter(|it| it.crl_issuer.is_none() && it.reasons.is_none());
                let names = direct.filter_map(|it| it.distribution_point.as_ref());
                names.flat_map(uris).any(|it| own.contains(&it))
            })
    }
}

fn uris(point: &DistributionPointName<'_>) -> Vec<String> {
    let DistributionPointName::FullName(names) = point else {
        return Vec::new();
    };
    let uris = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    uris.collect()
}
