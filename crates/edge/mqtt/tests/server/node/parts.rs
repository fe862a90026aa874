//! Runs the shards, the services and the ranges of a node in turn, and lets time pass for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bifrust_dist::Dist;
use bifrust_inbox::sim::Service;
use bifrust_kv::testing::SetClocks;
use bifrust_model::NodeRef;
use bifrust_mqtt::memory::Server;
use bifrust_registry::NodeLease;
use bytes::Bytes;
use parking_lot::Mutex;

use super::THIS;
use super::ranges::Ranges;

/// Milliseconds between two runs of the services' timers.
const SERVICES_MS: u64 = 50;

pub(super) struct Parts {
    pub(super) server: Server,
    pub(super) ranges: Ranges,
    pub(super) dist: Dist,
    pub(super) sessions: Service,
    pub(super) cluster: Arc<Cluster>,
    pub(super) clocks: SetClocks,
    pub(super) now_ms: u64,
    pub(super) loses_lease_messages: bool,
    /// All bytes that clients have read.
    pub(super) received: Vec<u8>,
    /// The most allocations and steps of searches in one turn of the shards.
    pub(super) most_steps: u64,
}

/// A cluster whose only member is this node.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) is_cut_off: AtomicBool,
    /// What the leader of the routes sends to its own node.
    notices: Mutex<Vec<Bytes>>,
}

impl Parts {
    pub(super) fn pass(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        self.settle();
        while self.now_ms < until_ms {
            let turn_ms = self.server.next_turn().as_nanos().div_ceil(1_000_000);
            let services_ms = (self.now_ms + 1).next_multiple_of(SERVICES_MS);
            let next_ms = turn_ms.min(services_ms.min(until_ms).into()) as u64;
            // The answer to a query can leave the shards with a turn that is already due.
            self.advance(next_ms.saturating_sub(self.now_ms));
            self.dist.renew_leases();
            if self.loses_lease_messages {
                drop(self.ranges.host.take_requests());
            }
            self.settle();
        }
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        self.clocks.pass(ms);
    }

    /// Runs until nothing is left to do at this time. The shards get only the turns that they ask for.
    pub(super) fn settle(&mut self) {
        let now = Duration::from_millis(self.now_ms);
        for _ in 0..100_000 {
            self.sessions.begin_tasks();
            let is_due = self.server.next_turn() <= now;
            if is_due {
                let searched = self.server.search_steps();
                let allocations = allocation_counter::measure(|| self.server.turn(now)).count_total;
                // A server that has stopped has no steps.
                let searched = self.server.search_steps().saturating_sub(searched);
                self.most_steps = self.most_steps.max(allocations + searched);
            }
            let notices = std::mem::take(&mut *self.cluster.notices.lock());
            let has_notices = !notices.is_empty();
            if !self.loses_lease_messages {
                for notice in notices {
                    self.dist.handle_message(THIS, notice);
                }
            }
            if !(self.ranges.turn() || is_due || has_notices) {
                return;
            }
        }
        panic!("the node never runs out of work");
    }
}

impl NodeLease for Cluster {
    fn is_held(&self) -> bool {
        !self.is_cut_off.load(Ordering::Relaxed)
    }
}

impl bifrust_dist::OtherNodes for Cluster {
    fn send(&self, _: NodeRef, message: Bytes) {
        self.notices.lock().push(message);
    }

    fn tell_all(&self, _: Bytes) {}

    fn is_up(&self, _: &NodeRef) -> bool {
        true
    }
}
