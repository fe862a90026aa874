//! A node without a cluster whose connections are in memory.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bifrust_dist::Dist;
use bifrust_inbox::Inbox;
use bifrust_kv::Clock;
use bifrust_model::{ClientInfo, Incarnation, NodeId, NodeRef, TenantName};
use bifrust_mqtt::memory::{LateAnswers, Server};
use bifrust_mqtt::{
    Config, Diagnosis, Drain, Listener, ListenerKind, Mailboxes, MemoryPressure, Services,
};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthRequest, DefaultSettings, Events, Granted,
    NoMeters, NoRedirect, Review, Unlimited,
};
use bifrust_registry::{AlwaysHeld, Registry};
use bifrust_retain::Retain;
use bifrust_storage::Store;
use bifrust_usage::Usage;

use crate::Error;

const SHARDS: usize = 2;

pub(crate) struct Node {
    pub(crate) server: Server,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) rules: Arc<Rules>,
    pub(crate) drain: Drain,
    pub(crate) events: Events,
    _ranges: bifrust_kv::Node,
}

/// Allows everything, and counts the clients that are checked again.
pub(crate) struct Rules {
    tenant: TenantName,
    version: AtomicU64,
    reviews: AtomicUsize,
}

impl Node {
    /// Opens the folder for the start with this number of a node that is sized for `clients`.
    pub(crate) fn open(folder: &Path, start: u64, clients: usize) -> Result<Self, Error> {
        let this = NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(start),
        };
        let (clock, events) = (Clock::new(), Events::new(Vec::new()));
        let ranges = bifrust_kv::Node::open(
            store(folder, clients as u64)?,
            Default::default(),
            clock.clone(),
        )?;
        let registry = Registry::open(&ranges, Arc::new(DefaultSettings::default()))?;
        let (dist, usage) = (
            Dist::open(&ranges, this, &NoMeters)?,
            Usage::new(registry.clone(), &NoMeters),
        );
        let rules = Arc::new(Rules {
            tenant: TenantName::new("default")?,
            version: 0.into(),
            reviews: 0.into(),
        });
        let services = Services {
            retain: Retain::open(
                &ranges,
                registry.clone(),
                usage.clone(),
                Arc::new(Unlimited),
                &NoMeters,
            )?,
            inbox: Inbox::open(
                &ranges,
                dist.clone(),
                registry.clone(),
                usage.clone(),
                events.clone(),
                &NoMeters,
                Default::default(),
            )?,
            diagnosis: Diagnosis::new(registry.clone(), clock.clone()),
            auth: rules.clone(),
            events: events.clone(),
            acls: None,
            bans: None,
            join_rules: Default::default(),
            user_connections: Default::default(),
            others: None,
            balancer: Arc::new(NoRedirect),
            quotas: Arc::new(Unlimited),
            meters: Arc::new(NoMeters),
            lease: Arc::new(AlwaysHeld),
            dict: bifrust_session_dict::Dict::new(),
            exports: Default::default(),
            drain: Drain::default(),
            memory: MemoryPressure::new(&NoMeters),
            sys_tenant: None,
            node: this,
            usage,
            registry,
            dist,
            clock,
        };
        let (mailboxes, drain) = (Mailboxes::new(SHARDS), services.drain.clone());
        Ok(Self {
            server: serve(services, &mailboxes),
            mailboxes,
            rules,
            drain,
            events,
            _ranges: ranges,
        })
    }
}

/// The engine's buffers are in proportion to the clients, with the default sizes for a million. With the same buffers, the
/// rows of few clients would never leave the memory, and these clients would be charged for the buffers.
fn store(folder: &Path, clients: u64) -> Result<Store, Error> {
    let keyspaces = [
        bifrust_kv::keyspaces(),
        bifrust_inbox::keyspaces(),
        bifrust_dist::keyspaces(),
        bifrust_retain::keyspaces(),
        bifrust_registry::keyspaces(),
    ];
    let mut config = bifrust_storage::Config::new(folder.join("data"));
    let engine = &mut config.engine;
    for bytes in [
        &mut engine.cache_bytes,
        &mut engine.memtable_bytes,
        &mut engine.memtables_bytes_max,
    ] {
        *bytes = *bytes * clients / 1_000_000;
    }
    Ok(Store::open(config, &keyspaces.concat())?)
}

fn serve(services: Services, mailboxes: &Arc<Mailboxes>) -> Server {
    let mut listener = Listener::new(ListenerKind::Tcp, (Ipv4Addr::LOCALHOST, 1883).into());
    listener.max_connections = usize::MAX;
    let config = Config {
        listeners: vec![listener],
        ..Config::default()
    };
    let wills = bifrust_mqtt::will_sender(services.clone(), config.auth_timeout);
    services.dict.bind(mailboxes.clone());
    (services.dist).bind(mailboxes.clone(), services.inbox.deliverer());
    services.inbox.bind(mailboxes.clone(), wills);
    services.inbox.start();
    let (mailboxes, late) = (mailboxes.clone(), LateAnswers::default());
    Server::start(config, services, mailboxes, late, 0, Duration::ZERO)
}

impl Rules {
    pub(crate) fn change(&self) {
        self.version.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn reviews(&self) -> usize {
        self.reviews.load(Ordering::Relaxed)
    }
}

impl Auth for Rules {
    fn authenticate(&self, _: AuthRequest) -> Answer<AuthAnswer> {
        let (tenant, user) = (self.tenant.clone(), None);
        Answer::Now(Ok(Ok(Granted { tenant, user })))
    }

    fn access(&self, _: &Arc<ClientInfo>, _: Action<'_>) -> Answer<Access> {
        Answer::Now(Ok(true))
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    fn review(&self, _: &Arc<ClientInfo>, _: u64) -> Review {
        self.reviews.fetch_add(1, Ordering::Relaxed);
        Review::NewRules
    }
}
