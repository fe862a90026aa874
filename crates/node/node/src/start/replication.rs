//! Opens the replicated ranges of a cluster's node, and starts the tasks that look after them.

use bifrust_api::Nodes;
use bifrust_cluster::Cluster;
use bifrust_kv::{Clock, Placement};
use bifrust_model::NodeRef;
use bifrust_mqtt::Services;
use bifrust_plugin_api::Events;
use bifrust_storage::Store;
use tokio::sync::watch;

use super::configs::kv_config;
use crate::cluster::version::Version;
use crate::config::Config;
use crate::error::StartError;
use crate::registry;
use crate::running::RunningNode;
use crate::runtime::Runtime;
use crate::sharing::{self, Data, SERVICES};
use crate::test_variables::TEST_VARIABLES;
use crate::timing::Timing;

/// Opens the ranges that this node shares with the others of its cluster. Also returns whether this
/// node has just created them.
pub(super) fn open(
    node: &mut RunningNode,
    store: &Store,
    config: &Config,
    clock: &Clock,
    events: &Events,
    this: NodeRef,
    data: Data,
) -> Result<(bifrust_kv::Node, bool), StartError> {
    let runtime = Runtime::start("sharing").map_err(StartError::service("kv"))?;
    let Some(part) = node.part() else {
        unreachable!("only nodes of a cluster share their ranges");
    };
    // Asked before the ranges are open: afterwards, other nodes may add replicas.
    let has_ranges = bifrust_kv::has_ranges(store, &SERVICES).map_err(StartError::service("kv"))?;
    let is_creator = data == Data::None && has_ranges;
    part.rpc().share_clock(sharing::clock(clock, events));
    let others = bifrust_kv::OtherNodes {
        node: this,
        cluster: part.cluster().clone(),
        rpc: part.rpc().clone(),
        runtime: runtime.handle.clone(),
        rules: sharing::rules(),
        leads_for: TEST_VARIABLES.leads_for,
        placement: (config.cluster.as_ref())
            .map_or_else(Placement::default, |cluster| cluster.placement.clone()),
        zone: config.cluster.as_ref().and_then(|it| it.zone.clone()),
        has_stored_replicas: has_ranges,
        has_stored_time: data == Data::Replicated,
    };
    let (store, kv) = (store.clone(), kv_config(config, &node.weights));
    let ranges = bifrust_kv::Node::open_replicated(store, kv, clock.clone(), others);
    node.sharing = Some(runtime);
    Ok((ranges.map_err(StartError::service("kv"))?, is_creator))
}

/// Starts comparing replicas, and serves the API's requests about ranges. Does nothing without replicated ranges.
pub(super) fn start_checks(
    node: &RunningNode,
    services: &Services,
    nodes: &Nodes,
    ranges: &bifrust_kv::Node,
    store: &Store,
    background: &Runtime,
) {
    if let Some((part, driver)) = node.part().zip(ranges.driver()) {
        bifrust_api::serve_checks(nodes, &driver);
        bifrust_api::serve_splits(nodes, &driver);
        let (cluster, registry) = (part.cluster().clone(), services.registry.clone());
        let shares = bifrust_api::publish_service_shares(
            services.node.id,
            cluster,
            ranges.clone(),
            registry,
        );
        background.spawn("shares", shares);
        let checks = sharing::Checks {
            this: services.node.id,
            driver,
            cluster: part.cluster().clone(),
            clock: services.clock.clone(),
            store: store.clone(),
            api: node.cluster_slot.clone(),
        };
        background.spawn("checks", checks.run(&*services.meters));
    }
}

/// Starts the tasks that must run while the node waits for its ranges. The result tells which ranges have leaders.
pub(super) fn start_tasks(
    node: &RunningNode,
    cluster: &Cluster,
    services: &Services,
    nodes: &Nodes,
    ranges: &bifrust_kv::Node,
    version: Version,
    background: &Runtime,
) -> watch::Receiver<sharing::Led> {
    let (tell_led, led) = watch::channel(sharing::Led::default());
    let leaders = sharing::watch_leaders(
        services.node.id,
        cluster.clone(),
        ranges.clone(),
        node.health.clone(),
        services.retain.clone(),
        tell_led,
        Timing::of_process().leaderless,
    );
    background.spawn("leaders", leaders);
    background.spawn("version", version.run());
    background.spawn(
        "gatekeeper",
        node.cluster_slot.start_gatekeeper(
            cluster.clone(),
            nodes.clone(),
            services.registry.clone(),
        ),
    );
    let accept = registry::accept_replicas_when_read(services.registry.clone(), ranges.clone());
    background.spawn("accept-replicas", accept);
    led
}
