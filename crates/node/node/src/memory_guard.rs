//! Makes a node refuse work before the kernel kills it for lack of memory.
//!
//! ```text
//! /proc, cgroups -> measure -> policy -> MemoryPressure -> listeners, shards, backups, API, health
//! ```
//!
//! The guard closes no client that reads, moves no leader and leaves the node ready. Each of these would pass the load to
//! the next node.

mod measure;
mod policy;
mod sockets;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_cluster::{Cluster, NodeId};
use bifrust_config::internal;
use bifrust_mqtt::{Mailboxes, MemoryPressure, MemoryUse, Restrictions, Services};
use bifrust_plugin_api::{Gauge, Meter};
use tokio::time::sleep;

use self::measure::{Sample, measure};
use self::policy::Policy;
use self::sockets::SocketMeter;
use crate::Config;
use crate::cluster::published;
use crate::runtime::Runtime;

const INTERVAL: Duration = Duration::from_millis(250);

/// The interval while at least [`AMPLE_BYTES`] are free.
const INTERVAL_AMPLE: Duration = Duration::from_secs(2);
const AMPLE_BYTES: u64 = 8 << 30;

/// Time between two checks whether the other nodes have to be told of a change.
const SHARE_INTERVAL: Duration = Duration::from_secs(1);

/// Large messages for slow clients may take memory beyond their pool up to this percentage of the ceiling.
const SPARE_BELOW: u64 = 60;

/// The name of the published row, which is 1 while its node is low on memory.
const ROW: &str = "low-memory";

/// The functions by which the program lets the guard control its allocator.
#[derive(Clone, Copy, Default)]
pub(crate) struct Allocator {
    pub(crate) release: Option<fn()>,
    pub(crate) set_tight: Option<fn(bool)>,
}

struct Guard {
    configured: Option<u64>,
    allocator: Allocator,
    pressure: MemoryPressure,
    mailboxes: Arc<Mailboxes>,
    used: Gauge,
    ceiling: Gauge,
    low: Gauge,
}

/// Starts the guard, unless it is turned off. It gets its own thread, because it is needed most when the others are busy.
pub(crate) fn start(
    config: &Config,
    allocator: Allocator,
    services: &Services,
    mailboxes: &Arc<Mailboxes>,
) -> io::Result<Option<Runtime>> {
    let gauge = |name, help| services.meters.gauge(Meter::new(name, help));
    let guard = Guard {
        configured: config.limits.memory_ceiling,
        allocator,
        pressure: services.memory.clone(),
        mailboxes: mailboxes.clone(),
        used: gauge(
            "bifrust_memory_used_bytes",
            "Memory of the process and its sockets, without file cache; 0 if the memory guard is off.",
        ),
        ceiling: gauge(
            "bifrust_memory_ceiling_bytes",
            "Memory that the process may use, by its cgroups, the machine and `limits.memory_ceiling`; 0 if the memory guard is off.",
        ),
        low: gauge(
            "bifrust_memory_low",
            "1 while the node restricts new work because it is low on memory.",
        ),
    };
    if guard.configured == Some(0) {
        return Ok(None);
    }
    let runtime = Runtime::start("memory-guard")?;
    runtime.spawn("memory-guard", guard.run());
    Ok(Some(runtime))
}

impl Drop for Guard {
    /// A node that stops must not leave its publishers paused.
    fn drop(&mut self) {
        self.pressure.set(Restrictions::default());
    }
}

impl Guard {
    async fn run(self) {
        let (mut policy, started) = (Policy::default(), Instant::now());
        let (mut sockets, mut room) = (SocketMeter::default(), 0);
        let mut has_logged_resets = false;
        let files = internal::cgroup_limit_files;
        let read = bifrust_os::kernel_file;
        loop {
            let buffered = sockets.measure(&read, room);
            let connections = self.mailboxes.connections();
            let configured = self.configured;
            let take_sample = move || measure(&read, &files(), configured, connections, buffered);
            let mut sample = take_sample();
            let Allocator { release, set_tight } = self.allocator;
            self.pressure.set_meter(move |releases| {
                if let Some(release) = release.filter(|_| releases) {
                    release();
                }
                let Sample { used, ceiling, .. } = take_sample();
                ceiling.map(|ceiling| MemoryUse { used, ceiling })
            });
            if let Some((set_tight, is_tight)) = set_tight.zip(policy.change_of_tightness(sample)) {
                set_tight(is_tight);
            }
            if let Some(release) = release.filter(|_| policy.wants_release(sample)) {
                release();
                sample = take_sample();
            }
            self.apply(sample, policy.decide(sample, started.elapsed()));
            if let Some((bytes, stalled_for)) = policy::resets(sample) {
                self.pressure.reset_stalled(bytes, stalled_for);
                if !std::mem::replace(&mut has_logged_resets, true) {
                    tracing::warn!(
                        used_bytes = sample.used,
                        "the node is about to run out of memory, and resets connections whose clients have stopped reading; bifrust_memory_resets_total counts them"
                    );
                }
            }
            has_logged_resets &= self.pressure.restrictions().is_low;
            room = (sample.ceiling).map_or(u64::MAX, |it| it.saturating_sub(sample.used));
            let is_ample = room >= AMPLE_BYTES;
            sleep(if is_ample { INTERVAL_AMPLE } else { INTERVAL }).await;
        }
    }

    fn apply(&self, sample: Sample, restrictions: Restrictions) {
        let was_low = self.pressure.restrictions().is_low;
        self.pressure.set(restrictions);
        let spare =
            |ceiling: u64| (ceiling / 100 * SPARE_BELOW).cast_signed() - sample.used.cast_signed();
        self.pressure.set_spare(sample.ceiling.map(spare));
        let (used_bytes, ceiling_bytes) = (sample.used, sample.ceiling.unwrap_or(0));
        self.used.set(used_bytes.cast_signed());
        self.ceiling.set(ceiling_bytes.cast_signed());
        self.low.set(restrictions.is_low.into());
        match (was_low, restrictions.is_low) {
            (false, true) => tracing::warn!(
                used_bytes,
                ceiling_bytes,
                socket_bytes = sample.buffered,
                connections = sample.connections,
                "the node is low on memory and refuses new work; give it more memory, lower limits.memory_limit, or add a node"
            ),
            (true, false) => tracing::info!(used_bytes, "the node has enough memory again"),
            _ => {}
        }
    }
}

/// Keeps the other nodes informed whether this node is low on memory. Returns a function that lists all such nodes.
pub(crate) fn share_state(
    services: &Services,
    cluster: Option<&Cluster>,
    background: &Runtime,
) -> Box<dyn Fn() -> Vec<NodeId> + Send + Sync> {
    let (pressure, this, cluster) = (services.memory.clone(), services.node.id, cluster.cloned());
    if let Some(cluster) = &cluster {
        background.spawn(ROW, publish_changes(pressure.clone(), cluster.clone()));
    }
    Box::new(move || {
        let rows =
            (cluster.iter()).flat_map(|it| published::of_others(&it.landscape().load(), ROW, this));
        let others = rows.filter_map(|(node, [is_low])| (is_low == 1).then_some(node));
        others
            .chain(pressure.restrictions().is_low.then_some(this))
            .collect()
    })
}

async fn publish_changes(pressure: MemoryPressure, cluster: Cluster) {
    let mut was_low = false;
    loop {
        let is_low = pressure.restrictions().is_low;
        if is_low != was_low && published::publish(&cluster, ROW, [is_low.into()]).await {
            was_low = is_low;
        }
        sleep(SHARE_INTERVAL).await;
    }
}
