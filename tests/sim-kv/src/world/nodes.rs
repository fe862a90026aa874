//! Nodes start, take turns, sync and crash.

use std::time::Duration;

use bifrust_kv::{Disk, Event as Told, Message, RangeId, Refusal, ReplicaTurn, Work};
use bifrust_model::Hlc;
use bifrust_storage::Engine;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::guest::Running;
use super::{Event, World};
use crate::check::{Broken, View};
use crate::node::Life;
use crate::plan::Fault;
use crate::service::Kind;

/// Maximum number of turns until a node is idle.
const TURNS_MAX: usize = 10_000;

/// Number of threads that run the replicas of a node.
const DRIVERS: usize = 4;

impl World {
    pub(super) fn start(&mut self, node: usize) -> Result<(), Broken> {
        let is_off = |fault: &Fault| *fault == Fault::Off(node);
        if self.nodes[node].life.is_some() || self.present.values().any(is_off) {
            return Ok(());
        }
        let config = self.plan.config(node);
        let found = &mut self.nodes[node];
        found.starts += 1;
        found.slow_sync = Duration::ZERO;
        found.next_sync_fails = false;
        let seed = xxh3_64_with_seed(&found.starts.to_le_bytes(), self.seed ^ node as u64);
        let running = Running {
            node,
            start: found.starts,
        };
        let life = match &mut self.guest {
            Some(guest) => {
                Life::of_guest(&mut **guest, running, found.id, &found.disk, config, seed)
            }
            None => Life::begin(found.id, &found.disk, &self.plan.services, config, seed),
        };
        let mut life = life.map_err(|error| ("nothing stops", format!("node {node}: {error}")))?;
        life.core
            .handle_conditions(self.plan.conditions(found.starts));
        found.life = Some(life);
        let (tick, start) = (found.tick, found.starts);
        self.tell(format!("node {node} starts"));
        self.after(tick, Event::Tick { node, start });
        self.turns(node)
    }

    pub(super) fn tick(&mut self, node: usize, start: u64) -> Result<(), Broken> {
        if self.nodes[node].starts != start {
            return Ok(());
        }
        let Some(life) = &mut self.nodes[node].life else {
            return Ok(());
        };
        life.core.handle_tick();
        let is_slow = self
            .present
            .values()
            .any(|fault| *fault == Fault::SlowClock(node));
        let tick = self.nodes[node].tick * if is_slow { 5 } else { 1 };
        self.after(tick, Event::Tick { node, start });
        self.turns(node)
    }

    pub(super) fn deliver(
        &mut self,
        from: usize,
        to: usize,
        bytes: Bytes,
        stamp: Hlc,
    ) -> Result<(), Broken> {
        let is_alone = |node: usize| self.nodes[node].alone.contains(&self.now);
        if is_alone(from) || is_alone(to) {
            return Ok(());
        }
        let from = self.nodes[from].id;
        let Some(life) = &mut self.nodes[to].life else {
            return Ok(());
        };
        if let Some(program) = &life.program {
            // Clocks differ by less than what is allowed.
            let _ = program.clock.observe(stamp);
        }
        let message = Message::decode(bytes).map_err(|error| ("messages", error.to_string()))?;
        life.core.handle_message(from, message);
        self.turns(to)
    }

    pub(super) fn synced(&mut self, node: usize, start: u64) -> Result<(), Broken> {
        let found = &mut self.nodes[node];
        let is_current = found.starts == start;
        let Some(life) = found.life.as_mut().filter(|_| is_current) else {
            return Ok(());
        };
        let Some((batch_number, written)) = life.syncing.take() else {
            return Ok(());
        };
        if std::mem::take(&mut found.next_sync_fails) {
            self.crash(node, "a sync failed");
            return Ok(());
        }
        let synced = found.disk.0.synced(written);
        synced.map_err(|error| ("the simulator", error.to_string()))?;
        life.synced = batch_number;
        life.core.handle_synced(batch_number);
        let has_new_term = life.has_new_term();
        self.turns(node)?;
        let flaky = self.present.values().find_map(|fault| match fault {
            Fault::Flaky(flaky, syncs) if *flaky == node => Some(*syncs),
            _ => None,
        });
        let one_of = flaky.map(|syncs| if has_new_term { 2 } else { syncs });
        if one_of.is_some_and(|syncs| self.rng.u8(0..syncs) == 0) {
            self.crash(node, "power");
        }
        Ok(())
    }

    /// Ends a process; what it did not sync may be gone.
    pub(super) fn crash(&mut self, node: usize, why: &str) {
        let found = &mut self.nodes[node];
        if found.life.take().is_none() {
            return;
        }
        self.checks.stopped(node);
        let unsynced = found.disk.0.unsynced();
        let kept = if self.rng.bool() {
            self.rng.usize(0..=unsynced)
        } else {
            0
        };
        found.disk.crash(kept).expect("batches were written before");
        self.report.crashes += 1;
        self.report.batches_lost += (unsynced - kept) as u64;
        self.tell(format!(
            "node {node} crashes: {why}; {kept} of {unsynced} unsynced batches stay"
        ));
        let is_flaky = |fault: &Fault| matches!(fault, Fault::Flaky(flaky, _) if *flaky == node);
        let longest = if self.present.values().any(is_flaky) {
            30
        } else {
            [300, 5_000][self.rng.usize(0..2)]
        };
        let down = Duration::from_millis(self.rng.u64(1..longest));
        self.after(down, Event::Start(node));
    }

    /// A turn has taken its time.
    pub(super) fn end_turn(&mut self, node: usize, start: u64) -> Result<(), Broken> {
        let found = &mut self.nodes[node];
        let is_current = found.starts == start;
        if let Some(life) = found.life.as_mut().filter(|_| is_current) {
            life.is_busy = false;
        }
        self.turns(node)
    }

    /// Runs turns of a node until it is idle, or busy with a turn that takes time.
    pub(super) fn turns(&mut self, node: usize) -> Result<(), Broken> {
        for _ in 0..TURNS_MAX {
            let found = &mut self.nodes[node];
            let life = found.life.as_mut();
            let Some(life) = life.filter(|life| !life.is_busy && life.core.has_work()) else {
                return self.checks.owners.check();
            };
            let (begun, mut turns) = life.core.begin_turn(&found.disk);
            // Odd seeds divide the turns among threads, which write their batches in any order.
            let mut works = Vec::new();
            if self.seed % 2 == 1 && turns.len() > 1 {
                self.rng.shuffle(&mut turns);
                let share_len = turns.len().div_ceil(DRIVERS);
                for share in turns.chunks_mut(share_len) {
                    share.iter_mut().for_each(|turn| turn.run(&found.disk));
                    works.push(ReplicaTurn::take_work(share));
                }
            } else {
                turns.iter_mut().for_each(|turn| turn.run(&found.disk));
            }
            let work = life.core.end_turn(begun, turns);
            // The check of bounds has to see both parts of a split, and the next turn opens the new one.
            let has_split = (work.events.iter()).any(|one| matches!(one, Told::Split { .. }));
            let takes_time = !self.plan.turn.is_zero() && !has_split;
            life.is_busy = takes_time;
            if work.needs_sync {
                life.wanted = work.number;
            }
            for work in works.into_iter().chain([work]) {
                if !self.perform(node, work)? {
                    self.crash(node, "the disk is full");
                    return Ok(());
                }
            }
            self.answer_queries(node);
            self.look(node)?;
            self.sync(node);
            if takes_time {
                let takes = self.plan.turn.mul_f64(self.rng.f64());
                let start = self.nodes[node].starts;
                self.after(takes, Event::TurnEnds { node, start });
            }
            self.take_answers()?;
        }
        Err((
            "nothing stops",
            format!("node {node} does not come to rest"),
        ))
    }

    /// Writes the batch, sends the messages and delivers the replies. Returns false if the disk is full.
    fn perform(&mut self, node: usize, mut work: Work) -> Result<bool, Broken> {
        self.checks.batch(&work.batch)?;
        self.report.entries_read_back += work.entries_read_back as u64;
        let batch = std::mem::take(&mut work.batch);
        let is_full = |fault: &Fault| *fault == Fault::FullDisk(node);
        if !batch.is_empty() && self.present.values().any(is_full) {
            return Ok(false);
        }
        let written = self.nodes[node].disk.0.write(batch);
        written.map_err(|error| ("nothing stops", error.to_string()))?;
        self.heed(node, &mut work)?;
        work.finish();
        Ok(true)
    }

    /// Sends the messages of a turn, and handles its reports.
    pub(super) fn heed(&mut self, node: usize, work: &mut Work) -> Result<(), Broken> {
        for (to, message) in std::mem::take(&mut work.messages) {
            let to = self.nodes.iter().position(|one| one.id == to);
            self.send(node, to.expect("all nodes are known"), &message);
        }
        self.hash_later(node, &mut work.hashings);
        for event in std::mem::take(&mut work.events) {
            match event {
                Told::Differs(_) | Told::Repaired(..) => {
                    return Err((
                        "checks find no difference",
                        format!("node {node}: {event:?}"),
                    ));
                }
                Told::Withheld(_)
                | Told::Refused {
                    why: Refusal::Beyond,
                    ..
                } => {
                    return Err(("log matching", format!("node {node}: {event:?}")));
                }
                Told::Stopped { range, why } => {
                    let what = format!("range {} on node {node}: {why}", range.0);
                    return Err(("nothing stops", what));
                }
                Told::OpenFailed(why) => return Err(("nothing stops", why)),
                Told::Recovered { range, .. } => {
                    if (self.rollback.as_mut()).is_some_and(|it| it.handle_recovered(range)) {
                        self.tell(format!("node {node} recovers range {}", range.0));
                        continue;
                    }
                    let what = format!(
                        "range {} was recovered without its voters being given up",
                        range.0
                    );
                    return Err(("the simulator", what));
                }
                Told::Deleted(range) => {
                    if let Some(life) = &self.nodes[node].life {
                        life.doors().remove(&range);
                    }
                    let service = self.service(range)?;
                    self.checks.left(node, service, range);
                    self.tell(format!("node {node} leaves range {}", range.0));
                }
                Told::Split { range, child } => {
                    let service = self.service(range)?;
                    if !self.ranges.contains(&(child, service)) {
                        self.ranges.push((child, service));
                    }
                    self.tell(format!(
                        "node {node} splits {} off range {}",
                        child.0, range.0
                    ));
                }
                Told::SplitRefused { range, why } => {
                    self.tell(format!(
                        "node {node} does not split range {}: {why}",
                        range.0
                    ));
                }
                Told::Refused { range, from, why } => {
                    let what = format!(
                        "node {node} refused a message of {from} on {}: {why}",
                        range.0
                    );
                    self.tell(what);
                }
            }
        }
        Ok(())
    }

    pub(super) fn look(&mut self, node: usize) -> Result<(), Broken> {
        let found = &self.nodes[node];
        let Some(life) = &found.life else {
            return Ok(());
        };
        let reigns = self.checks.reigns();
        let mut asleep = Vec::new();
        for &(range, service) in &self.ranges {
            let (core, read) = (&life.core, found.disk.read());
            let Some(status) = core.status(range) else {
                continue;
            };
            if self.checks.is_suspended(range) {
                continue;
            }
            asleep.extend(status.is_asleep.then_some(range));
            if self.checks.has_changed(node, range, status)
                && let Some(bounds) = core.bounds(range)
            {
                let view = View {
                    node,
                    service,
                    range,
                    bounds,
                    status,
                    read,
                };
                self.checks.replica(&view)?;
                self.checks.owners.note(&view)?;
            }
        }
        for range in asleep {
            self.look_at_sleeper(node, range)?;
        }
        let are_short = self
            .present
            .values()
            .any(|fault| *fault == Fault::ShortReigns);
        if are_short && self.checks.reigns() > reigns && self.rng.u8(0..4) > 0 {
            // At once, so that no node has its first entry, or after some of it was sent.
            let latest = [1, 8_000][self.rng.usize(0..2)];
            let from = self.now + Duration::from_micros(self.rng.u64(0..latest));
            let until = from + self.plan.tick * self.rng.u32(5..40);
            self.nodes[node].alone = from..until;
        }
        Ok(())
    }

    /// The service that a range is of.
    fn service(&self, range: RangeId) -> Result<Kind, Broken> {
        let known = self.ranges.iter().find(|one| one.0 == range);
        let unknown = || {
            (
                "the simulator",
                format!("the simulator does not know range {}", range.0),
            )
        };
        known.map(|one| one.1).ok_or_else(unknown)
    }

    pub(super) fn sync(&mut self, node: usize) {
        let found = &mut self.nodes[node];
        let Some(life) = &mut found.life else {
            return;
        };
        if life.syncing.is_some() || life.wanted <= life.synced {
            return;
        }
        life.syncing = Some((life.wanted, found.disk.0.written()));
        life.syncs_since = self.now;
        let (start, slow) = (found.starts, found.slow_sync);
        let takes = slow + Duration::from_micros(self.rng.u64(100..4_000));
        self.after(takes, Event::Synced { node, start });
    }
}
