//! Connects the product's rules for acknowledgements of live messages with the simulation: a stand-in for `node`,
//! `sharing/debts.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_channel::debts::{Effect, NodeStatus, View};
use bifrust_kv::Then;
use bifrust_model::NodeRef;
use bifrust_sim_kv::{Running, World};

use crate::brokers::Brokers;
use crate::links::Message;
use crate::packet::Published;

/// The publishers that wait for a parcel.
pub(crate) struct Publishers {
    pub(crate) messages: Vec<Published>,
    /// Set when the other node has handled the parcel.
    pub(crate) has_arrived: Arc<AtomicBool>,
    pub(crate) done: Then<bool>,
}

impl Brokers {
    /// Tells the debts of a process the state of the cluster.
    pub(crate) fn look_at_debts(&mut self, world: &mut World, running: Running) {
        let Some(program) = self.program(running) else {
            return;
        };
        if !program.clock.is_settled() {
            return;
        }
        let mut witnesses = program.others();
        witnesses.retain(|node| !program.watch.observed.outsiders.contains(&node.id));
        let neighbours = program.neighbours.clone();
        let serves_clients = neighbours.lock().may_serve();
        let status = |node: NodeRef| {
            let neighbours = neighbours.lock();
            if neighbours.has_ended(node) {
                NodeStatus::Ended
            } else if witnesses.contains(&node) {
                NodeStatus::Present
            } else if neighbours.is_gone(node) {
                NodeStatus::Gone
            } else {
                NodeStatus::Away
            }
        };
        program.debts.look(&View {
            now: program.clock.stamp(),
            status: &status,
            witnesses: &witnesses,
            needs_witness: true,
            serves_clients,
        });
        self.pay_debts(world, running);
    }

    /// Performs what the debts of a process have decided.
    pub(crate) fn pay_debts(&mut self, world: &mut World, running: Running) {
        let effects = self
            .program(running)
            .map(|program| program.debts.take_effects());
        for effect in effects.into_iter().flatten() {
            match effect {
                Effect::Answer(publishers, is_safe) => {
                    if is_safe && !publishers.has_arrived.load(Ordering::Relaxed) {
                        (publishers.messages.iter()).for_each(|message| self.record.wait(*message));
                    }
                    (publishers.done)(is_safe);
                }
                Effect::Tell(telling, bytes) => {
                    self.tell(world, running, telling.to, Message::Debts(telling, bytes))
                }
                Effect::EndSessions(missed) => {
                    world.report(format!(
                        "node {} ends the sessions of {missed:?}",
                        running.node
                    ));
                    if let Some(program) = self.program(running) {
                        bifrust_mqtt::Admin::of(program.mailboxes()).end_sessions(missed);
                    }
                }
            }
        }
    }
}
