//! Warns of an authority that may not do what its tenant expects.

use std::collections::BTreeMap;

use bifrust_registry::Object;

use super::DeviceAuthority;
use super::overlap::{Named, authorities, takeover};
use crate::objects::entering::parse;
use crate::{Owned, stored_fields};

/// The warning for an authority that takes over the devices of another, or whose revocations may have no effect.
pub fn authority_warning(owned: &Owned, name: &str) -> Option<String> {
    let all = authorities(owned);
    warning(&all, *all.iter().find(|it| it.0 == name)?)
}

/// The [warnings](authority_warning) for all authorities of a tenant, by name.
pub fn authority_warnings(authorities: &BTreeMap<String, Object>) -> BTreeMap<String, String> {
    let open = |object: &Object| DeviceAuthority::open(&parse(&stored_fields(object)).ok()?).ok();
    let opened = authorities
        .iter()
        .filter_map(|(name, it)| Some((name.as_str(), open(it)?)));
    let opened: Vec<_> = opened.collect();
    let all: Vec<Named<'_>> = opened.iter().map(|(name, it)| (*name, it)).collect();
    let warnings = all
        .iter()
        .filter_map(|it| Some((it.0.to_owned(), warning(&all, *it)?)));
    warnings.collect()
}

fn warning(all: &[Named<'_>], (name, own): Named<'_>) -> Option<String> {
    let doubtful = (own.doubtful_count > 0).then(|| {
        format!(
            "{} kept revocations have no effect if an old release took them from lists that encode the issuer's name \
             anew, as cfssl does; upload a list that names all revoked certificates",
            own.doubtful_count
        )
    });
    let texts = [
        takeover(all, name),
        misfits(all, own),
        own.gap.clone(),
        doubtful,
    ];
    texts
        .into_iter()
        .flatten()
        .reduce(|one, other| format!("{one}; {other}"))
}

fn misfits(all: &[Named<'_>], own: &DeviceAuthority) -> Option<String> {
    const NAMES_MAX: usize = 8;
    let signers = own.unknown_signers.iter();
    let misfits = signers.filter(|signer| !all.iter().any(|it| signer.fits(&it.1.signer)));
    let names: Vec<_> = misfits
        .take(NAMES_MAX)
        .map(|it| format!("{:.128}", it.name))
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "the revocation list of {} fits no registered authority, and may revoke nothing; check that this is the \
             right file. To be sure about an intermediate authority, register it with its own list",
            names.join(" and of ")
        )
    })
}
