use super::*;

fn in_zone(zone: u64, replicas: u32) -> NodeView {
    NodeView {
        zone: Some(zone),
        ..up(replicas, 0)
    }
}

#[test]
fn a_lost_voter_is_replaced_in_its_zone_although_another_node_is_emptier() {
    let mut views = [
        in_zone(1, 1),
        in_zone(2, 1),
        in_zone(3, 1),
        in_zone(1, 0),
        in_zone(3, 9),
    ];
    views[2].health = Health::Gone;
    assert_eq!(change(&nodes(&views), &range(&[Voter; 3]))[3], (5, Learner));
}

/// No zone with a free node has two voters fewer than another zone.
fn assert_spread(model: &Model) {
    for range in &model.ranges {
        assert!(range.replicas.iter().all(|one| one.role == Voter));
        let used: Vec<_> = range.replicas.iter().map(|one| one.node).collect();
        assert_eq!(
            used.len(),
            model.health.len().min(model.rules.voters.get().into())
        );
        let voters_beside = |node| {
            used.iter()
                .filter(|one| model.zones[*one] == model.zones[node])
                .count()
        };
        let most = used.iter().map(voters_beside).max().unwrap();
        for free in model.health.keys().filter(|node| !used.contains(node)) {
            assert!(voters_beside(free) + 1 >= most, "{range:?}");
        }
    }
}

proptest! {
    #[test]
    fn a_running_cluster_spreads_its_voters_over_new_zones_with_any_number_of_copies(
        zones in proptest::collection::vec(0_u64..4, 3..10), ranges in 1_u64..12,
    ) {
        let ids = || (1..).map(node).take(zones.len());
        let mut model = Model {
            rules: Rules::default(),
            health: ids().map(|id| (id, Health::Up)).collect(),
            zones: BTreeMap::new(),
            ranges: (1..=ranges).map(|id| RangeView { id: RangeId(id), ..range(&[Voter]) }).collect(),
            next: 1,
        };
        model.settle();
        model.zones = ids().zip(zones.iter().copied()).collect();
        for voters in [3, 5, 3] {
            model.rules.voters = NonZeroU16::new(voters).unwrap();
            model.settle();
            assert_spread(&model);
        }
    }
}
