//! The second step of a start: opens the data folder, joins the cluster, and opens the ranges.

use bifrust_kv::{Clock, Timekeeper};
use bifrust_model::{Incarnation, NodeId, NodeRef};
use bifrust_mqtt::Durations;
use bifrust_storage::{SetAside, Store};

use super::configs::kv_config;
use super::front::Front;
use super::replication;
use crate::management::Management;
use crate::run_mark::RunMark;
use crate::runtime::Runtime;
use crate::sharing::{self, Data, FetchingMark};
use crate::{Config, RunningNode, StartError, conversion, damage, waiting};

/// The node's data.
pub(super) struct Storage {
    pub(super) store: Store,
    pub(super) this: NodeRef,
    pub(super) clock: Clock,
    pub(super) ranges: bifrust_kv::Node,
    /// Whether the node has just created the ranges of its cluster.
    pub(super) is_creator: bool,
    /// Whether the node shares ranges that its folder had before this start.
    pub(super) had_ranges: bool,
    /// Damaged files that wait for their replacement.
    pub(super) set_aside: Option<SetAside>,
    pub(super) fetching: Option<FetchingMark>,
}

pub(super) fn open(
    node: &mut RunningNode,
    config: &Config,
    front: &Front,
    accepts_loss: bool,
) -> Result<Storage, StartError> {
    let (store, set_aside) = damage::open_store(config, accepts_loss)?;
    node.set_store(store.clone());
    front.revocations.begin_saving();
    RunMark::report_last_run(&config.data);
    let syncs = Durations::new(
        &*front.meters,
        "bifrust_sync_seconds",
        "Time that the disk takes for a sync.",
    );
    let weights = node.weights.clone();
    store.time_syncs(move |duration| {
        syncs.record(duration);
        weights.note_sync(duration);
    });
    let this = NodeRef {
        id: NodeId(store.manifest().node_id.0),
        incarnation: Incarnation(store.manifest().incarnation),
    };
    let data = (config.cluster.is_some())
        .then(|| conversion::before_joining(&store, &config.data))
        .transpose()?;
    let fetching = data.map_or(Ok(None), |data| FetchingMark::of(&config.data, data));
    let fetching = fetching.map_err(StartError::service("kv"))?;
    node.join(config, this, accepts_loss, &store, &front.meters)?;
    let cluster = node.part().map(|part| part.cluster());
    conversion::before_opening_ranges(&store, cluster, &node.cluster_slot)?;
    if store.has_accepted_loss() {
        announce_loss(node, this.id)?;
    }
    let clock = Clock::new();
    if data.is_some() {
        // Before the timekeeper or a link reads it.
        clock.unsettle();
    }
    let timekeeper = Timekeeper::start(&store, &clock, bifrust_inbox::last_attached);
    node.timekeeper = Some(timekeeper.map_err(StartError::service("clock"))?);
    let (ranges, is_creator) = if let Some(data) = data {
        replication::open(node, &store, config, &clock, &front.events, this, data)?
    } else {
        let ranges = bifrust_kv::Node::open(
            store.clone(),
            kv_config(config, &node.weights),
            clock.clone(),
        );
        (ranges.map_err(StartError::service("kv"))?, false)
    };
    node.set_ranges(ranges.clone());
    Ok(Storage {
        store,
        this,
        clock,
        ranges,
        is_creator,
        had_ranges: data == Some(Data::Replicated),
        set_aside,
        fetching,
    })
}

/// Blocks until no other node of the cluster would serve clients with ranges that this node takes back.
fn announce_loss(node: &RunningNode, this: NodeId) -> Result<(), StartError> {
    let Some(part) = node.part() else {
        return Ok(());
    };
    let management =
        Management::start(this, Some(part)).map_err(StartError::service("management"))?;
    let runtime = Runtime::start("loss").map_err(StartError::service("management"))?;
    let (cluster, nodes) = (part.cluster().clone(), management.nodes.clone());
    waiting::answer::<()>(|done| {
        runtime.spawn("loss", async move {
            sharing::announce_loss(&cluster, &nodes).await;
            done(());
        });
    });
    waiting::check()
}
