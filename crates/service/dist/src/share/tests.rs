use std::collections::HashMap;

use bifrust_model::{Incarnation, NodeId, Qos, TenantNumber};
use proptest::prelude::*;

use super::*;

const TENANT: TenantNumber = TenantNumber(1);

fn live(slot: u32) -> MemberId {
    MemberId::Live(LiveMember {
        node: NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        },
        shard: 0,
        slot,
        generation: 1,
    })
}

fn inbox(n: u32) -> MemberId {
    MemberId::Inbox {
        client: ClientId::new(&format!("c{n}")).unwrap(),
        incarnation: 1,
    }
}

/// A group and the connections of its members.
struct Bed {
    group: Group,
    online: Vec<Option<OnlineGuard>>,
}

impl Bed {
    /// Sets for each member whether it is persistent and whether it is online.
    fn new(filter: &str, members: &[(bool, bool)]) -> Self {
        let loads = Loads::default();
        let mut online = Vec::new();
        let of = |(n, &(is_persistent, is_online)): (usize, &(bool, bool))| {
            let id = if is_persistent {
                inbox(n as u32)
            } else {
                live(n as u32)
            };
            online.push(is_online.then(|| loads.mark_online(TENANT, &id, &Arc::default())));
            let load = loads.of(TENANT, &id);
            Member::new(id, SubscriptionOptions::default(), load)
        };
        let members = members.iter().enumerate().map(of).collect();
        let filter = TopicFilter::new(filter.to_owned().into()).unwrap();
        Self {
            group: Group::new(filter, members),
            online,
        }
    }

    fn pick(&self, publisher: u64, seed: u64) -> Option<usize> {
        self.group
            .pick((publisher, Qos::AtLeastOnce), seed, |_| true)
    }
}

#[test]
fn no_member_is_picked_if_none_is_online() {
    let gone = Bed::new("$share/g/a", &[(false, false), (false, false)]);
    assert_eq!(gone.pick(1, 1), None);
    let gone = Bed::new("$oshare/g/a", &[(false, false)]);
    assert_eq!(gone.pick(1, 1), None);
    let there = Bed::new("$share/g/a", &[(false, true)]);
    assert_eq!(there.group.pick((1, Qos::AtLeastOnce), 1, |_| false), None);
}

#[test]
fn connected_members_get_equal_shares_behind_many_absent_ones() {
    let members = [vec![(true, false); 180], vec![(true, true); 6]].concat();
    let (bed, mut counts) = (Bed::new("$share/g/a", &members), [0; 6]);
    for seed in 0..6_000 {
        counts[bed.pick(1, seed).unwrap() - 180] += 1;
    }
    assert!(
        counts.iter().all(|count| (850..1_150).contains(count)),
        "{counts:?}"
    );
}

#[test]
fn less_busy_members_get_more() {
    let bed = Bed::new("$share/g/a", &[(false, true); 5]);
    for seed in 0..10_000 {
        let at = bed.pick(0, seed).unwrap();
        bed.group.members[at].load.add();
    }
    for member in &bed.group.members {
        assert!((1990..2010).contains(&member.load.waiting()));
    }
    bed.online[3].as_ref().unwrap().set_waiting(0);
    let picks = (0..1000).filter(|seed| bed.pick(0, *seed) == Some(3));
    // Two different members out of five include a given one with a probability of 2/5.
    assert!((350..450).contains(&picks.count()));
}

#[test]
fn a_member_that_is_behind_gets_nothing_while_another_keeps_up() {
    let mut bed = Bed::new("$share/g/a", &[(true, true), (true, true), (true, false)]);
    for member in &mut bed.group.members {
        member.options.qos = Qos::AtLeastOnce;
    }
    let set = |at: usize, readiness| bed.online[at].as_ref().unwrap().set_readiness(readiness);

    let always = |at| (0..100).all(|seed| bed.pick(0, seed) == Some(at));
    set(0, Readiness::Behind);
    assert!(always(1) && bed.group.pick_ready(0, |_| true).is_some());
    set(1, Readiness::Stalled);
    assert!(bed.group.pick_ready(0, |_| true).is_none());
    assert!(
        (0..3).all(|at| (0..100).any(|seed| bed.pick(0, seed) == Some(at))),
        "all sessions fill"
    );
    assert_eq!(
        bed.group.pick((0, Qos::AtMostOnce), 0, |_| true),
        Some(0),
        "an absent member would not get it"
    );
}

#[test]
fn publishers_spread_evenly_over_an_ordered_group() {
    let bed = Bed::new("$oshare/g/a", &[(false, true); 8]);
    let mut counts: HashMap<usize, usize> = HashMap::new();
    for n in 0..8000 {
        let publisher = ClientId::new(&format!("p{n}")).unwrap();
        let at = bed.pick(hash_publisher(&publisher), n).unwrap();
        *counts.entry(at).or_default() += 1;
    }
    assert!(counts.len() == 8 && counts.values().all(|n| (800..1200).contains(n)));
}

fn matched(groups: Vec<Group>) -> Arc<Matched> {
    Arc::new(Matched::new(SmallVec::new(), Vec::new()).with_groups(groups))
}

fn ids(picks: &KeyedPicks) -> Vec<MemberId> {
    let (matched, picks) = picks.targets().unwrap();
    let of = |pick: &Pick| matched.picked(*pick).unwrap().1.id.clone();
    picks.iter().map(of).collect()
}

#[test]
fn picks_of_one_publish_only_grow() {
    let message = message_of("p", "t");
    let first = Bed::new("$share/g/a", &[(false, true); 4]);
    let second = Bed::new("$share/h/a", &[(true, false)]);
    let mut picks = KeyedPicks::default();
    let one = matched(vec![first.group.clone()]);
    assert!(picks.extend(&one, &message, 1, 9, |_| true));
    let before = ids(&picks);
    assert!(!picks.extend(&one, &message, 2, 9, |_| true));
    assert_eq!(ids(&picks), before, "whatever the seed");
    // In the later match, the first group is gone and another one is new.
    let other = matched(vec![second.group.clone()]);
    assert!(picks.extend(&other, &message, 3, 9, |_| true));
    assert_eq!(ids(&picks), [before[0].clone(), inbox(0)]);
    assert_eq!(picks.stored().len(), 2);
}

#[test]
fn a_retry_goes_to_the_same_member() {
    let message = message_of("p", "t");
    let live_group = Bed::new("$share/g/a", &[(false, true); 4]);
    let inboxes = Bed::new("$share/h/a", &[(true, true); 4]);
    let left = Bed::new("$share/i/a", &[(true, true); 2]);
    let new = Bed::new("$share/j/a", &[(true, true); 2]);
    let stored = |bed: &Bed, member| StoredPick {
        filter: bed.group.filter.clone(),
        member,
        options: Some(SubscriptionOptions {
            qos: Qos::AtLeastOnce,
            id: std::num::NonZeroU32::new(7),
            ..SubscriptionOptions::default()
        }),
    };
    let resumed = vec![
        stored(&live_group, live(2)),
        stored(&inboxes, inbox(3)),
        stored(&left, inbox(9)),
    ];
    let decoded = StoredPick::decode(StoredPick::encode(&resumed)).unwrap();
    assert_eq!(decoded, resumed);
    let mut picks = KeyedPicks::resume(decoded, false);
    let groups = [&live_group, &inboxes, &left, &new].map(|bed| bed.group.clone());
    assert!(picks.extend(&matched(groups.into()), &message, 1, 9, |_| true));
    // A session that has left its group may have the message, so it gets the repetition too.
    let found = ids(&picks);
    assert_eq!((found.len(), &found[..2]), (3, &[inbox(3), inbox(9)][..]));
    assert_eq!(picks.stored()[..3], resumed);
    assert_eq!(picks.stored()[3].filter, new.group.filter);
}

#[test]
fn a_retry_goes_to_the_last_member_of_a_group_that_has_ended() {
    let left = StoredPick {
        filter: TopicFilter::new("$share/g/a".into()).unwrap(),
        member: inbox(1),
        options: Some(SubscriptionOptions::default()),
    };
    let mut picks = KeyedPicks::resume(vec![left], false);
    let message = message_of("p", "t");
    assert!(!picks.extend(&matched(Vec::new()), &message, 1, 9, |_| true));
    assert_eq!(ids(&picks), [inbox(1)]);
}

#[test]
fn a_retry_goes_to_the_node_of_a_live_member_that_has_left_only_if_that_remembers_it() {
    let bed = Bed::new("$share/g/a", &[(false, true)]);
    let left = StoredPick {
        filter: bed.group.filter.clone(),
        member: live(7),
        options: Some(SubscriptionOptions::default()),
    };
    let message = message_of("p", "t");
    for (remembers, expected) in [(true, vec![live(7)]), (false, vec![])] {
        let mut picks = KeyedPicks::resume(vec![left.clone()], true).remembered_by(|_| remembers);
        assert!(
            !picks.extend(&matched(vec![bed.group.clone()]), &message, 1, 9, |_| {
                true
            })
        );
        assert_eq!(ids(&picks), expected);
        assert_eq!(picks.unreached().count(), usize::from(!remembers));
    }
}

#[test]
fn a_stored_pick_prefers_an_offline_session_to_a_node_that_is_out_of_reach() {
    let bed = Bed::new("$share/g/a", &[(false, true), (true, false)]);
    let (mut picks, message) = (KeyedPicks::default(), message_of("p", "t"));
    picks.extend(&matched(vec![bed.group.clone()]), &message, 1, 9, |_| false);
    assert_eq!(ids(&picks), [inbox(1)]);
}

#[test]
fn a_match_that_the_cache_does_not_know_is_never_kept_for_later_publishes() {
    let message = message_of("p", "t");
    let is_stale = |picks: &KeyedPicks| picks.targets().unwrap().0.is_stale();
    let bed = Bed::new("$share/g/a", &[(false, true)]);
    let mut picks = KeyedPicks::default();
    picks.extend(&matched(vec![bed.group.clone()]), &message, 1, 9, |_| true);
    assert!(!is_stale(&picks), "the cache's own match");
    picks.extend(&matched(vec![bed.group.clone()]), &message, 1, 9, |_| true);
    assert!(is_stale(&picks), "merged from two matches");

    let mut picks = KeyedPicks::resume(
        vec![StoredPick {
            filter: bed.group.filter,
            member: inbox(1),
            options: Some(SubscriptionOptions::default()),
        }],
        false,
    );
    picks.extend(&matched(Vec::new()), &message, 1, 9, |_| true);
    assert!(is_stale(&picks), "with a former member");
}

fn scopes() -> impl Strategy<Value = &'static str> {
    prop_oneof![Just("$share/g/a"), Just("$oshare/g/a")]
}

fn members() -> impl Strategy<Value = Vec<(bool, bool)>> {
    prop::collection::vec(any::<(bool, bool)>(), 1..20)
}

proptest! {
    #[test]
    fn online_members_come_first_and_ended_sessions_never(
        scope in scopes(), members in members(), publisher: u64, seed: u64,
    ) {
        let bed = Bed::new(scope, &members);
        let picked = bed.pick(publisher, seed);
        prop_assert_eq!(picked, bed.pick(publisher, seed));
        let picked = picked.map(|at| members[at]);
        let has_online = members.iter().any(|(_, is_online)| *is_online);
        let has_persistent = members.iter().any(|(is_persistent, _)| *is_persistent);
        match picked {
            Some((_, is_online)) if has_online => prop_assert!(is_online),
            Some((is_persistent, _)) => prop_assert!(is_persistent),
            None => prop_assert!(!has_online && !has_persistent),
        }
    }

    #[test]
    fn excluded_members_are_not_picked(
        scope in scopes(), members in members(), publisher: u64, seed: u64,
    ) {
        let bed = Bed::new(scope, &members);
        if let Some(first) = bed.pick(publisher, seed) {
            let avoided = bed.group.members[first].id.clone();
            let second = bed.group.pick((publisher, Qos::AtLeastOnce), seed, |member| member.id != avoided);
            prop_assert_ne!(second, Some(first));
        }
    }

    #[test]
    fn an_ordered_group_keeps_its_publishers(
        count in 2usize..20, gone in 0usize..20, publishers: [u64; 8], seeds: [u64; 2],
    ) {
        let mut bed = Bed::new("$oshare/g/a", &vec![(false, true); count]);
        let gone = gone % count;
        let before = publishers.map(|publisher| bed.pick(publisher, seeds[0]));
        bed.online[gone] = None;
        for (publisher, before) in publishers.into_iter().zip(before) {
            let after = bed.pick(publisher, seeds[1]);
            if before == Some(gone) {
                prop_assert_ne!(after, before);
            } else {
                prop_assert_eq!(after, before);
            }
        }
    }

    #[test]
    fn any_bytes_are_picks_or_an_error(bytes: Vec<u8>) {
        let _ = StoredPick::decode(bytes.into());
    }
}

fn message_of(publisher: &str, topic: &str) -> Message {
    Message {
        topic: bifrust_model::Topic::new(topic.into()).unwrap(),
        payload: bytes::Bytes::new(),
        qos: Qos::ExactlyOnce,
        retain: false,
        stamp: bifrust_model::Hlc(1),
        expiry_seconds: None,
        properties: bytes::Bytes::new(),
        publisher: ClientId::new(publisher).unwrap(),
    }
}

fn declared(partitions: u8, order: Order) -> Group {
    let mut group = Group::new(TopicFilter::new("$share/g/#".into()).unwrap(), Vec::new());
    group.queue = Some(QueueRoute::from_options(
        &QueueRoute::new(partitions, order).to_options(),
    ));
    group
}

#[test]
fn messages_that_must_stay_in_order_go_to_one_partition() {
    let partitions = |order, message: fn(u64) -> Message| {
        let group = declared(8, order);
        let chosen = (0..200).map(|n| {
            group
                .receiver(group.choose(&message(n), n, |_| true).unwrap())
                .unwrap()
                .id
                .clone()
        });
        chosen.collect::<std::collections::HashSet<_>>().len()
    };
    let (one_publisher, one_topic): (fn(_) -> _, fn(_) -> _) = (
        |n| message_of("p", &format!("t/{n}")),
        |n| message_of(&format!("p{n}"), "t"),
    );
    assert_eq!(
        [Order::Publisher, Order::Topic, Order::None].map(|it| partitions(it, one_publisher)),
        [1, 8, 8]
    );
    assert_eq!(
        [Order::Publisher, Order::Topic, Order::None].map(|it| partitions(it, one_topic)),
        [8, 1, 8]
    );
}

#[test]
fn a_repeated_publish_goes_to_its_stored_partition_although_the_group_has_grown_or_is_gone() {
    let (message, mut picks) = (message_of("p", "t"), KeyedPicks::default());
    assert!(picks.extend(
        &matched(vec![declared(4, Order::None)]),
        &message,
        3,
        9,
        |_| true
    ));
    let stored = StoredPick::decode(StoredPick::encode(picks.stored())).unwrap();
    for groups in [vec![declared(64, Order::None)], Vec::new()] {
        let mut picks = KeyedPicks::resume(stored.clone(), true);
        assert!(!picks.extend(&matched(groups), &message, 42, 9, |_| true));
        let (matched, picks) = picks.targets().unwrap();
        assert_eq!(matched.picked(picks[0]).unwrap().1.id, MemberId::Queue(3));
    }
}

#[test]
fn the_groups_of_operators_do_not_count_against_the_fanout() {
    let other = || Bed::new("$share/other/#", &[(true, false)]).group;
    let mut refusing = other();
    let route = QueueRoute::new(1, Order::None)
        .automatic(true)
        .refusing(true);
    refusing.queue = Some(QueueRoute::from_options(&route.to_options()));
    let groups = [declared(1, Order::None), refusing];
    let all = matched([groups, [other(), other()]].concat());
    let message = message_of("p", "t");
    for (max, served) in [(0, 2), (1, 3), (2, 4), (9, 4)] {
        assert_eq!(all.pick_members(&message, 1, max).len(), served);
        assert_eq!(all.groups_left_out(max).len(), 4 - served);
        let mut keyed = KeyedPicks::default();
        keyed.extend(&all, &message, 1, max, |_| true);
        assert_eq!(keyed.stored().len(), served);
    }
    let mut keyed = KeyedPicks::default();
    keyed.extend(&matched(vec![other()]), &message, 1, 1, |_| true);
    let later = matched(vec![declared(1, Order::None), other()]);
    assert!(keyed.extend(&later, &message, 1, 1, |_| true));
}

#[test]
fn an_absent_member_is_the_last_choice_while_it_is_excluded() {
    for filter in ["$share/g/#", "$oshare/g/#"] {
        let group = Bed::new(filter, &[(true, false), (true, false)]).group;
        let picked = || {
            let picks = (0..64).map(|n| group.pick((n, Qos::AtMostOnce), n, |_| true).unwrap());
            Vec::from_iter(picks.collect::<std::collections::BTreeSet<_>>())
        };
        let exclude = |at: usize, qos| {
            group.members[at]
                .load
                .clone()
                .exclude(group.filter.clone(), qos)
        };
        let _earlier_subscription = exclude(1, Qos::AtLeastOnce);
        let (replaced, exclusion) = (exclude(0, Qos::AtMostOnce), exclude(0, Qos::AtMostOnce));
        drop(replaced);
        assert_eq!(picked(), [1]);
        drop(exclusion);
        assert_eq!(picked(), [0, 1]);
    }
}
