//! Tells nodes that come back which ranges were recovered without them.
//!
//! Replicas that were given up talk only to the nodes that they knew. If these are down, a majority of them would lead
//! again and acknowledge writes, although they reach the nodes that the recovered range has gained since.

use std::collections::BTreeMap;

use bifrust_model::NodeId;

use super::Core;
use crate::Round;
use crate::group::{Body, Join, Message};

/// For how many milliseconds a node that has appeared is told, once per round. Messages may be lost, and the node may
/// not have opened its replicas yet.
const TELL_FOR_MS: u64 = 30_000;

/// When each node that is up has appeared.
#[derive(Default)]
pub(super) struct Arrivals(BTreeMap<NodeId, u64>);

impl Core {
    /// Sends the descriptor of each recovered range to the nodes that have just appeared. It travels as an invitation
    /// that names no replica: one of an earlier era gives way, and a node without one ignores it.
    pub(super) fn announce_recoveries(&mut self, round: &Round) {
        let arrivals = &mut self.arrivals.0;
        arrivals.retain(|node, _| round.up.contains(node));
        let is_new = |node: &NodeId| {
            let since_ms = *arrivals.entry(*node).or_insert(round.boot_ms);
            round.boot_ms.abs_diff(since_ms) < TELL_FOR_MS
        };
        let new: Vec<_> = round.up.iter().copied().filter(is_new).collect();
        for (range, replica) in &self.replicas {
            let descriptor = replica.descriptor();
            let Some(own) = descriptor.on(self.node).filter(|_| descriptor.era() > 0) else {
                continue;
            };
            for node in new.iter().filter(|node| descriptor.on(**node).is_none()) {
                let join = Join {
                    service: self.service_of(*range).unwrap_or_default().to_owned(),
                    descriptor: descriptor.encode(),
                };
                let message = Message {
                    to: u64::MAX,
                    from: own.id,
                    ..Message::about(range.0, Body::Join(join))
                };
                self.recovery.node_messages.push((*node, message));
            }
        }
    }
}
