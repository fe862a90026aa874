use super::*;

const NEW: NodeId = NodeId(4);

fn named(nodes: &[u128]) -> Vec<String> {
    nodes.iter().map(|id| NodeId(*id).to_string()).collect()
}

/// The only range of the service `inbox`, led by its first voter.
fn range(voters: &[u128], learners: &[u128]) -> Range {
    Range {
        id: "1".to_owned(),
        service: "inbox".to_owned(),
        start: String::new(),
        end: None,
        leader: named(voters).into_iter().next(),
        term: 1,
        voters: named(voters),
        learners: named(learners),
        joining: Vec::new(),
        leaving: Vec::new(),
        behind: Vec::new(),
        bytes: None,
    }
}

/// Node 4 is taking the place of node 3.
fn changing() -> Range {
    Range {
        joining: named(&[4]),
        leaving: named(&[3]),
        ..range(&[1, 2, 3, 4], &[])
    }
}

/// These nodes answer, and those with a replica agree on the range.
fn agreed(answering: &[u128], range: &Range) -> Replicas {
    let answer = |id: &u128| {
        let has_it = holders(range).any(|node| node.0 == *id);
        (NodeId(*id), Vec::from_iter(has_it.then(|| range.clone())))
    };
    Replicas::new(answering.iter().map(answer).collect())
}

fn replaced(replicas: &Replicas) -> Vec<u128> {
    let lacking = replicas.lacking(NEW, |_, _| true);
    assert_eq!(lacking.ranges == 0, lacking.nodes.is_empty());
    lacking.nodes.iter().map(|node| node.0).collect()
}

#[test]
fn nothing_is_lacking_while_all_voters_answer() {
    assert!(replaced(&agreed(&[1, 2, 3, 4], &range(&[1, 2, 3], &[4]))).is_empty());
}

#[test]
fn a_copy_is_lacking_until_the_silent_voter_is_replaced() {
    let at = |range: Range| replaced(&agreed(&[1, 2, 4], &range));
    assert_eq!(at(range(&[1, 2, 3], &[])), [3]);
    assert_eq!(at(range(&[1, 2, 3], &[4])), [3]);
    assert_eq!(at(changing()), [3]);
    assert!(at(range(&[1, 2, 4], &[])).is_empty());
    assert_eq!(at(range(&[1, 4, 3], &[])), [3], "node 2 can take it");
    assert_eq!(at(range(&[1, 2, 3], &[5])), [3, 5], "a learner failed");
}

#[test]
fn a_copy_is_lacking_until_each_replica_knows_of_the_replacement() {
    let (before, after) = (range(&[1, 2, 3], &[4]), range(&[1, 2, 4], &[]));
    let with = |node, view: &Range| {
        let views = [1, 2, 4, 5].map(|id| if id == node { view } else { &after }.clone());
        let answers = [1, 2, 4, 5].into_iter().zip(views);
        let answers = answers.map(|(id, view)| (NodeId(id), vec![view]));
        Replicas::new(answers.collect())
            .lacking(NEW, |_, _| true)
            .ranges
    };
    assert_eq!([with(4, &before), with(2, &changing())], [1, 1]);
    assert_eq!(with(5, &before), 0, "node 5 has a former replica");
}

#[test]
fn a_newcomer_does_not_wait_for_copies_that_no_node_takes() {
    let ranges = |voters, takes: fn(NodeId, &str) -> bool| {
        let replicas = agreed(&[1, 2, 4], &range(voters, &[]));
        replicas.lacking(NEW, takes).ranges
    };
    assert_eq!(ranges(&[1, 2, 3], |node, _| node != NEW), 0);
    assert_eq!(ranges(&[1, 4, 3], |node, _| node != NodeId(2)), 0);
}

#[test]
fn ranges_cover_a_service_if_they_leave_no_gap() {
    let cover = |bounds: &[(&str, Option<&str>)]| {
        let part = |(start, end): &(&str, Option<&str>)| Range {
            id: (*start).to_owned(),
            start: (*start).to_owned(),
            end: end.map(str::to_owned),
            ..range(&[1], &[])
        };
        Replicas::new(vec![(NodeId(1), bounds.iter().map(part).collect())]).cover(&["inbox"])
    };
    assert!(cover(&[("", Some("0a")), ("0a", None)]));
    assert!(!cover(&[]) && !cover(&[("0a", None)]));
    assert!(!cover(&[("", Some("0a")), ("0b", None)]));
}

#[test]
fn a_node_may_stop_if_a_majority_answers_and_is_not_in_maintenance() {
    let may_stop = |answering: &[u128], range: &Range, in_maintenance: &[u128]| {
        let in_maintenance: Vec<_> = in_maintenance.iter().copied().map(NodeId).collect();
        let found = agreed(answering, range).shortfall(NodeId(1), &in_maintenance);
        found.is_none()
    };
    let (three, five) = (range(&[1, 2, 3], &[4]), range(&[1, 2, 3, 4, 5], &[]));
    assert!(may_stop(&[1, 2, 3], &three, &[1, 4]));
    assert!(!may_stop(&[1, 2, 3, 4], &three, &[2]));
    assert!(!may_stop(&[1, 2, 4], &three, &[]), "a learner is no voter");
    assert!(may_stop(&[1, 2, 3, 4, 5], &five, &[2]));
    assert!(!may_stop(&[1, 2, 3, 4], &five, &[2]));
    assert!(!may_stop(&[1, 2], &range(&[1, 2], &[]), &[]));
    assert!(may_stop(&[1, 2], &range(&[2, 3, 4], &[1]), &[2]));
    assert!(may_stop(&[1, 2, 3, 4], &changing(), &[]));
    assert!(!may_stop(&[1, 2, 4], &changing(), &[]), "the old voters");
    assert!(!may_stop(&[1, 2, 3], &changing(), &[]), "the new voters");
}

#[test]
fn beside_a_replica_that_is_behind_only_its_own_node_may_stop() {
    let lagging = Range {
        behind: named(&[3]),
        ..range(&[1, 2, 3], &[])
    };
    let replicas = agreed(&[1, 2, 3], &lagging);
    assert_eq!(
        replicas.shortfall(NodeId(2), &[]).unwrap().behind,
        [NodeId(3)]
    );
    assert_eq!(replicas.shortfall(NodeId(3), &[]), None);
}
