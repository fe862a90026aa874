//! Finds the tenant of a client's certificate by its authority, and takes the client's rights away when that changes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use bifrust_model::{ClientId, ClientInfo, TenantName};
use bifrust_mqtt::{Grant, Offered, Permissions, RoleVerdict};
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Granted, PeerCertificate, Review};
use bifrust_providers::TenantRoles;
use bifrust_registry::Kind;
use bifrust_text::time::from_seconds;
use bifrust_tls_files::{Flaw, Issued, Issuer, Serial, Untrusted, subject_and_issuer};
use bifrust_transport::read_certificate;
use parking_lot::RwLock;

use crate::authority::{DeviceAuthority, overlap};
use crate::fields::IdentitySource;
use crate::{CERTIFICATE, Entry, Objects, Owned};

/// Maximum number of a client's certificates that are used: its own, and three intermediate authorities.
const CHAIN_MAX: usize = 4;

/// Maximum number of authorities whose signatures are tried.
const CANDIDATES_MAX: usize = 4;

/// Maximum number of a tenant's authorities that show why a certificate of none of them was refused.
const NOTED_MAX: usize = 16;

/// A name of an authority, its tenant and its number. `None` is only the start of a search.
type Key = (Issuer, Option<TenantName>, u64);

/// The authorities of all tenants, by the names that certificates have for them, and by their identities.
#[derive(Default)]
pub(crate) struct Issuers(RwLock<BTreeMap<Key, Arc<Entry>>>);

impl Issuers {
    pub(crate) fn replace(&self, old: Option<&Entry>, new: Option<&Arc<Entry>>) {
        let keys = |entry: &Entry| {
            let issuers = entry.authority().into_iter().flat_map(|it| {
                it.signer
                    .issuers()
                    .iter()
                    .copied()
                    .chain([it.signer.identity()])
            });
            Vec::from_iter(issuers.map(|issuer| (issuer, Some(entry.tenant.clone()), entry.number)))
        };
        let mut all = self.0.write();
        for key in old.into_iter().flat_map(keys) {
            all.remove(&key);
        }
        if let Some(new) = new {
            all.extend(keys(new).into_iter().map(|key| (key, new.clone())));
        }
    }

    /// The authorities of other tenants that have this name or identity.
    pub(super) fn of_others(&self, issuer: Issuer, tenant: &TenantName) -> Vec<Arc<Entry>> {
        let all = self.0.read();
        let from = all.range((issuer, None, 0)..);
        let found = from.take_while(|(key, _)| key.0 == issuer).map(|it| it.1);
        found.filter(|it| it.tenant != *tenant).cloned().collect()
    }

    /// The authorities that may have signed a certificate of the chain, the nearest first; more than [`CANDIDATES_MAX`] if
    /// there are too many. Any tenant can copy a name but not a key, so once a key is known, only the names of its tenant count.
    fn candidates(&self, chain: &[Issued], only: Option<&TenantName>) -> Vec<Arc<Entry>> {
        let all = self.0.read();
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
    /// The identity in its certificate.
    pub user: Arc<str>,
    /// Its authority.
    pub entry: Arc<Entry>,
    authority: Arc<DeviceAuthority>,
    objects: Arc<Objects>,
    /// The roles of its tenant, which all its devices share, and the version of the objects before they were read.
    roles: (u64, Arc<TenantRoles>),
    /// The names of all authorities that have verified its chain.
    signers: Box<[Box<str>]>,
    binds_client_id: bool,
    serials: Box<[Serial]>,
    expires: SystemTime,
    /// Whether a strict authority would refuse it.
    has_flaw: bool,
    /// Only until it is authenticated; its connection does not keep this.
    pub(crate) certificate: Option<Arc<PeerCertificate>>,
}

impl Objects {
    /// Whether a device without a connection may perform the action. Its session does not name its authority, so the
    /// result is `None` if the tenant's authorities disagree, or if an HTTP method may decide.
    pub fn allows_offline_device(&self, client: &ClientInfo, action: Action<'_>) -> Option<bool> {
        let (owned, (_, roles)) = (self.of(&client.tenant), self.roles_now(&client.tenant));
        let authorities = owned
            .all(Kind::Authority)
            .iter()
            .filter_map(|it| it.authority());
        let mut answers =
            authorities.map(|it| it.rules.decide(&roles, client, action).is_allowed());
        let first = answers.next()?;
        (!owned.uses_http() && answers.all(|it| it == first)).then_some(first)
    }

    /// Verifies what a client has offered with the authorities of the tenant `only`, or else with those of all tenants.
    pub async fn identify(
        self: &Arc<Self>,
        offered: Offered,
        only: Option<&TenantName>,
    ) -> Result<Result<Device, Unidentified>, AuthError> {
        let (chain, issued) = linked(offered, SystemTime::now());
        let candidates = self.issuers.candidates(&issued, only);
        let Some(first) = candidates.first() else {
            return Ok(Err(not_signed(&chain)));
        };
        if candidates.len() > CANDIDATES_MAX {
            let why = "too many authorities have the name of the certificate's issuer; connect by the tenant's host name, \
                or issue the certificate with an authority key identifier";
            return Ok(Err(unknown(why)));
        }
        let lane = Some(first.tenant.clone())
            .filter(|tenant| candidates.iter().all(|it| it.tenant == *tenant));
        let (objects, bytes) = (self.clone(), chain.iter().map(|it| it.len()).sum());
        let is_named = only.is_some();
        let verify = move || {
            let objection = |it: &Signer<'_>| {
                objects.why_not_own((&it.0.tenant, &it.1.signer), &issued, is_named)
            };
            let signers = signer(&candidates, &chain, objection)?;
            let objection = objection(&signers.0);
            objects.device(signers, objection, &chain, &issued[0])
        };
        self.opener()
            .map_err(AuthError::Failed)?
            .share
            .compute(lane, bytes, verify)
            .await
    }

    /// Tells a tenant that a client was refused whose certificate none of its authorities has signed. An authority has
    /// already noted every other cause.
    pub fn note_unsigned(&self, tenant: &TenantName, why: &str) {
        if why.starts_with(NOT_SIGNED) {
            let owned = self.of(tenant);
            let all = owned.all(Kind::Authority).iter().take(NOTED_MAX);
            all.for_each(|it| it.note_error(why));
        }
    }

    /// The version is read first, so that a change in between is reviewed again instead of missed.
    fn roles_now(&self, tenant: &TenantName) -> (u64, Arc<TenantRoles>) {
        (self.version(), self.roles.with(tenant, Arc::clone))
    }

    fn device(
        self: Arc<Self>,
        ((entry, authority, flaw), signers): Signers<'_>,
        objection: Option<&str>,
        chain: &Offered,
        issued: &Issued,
    ) -> Result<Device, Unidentified> {
        let owned = self.of(&entry.tenant);
        let serials = authority.signer.serials(chain);
        let certificate = read_certificate(&chain[0]);
        let user = authority.user_of(&certificate).map(Arc::<str>::from);
        let name = user.as_deref().unwrap_or_default();
        if is_revoked(&owned, &serials) {
            refuse(entry, &format!("the certificate of {name:?} is revoked"));
            return Err(Unidentified::Revoked(Granted {
                tenant: entry.tenant.clone(),
                user: user.ok(),
            }));
        }
        if let Some(why) = objection {
            return Err(refuse(entry, why));
        }
        if !owned.uses_certificates() {
            return Err(refuse(
                entry,
                "the tenant's chain lacks the authenticator certificate",
            ));
        }
        if let Some(flaw) = &flaw {
            let why = format!("the certificate of {name:?} is not valid: {}", flaw.text);
            if flaw.refuses(authority.is_strict) {
                return Err(refuse(entry, &why));
            }
            entry.note_flaw(&why);
        }
        let user = user.map_err(|why| refuse(entry, &why))?;
        let binds_client_id =
            authority.binds_client_id || overlap::binds_client_id(&owned, &signers);
        if binds_client_id && let Err(error) = ClientId::new(&user) {
            let why = format!("the user in the certificate cannot be a client id: {error}");
            return Err(refuse(entry, &why));
        }
        Ok(Device {
            user,
            entry: entry.clone(),
            authority: authority.clone(),
            roles: self.roles_now(&entry.tenant),
            objects: self,
            signers,
            binds_client_id,
            serials,
            expires: from_seconds(issued.expires_at),
            has_flaw: flaw.is_some(),
            certificate: Some(Arc::new(certificate)),
        })
    }
}

const NOT_SIGNED: &str = "no authority of the tenant has signed the certificate";

/// Names the issuer at which the chain ends, because the usual cause is a missing intermediate authority.
fn not_signed(chain: &Offered) -> Unidentified {
    let Some((_, issuer)) = chain.last().and_then(|it| subject_and_issuer(it)) else {
        return unknown(NOT_SIGNED);
    };
    let issuer: String = issuer.chars().take(128).collect();
    Unidentified::Unknown(format!(
        "{NOT_SIGNED}: its chain ends at the issuer {issuer:?}; if that is an intermediate authority, let the device send \
         its certificate too, or register it"
    ))
}

type Signer<'a> = (&'a Arc<Entry>, &'a Arc<DeviceAuthority>, Option<Flaw>);

/// The authority that decides, and the names of all that have verified the chain.
type Signers<'a> = (Signer<'a>, Box<[Box<str>]>);

/// The first candidate that has signed the chain, unless one of another tenant has too. A candidate with an `objection`
/// counts only if all have one.
fn signer<'a>(
    candidates: &'a [Arc<Entry>],
    chain: &Offered,
    objection: impl Fn(&Signer<'_>) -> Option<&'static str>,
) -> Result<Signers<'a>, Unidentified> {
    let (mut signers, mut refusal) = (Vec::new(), None);
    for (entry, authority) in candidates
        .iter()
        .filter_map(|it| Some((it, it.authority()?)))
    {
        let uses_common_name = authority.identity == IdentitySource::CommonName;
        match (authority.signer).verify(chain, uses_common_name, SystemTime::now()) {
            Ok(flaw) => signers.push((entry, authority, flaw)),
            Err(Untrusted::Foreign) => {}
            Err(Untrusted::Invalid(why)) => {
                let why = format!("the certificate is not valid: {why}");
                // No signature was checked, so among several tenants' candidates it may be another tenant's device.
                let is_own = candidates.iter().all(|it| it.tenant == entry.tenant);
                refusal.get_or_insert_with(|| (why, is_own.then_some(entry)));
            }
        }
    }
    let has_several_tenants =
        |all: &[Signer<'_>]| all.iter().any(|it| it.0.tenant != all[0].0.tenant);
    if has_several_tenants(&signers) && signers.iter().any(|it| objection(it).is_none()) {
        signers.retain(|it| objection(it).is_none());
    }
    let first = signers.first().cloned().ok_or_else(|| match refusal {
        Some((why, Some(entry))) => refuse(entry, &why),
        Some((why, None)) => unknown(&why),
        None => not_signed(chain),
    })?;
    if has_several_tenants(&signers) {
        let why =
            "CAs of several tenants have signed the certificate; connect by the tenant's host name";
        return Err(refuse(first.0, objection(&first).unwrap_or(why)));
    }
    Ok((
        first,
        signers.iter().map(|it| Box::from(&*it.0.name)).collect(),
    ))
}

/// The client's certificate, then one issuer after the other. With several certificates of one name, the search for a path
/// could try a hundred signatures. So only one of them is used: the first valid one of the right key.
fn linked(offered: Offered, now: SystemTime) -> (Offered, Vec<Issued>) {
    let read = offered
        .into_iter()
        .take(2 * CHAIN_MAX)
        .map_while(|der| Issued::read(&der).map(|it| (der, it)));
    let mut rest: Vec<_> = read.collect();
    let (mut chain, mut next) = (Vec::new(), (!rest.is_empty()).then_some(0));
    while let Some(at) = next.filter(|_| chain.len() < CHAIN_MAX) {
        let (der, issued) = rest.remove(at);
        rest.retain(|it| it.1.subject != issued.subject);
        let named = (0..rest.len()).filter(|at| rest[*at].1.subject == issued.issuer);
        next = named.max_by_key(|at| {
            let it = &rest[*at].1;
            let has_key = (it.subject_key.zip(issued.issuer_key)).is_none_or(|(a, b)| a == b);
            let is_valid =
                (from_seconds(it.valid_from)..=from_seconds(it.expires_at)).contains(&now);
            // Otherwise the order of the client decides, as with an authority that several roots have signed.
            (has_key, is_valid, Reverse(*at))
        });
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

impl Owned {
    /// Whether one of the [certificates of a session](Permissions::certificates) is revoked, and not just superseded by
    /// its renewal.
    pub fn has_withdrawn(&self, certificates: &[u128]) -> bool {
        let mut all = self.all(Kind::Authority).iter();
        all.any(|entry| {
            let mut serials = certificates.iter().map(|it| Serial(it.to_be_bytes()));
            (entry.authority()).is_some_and(|it| serials.any(|one| it.revoked.is_withdrawn(&one)))
        })
    }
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
            client_id: self.client_id(),
            expires: Some(self.expires),
            permissions: Box::new(self.for_connection()),
        }
    }

    /// The only client id that it may use.
    pub(crate) fn client_id(&self) -> Option<ClientId> {
        let bound = self.binds_client_id.then_some(&*self.user);
        ClientId::new(bound?).ok()
    }

    pub(crate) fn expires(&self) -> SystemTime {
        self.expires
    }

    pub(crate) fn for_connection(&self) -> Self {
        Self {
            certificate: None,
            ..self.clone()
        }
    }

    /// Takes over the present version of its authority. Returns false if that would not accept the connection.
    pub(crate) fn follow(&mut self, owned: &Owned, client: &ClientInfo) -> bool {
        let present = owned
            .find(Kind::Authority, &self.entry.name)
            .and_then(|it| Some((it, it.authority()?)));
        let Some((entry, authority)) = present.filter(|(_, it)| {
            it.signer.is_same_as(&self.authority.signer)
                && it.identity == self.authority.identity
                && !(it.is_strict && self.has_flaw)
                && (client.client.as_str() == &*self.user
                    || !overlap::binds_client_id(owned, &self.signers))
                && !is_revoked(owned, &self.serials)
        }) else {
            return false;
        };
        (self.entry, self.authority) = (entry.clone(), authority.clone());
        true
    }
}

impl Permissions for Device {
    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        let decision = self.authority.rules.decide(&self.roles.1, client, action);
        Answer::Now(Ok(decision.is_allowed()))
    }

    fn role_verdict(&self, client: &ClientInfo, action: Action<'_>) -> Option<RoleVerdict> {
        let verdict = (self.authority.rules).role_verdict(&self.roles.1, client, action);
        verdict.map(|(is_allowed, reason)| RoleVerdict { is_allowed, reason })
    }

    fn lacks_direction(&self, action: Action<'_>) -> bool {
        (self.authority.rules).lack_direction(Some(&self.roles.1), action)
    }

    fn binds_client_id(&self) -> bool {
        self.roles.1.binds_client_id(self.authority.held())
    }

    fn has_role(&self, role: &str) -> bool {
        self.roles.1.has_role(self.authority.held(), role)
    }

    fn are_fixed(&self) -> bool {
        true
    }

    fn certificates(&self) -> Vec<u128> {
        let all = self.serials.iter();
        all.map(|it| u128::from_be_bytes(it.0)).collect()
    }

    fn review(&mut self, client: &Arc<ClientInfo>) -> Review {
        let (owned, rules) = (
            self.objects.of(&self.entry.tenant),
            self.authority.rules_hash,
        );
        if !owned.uses(CERTIFICATE) || !self.follow(&owned, client) {
            return Review::Revoked;
        }
        let (version, _) =
            std::mem::replace(&mut self.roles, self.objects.roles_now(&self.entry.tenant));
        let has_new_roles =
            (self.objects.roles).has_changed(&self.entry.tenant, self.authority.held(), version);
        if rules == self.authority.rules_hash && !has_new_roles {
            Review::Same
        } else {
            Review::NewRules
        }
    }
}
