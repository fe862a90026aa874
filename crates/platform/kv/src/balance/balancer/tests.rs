use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_cluster::{Host, HostState, HostView, Row, RowKey, Snapshot};
use bifrust_model::{Incarnation, NodeRef};
use bytes::Bytes;

use super::history::{MOVES_MAX, TRANSFER_PAUSE};
use super::*;
use crate::{Bounds, Replica, Role, Status};

mod model;

const OWN: NodeId = NodeId(1);

/// Live nodes that have started, and have no replicas.
fn seen(nodes: &[u128]) -> Snapshot {
    let publish = |seen, node: &u128| with_load(seen, *node, &Load::default());
    nodes.iter().fold(without_loads(nodes), publish)
}

fn with_load(seen: Snapshot, node: u128, load: &Load) -> Snapshot {
    with_row(seen, node, load.row().unwrap())
}

fn with_row(mut seen: Snapshot, node: u128, (key, value): (RowKey, Bytes)) -> Snapshot {
    let host = Arc::make_mut(seen.hosts.get_mut(&NodeId(node)).unwrap());
    let row = Row {
        owner: host.host.node,
        sequence: 1,
        key: key.clone(),
        value,
    };
    host.rows.insert(key, row);
    seen
}

fn without_loads(nodes: &[u128]) -> Snapshot {
    let at = ([127, 0, 0, 1], 1).into();
    let view = |id: &u128| {
        let node = NodeRef {
            id: NodeId(*id),
            incarnation: Incarnation(1),
        };
        let view = HostView {
            host: Host {
                node,
                revision: 0,
                udp: at,
                rpc: at,
                protocol: bifrust_versions::CURRENT,
            },
            state: HostState::Alive,
            rows: BTreeMap::new(),
        };
        (node.id, Arc::new(view))
    };
    Snapshot {
        hosts: nodes.iter().map(view).collect(),
        ..Snapshot::default()
    }
}

fn own(ranges: &[RangeInfo], is_draining: bool) -> (NodeId, Load) {
    (OWN, Load::new(ranges, &seen(&[1, 2, 3]), is_draining))
}

#[test]
fn a_node_counts_the_live_voters_of_ranges_that_it_no_longer_leads() {
    let mut ranges = leading(1);
    ranges[0].status.is_leading = false;
    for is_draining in [true, false] {
        let spare = |nodes| Load::new(&ranges, &seen(nodes), is_draining).spare_of_all;
        assert_eq!([spare(&[1, 2, 3]), spare(&[1, 2])], [Some(1), Some(0)]);
    }
}

/// Ranges that this node leads, with voters on nodes 1, 2 and 3.
fn leading(count: u64) -> Vec<RangeInfo> {
    let replicas = [1, 2, 3].map(|id| Replica {
        id,
        node: NodeId(id.into()),
        role: Role::Voter,
    });
    let status = Status {
        replica: 1,
        term: 1,
        is_leading: true,
        leader: Some(1),
        commit: 1,
        applied: 1,
        has_deferred_rows: false,
        last: 1,
        last_term: 1,
        ticks_without_leader: Some(0),
        configuration: 1,
        boundary: 1,
        is_joint: false,
        is_installing: false,
        is_asleep: false,
        installed: 0,
        written: 0,
    };
    let range = |id| RangeInfo {
        id: RangeId(id),
        service: "inbox",
        commands: 0,
        work: 0,
        busy_ranges_per_node: 2,
        status,
        bounds: Bounds::default(),
        replicas: replicas.into(),
        behind: Vec::new(),
        is_copied: false,
        bytes: Some(0),
    };
    (1..=count).map(range).collect()
}

#[test]
fn a_node_is_replaced_when_it_has_been_missing_for_as_long_as_the_rules_say() {
    let (rules, ranges) = (Rules::default(), leading(1));
    let mut history = History::default();
    let begun = Instant::now();
    let mut steps = |after: Duration, nodes: &[u128]| {
        let now = begun + after;
        let nodes = history.update(now, own(&ranges, false), &seen(nodes), &ranges);
        history.steps(now, &rules, nodes, OWN, &ranges)
    };
    let long = rules.replace_after;
    assert_eq!(steps(Duration::ZERO, &[1, 2, 4]), []);
    assert_eq!(steps(long / 2, &[1, 2, 3, 4]), [], "it was back");
    assert_eq!(steps(long, &[1, 2, 4]), []);
    let begun_again = steps(2 * long, &[1, 2, 4]);
    let [(_, Step::Change { replicas, .. })] = &begun_again[..] else {
        panic!("{begun_again:?}");
    };
    assert!(
        replicas.contains(&(NodeId(4), Role::Learner)),
        "{replicas:?}"
    );
}

#[test]
fn a_missing_node_is_replaced_at_once_if_it_was_evicted_or_has_a_successor() {
    let (rules, ranges) = (Rules::default(), leading(1));
    let adds_learner = |live: &[u128], evicted: &[u128], succeeded: &[u128]| {
        let ids = |ids: &[u128]| ids.iter().copied().map(NodeId).collect();
        let mut history = History::default();
        history.evicted = ids(evicted);
        let load = own(&ranges, false).1.replacing(&ids(succeeded));
        let now = Instant::now();
        let nodes = history.update(now, (OWN, load), &seen(live), &ranges);
        let steps = history.steps(now, &rules, nodes, OWN, &ranges);
        matches!(&steps[..], [(_, Step::Change { replicas, .. })] if replicas.len() == 4)
    };
    assert!(!adds_learner(&[1, 2, 4], &[5], &[6]));
    assert!(adds_learner(&[1, 2, 4], &[3], &[]));
    assert!(adds_learner(&[1, 2, 4], &[], &[3]));
    assert!(!adds_learner(&[1, 2, 3, 4], &[3], &[3]), "it is back");
}

#[test]
fn leadership_is_spread_evenly_with_pauses_for_other_nodes_to_publish_their_load() {
    let (rules, ranges) = (Rules::default(), leading(6));
    let mut history = History::default();
    let begun = Instant::now();
    let mut handed_over = |now| {
        let nodes = history.update(now, own(&ranges, false), &seen(&[1, 2, 3]), &ranges);
        let steps = history.steps(now, &rules, nodes, OWN, &ranges);
        let to = steps.iter().map(|(_, step)| match step {
            Step::Transfer { to } => *to,
            _ => panic!("{step:?}"),
        });
        let to: Vec<_> = to.collect();
        [2, 3].map(|id| to.iter().filter(|to| **to == id).count())
    };
    assert_eq!(handed_over(begun), [2, 2]);
    assert_eq!(handed_over(begun + INTERVAL), [0, 0]);
    assert_eq!(handed_over(begun + TRANSFER_PAUSE), [2, 2]);
}

#[test]
fn a_range_of_unknown_size_is_proposed_for_a_split() {
    let (rules, mut ranges) = (Rules::default(), leading(3));
    ranges[1].bytes = None; // It was not measured yet.
    ranges[2].bytes = Some(rules.split_bytes + 1);
    let mut history = History::default();
    let now = Instant::now();
    let nodes = history.update(now, own(&ranges, false), &seen(&[1]), &ranges[1..]);
    let steps = history.steps(now, &rules, nodes, OWN, &ranges);
    let split = Step::Split { boundary: 1 };
    assert_eq!(steps, [2, 3].map(|id| (RangeId(id), split.clone())));
}

#[test]
fn a_node_that_is_to_be_stopped_hands_over_ranges_again_and_again() {
    let (rules, ranges) = (Rules::default(), leading(6));
    let mut history = History::default();
    for round in 0..3 {
        let now = Instant::now() + INTERVAL * round;
        let nodes = history.update(now, own(&ranges, true), &seen(&[1, 2, 3]), &ranges);
        let steps = history.steps(now, &rules, nodes, OWN, &ranges);
        assert!(
            steps
                .iter()
                .all(|(_, step)| matches!(step, Step::Transfer { .. }))
        );
        assert_eq!(steps.len(), 6);
    }
}

#[test]
fn few_replicas_move_to_a_new_node_at_a_time() {
    let (rules, mut ranges) = (Rules::default(), leading(20));
    let mut history = History::default();
    let begun = Instant::now();
    let mut moving = Vec::new();
    for round in 0..40 {
        let now = begun + INTERVAL * round;
        let mut nodes = history.update(now, own(&ranges, false), &seen(&[1, 2, 3, 4]), &ranges);
        for id in [2, 3] {
            nodes.get_mut(&NodeId(id)).unwrap().replicas = 20;
        }
        let steps = history.steps(now, &rules, nodes, OWN, &ranges);
        let begins = steps.iter().filter_map(|(range, step)| match step {
            Step::Change { replicas, .. } => {
                assert!(
                    replicas.contains(&(NodeId(4), Role::Learner)),
                    "{replicas:?}"
                );
                Some(*range)
            }
            _ => None,
        });
        moving.extend(begins);
        for range in &mut ranges {
            if moving.contains(&range.id) && range.replicas.len() == 3 {
                range.replicas.push(Replica {
                    id: 4,
                    node: NodeId(4),
                    role: Role::Joining,
                });
            }
        }
    }
    assert_eq!(moving.len(), MOVES_MAX);
}

#[test]
fn ranges_move_to_the_nodes_that_should_store_their_service() {
    let (rules, ranges) = (Rules::default(), leading(1));
    let publish = |seen, node, only: &str| {
        let load = Load {
            only: vec![only.to_owned()],
            ..Load::default()
        };
        with_load(seen, node, &load)
    };
    let next = |seen: &Snapshot| {
        let mut history = History::default();
        let nodes = history.update(Instant::now(), own(&ranges, false), seen, &ranges);
        let steps = history.steps(Instant::now(), &rules, nodes, OWN, &ranges);
        steps.into_iter().next()
    };
    // Node 2 has a replica and should not, so another node gets one.
    let moves = next(&publish(seen(&[1, 2, 3, 4]), 2, "retain"));
    let Some((_, Step::Change { replicas, .. })) = moves else {
        panic!("{moves:?}");
    };
    assert!(
        replicas.contains(&(NodeId(4), Role::Learner)),
        "{replicas:?}"
    );
    let stays = next(&publish(seen(&[1, 2, 3, 4]), 2, "inbox"));
    assert_eq!(stays, None);
    // Without it, the range would have two copies.
    assert_eq!(next(&publish(seen(&[1, 2, 3]), 2, "retain")), None);
}

#[test]
fn a_service_without_enough_nodes_goes_to_other_stores_before_nodes_that_only_serve_clients() {
    let avoided = |stores: &[u128], fronts: &[u128]| {
        let load = |node| Load {
            only: vec!["retain".to_owned()],
            has_no_store: fronts.contains(node),
            ..Load::default()
        };
        let nodes = stores.iter().chain(fronts);
        let mut history = History::default();
        history.loads = nodes.map(|node| (NodeId(*node), load(node))).collect();
        let avoided = history.avoids(&Rules::default(), "inbox");
        Vec::from_iter(avoided.into_iter().map(|node| node.0))
    };
    assert_eq!(avoided(&[1, 2, 3], &[4, 5]), [4, 5]);
    assert!(avoided(&[1, 2], &[4, 5]).is_empty());
}

#[test]
fn the_copies_of_an_evicted_node_go_to_a_store_of_other_services_if_its_own_has_no_node_left() {
    let (rules, ranges) = (Rules::default(), leading(1));
    let adds_learner = |evicted: &[u128], has_no_store| {
        let other = Load {
            only: vec!["retain".to_owned()],
            has_no_store,
            ..Load::default()
        };
        let (mut history, now) = (History::default(), Instant::now());
        history.evicted = evicted.iter().copied().map(NodeId).collect();
        let seen = with_load(seen(&[1, 2, 4]), 4, &other);
        let nodes = history.update(now, own(&ranges, false), &seen, &ranges);
        !history.steps(now, &rules, nodes, OWN, &ranges).is_empty()
    };
    assert!(adds_learner(&[3], false));
    assert!(!adds_learner(&[], false), "the node may come back");
    assert!(!adds_learner(&[3], true), "the other only serves clients");
}

#[test]
fn a_node_gets_no_replica_and_no_lead_until_it_has_published_its_roles() {
    let mut ranges = leading(4);
    ranges[0].replicas.truncate(1);
    let steps = |seen: &Snapshot| {
        let (mut history, now) = (History::default(), Instant::now());
        let nodes = history.update(now, own(&ranges, false), seen, &ranges);
        history.steps(now, &Rules::default(), nodes, OWN, &ranges)
    };
    let starting = Load {
        is_starting: true,
        ..Load::default()
    };
    assert_eq!(steps(&without_loads(&[1, 2])), []);
    assert_eq!(steps(&with_load(seen(&[1, 2]), 2, &starting)), []);
    let started = steps(&seen(&[1, 2]));
    assert!(
        matches!(
            started[..],
            [(_, Step::Change { .. }), (_, Step::Transfer { to: 2 }), ..]
        ),
        "{started:?}"
    );
}

#[test]
fn a_range_grows_until_it_has_its_voters_or_one_on_each_node() {
    let grows = |voters, live: &[u128]| {
        let mut ranges = leading(1);
        ranges[0].replicas.truncate(voters);
        let nodes =
            History::default().update(Instant::now(), own(&ranges, false), &seen(live), &ranges);
        can_grow(&Rules::default(), &nodes, &ranges[0])
    };
    assert!(grows(1, &[1, 2]) && grows(2, &[1, 2, 3]));
    assert!(!grows(1, &[1]) && !grows(2, &[1, 2]) && !grows(3, &[1, 2, 3, 4]));
}

#[test]
fn no_node_may_fail_while_another_is_behind_or_suspected() {
    let mut ranges = leading(1);
    let follower = Load {
        replicas: 1,
        ..Load::default()
    };
    let published = |ranges: &[RangeInfo]| {
        let seen = with_load(seen(&[1, 2, 3]), 1, &own(ranges, false).1);
        with_load(seen, 3, &follower)
    };
    let mut seen = published(&ranges);
    assert_eq!(crate::Hosted::of(&seen).may_fail, 1);
    Arc::make_mut(seen.hosts.get_mut(&NodeId(3)).unwrap()).state = HostState::Suspect;
    assert_eq!(
        crate::Hosted::of(&seen).may_fail,
        0,
        "before the leader has noticed"
    );
    let observed = crate::fitness::Observed {
        silent: [NodeId(3)].into(),
        ..Default::default()
    };
    let mut seen = with_row(published(&ranges), 1, observed.row().unwrap());
    seen.own = Some(OWN);
    assert_eq!(
        crate::Hosted::of(&seen).may_fail,
        0,
        "before the membership has noticed"
    );
    ranges[0].behind = vec![3];
    assert_eq!(crate::Hosted::of(&published(&ranges)).may_fail, 0);
}

#[test]
fn a_node_that_gives_way_hands_over_a_lead_that_it_could_not_begin_but_not_to_a_suspect() {
    for (suspect, to) in [(2, 3), (3, 2)] {
        let (mut ranges, mut seen) = (leading(1), seen(&[1, 2, 3]));
        ranges[0].status.is_leading = false;
        Arc::make_mut(seen.hosts.get_mut(&NodeId(suspect)).unwrap()).state = HostState::Suspect;
        let (mut history, now) = (History::default(), Instant::now());
        let mut nodes = history.update(now, own(&ranges, false), &seen, &ranges);
        nodes.get_mut(&OWN).unwrap().gives_way = true;
        let steps = history.steps(now, &Rules::default(), nodes, OWN, &ranges);
        assert_eq!(steps, [(RangeId(1), Step::Transfer { to })]);
    }
}

#[test]
fn no_node_may_fail_while_a_published_load_still_counts_one_that_is_down() {
    let may_fail = |counted: &[u32]| {
        let load = Load {
            replicas: 4,
            leads: 4,
            voters: 3,
            spare: 1,
            counted: counted.to_vec(),
            ..Load::default()
        };
        crate::Hosted::of(&with_load(seen(&[1, 2, 4]), 1, &load)).may_fail
    };
    assert_eq!([may_fail(&[1, 2, 4]), may_fail(&[1, 2, 3])], [1, 0]);
}
