//! What applies to a device below several authorities of its tenant. The nearest authority decides its user and its
//! rules, and each of them can bind its client id.

use bifrust_registry::Kind;

use super::DeviceAuthority;
use crate::Owned;

pub(super) type Named<'a> = (&'a str, &'a DeviceAuthority);

pub(super) fn authorities(owned: &Owned) -> Vec<Named<'_>> {
    let all = owned.all(Kind::Authority).iter();
    all.filter_map(|it| Some((&*it.name, &**it.authority()?)))
        .collect()
}

/// Whether a device that these authorities have verified must use its user as its client id.
pub(crate) fn binds_client_id(owned: &Owned, signers: &[Box<str>]) -> bool {
    let all = authorities(owned);
    all.iter().any(|it| it.1.binds_client_id)
        && (with_ancestors(&all, |name| signers.iter().any(|it| &**it == name)).iter())
            .any(|it| it.1.binds_client_id)
}

/// The chosen authorities, their other registrations, and the authorities above them. Those count even if they have not
/// verified the chain, because a device can leave a registered intermediate authority out of its chain.
fn with_ancestors<'a>(all: &[Named<'a>], is_chosen: impl Fn(&str) -> bool) -> Vec<Named<'a>> {
    let (mut found, mut rest): (Vec<Named<'a>>, Vec<Named<'a>>) =
        all.iter().copied().partition(|it| is_chosen(it.0));
    let mut at = 0;
    while let Some(&(_, below)) = found.get(at) {
        found.extend(rest.extract_if(.., |it| {
            it.1.signer.is_parent_of(&below.signer) || it.1.signer.is_same_as(&below.signer)
        }));
        at += 1;
    }
    found
}

/// The warning for an authority that gives the devices of another authority more rights or other users.
pub(super) fn takeover(all: &[Named<'_>], name: &str) -> Option<String> {
    let line = with_ancestors(all, |it| it == name);
    let (&(_, own), others) = line.split_first()?;
    // Of several registrations of one certificate, the first by name decides.
    if others
        .iter()
        .any(|it| it.0 < name && it.1.signer.is_same_as(&own.signer))
    {
        return None;
    }
    others.iter().find_map(|(other_name, other)| {
        let names = own.held().names;
        // A role that is missing here may deny, and a further one may allow.
        let is_wider = names.unwrap_or_default() != other.held().names.unwrap_or_default() || own.filters.iter().zip(&other.filters).any(|(own, other)| {
            own.iter().flatten().any(|it| !other.as_ref().is_some_and(|list| list.contains(it)))
        });
        let what = match (is_wider, own.identity == other.identity) {
            (true, _) => "topic rules that may allow more",
            (false, false) => "another identity",
            (false, true) => return None,
        };
        Some(format!(
            "it takes over devices of the authority {other_name}, and gives them {what}; unless you intend that, give \
             it the publish, subscribe, roles and identity of {other_name}"
        ))
    })
}
