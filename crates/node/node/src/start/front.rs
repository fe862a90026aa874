//! The first step of a start: the parts that need no data. The HTTP port then reports on the later steps.

use std::sync::Arc;
use std::time::Duration;

use bifrust_api::{BrokerSlot, MeterRegistry};
use bifrust_fair_queue::Weights;
use bifrust_mqtt::{Exports, Listener};
use bifrust_objects::Objects;
use bifrust_plugin_api::{Auth, EventSink, Events, Meter, Meters};
use bifrust_providers::{DevAuth, EventLog, PasswordAuth, PasswordConfig};

use super::api;
use super::configs::mqtt_listener;
use crate::auth::{ListenerChain, Users, open_chains};
use crate::builder::Providers;
use crate::certificates::{Certificates, Revocations};
use crate::{Config, RunningNode, StartError};

/// Metrics, events and authentication.
pub(super) struct Front {
    pub(super) meters: Arc<MeterRegistry>,
    pub(super) objects: Arc<Objects>,
    pub(super) events: Events,
    pub(super) exports: Exports,
    pub(super) broker: BrokerSlot,
    pub(super) auth: Arc<dyn Auth>,
    /// Not bound yet.
    pub(super) listeners: Vec<Listener>,
    /// One for each listener.
    pub(super) chains: Vec<Arc<ListenerChain>>,
    pub(super) revocations: Revocations,
}

pub(super) fn open(
    node: &mut RunningNode,
    config: &Config,
    providers: &mut Providers,
) -> Result<Front, StartError> {
    let meters = Arc::new(MeterRegistry::new());
    let version = Meter::new("bifrust_build_info", "The version that runs.")
        .label("version", env!("CARGO_PKG_VERSION"));
    meters.gauge(version).set(1);
    let objects = crate::self_service::open(node, config, &*meters)?;
    let (configured, exports) = node.open_sinks(config, &objects, &meters)?;
    let mut event_sinks: Vec<Box<dyn EventSink>> = vec![Box::new(EventLog), configured];
    event_sinks.append(&mut providers.event_sinks);
    let events = Events::new(event_sinks);
    let mut certificates = Certificates::new(&config.data)?;
    let revocations = certificates.revocations.clone();
    let broker = BrokerSlot::default();
    node.api = api::open(config, &meters, &events, node, &broker, &mut certificates)?;
    let has_dev_auth = config.is_dev && providers.auth.is_none();
    let auth: Arc<dyn Auth> = if let Some(provided) = providers.auth.take() {
        provided
    } else {
        let passwords = Arc::new(open_users(config, &node.weights)?);
        node.set_passwords(passwords.clone());
        if has_dev_auth {
            Arc::new(DevAuth::with_users(passwords))
        } else {
            passwords
        }
    };

    let users = Users {
        auth: auth.clone(),
        file: node.passwords(),
        is_dev: has_dev_auth,
    };
    let chains = open_chains(
        config,
        users,
        &objects,
        &providers.named_auth,
        &node.weights,
        &*meters,
    )?;
    let listeners = (config.listeners.iter().zip(&chains))
        .map(|(listener, chain)| mqtt_listener(config, listener, chain, &mut certificates))
        .collect::<Result<Vec<_>, _>>()?;
    // Before the node waits for its cluster, which an expired certificate may keep it from.
    node.certificates = (certificates.watch(config, meters.clone(), node.cluster_slot.clone()))
        .map_err(StartError::service("certificates"))?;
    Ok(Front {
        meters,
        objects,
        events,
        exports,
        broker,
        auth,
        listeners,
        chains,
        revocations,
    })
}

fn open_users(config: &Config, weights: &Weights) -> Result<PasswordAuth, StartError> {
    let passwords = PasswordAuth::open(&PasswordConfig {
        file: config.auth.file.clone(),
        // Development mode checks no password.
        threads: if config.is_dev {
            1
        } else {
            config.auth.threads
        },
        queue_max: config.auth.queue_max,
        wait_max: Duration::from_secs(config.limits.connect_timeout_seconds),
        weights: weights.clone(),
    })?;
    Ok(passwords)
}
