//! Seeds in which nodes are absent at the worst moment, and nothing else fails. Among the many faults of other seeds, that
//! seldom happens.

use std::time::Duration;

use bifrust_sim_kv::{Fault, Plan, Planned, Running, World};

use crate::brokers::Brokers;
use crate::roles::has_roles;

/// How long a node stands still: long enough for the others to elect new leaders, and for these to wait for its leases.
const STANDSTILL: Duration = Duration::from_millis(8_500);

/// For how long before the end of a standstill the node's clients publish.
const PUBLISH_WITHIN: Duration = Duration::from_millis(1_500);

/// How long a node is cut off. Its client has connected to another node after 6 s.
const CUT_OFF: Duration = Duration::from_millis(7_000);

/// How long after all other messages the last one is published. Nothing else makes connections read their queues then.
const LAST_AFTER: Duration = Duration::from_secs(2);

/// Whether nodes stand still until their leases have ended: in one of 16 seeds.
pub(crate) fn has_standstills(seed: u64) -> bool {
    seed % 16 == 8 && !has_roles(seed)
}

/// Whether nodes are cut off between the claim of a session and the command that opens it: in one of 16 seeds.
pub(crate) fn has_late_connects(seed: u64) -> bool {
    seed % 16 == 12 && !has_roles(seed)
}

/// Whether the network fails for about as long as commands are tried, so that the first ones are given up and the next
/// ones are not: in one of 16 seeds.
pub(crate) fn has_outages(seed: u64) -> bool {
    seed % 16 == 4 && !has_roles(seed)
}

/// Whether the network of a seed with [`has_outages`] fails right now.
pub(crate) fn is_in_outage(world: &World, seed: u64) -> bool {
    let is_now =
        |it: &Planned| it.fault == Fault::Loss(1.0) && (it.from..it.until).contains(&world.now());
    has_outages(seed) && world.plan().faults.iter().any(is_now)
}

/// Whether one message follows all others, and the leader of the sessions loses power when it has stored that message
/// and wants to push it to another node: in one of 16 seeds.
pub(crate) fn has_lost_push(seed: u64) -> bool {
    seed % 16 == 11 && !has_roles(seed)
}

/// What has become of the last message in a seed with [`has_lost_push`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastMessage {
    Unsent,
    Published,
    PushLost,
}

/// Replaces the faults of a plan, apart from those that come with the last messages.
pub(crate) fn add_to(plan: &mut Plan, seed: u64) {
    if has_standstills(seed) || has_late_connects(seed) || has_outages(seed) {
        let is_at_the_end = |it: &Planned| it.from > plan.calm;
        plan.faults.retain(is_at_the_end);
    }
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x6f75_7461);
    for turn in (0..3).filter(|_| has_outages(seed)) {
        let from = Duration::from_secs(3 + 15 * turn);
        plan.faults.push(Planned {
            from,
            until: from + Duration::from_millis(rng.u64(9_800..11_000)),
            fault: Fault::Loss(1.0),
        });
    }
    for turn in (0..4).filter(|_| has_standstills(seed)) {
        let from = Duration::from_secs(4 + 10 * turn as u64);
        plan.faults.push(Planned {
            from,
            until: from + STANDSTILL,
            fault: Fault::Pause(turn % plan.nodes),
        });
    }
}

impl Brokers {
    /// Whether the clients of a node that stands still send nothing yet. Their first message is then one that follows a
    /// subscription of which the node has got no notice.
    pub(crate) fn is_too_early(&self, world: &World, node: usize) -> bool {
        let soon = world.now() + PUBLISH_WITHIN;
        let mut faults = world.plan().faults.iter();
        has_standstills(self.seed)
            && world.is_paused(node)
            && faults
                .any(|it| it.fault == Fault::Pause(node) && (it.from..it.until).contains(&soon))
    }

    /// Whether the last message is due. It is so only once.
    pub(crate) fn take_last_message(&mut self, world: &World) -> bool {
        let is_due = has_lost_push(self.seed)
            && self.last_message == LastMessage::Unsent
            && world.now() >= world.plan().quiet + LAST_AFTER;
        if is_due {
            self.last_message = LastMessage::Published;
        }
        is_due
    }

    /// A process is about to push messages to another node.
    pub(crate) fn crash_before_last_push(&mut self, world: &mut World, running: Running) {
        if self.last_message == LastMessage::Published {
            self.last_message = LastMessage::PushLost;
            world.cut_power(running.node);
        }
    }

    /// A connection on a process has got the answer to its claim of a session.
    pub(crate) fn cut_off_after_claim(&mut self, world: &mut World, running: Running, id: &str) {
        let until = world.now() + CUT_OFF;
        let client = id.parse().ok().and_then(|at: usize| self.clients.get(at));
        let is_connecting = client.is_some_and(|client| client.is_connecting_to(running));
        if has_late_connects(self.seed)
            && is_connecting
            && world.now() > self.next_cut_off
            && until < world.plan().calm
        {
            world.report(format!("node {} is cut off", running.node));
            world.cut_off(running.node, CUT_OFF);
            self.next_cut_off = until + Duration::from_secs(2);
        }
    }
}
