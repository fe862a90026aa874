//! Makes working objects of their fields. Opening connects to no server.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use bifrust_egress::{Egress, Endpoint, Lane, RequestError, Slots};
use bifrust_model::TenantName;
use bifrust_providers::{Location, TenantShare};
use bifrust_registry::{Kind, Target};
use bifrust_tls_files::{Issued, Issuer, certificates};
use parking_lot::Mutex;

use crate::authority::DeviceAuthority;
use crate::entry::Opened;
use crate::fields::ChainFields;
use crate::method::Method;
use crate::objects::entering::parse;
use crate::objects::hosts;
use crate::{Fields, Keyring, Sink, Traffic, in_field};

/// Maximum number of names in a chain.
const CHAIN_MAX: usize = 32;

/// The section `[self_service]` of a node that has it turned on.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file with the keys that encrypt secrets.
    pub key_file: Option<PathBuf>,
    /// The PEM file with the authorities that several tenants may register.
    pub shared_ca_file: Option<PathBuf>,
    /// Whether the methods of tenants may reach servers on other machines without TLS.
    pub allows_insecure: bool,
    /// Where the requests of tenants may go.
    pub egress: bifrust_egress::Config,
    /// Maximum number of simultaneous requests of all methods, and again of all webhooks.
    pub requests_max: usize,
}

impl Config {
    /// Reads the identities of the authorities that several tenants may register.
    pub fn shared_authorities(&self) -> Result<HashSet<Issuer>, String> {
        let Some(path) = &self.shared_ca_file else {
            return Ok(HashSet::new());
        };
        let all = certificates(path, &[]).map_err(in_field("self_service.shared_ca_file"))?;
        Ok((all
            .iter()
            .filter_map(|der| Some(Issued::read(der)?.identity)))
        .collect())
    }
}

/// What the objects of all tenants share.
pub struct Opener {
    pub(crate) shared_authorities: HashSet<Issuer>,
    allows_insecure: bool,
    pub(crate) keyring: Keyring,
    pub(crate) share: Arc<TenantShare>,
    egress: Arc<Egress>,
    traffic: Traffic,
    method_slots: Arc<Slots>,
    /// Apart from those of methods, so that events never delay logins.
    sink_slots: Arc<Slots>,
    /// A lane lives as long as any request in it, so that a tenant gains no slots by replacing its objects.
    lanes: Mutex<HashMap<Owner, Weak<Lane>>>,
}

/// A tenant, and the kind of its objects that share a lane.
type Owner = (Option<TenantName>, Kind);

impl Opener {
    /// Hashes of the keys for secrets. The first one encrypts.
    pub fn key_fingerprints(&self) -> Vec<String> {
        self.keyring.fingerprints()
    }

    /// Meters the requests of all objects.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Reads the files of the config.
    pub fn new(
        config: &Config,
        egress: Arc<Egress>,
        share: Arc<TenantShare>,
    ) -> Result<Self, String> {
        Ok(Self {
            keyring: Keyring::read(config.key_file.as_deref())?,
            shared_authorities: config.shared_authorities()?,
            allows_insecure: config.allows_insecure,
            share,
            egress,
            traffic: Traffic::default(),
            method_slots: Slots::new(config.requests_max),
            sink_slots: Slots::new(config.requests_max),
            lanes: Mutex::default(),
        })
    }

    /// Fails if the URL leads to a forbidden address at present. A name without an address may get one later.
    pub async fn check_url(&self, target: &Target, url: &str) -> Result<(), String> {
        if self
            .endpoint(target, ("url", url), None, None)?
            .is_forbidden()
            .await
        {
            return Err(RequestError::Forbidden.to_string());
        }
        Ok(())
    }

    /// `fields` has the secrets in plain text.
    pub(crate) fn open(&self, target: &Target, fields: &Fields) -> Result<Opened, String> {
        Ok(match target.kind {
            Kind::Host => Opened::Host(hosts::open(&target.name, &parse(fields)?)?),
            Kind::Authority => Opened::Authority(Arc::new(DeviceAuthority::open(&parse(fields)?)?)),
            Kind::Method => {
                let fields: crate::fields::MethodFields = parse(fields)?;
                let binds_client_id = fields.binds_client_id();
                Opened::Method(Method::open(fields, target, self)?, binds_client_id)
            }
            Kind::Chain => Opened::Chain(open_chain(parse(fields)?)?),
            Kind::Sink => Opened::Sink(Box::new(Sink::open(parse(fields)?, target, self)?)),
            other => return Err(format!("a {} cannot be opened", other.name())),
        })
    }

    /// The endpoint of the URL in a field.
    pub(crate) fn endpoint(
        &self,
        target: &Target,
        (field, url): (&str, &str),
        ca: Option<&str>,
        token: Option<&str>,
    ) -> Result<Endpoint, String> {
        let sent = self.traffic.counter(target);
        let mut endpoint =
            Endpoint::new(&self.egress, &self.lane(target), url, sent).map_err(in_field(field))?;
        let is_secure = Location::of_http(url).is_ok_and(|it| it.is_secure());
        if target.kind == Kind::Method && !is_secure && !self.allows_insecure {
            return Err(format!(
                "{field}: it has no TLS, so others on the network can read requests and forge answers; use https://, or \
                 ask the operator to set self_service.allow_insecure"
            ));
        }
        ca.map_or(Ok(()), |ca| endpoint.trust(ca))
            .map_err(in_field("ca"))?;
        token
            .map_or(Ok(()), |token| endpoint.set_token(token))
            .map_err(in_field("token"))?;
        Ok(endpoint)
    }

    fn lane(&self, target: &Target) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        if lanes.len() == lanes.capacity() {
            lanes.retain(|_, lane| lane.strong_count() > 0);
            let kept = lanes.len();
            lanes.reserve(kept);
        }
        let known = lanes
            .entry((target.tenant.clone(), target.kind))
            .or_default();
        let slots = if target.kind == Kind::Sink {
            &self.sink_slots
        } else {
            &self.method_slots
        };
        let lane = known.upgrade().unwrap_or_else(|| slots.lane());
        *known = Arc::downgrade(&lane);
        lane
    }
}

fn open_chain(fields: ChainFields) -> Result<Vec<String>, String> {
    let names = fields.methods.unwrap_or_default();
    if !(1..=CHAIN_MAX).contains(&names.len()) {
        return Err(format!(
            "methods: a chain has 1 to {CHAIN_MAX} names; delete it to get the default order"
        ));
    }
    match (1..names.len()).find(|at| names[..*at].contains(&names[*at])) {
        Some(at) => Err(format!(
            "methods: {:?} appears a second time; keep only one",
            names[at]
        )),
        None => Ok(names),
    }
}
