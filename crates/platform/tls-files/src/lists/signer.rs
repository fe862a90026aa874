//! Finds the authority that a revocation list belongs to.
//!
//! The issuer's name is not enough. Go's library, and so cfssl, writes it anew: with other string types, in another
//! order, and without attributes such as the mail address.

use x509_parser::asn1_rs::{Any, BitString, FromDer as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::verify::verify_signature;
use x509_parser::x509::{AlgorithmIdentifier, X509Name};

use crate::issued::{Issuer, issuer_key_id, own_key_id};

/// The issuer of the certificates that a list revokes.
#[derive(Clone, Copy)]
pub(crate) enum Signer<'a> {
    /// The name in the authority's own certificate.
    Known(&'a X509Name<'a>),
    /// An authority whose certificate is not at hand, by its key identifier or else by its normalized name.
    Unknown(Issuer),
}

impl<'a> Signer<'a> {
    /// Each check of a signature takes one of `tries`.
    pub(crate) fn find(
        list: &CertificateRevocationList<'_>,
        authorities: &'a [X509Certificate<'a>],
        tries: &mut usize,
    ) -> Self {
        let mut names = authorities.iter().map(|it| it.subject());
        if let Some(name) = names.find(|it| it.as_raw() == list.issuer().as_raw()) {
            return Self::Known(name);
        }
        let name = Issuer::by_name(list.issuer());
        let named_key = issuer_key_id(list.extensions()).and_then(Issuer::by_key);
        let mut key = named_key;
        for authority in authorities {
            if *tries > 0 && may_have_signed(authority, name, named_key) {
                *tries -= 1;
                if list.verify_signature(authority.public_key()).is_ok() {
                    return Self::Known(authority.subject());
                }
                // The list of an intermediate authority can wrongly have the identifier of the root's key.
                key = key.filter(|it| Some(*it) != key_of(authority));
            }
        }
        Self::Unknown(key.unwrap_or(name))
    }
}

fn key_of(authority: &X509Certificate<'_>) -> Option<Issuer> {
    own_key_id(authority).and_then(Issuer::by_key)
}

/// False if both the name and the key identifier of a list belong to another authority.
pub(crate) fn may_have_signed(
    authority: &X509Certificate<'_>,
    name: Issuer,
    key: Option<Issuer>,
) -> bool {
    key.zip(key_of(authority))
        .is_none_or(|(named, own)| named == own)
        || name == Issuer::by_name(authority.subject())
}

/// Verifies the signature of a list in DER, without parsing its entries.
pub(crate) fn has_signed(authority: &X509Certificate<'_>, der: &[u8]) -> bool {
    let verify = || {
        let (_, list) = Any::from_der(der).ok()?;
        let (rest, _) = Any::from_der(list.data).ok()?;
        let contents = list.data.strip_suffix(rest)?;
        let (rest, algorithm) = AlgorithmIdentifier::from_der(rest).ok()?;
        let (_, signature) = BitString::from_der(rest).ok()?;
        verify_signature(authority.public_key(), &algorithm, &signature, contents).ok()
    };
    verify().is_some()
}

/// How the lists of an authority and of its issuer can name their signer.
pub(crate) fn names_in_lists(authority: &X509Certificate<'_>) -> Box<[Issuer]> {
    let names = [authority.subject(), authority.issuer()].into_iter();
    let names = names.flat_map(|it| [Issuer::of(it, &[]), Issuer::by_name(it)]);
    let issuer_key = issuer_key_id(authority.extensions()).and_then(Issuer::by_key);
    names.chain(key_of(authority)).chain(issuer_key).collect()
}
