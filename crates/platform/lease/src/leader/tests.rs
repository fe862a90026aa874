use bifrust_model::{Incarnation, NodeId, NodeRef};
use bytes::Bytes;

use super::*;
use crate::simulation::Keys;

const KEYS: Keys = Keys { start: 0, end: 12 };

const fn at(ms: u64) -> BootTime {
    BootTime::from_millis(ms)
}

fn node(id: u128) -> NodeRef {
    NodeRef {
        id: NodeId(id),
        incarnation: Incarnation(1),
    }
}

/// A leader since 0 ms, with a log that ends at 10.
struct Leading {
    leader: Leader<Keys>,
    effects: Vec<LeaderEffect<Keys>>,
}

impl Leading {
    fn new(nodes: &[NodeRef]) -> Self {
        let mut roster = Roster::default();
        for node in nodes {
            roster.apply(RosterCommand::Enter(*node));
        }
        Self {
            leader: Leader::new(at(0), Terms::default(), KEYS, roster, Recent::new(10)),
            effects: Vec::new(),
        }
    }

    fn change(&mut self, ms: u64, position: u64) {
        let changed = vec![Bytes::from_static(b"route")];
        self.leader
            .handle_applied(at(ms), position, changed, &mut self.effects);
    }

    fn acknowledge(&mut self, ms: u64, from: NodeRef, position: u64) {
        self.leader
            .handle_acknowledged(at(ms), from, position, &mut self.effects);
    }

    /// Passes a renewal and the confirmation of the quorum. Returns whether the node got a lease.
    fn renew(&mut self, ms: u64, from: NodeRef) -> bool {
        self.effects.clear();
        self.leader
            .handle_renewal(at(ms), from, Renewal(ms), &mut self.effects);
        let asked = self.effects.iter().find_map(|effect| match effect {
            LeaderEffect::Ask(question) => Some(*question),
            _ => None,
        });
        if let Some(question) = asked {
            self.leader
                .handle_confirmed(at(ms), question, &mut self.effects);
        }
        let mut effects = self.effects.iter();
        effects.any(|effect| matches!(effect, LeaderEffect::Grant(to, _) if *to == from))
    }

    /// Returns the positions that were answered and the commands that were proposed by then.
    fn tick(&mut self, ms: u64, up: &[NodeRef]) -> (Vec<u64>, Vec<RosterCommand>) {
        let is_up = |node: &NodeRef| up.contains(node);
        self.leader.handle_tick(at(ms), is_up, &mut self.effects);
        let (mut answered, mut proposed) = (Vec::new(), Vec::new());
        for effect in self.effects.drain(..) {
            match effect {
                LeaderEffect::Answer(position) => answered.push(position),
                LeaderEffect::Propose(command) => proposed.push(command),
                _ => {}
            }
        }
        (answered, proposed)
    }
}

#[test]
fn a_new_leader_answers_when_all_nodes_have_acknowledged_or_after_one_lease() {
    let nodes = [node(1), node(2)];
    let mut leading = Leading::new(&nodes);
    leading.change(100, 11);
    leading.acknowledge(110, node(1), 11);
    assert_eq!(leading.tick(200, &nodes).0, []);
    leading.acknowledge(210, node(2), 11);
    assert_eq!(leading.tick(220, &nodes).0, [11]);

    leading.change(300, 12);
    leading.acknowledge(310, node(1), 12);
    assert_eq!(leading.tick(2_999, &nodes).0, []);
    assert_eq!(leading.tick(3_000, &nodes).0, [12]);
}

#[test]
fn a_command_that_changes_nothing_waits_for_earlier_changes() {
    let mut leading = Leading::new(&[node(1)]);
    leading.change(100, 11);
    leading
        .leader
        .handle_applied(at(110), 12, Vec::new(), &mut leading.effects);
    assert_eq!(leading.tick(120, &[node(1)]).0, []);
    leading.acknowledge(130, node(1), 11);
    assert_eq!(leading.tick(140, &[node(1)]).0, [12]);
}

#[test]
fn a_node_that_acknowledges_nothing_gets_no_further_lease() {
    let mut leading = Leading::new(&[node(1), node(2)]);
    leading.change(100, 11);
    leading.acknowledge(110, node(1), 11);
    assert!(leading.renew(2_500, node(2)));
    assert!(!leading.renew(3_200, node(2)) && leading.renew(3_300, node(1)));
    assert_eq!(leading.tick(5_499, &[]).0, []);
    assert_eq!(leading.tick(5_500, &[]).0, [11]);
    assert!(leading.renew(5_600, node(2)));
}

#[test]
fn a_node_is_removed_when_it_is_down_and_its_lease_has_expired() {
    let mut leading = Leading::new(&[node(1), node(2)]);
    let removal = [RosterCommand::Remove(node(2))];
    assert_eq!(leading.tick(0, &[node(1)]).1, []);
    assert!(leading.renew(13_000, node(2)));
    assert_eq!(leading.tick(15_900, &[node(1)]).1, []);
    assert_eq!(leading.tick(16_000, &[node(1)]).1, removal);
    assert!(!leading.renew(16_100, node(2)));

    let mut effects = Vec::new();
    let leader = &mut leading.leader;
    leader.handle_roster(at(16_200), removal[0], &mut effects);
    leader.handle_renewal(at(16_300), node(2), Renewal(1), &mut effects);
    assert!(effects.contains(&LeaderEffect::Refuse(node(2))));
}

#[test]
fn an_unknown_node_enters_the_roster_before_it_gets_a_lease() {
    let mut leading = Leading::new(&[]);
    assert!(!leading.renew(100, node(1)));
    let enter = RosterCommand::Enter(node(1));
    assert_eq!(leading.tick(110, &[]).1, [enter]);
    leading
        .leader
        .handle_roster(at(120), enter, &mut leading.effects);
    assert!(leading.renew(130, node(1)));
}

#[test]
fn in_a_large_cluster_changes_under_load_share_their_notices() {
    let nodes = Vec::from_iter((1..=13).map(node));
    let mut leading = Leading::new(&nodes);
    let (mut notices, mut wake_at, mut answered) = (0, None, 10);
    for ms in 1..=1_100 {
        if ms <= 1_000 {
            leading.change(ms, 10 + ms);
        }
        if wake_at.take_if(|due| at(ms) >= *due).is_some() {
            leading.leader.handle_wake(at(ms), &mut leading.effects);
        }
        while let Some(effect) = leading.effects.pop() {
            match effect {
                LeaderEffect::Notify(to, notice) => {
                    notices += 1;
                    leading.acknowledge(ms, to, notice.through);
                }
                LeaderEffect::WakeAfter(wait) => assert_eq!(wake_at.replace(at(ms) + wait), None),
                LeaderEffect::Answer(position) => answered = position.max(answered),
                other => panic!("{other:?}"),
            }
        }
        let waiting = 10 + ms.min(1_000) - answered;
        assert!(waiting <= 20, "{waiting} changes wait at {ms} ms");
    }
    assert_eq!(answered, 1_010, "no tick is needed");
    assert!(notices <= 85 * nodes.len(), "{notices}");
}
