//! The receivers of a topic.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::MemberId;

#[test]
fn one_session_is_one_target_with_all_its_subscriptions() {
    let mut bed = Bed::new(Routes::default());
    bed.apply(put("a/#", "c", 1, Qos::AtMostOnce, 1));
    bed.apply(put("a/+", "c", 1, Qos::ExactlyOnce, 2));
    bed.apply(put("a/b", "d", 9, Qos::AtLeastOnce, 3));
    bed.apply(put("b/#", "c", 1, Qos::AtLeastOnce, 4));
    let mut inboxes = matched(&bed, TENANT, "a/b").inboxes;
    inboxes.sort_by(|a, b| a.client.cmp(&b.client));
    assert_eq!(inboxes.len(), 2);
    assert_eq!(inboxes[0].incarnation, 1);
    let granted: Vec<_> = inboxes[0].subscriptions.iter().map(|s| s.qos).collect();
    assert_eq!(granted, [Qos::AtMostOnce, Qos::ExactlyOnce]);
    assert_eq!(inboxes[1].client.as_str(), "d");
}

#[test]
fn tenants_stay_apart() {
    let mut bed = Bed::new(Routes::default());
    for tenant in [6, 8] {
        let key = live_key(TenantNumber(tenant), "#", node(1, 1));
        let (shard, stamp) = (0, Hlc(1));
        bed.apply(Command::SetShard { key, shard, stamp });
    }
    assert!(live(&bed, "a").is_empty());
    assert_eq!(matched(&bed, TenantNumber(8), "a").live.len(), 1);
}

#[test]
fn members_are_gathered_by_group_and_stay_out_of_the_rest() {
    let mut bed = Bed::new(Routes::default());
    bed.apply(put("a/+", "plain", 1, Qos::AtMostOnce, 1));
    bed.apply(put("$share/g/a/+", "c", 5, Qos::AtLeastOnce, 1));
    bed.apply(join("$share/g/a/+", session(1, 7), Qos::ExactlyOnce, 1));
    bed.apply(join("$share/h/a/+", session(1, 7), Qos::AtMostOnce, 1));
    bed.apply(join("$oshare/g/a/+", session(1, 7), Qos::AtMostOnce, 1));
    bed.apply(join("$share/g/a/b", session(1, 7), Qos::AtMostOnce, 1));
    bed.apply(join("$share/g/x", session(1, 7), Qos::AtMostOnce, 1));
    let found = matched(&bed, TENANT, "a/b");
    assert!(found.live.is_empty());
    assert_eq!(found.inboxes.len(), 1);
    let groups = found.groups.iter();
    let groups: Vec<_> = groups
        .map(|group| (group.filter.as_str(), group.members.len()))
        .collect();
    let expected = [
        ("$share/g/a/+", 2),
        ("$share/h/a/+", 1),
        ("$oshare/g/a/+", 1),
        ("$share/g/a/b", 1),
    ];
    assert_eq!(groups, expected);
    let member = |client: &str| MemberId::Inbox {
        client: ClientId::new(client).unwrap(),
        incarnation: 5,
    };
    let expected = [
        (member("c"), options(Qos::AtLeastOnce)),
        (MemberId::Live(session(1, 7)), options(Qos::ExactlyOnce)),
    ];
    assert_eq!(found.groups[0].members, expected);

    let key = member_key("$share/h/a/+", session(1, 7));
    bed.apply(Command::DropInbox { key, stamp: Hlc(2) });
    assert_eq!(matched(&bed, TENANT, "a/b").groups.len(), 3);
}

fn names(levels: &'static str, max: usize) -> impl Strategy<Value = String> {
    prop::collection::vec(levels, 1..=max).prop_map(|levels| levels.join("/"))
}

fn filters() -> impl Strategy<Value = String> {
    (names("[ab!]{0,2}|\\+|\\$s|\u{1}", 4), any::<bool>()).prop_filter_map(
        "no filter",
        |(name, multi)| {
            let text = match (multi, name.is_empty()) {
                (true, true) => "#".to_owned(),
                (true, false) => format!("{name}/#"),
                (false, _) => name,
            };
            TopicFilter::new(text.clone().into()).ok().map(|_| text)
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// The scan finds exactly the filters that match by the MQTT rules.
    #[test]
    fn the_scan_finds_what_matches(
        filters in prop::collection::btree_set(filters(), 0..40),
        topics in prop::collection::vec(names("[ab!]{0,2}|\\$s|\u{1}", 4), 1..10),
    ) {
        let mut bed = Bed::new(Routes::default());
        // One session per filter, named by the filter's number. Every second one is also a member
        // of a group.
        let numbered: BTreeMap<_, _> = filters.iter().zip(0..).collect();
        for (text, number) in &numbered {
            bed.apply(put(text, &format!("c{number}"), 1, Qos::AtMostOnce, 1));
            if number % 2 == 0 {
                let shared = format!("$share/g/{text}");
                bed.apply(put(&shared, &format!("c{number}"), 1, Qos::AtMostOnce, 1));
            }
        }
        bed.apply(put("other/filter", "x", 1, Qos::AtMostOnce, 1));
        for topic in topics.iter().filter(|topic| !topic.is_empty()) {
            let expected: BTreeSet<_> = numbered
                .iter()
                .filter(|(text, _)| filter(text).matches(topic))
                .map(|(_, number)| format!("c{number}"))
                .collect();
            let found = clients(&bed, topic);
            prop_assert_eq!(found.len(), expected.len(), "{}", topic);
            prop_assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected, "{}", topic);
            let groups = matched(&bed, TENANT, topic).groups;
            let expected = numbered.iter().filter(|(text, number)| {
                *number % 2 == 0 && filter(text).matches(topic)
            });
            prop_assert_eq!(groups.len(), expected.count(), "{}", topic);
            prop_assert!(groups.iter().all(|group| group.filter.matches(topic)));
        }
    }
}
