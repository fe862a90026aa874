use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use std::ops::Bound;

use bifrust_kv::testing::Bed;
use bifrust_model::{ClientId, Qos, Topic};
use bifrust_storage::Direction;
use proptest::prelude::*;

use super::*;
use crate::schema::{self, body};

const TENANT: TenantNumber = TenantNumber(7);
const ALL: PageLimit = PageLimit {
    messages: usize::MAX,
    bytes: usize::MAX,
};

fn message(topic: &str, payload: &str, stamp: Hlc) -> Message {
    Message {
        topic: Topic::new(topic.to_owned().into()).unwrap(),
        payload: payload.to_owned().into(),
        qos: Qos::AtLeastOnce,
        retain: true,
        stamp,
        expiry_seconds: None,
        properties: Bytes::from_static(b"props"),
        publisher: ClientId::new("p").unwrap(),
    }
}

fn stamped(tenant: TenantNumber, topic: &str, stamp: u64) -> Stamped {
    Stamped {
        key: schema::key(tenant, topic),
        stamp: Hlc(stamp),
    }
}

fn keep(topic: &str, payload: &str, stamp: u64) -> Command {
    keep_message(TENANT, &message(topic, payload, Hlc(stamp)))
}

/// Only a payload of one byte is stored inside the meta row.
fn keep_message(tenant: TenantNumber, message: &Message) -> Command {
    Command::Keep {
        topic: stamped(tenant, message.topic.as_str(), message.stamp.0),
        body: body::encode(message),
        expires_ms: message.expires_ms().unwrap_or_default(),
        is_inline: message.payload.len() == 1,
    }
}

fn clear(topic: &str, stamp: u64) -> Command {
    Command::Clear(stamped(TENANT, topic, stamp))
}

fn query(filter: &str) -> Query {
    Query::Scan(scan(filter))
}

fn scan(filter: &str) -> Scan {
    Scan {
        tenant: TENANT,
        filter: TopicFilter::new(filter.to_owned().into()).unwrap(),
        from: None,
        limit: ALL,
        now_ms: 0,
        reads_inline: true,
    }
}

fn topics(bed: &Bed<Last>, filter: &str) -> Vec<String> {
    let found = bed.query(query(filter));
    assert!(found.next.is_none());
    names(&found)
}

fn names(found: &Found) -> Vec<String> {
    let topics = found.messages.iter().map(|m| m.topic.as_str().to_owned());
    topics.collect()
}

fn payload(bed: &Bed<Last>, topic: &str) -> Option<String> {
    let found = bed.query(query(topic)).messages.pop()?;
    Some(String::from_utf8(found.payload.to_vec()).unwrap())
}

#[test]
fn the_newest_message_is_the_topics() {
    let mut bed = Bed::new(Last::default());
    let (_, effects) = bed.apply(keep("a", "1", 1));
    assert_eq!(effects, [Effect::Topics(1)]);
    let (_, effects) = bed.apply(keep("a", "2", 3));
    assert!(effects.is_empty());
    let (reply, _) = bed.apply(keep("a", "late", 2));
    assert_eq!(reply, Reply(Some(Hlc(3))));
    assert_eq!(payload(&bed, "a").as_deref(), Some("2"));
    let found = bed.query(query("a")).messages.pop().unwrap();
    assert_eq!(found, message("a", "2", Hlc(3)));
}

#[test]
fn another_message_with_the_same_stamp_is_told_from_a_repeated_one() {
    let commands = [
        keep("a", "1", 3),
        keep("a", "2", 3),
        keep("a", "long", 3),
        clear("a", 3),
    ];
    for stored in &commands {
        for next in &commands {
            let mut bed = Bed::new(Last::default());
            bed.apply(stored.clone());
            let before = payload(&bed, "a");
            let (reply, _) = bed.apply(next.clone());
            assert_eq!(reply, Reply((next != stored).then_some(Hlc(3))));
            assert_eq!(payload(&bed, "a"), before);
        }
    }
}

#[test]
fn a_message_is_in_exactly_one_row_whatever_it_replaces() {
    let command = |payload: Option<&str>, stamp| match payload {
        Some(payload) => keep("a", payload, stamp),
        None => clear("a", stamp),
    };
    for first in [Some("1"), Some("first"), None] {
        for second in [Some("2"), Some("second"), None] {
            let mut bed = Bed::new(Last::default());
            bed.apply(command(first, 1));
            bed.apply(command(second, 2));
            let expected = Vec::from_iter(second.map(|it| message("a", it, Hlc(2))));
            assert_eq!(bed.query(query("a")).messages, expected);
            assert_eq!(bed.query(query("#")).messages, expected);
            assert_eq!(bed.rows(BODY).len(), usize::from(second == Some("second")));
        }
    }
}

#[test]
fn a_backup_has_a_body_row_for_each_message() {
    let (mut new, mut old) = (Bed::new(Last::default()), Bed::new(Last::default()));
    for mut command in [
        keep("a", "1", 1),
        clear("b", 2),
        keep("c", "long", 3),
        keep_message(TENANT, &expiring("d", 4, 9)),
        clear("e", 5),
    ] {
        new.apply(command.clone());
        if let Command::Keep { is_inline, .. } = &mut command {
            *is_inline = false;
        }
        old.apply(command);
    }
    let (read, all) = (new.read(), Bound::Unbounded);
    for keyspace in [BODY, META] {
        let rows = Last::backup_rows(keyspace, &|it| read.range(it, all, all, Direction::Forward));
        assert_ne!(new.rows(keyspace), old.rows(keyspace));
        assert_eq!(Vec::from_iter(rows.map(Result::unwrap)), old.rows(keyspace));
    }
}

#[test]
fn a_cleared_topic_stays_clear_of_older_messages() {
    let mut bed = Bed::new(Last::default());
    bed.apply(keep("a", "1", 1));
    let (_, effects) = bed.apply(clear("a", 3));
    let cleared = Effect::Cleared(stamped(TENANT, "a", 3));
    assert_eq!(effects, [cleared, Effect::Topics(-1)]);
    bed.apply(keep("a", "late", 2));
    assert_eq!(payload(&bed, "a"), None);
    assert_eq!(topics(&bed, "#"), [""; 0]);
    let (_, effects) = bed.apply(keep("a", "new", 4));
    assert_eq!(effects, [Effect::Topics(1)]);
    bed.apply(clear("a", 3));
    assert_eq!(payload(&bed, "a").as_deref(), Some("new"));
}

#[test]
fn a_clear_that_overtakes_its_message_wins() {
    let mut bed = Bed::new(Last::default());
    bed.apply(clear("a", 2));
    bed.apply(keep("a", "late", 1));
    assert_eq!(payload(&bed, "a"), None);
}

#[test]
fn a_forgotten_clear_leaves_nothing_behind() {
    let mut bed = Bed::new(Last::default());
    bed.apply(keep("a", "1", 1));
    bed.apply(clear("a", 2));
    bed.apply(keep("b", "1", 1));
    bed.apply(clear("b", 2));
    bed.apply(keep("b", "new", 3));
    let clears = ["a", "b"].map(|topic| stamped(TENANT, topic, 2));
    bed.apply(Command::Forget(clears.into()));
    assert_eq!(bed.rows(META).len(), 1);
    assert_eq!(topics(&bed, "#"), ["b"]);
}

#[test]
fn every_command_may_come_twice_and_late() {
    let mut bed = Bed::new(Last::default());
    for command in [
        keep("a", "1", 1),
        clear("a", 2),
        keep("a", "2", 3),
        Command::Expire(vec![stamped(TENANT, "a", 3)]),
        keep("a", "3", 4),
        clear("a", 5),
        Command::Forget(vec![stamped(TENANT, "a", 5)]),
        Command::Expire(vec![stamped(TENANT, "never", 1)]),
        Command::Forget(vec![stamped(TENANT, "never", 1)]),
    ] {
        let (_, (_, effects)) = bed.apply_twice(command);
        assert!(effects.is_empty(), "applied again it has no effect");
    }
    bed.apply(keep("a", "9", 9));
    for late in [
        Command::Expire(vec![stamped(TENANT, "a", 3)]),
        Command::Forget(vec![stamped(TENANT, "a", 5)]),
        clear("a", 5),
        keep("a", "2", 3),
    ] {
        bed.apply(late);
        assert_eq!(payload(&bed, "a").as_deref(), Some("9"));
    }
}

#[test]
fn expired_messages_are_not_shown_and_named_for_removal() {
    let mut bed = Bed::new(Last::default());
    let stamp = Hlc::from_millis(1_000);
    let mut dying = message("a/b", "long", stamp);
    dying.expiry_seconds = Some(2);
    let topic = stamped(TENANT, "a/b", stamp.0);
    bed.apply(keep_message(TENANT, &dying));
    bed.apply(keep("a/c", "long", 5));
    for filter in ["a/b", "a/+"] {
        let at = |now_ms| {
            bed.query(Query::Scan(Scan {
                now_ms,
                ..scan(filter)
            }))
        };
        assert!(names(&at(2_999)).contains(&"a/b".to_owned()));
        let found = at(3_000);
        assert!(!names(&found).contains(&"a/b".to_owned()));
        assert_eq!(found.expired, std::slice::from_ref(&topic));
    }
    let (_, effects) = bed.apply(Command::Expire(vec![topic]));
    assert_eq!(effects, [Effect::Topics(-1), Effect::Expiring(-1)]);
    assert_eq!((bed.rows(BODY).len(), bed.rows(META).len()), (1, 1));
}

fn expiring(topic: &str, stamp_ms: u64, seconds: u32) -> Message {
    Message {
        expiry_seconds: Some(seconds),
        ..message(topic, "x", Hlc::from_millis(stamp_ms))
    }
}

#[test]
fn messages_that_expire_are_counted() {
    let mut bed = Bed::new(Last::default());
    let (_, effects) = bed.apply(keep_message(TENANT, &expiring("a", 1, 9)));
    assert_eq!(effects, [Effect::Topics(1), Effect::Expiring(1)]);
    let (_, effects) = bed.apply(keep_message(TENANT, &expiring("a", 2, 9)));
    assert!(effects.is_empty());
    let (_, effects) = bed.apply(keep("a", "stays", Hlc::from_millis(3).0));
    assert_eq!(effects, [Effect::Expiring(-1)]);
    bed.apply(keep_message(TENANT, &expiring("a", 4, 9)));
    assert!(bed.reopen().contains(&Effect::Expiring(1)));
    let (_, effects) = bed.apply(clear("a", Hlc::from_millis(5).0));
    assert!(effects.contains(&Effect::Expiring(-1)));
}

#[test]
fn a_sweep_finds_what_has_expired_of_all_tenants_page_by_page() {
    let mut bed = Bed::new(Last::default());
    let count = sweep::ROWS_MAX as u64 + 10;
    for n in 0..count {
        let tenant = TenantNumber(n % 3);
        bed.apply(keep_message(tenant, &expiring(&format!("t/{n}"), 1_000, 1)));
    }
    bed.apply(keep_message(TENANT, &expiring("late", 1_000, 2)));
    bed.apply(keep("stays", "x", 1));
    bed.apply(clear("cleared", 1));
    let page = |from, now_ms| bed.query(Query::Expired { from, now_ms });
    let none = page(None, 1_999);
    assert!(none.expired.is_empty() && none.next.is_some());

    let mut found = BTreeSet::new();
    let mut from = None;
    loop {
        let page = page(from, 2_000);
        found.extend(page.expired.into_iter().map(|topic| topic.key));
        from = page.next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!(found.len() as u64, count);
}

#[test]
fn leading_counts_topics_and_lists_clears() {
    let mut bed = Bed::new(Last::default());
    bed.apply(keep("a", "1", 1));
    bed.apply(keep("b", "1", 2));
    bed.apply(clear("b", 7));
    let cleared = Effect::Cleared(stamped(TENANT, "b", 7));
    let counts = [Effect::Topics(1), Effect::Expiring(0)];
    let expected = [&[cleared][..], &counts, &[Effect::Latest(Hlc(7))]].concat();
    assert_eq!(bed.reopen(), expected);
}

#[test]
fn system_topics_are_hidden_from_leading_wildcards() {
    let mut bed = Bed::new(Last::default());
    for topic in ["!", "$SYS/a", "$", "%", "a"] {
        bed.apply(keep(topic, "x", 1));
    }
    assert_eq!(topics(&bed, "#"), ["!", "%", "a"]);
    assert_eq!(topics(&bed, "+"), ["!", "%", "a"]);
    assert_eq!(topics(&bed, "+/a"), [""; 0]);
    assert_eq!(topics(&bed, "$SYS/#"), ["$SYS/a"]);
    assert_eq!(topics(&bed, "$SYS/+"), ["$SYS/a"]);
}

#[test]
fn tenants_stay_apart() {
    let mut bed = Bed::new(Last::default());
    for tenant in [6, 8] {
        bed.apply(keep_message(
            TenantNumber(tenant),
            &message("a", "x", Hlc(1)),
        ));
    }
    for filter in ["#", "+", "a"] {
        assert_eq!(topics(&bed, filter), [""; 0]);
    }
}

/// Counts seeks.
struct Counting<'a>(&'a dyn Read, AtomicUsize);

impl Read for Counting<'_> {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> bifrust_storage::Rows<'a> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.range(ks, start, end, direction)
    }
}

#[test]
fn what_matches_is_walked_and_what_does_not_is_skipped() {
    let mut bed = Bed::new(Last::default());
    for site in 0..20 {
        for device in 0..50 {
            bed.apply(keep(&format!("site/{site}/{device}/state"), "x", 1));
        }
    }
    for (filter, matches, look_ups) in [
        ("site/#", 1000, 1),
        ("site/+/+/state", 1000, 1),
        ("site/+/7/state", 20, 41),
        ("site/3/+/#", 50, 2),
        ("site/3/7/state", 1, 1),
        ("other/#", 0, 1),
    ] {
        let counting = Counting(bed.read(), AtomicUsize::new(0));
        let found = scan::page(&counting, &scan(filter)).unwrap();
        assert_eq!(found.messages.len(), matches, "{filter}");
        let made = counting.1.into_inner();
        // One look-up in each of the two keyspaces.
        assert!(made <= 2 * look_ups, "{filter}: {made} look-ups");
    }
}

#[test]
fn body_rows_between_small_messages_are_read_in_one_pass() {
    let mut bed = Bed::new(Last::default());
    bed.apply_batch((0..99).map(|n| keep(&n.to_string(), &"x".repeat(1 + n % 3), 1)));
    let counting = Counting(bed.read(), AtomicUsize::new(0));
    let found = scan::page(&counting, &scan("#")).unwrap();
    assert_eq!((found.messages.len(), counting.1.into_inner()), (99, 2));
}

#[test]
fn pages_are_bounded_by_messages_by_bytes_and_by_rows() {
    let mut bed = Bed::new(Last::default());
    let commands = (0..5000).map(|n| keep(&format!("a/{n:04}"), "0123456789", 1));
    bed.apply_batch(commands);
    let page = |filter: &str, messages, bytes| {
        let limit = PageLimit { messages, bytes };
        bed.query(Query::Scan(Scan {
            limit,
            ..scan(filter)
        }))
    };
    assert_eq!(page("#", 10, usize::MAX).messages.len(), 10);
    // Topic, payload and properties have 21 bytes in total.
    assert_eq!(page("#", 10, 63).messages.len(), 3);
    assert_eq!(page("#", 10, 64).messages.len(), 4);
    assert_eq!(page("#", 0, 0).messages.len(), 1);
    assert_eq!(page("#", usize::MAX, usize::MAX).messages.len(), 4096);
    let sparse = page("+", 10, 10);
    assert!(sparse.messages.is_empty());
    bed.apply_batch((0..4999).map(|n| clear(&format!("a/{n:04}"), 2)));
    let cleared = bed.query(query("#"));
    assert!(cleared.messages.is_empty() && cleared.next.is_some());
}

fn names_of(levels: &'static str) -> impl Strategy<Value = String> {
    prop::collection::vec(levels, 1..=4).prop_map(|levels| levels.join("/"))
}

fn filters() -> impl Strategy<Value = TopicFilter> {
    (names_of("[ab!]{0,2}|\\+|\\$s|\u{1}"), any::<bool>()).prop_filter_map(
        "no filter",
        |(name, multi)| {
            let text = match (multi, name.is_empty()) {
                (true, true) => "#".to_owned(),
                (true, false) => format!("{name}/#"),
                (false, _) => name,
            };
            TopicFilter::new(text.into()).ok()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Page by page, the scan finds exactly the topics that match by the MQTT rules, each once.
    #[test]
    fn the_scan_finds_what_matches(
        stored in prop::collection::btree_set(names_of("[ab!]{0,2}|\\$s|\u{1}"), 0..40),
        filters in prop::collection::vec(filters(), 1..10),
        messages in 1usize..5,
    ) {
        let mut bed = Bed::new(Last::default());
        let stored: BTreeSet<_> = stored.into_iter().filter(|topic| !topic.is_empty()).collect();
        bed.apply_batch(stored.iter().map(|topic| keep(topic, ["x", "long"][topic.len() % 2], 1)));
        for filter in filters {
            let expected: BTreeSet<_> =
                stored.iter().filter(|topic| filter.matches(topic)).cloned().collect();
            let mut all = Vec::new();
            let mut from = None;
            loop {
                let limit = PageLimit { messages, bytes: usize::MAX };
                let filter = filter.clone();
                let found = bed.query(Query::Scan(Scan { filter, limit, from, ..scan("x") }));
                prop_assert!(found.messages.len() <= messages);
                all.extend(names(&found));
                from = found.next;
                if from.is_none() {
                    break;
                }
            }
            prop_assert_eq!(all.len(), expected.len(), "{:?}", filter);
            prop_assert_eq!(all.into_iter().collect::<BTreeSet<_>>(), expected, "{:?}", filter);
        }
    }
}

#[test]
fn a_replica_knows_old_topics_while_and_after_it_reads_their_keys() {
    let mut bed = Bed::new(Last::default());
    // The keys of its first pages were written before it kept any.
    for topic in 0..3_000 {
        let (_, effects) = bed.apply(keep(&topic.to_string(), "new", 2));
        assert_eq!(effects, [Effect::Topics(1)]);
        let (reply, _) = bed.apply(keep(&(topic / 2).to_string(), "late", 1));
        assert_eq!(reply, Reply(Some(Hlc(2))), "topic {topic}");
    }
}

proptest! {
    #[test]
    fn a_prefix_is_occupied_if_it_begins_a_key(
        stored in prop::collection::vec("[ab]{0,2}(/[ab]{0,2}){0,2}b", 0..6),
        filters in prop::collection::vec("([ab]{0,2}/){0,2}(#|\\+|[ab]{0,2}b)", 0..8),
    ) {
        let mut bed = Bed::new(Last::default());
        stored.iter().for_each(|topic| drop(bed.apply(keep(topic, "x", 1))));
        let prefixes = filters.iter().map(|filter| prefix(TENANT, &scan(filter).filter).into());
        let mut prefixes: Vec<Bytes> = prefixes.collect();
        prefixes.sort_unstable();
        let begins_key = |prefix: &Bytes| {
            (stored.iter()).any(|topic| schema::key(TENANT, topic).starts_with(prefix))
        };
        let expected = (0..).zip(&prefixes).filter(|(_, prefix)| begins_key(prefix));
        let expected = Vec::from_iter(expected.map(|(at, _): (u32, _)| at));
        prop_assert_eq!(bed.query(Query::Occupied(prefixes)).occupied, expected);
    }
}
