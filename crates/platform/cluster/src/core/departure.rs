//! Permanent departures: this node leaves, or an operator evicts another one; all nodes are told.

use std::time::Duration;

use bifrust_model::NodeId;
use bytes::Bytes;

use super::{exchange, packets};
use crate::{
    Core, Departure, Effect, Host,
    departures::Departed,
    message::{Message, Reply, put_departed},
    wire::Write,
};

/// Why a node cannot be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvictError {
    /// This node does not know a node with this id.
    #[error("no such node is known")]
    Unknown,
    /// A node cannot evict itself; it must leave.
    #[error("a node cannot evict itself; use `bifrust cluster leave`")]
    Own,
}

impl Core {
    /// Leaves the cluster. The other nodes see a departure at once instead of a failure.
    pub fn leave(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        if self.stopped.is_some() {
            return;
        }
        let own = self.swim.own().node;
        if let Some(departed) = self.departures.depart(own, Departure::Left) {
            let all: Vec<Host> = self.swim.active().map(|member| member.host).collect();
            self.tell_departure(now, &all, departed, effects);
        }
        self.stop(Departure::Left, effects);
    }

    /// Evicts a node from the cluster, in its known incarnation and all earlier ones.
    pub fn evict(
        &mut self,
        now: Duration,
        node: NodeId,
        effects: &mut Vec<Effect>,
    ) -> Result<(), EvictError> {
        if node == self.swim.own().node.id {
            return Err(EvictError::Own);
        }
        let host = self
            .swim
            .known()
            .map(|member| member.host)
            .find(|host| host.node.id == node)
            .ok_or(EvictError::Unknown)?;
        if self.evict_host(now, host, effects) {
            self.settle(now, effects);
        }
        Ok(())
    }

    /// Evicts a host and tells all nodes. Returns false if it was evicted before.
    pub(super) fn evict_host(
        &mut self,
        now: Duration,
        host: Host,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(departed) = self.departures.depart(host.node, Departure::Evicted) else {
            return false;
        };
        let mut all: Vec<Host> = self.swim.active().map(|member| member.host).collect();
        if !all.contains(&host) {
            all.push(host);
        }
        self.tell_departure(now, &all, departed, effects);
        self.swim.depart(now, host.node);
        true
    }

    pub(super) fn stop(&mut self, how: Departure, effects: &mut Vec<Effect>) {
        self.stopped = Some(how);
        effects.push(Effect::Stopped(how));
    }

    /// Tells hosts of a departure, over UDP and links.
    pub(super) fn tell_departure(
        &mut self,
        now: Duration,
        hosts: &[Host],
        departed: Departed,
        effects: &mut Vec<Effect>,
    ) {
        let mut payload = vec![packets::DEPARTURES];
        payload.put_list(&[departed], put_departed);
        let payload = Bytes::from(payload);
        let message = Message::State {
            reply: Reply::Not,
            members: Vec::new(),
            departures: vec![departed],
        };
        for host in hosts {
            self.send_bound(now, host, payload.clone(), effects);
            self.send_link(*host, &message, effects);
        }
    }

    /// Handles a report that a node has departed.
    pub(super) fn learn_departure(
        &mut self,
        now: Duration,
        departed: Departed,
        effects: &mut Vec<Effect>,
    ) {
        if !self.departures.learn(departed) {
            return;
        }
        let own = self.swim.own().node;
        if departed.node.id == own.id {
            if departed.node.incarnation >= own.incarnation {
                self.stop(departed.how, effects);
            }
            return;
        }
        self.swim.depart(now, departed.node);
        let some = self.swim.some_active(exchange::FAN_OUT);
        self.tell_departure(now, &some, departed, effects);
    }
}
