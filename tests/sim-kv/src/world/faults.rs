//! Faults between nodes, and commands of an operator at bad moments.

use std::time::Duration;

use bifrust_kv::{Message, RangeId, Role, Status};
use bifrust_model::Hlc;

use super::{Event, World, node_id};
use crate::check::Broken;
use crate::plan::{Fault, Operator};
use crate::service::Kind;

/// Number of ranges of a service from which the operator stops splitting.
const RANGES_MAX: usize = 4;

/// A message in the slow lane takes up to this much longer.
const SLOW_LANE: Duration = Duration::from_millis(10);

/// What the network does to a message.
pub(super) struct Weather {
    /// It takes up to this long.
    pub(super) latest: Duration,
    /// Probability that it is lost.
    pub(super) loss: f64,
    /// Probability that it arrives twice.
    pub(super) doubles: f64,
}

impl World {
    /// The network between two nodes at the moment. The publisher's node has the number after the
    /// last one.
    pub(super) fn weather(&self, from: usize, to: usize) -> Weather {
        let mut weather = self.datagram_weather(from, to);
        let blocks =
            |it: &Fault| matches!(it, Fault::BlockedTcp(node) if [from, to].contains(node));
        if self.present.values().any(blocks) {
            weather.loss = 1.0;
        }
        weather
    }

    /// The network for the datagrams of the membership.
    pub(super) fn datagram_weather(&self, from: usize, to: usize) -> Weather {
        let mut latest = Duration::from_millis(2);
        let (mut loss, mut doubles) = (0.0, 0.0);
        for fault in self.present.values() {
            match fault {
                Fault::Loss(part) => loss = part.max(loss),
                Fault::Doubles(part) => doubles = part.max(doubles),
                Fault::Delay(delay) => latest = latest.max(*delay),
                Fault::OneWay(a, b) if (*a, *b) == (from, to) => loss = 1.0,
                Fault::Alone(node) if [from, to].contains(node) => loss = 1.0,
                Fault::Split(part) if part.contains(&from) != part.contains(&to) => loss = 1.0,
                _ => {}
            }
        }
        Weather {
            latest,
            loss,
            doubles,
        }
    }

    pub(super) fn send(&mut self, from: usize, to: usize, message: &Message) {
        let range = RangeId(message.range);
        if (self.rollback.as_ref()).is_some_and(|it| it.drops(range, from, to)) {
            return;
        }
        let bytes = message.encode();
        let Weather {
            mut latest,
            loss,
            doubles,
        } = self.weather(from, to);
        for fault in self.present.values() {
            if let Fault::SlowPieces(delay) = fault
                && message.is_bulk()
            {
                latest = latest.max(*delay);
            }
        }
        if bytes.len() > self.plan.fast_lane_bytes_max {
            latest += SLOW_LANE;
        }
        let program = self.nodes[from]
            .life
            .as_ref()
            .and_then(|life| life.program.as_ref());
        let stamp = program.map_or_else(Hlc::default, |program| program.clock.stamp_for_others());
        let copies = 1 + usize::from(self.rng.f64() < doubles);
        for copy in 0..copies {
            if self.rng.f64() < loss {
                continue;
            }
            let latest = latest * if copy == 0 { 1 } else { 20 };
            let delay = Duration::from_micros(self.rng.u64(100..latest.as_micros() as u64));
            let bytes = bytes.clone();
            let message = Event::Message {
                from,
                to,
                bytes,
                stamp,
            };
            self.after(delay, message);
        }
    }

    pub(super) fn begin_fault(&mut self, number: usize) -> Result<(), Broken> {
        let planned = self.plan.faults[number].clone();
        self.tell(format!("{:?} until {:.3?}", planned.fault, planned.until));
        match planned.fault {
            Fault::Crash(node) | Fault::Off(node) => self.crash(node, "power"),
            Fault::Blackout => (0..self.nodes.len()).for_each(|node| self.crash(node, "power")),
            Fault::Pause(node) => self.nodes[node].paused_until = planned.until,
            Fault::SlowDisk(node, slow) => self.nodes[node].slow_sync = slow,
            Fault::SyncError(node) => self.nodes[node].next_sync_fails = true,
            Fault::Transfer(number) => return self.transfer(number % self.ranges.len()),
            _ => {}
        }
        self.present.insert(number, planned.fault);
        Ok(())
    }

    pub(super) fn transfer(&mut self, number: usize) -> Result<(), Broken> {
        let (range, _) = self.ranges[number];
        let to = self.rng.u64(1..=self.nodes.len() as u64);
        for node in 0..self.nodes.len() {
            let is_up = self.now >= self.nodes[node].paused_until;
            if let Some(life) = self.nodes[node].life.as_mut().filter(|_| is_up) {
                life.core.transfer(range, to);
            }
            self.turns(node)?;
        }
        Ok(())
    }

    /// Sends an operator's command to a range, wherever its leader is.
    pub(super) fn operate(&mut self) -> Result<(), Broken> {
        if self.now >= self.plan.calm {
            return Ok(());
        }
        self.after(Duration::from_millis(500), Event::Operate);
        // A recovery refuses a replica that has missed a split.
        if self.plan.naps.end(self.now).is_some() || self.rollback.is_some() {
            return Ok(());
        }
        let (range, service) = self.ranges[self.rng.usize(0..self.ranges.len())];
        let siblings = self.ranges.iter().filter(|one| one.1 == service).count();
        let may_split = if self.plan.operator == Operator::SplittingMore {
            siblings < 2 * RANGES_MAX
        } else {
            siblings < RANGES_MAX && self.rng.u8(0..8) == 0
        };
        for node in 0..self.nodes.len() {
            let is_up = self.now >= self.nodes[node].paused_until;
            let life = self.nodes[node].life.as_ref().filter(|_| is_up);
            let status = life.and_then(|life| life.core.status(range));
            match status.filter(|status| status.is_leading) {
                Some(status) if may_split => self.split(node, service, range, status),
                Some(status) if self.plan.operator == Operator::Busy => {
                    self.change(node, service, range, status);
                }
                _ => continue,
            }
            self.turns(node)?;
        }
        Ok(())
    }

    /// Splits a range at a random key, sometimes twice, or for outdated bounds.
    fn split(&mut self, node: usize, service: Kind, range: RangeId, status: Status) {
        for _ in 0..self.rng.usize(1..3) {
            // Directly at a key of the service, or just after it.
            let behind = &[self.rng.u8(..)][..self.rng.usize(0..2)];
            let key = [&self.services[&service].somewhere(&mut self.rng), behind].concat();
            let boundary = status.boundary - u64::from(self.rng.u8(0..10) == 0);
            let Some(life) = self.nodes[node].life.as_mut() else {
                return;
            };
            let begun = life.core.split(range, boundary, &key);
            if let Ok(child) = begun {
                self.checks.owners.ask(boundary, child);
            }
            self.tell(format!(
                "node {node} splits range {} at {key:?}: {begun:?}",
                range.0
            ));
        }
    }

    /// Changes the replicas of a range.
    fn change(&mut self, node: usize, service: Kind, range: RangeId, status: Status) {
        let Some(life) = self.nodes[node].life.as_mut() else {
            return;
        };
        let replicas = life.core.replicas(range);
        let nodes = (0..self.plan.nodes).filter(|one| self.plan.may_store(*one, service));
        let target: Vec<_> = nodes
            .map(node_id)
            .filter_map(|id| {
                let role = replicas
                    .iter()
                    .find(|one| one.node == id)
                    .map(|one| one.role);
                let is_leader = id == node_id(node);
                Some((id, wanted(role, is_leader, self.rng.u8(0..20))?))
            })
            .collect();
        let begun = life.core.change(range, status.configuration, &target);
        self.tell(format!(
            "node {node} changes range {} to {target:?}: {begun:?}",
            range.0
        ));
    }
}

/// The next role that the operator chooses for a replica.
fn wanted(role: Option<Role>, is_leader: bool, dice: u8) -> Option<Role> {
    match (role, dice) {
        _ if is_leader => Some(Role::Voter),
        (None, 0..10) => None,
        (None, _) => Some(Role::Learner),
        (Some(Role::Learner), 0..12) => Some(Role::Voter),
        (Some(Role::Voter), 0..16) => Some(Role::Voter),
        (Some(_), 19) => None,
        (Some(_), _) => Some(Role::Learner),
    }
}
