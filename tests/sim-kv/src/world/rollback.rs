//! One range goes back in time: a replica falls behind, the other replicas are lost, and the operator recovers the range.
//! The guest decides when each step happens.

use bifrust_kv::{FirstCommand, Intent, RangeId, Role};

use super::World;
use crate::check::Broken;
use crate::service::Kind;

/// The range that goes back.
pub(super) struct Rollback {
    range: RangeId,
    /// The node whose replica falls behind, and survives.
    survivor: usize,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The other replicas go on without the survivor.
    Behind,
    /// The other replicas are lost. Their nodes still run, but no message of the range reaches them.
    Lost,
    /// The survivor is the only voter. The lost replicas hear only from it, until they have given up.
    Recovered,
}

impl Rollback {
    /// Whether a message of this range is lost.
    pub(super) fn drops(&self, range: RangeId, from: usize, to: usize) -> bool {
        let has_survivor = from == self.survivor || to == self.survivor;
        range == self.range
            && match self.stage {
                Stage::Behind => has_survivor,
                Stage::Lost => true,
                Stage::Recovered => !has_survivor,
            }
    }

    /// The range has got its only voter. Returns whether that was expected.
    pub(super) fn handle_recovered(&mut self, range: RangeId) -> bool {
        let is_expected = range == self.range && self.stage == Stage::Lost;
        self.stage = Stage::Recovered;
        is_expected
    }
}

impl World {
    /// Cuts the leader of a random range of this service off from the other replicas. Returns false if no range of the
    /// service has a leader and three voters at present.
    pub fn leave_behind(&mut self, service: Kind) -> bool {
        let ranges = self.ranges.iter().filter(|(_, kind)| *kind == service);
        let led = ranges.filter_map(|(range, _)| {
            let leader = self.nodes.iter().position(|node| {
                node.life.as_ref().is_some_and(|life| {
                    let replicas = life.core.replicas(*range).into_iter();
                    let status = life.core.status(*range);
                    status.is_some_and(|it| it.is_leading && !it.is_joint)
                        && replicas.filter(|it| it.role == Role::Voter).count() >= 3
                })
            });
            Some((*range, leader?))
        });
        let led: Vec<_> = led.collect();
        let Some((range, survivor)) = self.rng.choice(led) else {
            return false;
        };
        self.tell(format!("node {survivor} falls behind in range {}", range.0));
        self.rollback = Some(Rollback {
            range,
            survivor,
            stage: Stage::Behind,
        });
        true
    }

    /// The replicas that went on are lost, with all that they have committed meanwhile.
    pub fn lose_majority(&mut self) {
        if let Some(rollback) = &mut self.rollback {
            rollback.stage = Stage::Lost;
            self.checks.suspend(rollback.range);
            self.tell("the other replicas are lost".to_owned());
        }
    }

    /// Asks the survivor to recover the range. It refuses while it still hears a leader, so repeat the call.
    pub fn recover(&mut self, first_command: Option<FirstCommand>) -> Result<(), Broken> {
        let Some(Rollback {
            range,
            survivor,
            stage: Stage::Lost,
        }) = self.rollback
        else {
            return Ok(());
        };
        let (nodes, own) = (self.node_ids(), self.nodes[survivor].id);
        let lost = Vec::from_iter(nodes.iter().copied().filter(|node| *node != own));
        if let Some(life) = &mut self.nodes[survivor].life {
            life.core.set_first_command(first_command);
            (life.core).recover(range, Intent::Recover, &lost, &nodes, Box::new(drop));
        }
        self.turns(survivor)
    }

    /// Whether the survivor is the only voter, and has opened its replica again because that is durable.
    pub fn has_recovered(&self) -> bool {
        self.rollback.as_ref().is_some_and(|rollback| {
            let life = self.nodes[rollback.survivor].life.as_ref();
            rollback.stage == Stage::Recovered
                && life.is_some_and(|life| life.core.status(rollback.range).is_some())
        })
    }

    /// Ends the rollback when the lost replicas have given up. From then on, the range is checked again.
    pub(super) fn end_rollback(&mut self) {
        let Some(rollback) = (self.rollback.as_ref()).filter(|it| it.stage == Stage::Recovered)
        else {
            return;
        };
        let mut others =
            (self.nodes.iter().enumerate()).filter(|(node, _)| *node != rollback.survivor);
        let has_none = |life: &crate::node::Life| life.core.status(rollback.range).is_none();
        if others.all(|(_, node)| node.life.as_ref().is_some_and(has_none)) {
            self.tell("the lost replicas have given up".to_owned());
            self.checks.resume();
            self.rollback = None;
        }
    }
}
