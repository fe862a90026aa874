//! Turns samples of a node and the answers to its probes into its fitness, its view of the others, and its time.

mod exclusion;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bifrust_model::{MAX_DRIFT_MS, NodeId, NodeRef};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_rpc::{CallError, Segments, Traffic};

use super::data_connection::DataProbe;
use super::judge::{self, Finding, Judge, SAMPLES_PER_SECOND};
use super::links::{Link, Score};
use super::mesh::Mesh;
use super::report::{Report, TimeSource};
use super::time::{self, Correction, Reading};
use super::{Fitness, Symptom};
use crate::Clock;

/// Samples for which a fault of links or time has to outweigh before it counts.
const STEADY: u32 = 2 * SAMPLES_PER_SECOND;

/// Samples for which a suspect keeps its clients. The others count them as lost 15 s after they have excluded it.
const SERVES_FOR: u32 = 4 * SAMPLES_PER_SECOND;

/// Samples for which a node that starts waits for the times of all others, and for the one with the lowest id to decide.
const DECIDES_AFTER: u32 = 2 * SAMPLES_PER_SECOND;

/// Another node that shares its data and is not down.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// The node.
    pub node: NodeRef,
    /// False if the membership suspects it.
    pub is_alive: bool,
    /// Whether it may store ranges.
    pub has_store: bool,
    /// What it has published.
    pub fitness: Option<Fitness>,
}

/// What a node observes of itself and the membership, every [`SAMPLE_EVERY`](super::SAMPLE_EVERY).
#[derive(Clone, Copy)]
pub struct Sample<'a> {
    /// For how long the present sync has run, or the replicas' thread has been paused.
    pub busy_for: Duration,
    /// Whether the free disk space is below its limit.
    pub is_full: bool,
    /// Whether this node has replicas.
    pub has_store: bool,
    /// The other nodes.
    pub peers: &'a [Peer],
    /// Whether the ranges have leaders, so that a majority of the nodes with data is among the peers.
    pub has_majority: bool,
}

/// What has become of a probe.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The node has answered; without a report while it starts.
    Given(Option<Report>, Option<Segments>),
    /// Its system has refused the connection.
    PortClosed,
    /// There was no answer.
    Missing,
}

/// What a node concludes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// Its fitness.
    pub fitness: Fitness,
    /// Whether it has to close its clients and refuse new ones, because others may count them as lost.
    pub closes_clients: bool,
    /// Whether it has to start again to get the cluster's time.
    pub must_restart: bool,
    /// The nodes that have not answered its probes for a second, or whose data connection is stalled.
    pub silent: BTreeSet<NodeId>,
    /// Those whose links carry small packets and lose large ones.
    pub losing_large_packets: BTreeSet<NodeId>,
    /// The nodes whose links to this one lose many packets.
    pub lossy: BTreeSet<NodeId>,
    /// The nodes whose process has ended: their port is closed, and they do not answer the membership either.
    pub ended: BTreeSet<NodeRef>,
    /// The nodes that are at this moment outside a majority whose links work, if this one is inside.
    pub outsiders: BTreeSet<NodeId>,
    /// The nodes that most nodes have found so for seconds. They close their clients, and count as down for these.
    pub excluded: BTreeSet<NodeId>,
    /// The silent nodes whose messages to replicas it has to ignore, because it or they have to step down. Small
    /// heartbeats may still pass, and would keep a leader in place that gets no commands and can hand nothing over.
    pub ignored: BTreeSet<NodeId>,
}

/// The deterministic core of fitness.
pub struct Observer {
    own: NodeId,
    clock: Clock,
    source: TimeSource,
    peers: BTreeMap<NodeRef, Watched>,
    judge: Judge,
    mesh: Mesh,
    /// Whether this node is at this moment outside a majority whose links work.
    is_outside: bool,
    /// The nodes that have been outside for seconds; this one may be among them.
    suspects: BTreeSet<NodeId>,
    /// Samples for which no majority would be left without them.
    without_majority_for: u32,
    /// Whether links are broken, and no such majority is left.
    impairment: Score,
    wrong_time: Score,
    /// Samples for which this node has been a suspect, minus others.
    suspected_for: u32,
    /// The greatest number of nodes since its links broke. A node that is cut off finds the others down, and forgets them.
    most_nodes: usize,
    /// Samples for which this node could have decided about the time.
    undecided_for: u32,
    observed: Observed,
}

#[derive(Default)]
struct Watched {
    link: Link,
    /// The last report, with the times since boot at which it was asked for and came.
    report: Option<(Report, u64, u64)>,
    is_being_asked: bool,
}

impl Watched {
    fn report(&self) -> Option<&Report> {
        let (report, ..) = self.report.as_ref().filter(|_| self.link.is_fresh())?;
        Some(report)
    }

    fn reading(&self, shown_ms: fn(&Report) -> u64) -> Option<Reading> {
        let (_, asked_ms, answered_ms) = *self.report.as_ref()?;
        Some(Reading {
            shown_ms: shown_ms(self.report()?),
            asked_ms,
            answered_ms,
        })
    }
}

impl Observer {
    /// The observer of a node that has just started. Its clock is not settled until it has the cluster's time. `has_data`
    /// if that clock continues the time of stored data.
    pub fn new(own: NodeId, clock: Clock, has_data: bool) -> Self {
        clock.unsettle();
        Self {
            own,
            clock,
            source: if has_data {
                TimeSource::Stored
            } else {
                TimeSource::WallClock
            },
            peers: BTreeMap::new(),
            judge: Judge::default(),
            mesh: Mesh::default(),
            is_outside: false,
            suspects: BTreeSet::new(),
            without_majority_for: 0,
            impairment: Score::default(),
            wrong_time: Score::default(),
            suspected_for: 0,
            most_nodes: 0,
            undecided_for: 0,
            observed: Observed::default(),
        }
    }

    /// The answer to a probe of another node.
    pub fn report(&self) -> Report {
        let links = self.link_report();
        Report {
            node_ms: self.clock.now_ms(),
            wall_ms: self.clock.wall_ms(),
            source: self.source,
            links,
            suspects: self.suspects.clone(),
            mark: 0,
        }
    }

    /// The nodes to probe after a sample. Each needs a call of [`Self::handle_answer`].
    pub fn take_probes(&mut self) -> Vec<NodeRef> {
        let peers = self.peers.iter_mut();
        let idle = peers.filter_map(|(node, peer)| {
            (!std::mem::replace(&mut peer.is_being_asked, true)).then_some(*node)
        });
        idle.collect()
    }

    /// Handles the result of a probe that was sent at `asked_ms` of [`Clock::boot_ms`].
    pub fn handle_answer(&mut self, node: NodeRef, asked_ms: u64, answer: Answer) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        peer.is_being_asked = false;
        match answer {
            Answer::Given(report, segments) => {
                peer.link.handle_answer(segments);
                peer.report = report.map(|report| (report, asked_ms, self.clock.boot_ms()));
            }
            Answer::PortClosed => peer.link.handle_port_closed(),
            Answer::Missing => {}
        }
        // With the times of all nodes, a start need not wait for the next sample.
        if self.source != TimeSource::Cluster {
            let times = self.times();
            let step = time::first_step(self.source, &times, false);
            self.take_step(step.filter(|_| times.len() == self.peers.len()));
        }
    }

    /// Handles the traffic of the connection on which a probe still waits after a sample.
    pub fn handle_probe_traffic(&mut self, node: NodeRef, traffic: Option<Traffic>) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.link.handle_traffic(traffic);
        }
    }

    /// What to find out about the data connections after a sample.
    pub fn take_data_probes(&mut self) -> Vec<(NodeRef, DataProbe)> {
        let ends = self.mesh.ends_of_broken_links();
        let probes = self.peers.iter_mut().filter_map(|(node, peer)| {
            let is_urgent = ends.contains(&self.own) || ends.contains(&node.id);
            Some((*node, peer.link.data.next_probe(is_urgent)?))
        });
        probes.collect()
    }

    /// Handles the result of a [`DataProbe::Ping`].
    pub fn handle_pong(&mut self, node: NodeRef, result: &Result<(), CallError>) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.link.data.handle_pong(result);
        }
    }

    /// Handles the result of a [`DataProbe::Traffic`].
    pub fn handle_traffic(&mut self, node: NodeRef, traffic: Option<Traffic>) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.link.data.handle_traffic(traffic);
        }
    }

    /// Whether this incarnation of a node has answered a moment ago.
    pub(super) fn is_answering(&self, node: NodeRef) -> bool {
        (self.peers.get(&node)).is_some_and(|peer| peer.link.is_answering())
    }

    /// Handles a sample, and corrects the clock.
    pub fn handle_sample(&mut self, sample: &Sample<'_>) -> &Observed {
        let listed: BTreeSet<_> = sample.peers.iter().map(|peer| peer.node).collect();
        let ended = self.peers.extract_if(.., |node, _| !listed.contains(node));
        for (node, _) in ended {
            self.mesh.forget(node.id);
            self.suspects.remove(&node.id);
        }
        for node in listed {
            self.peers.entry(node).or_default().link.handle_sample();
        }
        let of_links = self.judge_links(sample);
        let of_time = self.keep_time(sample);
        let stores = (sample.peers.iter()).filter(|peer| peer.has_store);
        let stores: Vec<_> = stores
            .map(|peer| peer.fitness.filter(|_| peer.is_alive))
            .collect();
        let finding = of_links.or(of_time).or_else(|| self.judge_losses());
        let fitness = self.judge.handle(judge::Sample {
            busy_for: sample.busy_for,
            is_full: sample.is_full,
            finding,
            peers: &stores,
        });
        let wall_ahead_ms = self.compare_wall_clocks();
        self.note_faulty_links();
        self.judge_serving(sample, fitness);
        let observed = &mut self.observed;
        let suspected = sample.peers.iter().filter(|peer| !peer.is_alive);
        observed.ended = (suspected.map(|peer| peer.node))
            .filter(|node| {
                self.peers
                    .get(node)
                    .is_some_and(|it| it.link.is_port_closed())
            })
            .collect();
        // The errors of measurement must not publish a new row with each sample.
        let before = observed.fitness.clock_ahead_seconds;
        let is_same =
            wall_ahead_ms != 0 && before != 0 && wall_ahead_ms.abs_diff(before * 1_000) < 1_000;
        observed.fitness = Fitness {
            clock_ahead_seconds: if is_same {
                before
            } else {
                wall_ahead_ms.saturating_add(500).div_euclid(1_000)
            },
            ..fitness
        };
        observed.must_restart |= of_time.is_some_and(|finding| finding.is_outvoted);
        observed
    }

    fn note_faulty_links(&mut self) {
        self.observed.silent = self.peers_that(|it| it.link.is_broken());
        self.observed.ignored = match self.suspected_for {
            0 => &self.observed.silent & &self.observed.excluded,
            _ => self.observed.silent.clone(),
        };
        self.observed.losing_large_packets = self.peers_that(|it| it.link.loses_large_packets());
        let others = self.peers.keys().map(|node| node.id);
        let lossy = others.filter(|node| self.mesh.is_lossy(self.own, *node));
        self.observed.lossy = lossy.collect();
    }

    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.peers.values().filter_map(Watched::report)
    }

    /// Where the times of the peers come from, and what they are ahead of this node's.
    fn times(&self) -> Vec<(TimeSource, i64)> {
        let (now_ms, boot_ms) = (self.clock.now_ms(), self.clock.boot_ms());
        let time = |peer: &Watched| {
            let mut reading = peer.reading(|report| report.node_ms)?;
            if self.source != TimeSource::Cluster {
                reading = reading.for_first_step()?;
            }
            let ahead_ms = reading.ahead_of(now_ms, boot_ms);
            Some((peer.report()?.source, ahead_ms))
        };
        self.peers.values().filter_map(time).collect()
    }

    /// Tells the clock what this node's wall clock is ahead of the others, and returns that, in milliseconds.
    fn compare_wall_clocks(&self) -> i64 {
        let (wall_ms, boot_ms) = (self.clock.wall_ms(), self.clock.boot_ms());
        let readings = self
            .peers
            .values()
            .filter_map(|peer| peer.reading(|report| report.wall_ms));
        let differences: Vec<_> = readings.map(|it| it.ahead_of(wall_ms, boot_ms)).collect();
        // A wall clock that was ahead has not become right just because no peer answers.
        let is_known = !differences.is_empty() || self.peers.is_empty();
        let ahead_ms = time::wall_ahead_ms(differences);
        if is_known {
            self.clock.set_wall_ahead(ahead_ms.max(0).unsigned_abs());
        }
        ahead_ms
    }

    fn keep_time(&mut self, sample: &Sample<'_>) -> Option<Finding> {
        if self.source != TimeSource::Cluster {
            self.settle(sample);
            return None;
        }
        let running = self
            .times()
            .into_iter()
            .filter(|time| time.0 == TimeSource::Cluster);
        let running: Vec<_> = running.map(|time| time.1).collect();
        let correction = time::correction(&running, 1 + sample.peers.len());
        if let Correction::Add(ms) = correction {
            self.clock.adjust(ms);
        }
        let is_wrong = !matches!(correction, Correction::Add(_));
        (self.wrong_time.add(is_wrong, STEADY) && is_wrong).then_some(Finding {
            symptom: Symptom::WrongTime,
            is_outvoted: correction == Correction::Restart,
        })
    }

    fn settle(&mut self, sample: &Sample<'_>) {
        self.undecided_for += u32::from(sample.has_majority);
        let times = self.times();
        // The node with the lowest id sets the time first: nodes that see different peers would compute different medians.
        let is_first =
            times.len() == self.peers.len() && self.peers.keys().all(|node| self.own < node.id);
        let has_most = 2 * (1 + times.len()) > 1 + self.peers.len();
        let may_decide =
            sample.has_majority && has_most && (is_first || self.undecided_for > DECIDES_AFTER);
        let step = if planted(Fault::OwnTimeKept) {
            Some(0)
        } else {
            // The first node that answers may be the one whose time is wrong.
            let has_waited = times.len() == self.peers.len() || self.undecided_for > DECIDES_AFTER;
            time::first_step(self.source, &times, may_decide)
                .filter(|ms| has_waited || ms.unsigned_abs() <= MAX_DRIFT_MS)
        };
        self.take_step(step);
    }

    fn take_step(&mut self, step: Option<i64>) {
        if let Some(ms) = step {
            // The timekeeper may read the wall clock as soon as the time is settled.
            self.compare_wall_clocks();
            self.clock.settle(ms);
            self.source = TimeSource::Cluster;
        }
    }
}
