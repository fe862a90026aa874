use std::collections::VecDeque;

use bifrust_model::Incarnation;

use super::*;
use crate::ClusterKey;

fn host(id: u8) -> Host {
    Host {
        node: NodeRef {
            id: NodeId(id.into()),
            incarnation: Incarnation(1),
        },
        revision: 0,
        udp: ([10, 0, 0, id], 7_400).into(),
        rpc: ([10, 0, 0, id], 7_401).into(),
        protocol: bifrust_versions::CURRENT,
    }
}

/// Hosts that know each other; one of them may be cut off from the network.
struct Bed {
    hosts: Vec<Swim>,
    cut_off: Option<usize>,
    now: Duration,
    changes: Vec<(usize, Change)>,
}

impl Bed {
    fn new(hosts: u8) -> Self {
        Self::with(hosts, 0, Duration::from_millis(500))
    }

    fn with(hosts: u8, seed: u64, probe_period: Duration) -> Self {
        let key = ClusterKey::new("the key of these tests").unwrap();
        let start = |id| {
            let config = CoreConfig {
                probe_period,
                ..CoreConfig::new(host(id), key.clone(), [id; 32])
            };
            Swim::new(host(id), &config, seed + u64::from(id))
        };
        let mut bed = Self {
            hosts: (0..hosts).map(start).collect(),
            cut_off: None,
            now: Duration::ZERO,
            changes: Vec::new(),
        };
        for id in 1..hosts {
            bed.hosts[0].announce(bed.now, host(id));
        }
        bed.pass(Duration::from_secs(3));
        assert!(
            bed.hosts
                .iter()
                .all(|own| own.active_count() == bed.hosts.len() - 1)
        );
        bed.changes.clear();
        bed
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.deliver();
            self.now += Duration::from_millis(10);
            for host in &mut self.hosts {
                host.handle_timers(self.now);
            }
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        let mut sent = VecDeque::new();
        loop {
            for (from, host) in self.hosts.iter_mut().enumerate() {
                let outcome = std::mem::take(&mut host.outcome);
                sent.extend(outcome.sends.into_iter().map(|send| (from, send)));
                let changes = outcome.changes.into_iter();
                self.changes.extend(changes.map(|change| (from, change)));
            }
            let Some((from, send)) = sent.pop_front() else {
                return;
            };
            let to = usize::try_from(send.to.node.id.0).unwrap();
            if [Some(from), Some(to)].contains(&self.cut_off) {
                continue;
            }
            let node = host(from as u8).node;
            self.hosts[to].handle_packet(self.now, node, send.via, &send.packet, |_| false);
        }
    }

    /// Sends one host's report of a member to another host.
    fn say(&mut self, from: usize, to: usize, member: MemberState) {
        let packet = self.hosts[from].gossip_to(self.hosts[to].own(), vec![member]);
        let node = self.hosts[from].own().node;
        self.hosts[to].handle_packet(self.now, node, Via::Udp, &packet, |_| false);
    }

    fn seen(&self, by: usize, id: u8) -> MemberState {
        let mut known = self.hosts[by].known();
        known
            .find(|member| member.host.node.id == host(id).node.id)
            .unwrap()
    }
}

#[test]
fn a_member_that_objects_stays_as_it_is() {
    let mut bed = Bed::new(3);
    bed.hosts[0].suspect(bed.now, host(1).node);
    assert_eq!(bed.seen(0, 1).liveness, Liveness::Suspect);
    bed.pass(Duration::from_secs(10));
    assert_eq!(bed.seen(0, 1).liveness, Liveness::Alive);
    assert_eq!(bed.changes, [], "no node went down or came back");
}

#[test]
fn a_silent_member_is_declared_down_by_all_within_five_seconds() {
    let mut bed = Bed::new(4);
    bed.cut_off = Some(1);
    bed.pass(Duration::from_secs(5));
    for by in [0, 2, 3] {
        assert_eq!(bed.seen(by, 1).liveness, Liveness::Down, "{by}");
    }
}

#[test]
fn what_a_member_has_refuted_is_not_believed_and_the_speaker_is_told() {
    let mut bed = Bed::new(3);
    let before = bed.seen(2, 1);
    bed.hosts[0].suspect(bed.now, host(1).node);
    bed.pass(Duration::from_secs(1));
    let refuted = bed.seen(2, 1);
    assert!(refuted.refutations > before.refutations);
    for liveness in [Liveness::Suspect, Liveness::Down] {
        bed.say(0, 2, MemberState { liveness, ..before });
        assert_eq!(bed.seen(2, 1), refuted);
        let answer = bed.hosts[2].outcome.sends.pop().unwrap();
        assert_eq!(answer.to, host(0));
        assert_eq!(
            SwimPacket::decode(&answer.packet).unwrap().updates,
            [refuted]
        );
    }
}

#[test]
fn repeated_down_reports_leave_a_member_time_to_object() {
    let mut bed = Bed::new(3);
    bed.cut_off = Some(1);
    let down = MemberState {
        liveness: Liveness::Down,
        ..bed.seen(2, 1)
    };
    for _ in 0..3 {
        bed.say(0, 2, down);
        assert_eq!(bed.seen(2, 1).liveness, Liveness::Suspect);
    }
    bed.pass(Duration::from_millis(900));
    assert_eq!(bed.seen(2, 1).liveness, Liveness::Suspect);
    bed.pass(Duration::from_millis(200));
    assert_eq!(bed.seen(2, 1).liveness, Liveness::Down);
}

#[test]
fn a_node_that_was_cut_off_withdraws_its_suspicions() {
    let mut bed = Bed::new(5);
    bed.cut_off = Some(0);
    while !bed.hosts[0].is_deaf() {
        bed.pass(Duration::from_millis(100));
    }
    bed.cut_off = None;
    bed.pass(Duration::from_secs(10));
    let suspects = bed.hosts[0]
        .active()
        .filter(|member| member.liveness != Liveness::Alive);
    assert_eq!(suspects.count(), 0);
    let by_it = bed.changes.iter().filter(|(by, _)| *by == 0);
    assert_eq!(by_it.count(), 0, "{:?}", bed.changes);
}

#[test]
fn a_node_that_is_cut_off_declares_no_other_node_down() {
    // The order of probes is random; some orders probe only two of three members. 666 ms is the
    // longest probe period that the config allows with this suspicion time.
    for (seed, probe_millis) in (0..40).flat_map(|seed| [(seed, 500), (seed, 666)]) {
        let mut bed = Bed::with(4, seed, Duration::from_millis(probe_millis));
        bed.pass(Duration::from_millis(seed * 130));
        bed.cut_off = Some(0);
        bed.pass(Duration::from_millis(6_500));
        let gone = bed.changes.iter().filter(|(by, _)| *by == 0);
        assert_eq!(gone.count(), 0, "after {seed}: {:?}", bed.changes);
    }
}
