//! The receivers of a topic, and what the search for them costs.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_kv::Bounds;
use bifrust_kv::testing::within;
use parking_lot::Mutex;
use proptest::prelude::*;

use bifrust_storage::Direction;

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
fn gaps_end_where_the_range_ends_that_was_read() {
    let mut bed = Bed::new(Routes::default());
    for name in ["a/x", "m/x", "z/x"] {
        bed.apply(set(name, node(1, 1), 0, 1));
    }
    let key = |name: &str| route_key::encode(TENANT, &filter(name), &ReceiverKey::Live(node(1, 1)));
    // The neighbouring ranges have the routes `a/x` and `z/x`.
    let bounds = Bounds {
        start: key("c"),
        end: Some(key("p")),
    };
    for topic in ["a/x", "b", "d", "m/y", "o", "q", "z/x"] {
        let (targets, gaps) = targets(&within(bed.read(), &bounds), TENANT, topic).unwrap();
        assert_eq!(targets, Targets::default());
        for Gap { start, end } in gaps {
            assert!(bounds.start <= start, "{topic}: starts in another range");
            assert!(
                Some(end) <= bounds.end.as_ref().map(|end| end.to_vec()),
                "{topic}"
            );
        }
    }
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
            // The result is the same with and without limited seeks.
            let untidy = Watched::new(bed.read(), u64::MAX);
            let (mut near, gaps) = matching::targets(&untidy, TENANT, topic).unwrap();
            let mut far = matched(&bed, TENANT, topic);
            near.inboxes.sort_by(|a, b| a.client.cmp(&b.client));
            far.inboxes.sort_by(|a, b| a.client.cmp(&b.client));
            prop_assert_eq!(near, far, "{}", topic);
            prop_assert!(gaps.is_empty());
            let groups = matched(&bed, TENANT, topic).groups;
            let expected = numbered.iter().filter(|(text, number)| {
                *number % 2 == 0 && filter(text).matches(topic)
            });
            prop_assert_eq!(groups.len(), expected.count(), "{}", topic);
            prop_assert!(groups.iter().all(|group| group.filter.matches(topic)));
        }
    }
}

/// Records all seeks, and reports a given number of deleted rows.
struct Watched<'a> {
    rows: &'a dyn Read,
    removed: u64,
    looks: Mutex<Vec<(Bound<Bytes>, Bound<Bytes>)>>,
}

impl<'a> Watched<'a> {
    fn new(rows: &'a dyn Read, removed: u64) -> Self {
        let looks = Mutex::default();
        Self {
            rows,
            removed,
            looks,
        }
    }

    /// Number of seeks that would step over the row if it were deleted.
    fn looks_over(&self, key: &[u8]) -> usize {
        let looks = self.looks.lock();
        let spans = looks.iter().filter(|look| {
            let (start, end) = look;
            let bounds = (
                start.as_ref().map(|key| &key[..]),
                end.as_ref().map(|key| &key[..]),
            );
            std::ops::RangeBounds::<[u8]>::contains(&bounds, key)
        });
        spans.count()
    }
}

impl Read for Watched<'_> {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.rows.get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> bifrust_storage::Rows<'a> {
        let look = (
            start.map(Bytes::copy_from_slice),
            end.map(Bytes::copy_from_slice),
        );
        self.looks.lock().push(look);
        self.rows.range(ks, start, end, direction)
    }

    fn removed(&self, _ks: Keyspace) -> u64 {
        self.removed
    }
}

#[test]
fn the_cost_does_not_grow_with_filters_that_do_not_match() {
    let mut bed = Bed::new(Routes::default());
    for number in 0..2000 {
        bed.apply(set(&format!("site/{number}/+/temp"), node(1, 1), 0, 1));
    }
    let watched = Watched::new(bed.read(), 0);
    let (targets, gaps) = matching::targets(&watched, TENANT, "site/77/x/temp").unwrap();
    assert!(gaps.is_empty());
    assert_eq!(targets.live.len(), 1);
    let reads = watched.looks.into_inner().len();
    assert!(reads <= 4, "{reads} reads");
}

#[test]
fn rows_removed_elsewhere_are_not_stepped_over() {
    let mut bed = Bed::new(Routes::default());
    bed.apply(set("lat/+", node(1, 1), 0, 1));
    bed.apply(set("later", node(1, 1), 0, 1));
    for topic in ["lat/a", "lat/z", "kat", "lat/c/7/d", "zat/x"] {
        let elsewhere = live_key(TENANT, "lat/c/3", node(1, 1));
        let untidy = Watched::new(bed.read(), 100_000);
        let (near, _) = matching::targets(&untidy, TENANT, topic).unwrap();
        // Only the seek for the row's own branch may meet it: `lat` exists, so `lat/c` may exist.
        let over = untidy.looks_over(&elsewhere);
        let allowed = 1 + usize::from(topic.starts_with("lat/c"));
        assert!(over <= allowed, "{topic}: {over} looks");
        let tidy = Watched::new(bed.read(), 0);
        let (far, _) = matching::targets(&tidy, TENANT, topic).unwrap();
        assert_eq!(near, far);
    }
}
