//! Derives the config of each service from that of the node.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bifrust_config::internal;
use bifrust_fair_queue::Weights;
use bifrust_mqtt::ListenerKind;
use bifrust_storage::{FreeSpaceFloor, FreshCluster, SyncMode};
use bifrust_threads::Supervisor;

use crate::auth::ListenerChain;
use crate::certificates::Certificates;
use crate::config::{self, Config, Transport};
use crate::error::StartError;
use crate::sharing::{self, Offer};

pub(crate) fn storage_config(config: &Config) -> bifrust_storage::Config {
    let mut storage = bifrust_storage::Config::new(&config.data);
    if config.cluster.is_some() {
        storage.cluster = FreshCluster::NoneYet;
    }
    storage.engine.cache_bytes = config.storage.cache_bytes;
    storage.engine.memtable_bytes = config.storage.memtable_bytes;
    // The other half of the share is for memtables that are being flushed.
    storage.engine.memtables_bytes_max = config.memory.memtables / 2;
    storage.engine.journal_bytes_max = config.storage.journal_bytes;
    storage.engine.scanned = [bifrust_dist::keyspaces(), bifrust_retain::keyspaces()].concat();
    storage.engine.messages = [
        bifrust_kv::keyspaces(),
        bifrust_retain::keyspaces(),
        bifrust_inbox::message_keyspaces(),
    ]
    .concat();
    if let Some(bytes) = config.storage.free_bytes_min {
        storage.free_space_floor = FreeSpaceFloor::Bytes(bytes);
    }
    if config.limits.is_low_latency {
        storage.sync_gap = Duration::ZERO;
    }
    if config.is_unsynced_for_tests {
        tracing::warn!(
            "BIFRUST_TEST_NO_FSYNC is set: acknowledged messages are NOT on disk and are lost with \
             the power; set it only to check that the durability tests detect the loss"
        );
        storage.engine.sync = SyncMode::NoneForTests;
    }
    storage
}

pub(super) fn kv_config(config: &Config, weights: &Weights) -> bifrust_kv::Config {
    let supervisor = Supervisor::current();
    bifrust_kv::Config {
        on_fatal: Arc::new(move |why| supervisor.fail(format!("fatal failure of a range: {why}"))),
        drivers: config.limits.replica_threads,
        readers: internal::reader_threads(),
        queue_bytes_max: size(config.memory.commands),
        weights: weights.clone(),
        replication: bifrust_kv::Replication {
            memory_bytes: size(config.memory.limit / 8),
            ..bifrust_kv::Replication::default()
        },
        ..bifrust_kv::Config::default()
    }
}

pub(super) fn dist_config(config: &Config) -> bifrust_dist::Config {
    let routes = config.memory.routes();
    let matches = config.memory.matches + config.memory.gaps - routes;
    bifrust_dist::Config {
        give_up_after: sharing::rules().replace_after,
        ..bifrust_dist::Config::within(size(routes), size(matches))
    }
}

pub(super) fn inbox_config(config: &Config) -> bifrust_inbox::Config {
    bifrust_inbox::Config {
        heads_bytes_max: size(config.memory.sessions),
        ..bifrust_inbox::Config::default()
    }
}

pub(super) fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

pub(super) fn registry_config(config: &Config) -> bifrust_registry::Config {
    let default = bifrust_registry::Config::default();
    bifrust_registry::Config {
        tenants_max: NonZeroU64::new(config.limits.max_tenants).unwrap_or(default.tenants_max),
        bytes_max: config.limits.registry_bytes.unwrap_or(default.bytes_max),
        must_exist: config.tenants_must_exist,
        ..default
    }
}

pub(super) fn mqtt_listener(
    config: &Config,
    listener: &config::Listener,
    chain: &Arc<ListenerChain>,
    certificates: &mut Certificates,
) -> Result<bifrust_mqtt::Listener, StartError> {
    let kind = match listener.transport {
        Transport::Tcp => ListenerKind::Tcp,
        Transport::Tls => ListenerKind::Tls,
        Transport::Ws => ListenerKind::Ws,
        Transport::Wss => ListenerKind::Wss,
    };
    let open = |files| certificates.open(kind, files, listener.habits.strict_certificates);
    let tls = listener.tls.as_ref().map(open).transpose()?;
    let mut served = bifrust_mqtt::Listener {
        tenant: listener.tenant.clone(),
        host_tenants: internal::host_tenants(listener),
        certificate_tenant: listener.certificate_tenant,
        auth: listener.auth.clone(),
        chain: chain.is_needed().then(|| chain.clone() as _),
        habits: listener.habits,
        max_connections: listener.max_connections,
        tls,
        proxies: listener.proxies.clone(),
        websocket: listener.websocket.clone(),
        is_localhost: config.localhost.contains(&listener.address),
        needs_no_password: config.needs_no_password(listener),
        ..bifrust_mqtt::Listener::new(kind, listener.address)
    };
    if let Some(objects) = &chain.objects {
        objects.serve_at(&mut served);
    }
    Ok(served)
}

/// The listeners, with the addresses for clients of other nodes. A port that the config leaves out is the bound one.
pub(super) fn offers(config: &Config, server: &bifrust_mqtt::Server) -> Vec<Offer> {
    let listeners = config.listeners.iter().zip(server.addresses());
    let offer = |(listener, bound): (&config::Listener, &bifrust_mqtt::Bound)| Offer {
        kind: bound.kind,
        tenant: listener.tenant.clone(),
        address: (config.advertised.get(&listener.address))
            .map(|advertised| advertised.with_port(bound.address.port())),
    };
    listeners.map(offer).collect()
}

pub(super) fn mqtt_config(
    config: &Config,
    listeners: Vec<bifrust_mqtt::Listener>,
) -> bifrust_mqtt::Config {
    let connect_timeout = Duration::from_secs(config.limits.connect_timeout_seconds);
    bifrust_mqtt::Config {
        listeners,
        tcp_keep_alive: config.tcp_keep_alive,
        prolongs_probes: internal::has_default_probes(config),
        implied_tenant: (bifrust_model::TenantName::new(bifrust_providers::DEV_TENANT).ok())
            .filter(|_| config.is_dev),
        connect_timeout,
        publish_timeout: Duration::from_secs(config.limits.publish_timeout_seconds),
        // A queued password check may take as long as the CONNECT that it belongs to.
        auth_timeout: connect_timeout,
        max_store_bytes: size(config.memory.stores),
        max_queue_bytes: size(config.memory.queues),
        max_result_bytes: size(config.memory.results),
        is_low_latency: config.limits.is_low_latency,
        ..bifrust_mqtt::Config::default()
    }
}
