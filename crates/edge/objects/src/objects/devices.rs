//! Finds the tenant of a client's certificate by its authority, and takes the client's rights away when that changes.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::SystemTime;

use bifrust_model::{ClientInfo, TenantName};
use bifrust_mqtt::{Grant, Offered, Permissions};
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Granted, Review};
use bifrust_registry::Kind;
use bifrust_tls_files::{Issued, Issuer, Serial, Untrusted};
use bifrust_transport::read_certificate;

use crate::authority::DeviceAuthority;
use crate::{CERTIFICATE, Entry, Objects, Owned, time};

/// Maximum number of a client's certificates that are used: its own, and three intermediate authorities.
const CHAIN_MAX: usize = 4;

/// Maximum number of authorities whose signatures are tried.
const CANDIDATES_MAX: usize = 4;

/// A name of an authority, its tenant and its number. `None` is only the start of a search.
type Key = (Issuer, Option<TenantName>, u64);

/// The authorities of all tenants, by the names that certificates have for them.
#[derive(Default)]
pub(crate) struct Issuers(RwLock<BTreeMap<Key, Arc<Entry>>>);

impl Issuers {
    pub(crate) fn replace(&self, old: Option<&Entry>, new: Option<&Arc<Entry>>) {
        let keys = |entry: &Entry| {
            let issuers = entry
                .authority()
                .into_iter()
                .flat_map(|it| it.signer.issuers());
            Vec::from_iter(
                issuers.map(|issuer| (*issuer, Some(entry.tenant.clone()), entry.number)),
            )
        };
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        for key in old.into_iter().flat_map(keys) {
            all.remove(&key);
        }
        if let Some(new) = new {
            all.extend(keys(new).into_iter().map(|key| (key, new.clone())));
        }
    }

    /// The authorities that may have signed a certificate of the chain, the nearest first; more than [`CANDIDATES_MAX`] if
    /// there are too many. Any tenant can copy a name but not a key, so once a key is known, only the names of its tenant count.
    fn candidates(&self, chain: &[Issued], only: Option<&TenantName>) -> Vec<Arc<Entry>> {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let named = |issuer: Issuer, only: Option<&TenantName>| {
            let from = all.range((issuer, only.cloned(), 0)..);
            let found = from.take_while(|(key, it)| {
                key.0 == issuer && only.is_none_or(|only| *only == it.tenant)
            });
            let mut found: Vec<_> = found
                .take(CANDIDATES_MAX + 1)
                .map(|it| it.1.clone())
                .collect();
            found.sort_by(|one, other| one.name.cmp(&other.name)); // Numbers differ between nodes.
            found
        };
        let by_key = |it: &Issued| {
            it.issuer_key
                .map(|key| named(key, only))
                .filter(|it| !it.is_empty())
        };
        let known = chain
            .iter()
            .find_map(by_key)
            .map(|found| found[0].tenant.clone());
        let mut found: Vec<Arc<Entry>> = Vec::new();
        // A root names only itself.
        for (_, it) in chain
            .iter()
            .enumerate()
            .filter(|(at, it)| *at == 0 || it.subject != it.issuer)
        {
            found.extend(by_key(it).unwrap_or_else(|| named(it.issuer, only.or(known.as_ref()))));
        }
        found
    }
}

/// Why a certificate opens no tenant.
#[derive(Clone, Debug)]
pub enum Unidentified {
    /// The client may still have other credentials.
    Unknown(String),
    /// The client must be refused. It has proved this identity.
    Revoked(Granted),
}

/// A client whose certificate an authority of a tenant has signed. It is also the permissions of its connection.
#[derive(Clone)]
pub struct Device {
    /// The common name of its certificate.
    pub user: Arc<str>,
    /// Its authority.
    pub entry: Arc<Entry>,
    authority: Arc<DeviceAuthority>,
    objects: Arc<Objects>,
    serials: Box<[Serial]>,
    expires: SystemTime,
}

impl Objects {
    /// Verifies what a client has offered with the authorities of the tenant `only`, or else with those of all tenants.
    pub async fn identify(
        self: &Arc<Self>,
        offered: Offered,
        only: Option<&TenantName>,
    ) -> Result<Result<Device, Unidentified>, AuthError> {
        let (chain, issued) = linked(offered);
        let candidates = self.issuers.candidates(&issued, only);
        let Some(first) = candidates.first() else {
            return Ok(Err(unknown(NOT_SIGNED)));
        };
        if candidates.len() > CANDIDATES_MAX {
            let why = "too many authorities have the name of the certificate's issuer; connect by the tenant's host name, \
                or issue the certificate with an authority key identifier";
            return Ok(Err(unknown(why)));
        }
        let lane = Some(first.tenant.clone())
            .filter(|tenant| candidates.iter().all(|it| it.tenant == *tenant));
        let (objects, bytes) = (self.clone(), chain.iter().map(|it| it.len()).sum());
        let verify = move || objects.device(signer(&candidates, &chain)?, &chain, &issued[0]);
        self.opener()
            .map_err(AuthError::Failed)?
            .share
            .compute(lane, bytes, verify)
            .await
    }

    fn device(
        self: Arc<Self>,
        (entry, authority): Signer<'_>,
        chain: &Offered,
        issued: &Issued,
    ) -> Result<Device, Unidentified> {
        let owned = self.of(&entry.tenant);
        let serials: Box<[_]> = chain[1..]
            .iter()
            .filter_map(|it| Serial::below_root(it))
            .chain([issued.serial])
            .chain(authority.signer.serial())
            .collect();
        let user = read_certificate(&chain[0]).common_name;
        if is_revoked(&owned, &serials) {
            refuse(
                entry,
                &format!(
                    "the certificate of {:?} is revoked",
                    user.as_deref().unwrap_or_default()
                ),
            );
            return Err(Unidentified::Revoked(Granted {
                tenant: entry.tenant.clone(),
                user: user.map(Arc::from),
            }));
        }
        if !owned.uses(CERTIFICATE) {
            return Err(refuse(
                entry,
                "the tenant's chain lacks the method certificate",
            ));
        }
        Ok(Device {
            user: user
                .ok_or_else(|| refuse(entry, "the certificate has no common name"))?
                .into(),
            entry: entry.clone(),
            authority: authority.clone(),
            objects: self,
            serials,
            expires: time(issued.expires_at),
        })
    }
}

const NOT_SIGNED: &str = "no authority of the tenant has signed the certificate";

type Signer<'a> = (&'a Arc<Entry>, &'a Arc<DeviceAuthority>);

/// The first candidate that has signed the chain, unless one of another tenant has too.
fn signer<'a>(candidates: &'a [Arc<Entry>], chain: &Offered) -> Result<Signer<'a>, Unidentified> {
    let (mut signers, mut refusal) = (Vec::new(), unknown(NOT_SIGNED));
    for (entry, authority) in candidates
        .iter()
        .filter_map(|it| Some((it, it.authority()?)))
    {
        match authority.signer.verify(chain, SystemTime::now()) {
            Ok(()) => signers.push((entry, authority)),
            Err(Untrusted::Foreign) => {}
            Err(Untrusted::Invalid(why)) => {
                let why = format!("the certificate is not valid: {why}");
                // No signature was checked, so among several candidates it may be another tenant's device.
                refusal = if candidates.len() == 1 {
                    refuse(entry, &why)
                } else {
                    unknown(&why)
                };
            }
        }
    }
    let first = *signers.first().ok_or(refusal)?;
    if signers.iter().any(|it| it.0.tenant != first.0.tenant) {
        return Err(refuse(
            first.0,
            "several tenants have registered the certificate's authority; connect by the tenant's host name",
        ));
    }
    Ok(first)
}

/// The client's certificate, then one issuer after the other. With several certificates of one name, the search for a path
/// could try a hundred signatures.
fn linked(offered: Offered) -> (Offered, Vec<Issued>) {
    let read = offered
        .into_iter()
        .take(2 * CHAIN_MAX)
        .map_while(|der| Issued::read(&der).map(|it| (der, it)));
    let mut rest: Vec<_> = read.collect();
    let (mut chain, mut next) = (Vec::new(), (!rest.is_empty()).then_some(0));
    while let Some(at) = next.filter(|_| chain.len() < CHAIN_MAX) {
        let (der, issued) = rest.remove(at);
        rest.retain(|it| it.1.subject != issued.subject);
        next = rest.iter().position(|it| it.1.subject == issued.issuer);
        chain.push((der, issued));
    }
    chain.into_iter().unzip()
}

/// The lists of all authorities of the tenant count, so that a second entry for one authority cannot undo a revocation.
fn is_revoked(owned: &Owned, serials: &[Serial]) -> bool {
    let mut all = owned
        .all(Kind::Authority)
        .iter()
        .filter_map(|it| it.authority());
    all.any(|it| serials.iter().any(|serial| it.revoked.contains(serial)))
}

fn unknown(why: &str) -> Unidentified {
    Unidentified::Unknown(why.to_owned())
}

/// Also tells the tenant.
fn refuse(entry: &Entry, why: &str) -> Unidentified {
    entry.count_failure(1);
    entry.note_error(why);
    unknown(why)
}

impl Device {
    /// The rights of its connection, which end with its certificate.
    pub fn grant(&self) -> Grant {
        Grant {
            client_id: None,
            expires: Some(self.expires),
            permissions: Box::new(self.clone()),
        }
    }
}

impl Permissions for Device {
    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        Answer::Now(Ok(self
            .authority
            .rules
            .allow(client, action)
            .unwrap_or(true)))
    }

    fn is_unnamed(&self, action: Action<'_>) -> bool {
        self.authority.rules.is_unnamed(action)
    }

    fn are_fixed(&self) -> bool {
        true
    }

    fn review(&mut self, _: &Arc<ClientInfo>) -> Review {
        let owned = self.objects.of(&self.entry.tenant);
        let present = owned
            .find(Kind::Authority, &self.entry.name)
            .and_then(|it| Some((it, it.authority()?)));
        let Some((entry, authority)) = present.filter(|(_, it)| {
            it.signer.is_same_as(&self.authority.signer)
                && owned.uses(CERTIFICATE)
                && !is_revoked(&owned, &self.serials)
        }) else {
            return Review::Revoked;
        };
        let has_same_rules = authority.rules_hash == self.authority.rules_hash;
        (self.entry, self.authority) = (entry.clone(), authority.clone());
        if has_same_rules {
            Review::Same
        } else {
            Review::NewRules
        }
    }
}
