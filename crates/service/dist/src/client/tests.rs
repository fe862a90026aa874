use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::LazyLock;
use std::sync::atomic::AtomicUsize;
use std::thread;

use bifrust_kv::testing::wait;
use bifrust_kv::{Clock, ExecuteError, QueryError};
use bifrust_model::{
    ClientId, Hlc, Incarnation, Message, NodeId, Qos, SubscriptionOptions, Tenant, TenantName,
    Topic,
};
use bifrust_plugin_api::{Counter, Gauge, Histogram, NoMeters};
use bifrust_storage::{Direction, Keyspace, Store};
use parking_lot::Mutex;

use super::*;
use crate::store::{Answer, Page, Query};
use crate::{LiveMember, MemberId};

mod cluster;
mod publish;
mod reads;

const TENANT: TenantNumber = TenantNumber(1);

fn this(incarnation: u64) -> NodeRef {
    NodeRef {
        id: NodeId(5),
        incarnation: Incarnation(incarnation),
    }
}

fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text.to_owned().into()).unwrap()
}

fn topic(text: &str) -> Topic {
    Topic::new(text.to_owned().into()).unwrap()
}

fn live(shard: u16) -> Receiver {
    let node = this(1);
    Receiver::Live { node, shard }
}

fn inbox(client: &str, incarnation: u64) -> Receiver {
    static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::new);
    Receiver::Inbox {
        client: ClientId::new(client).unwrap(),
        incarnation,
        options: SubscriptionOptions::default(),
        as_of: CLOCK.stamp(),
    }
}

fn keyspaces() -> Vec<Keyspace> {
    [bifrust_kv::keyspaces(), crate::keyspaces()].concat()
}

fn node(store: &Store) -> Node {
    let config = bifrust_kv::Config::default();
    Node::open(store.clone(), config, Clock::new()).unwrap()
}

struct Bed {
    node: Node,
    dist: Dist,
}

impl Bed {
    fn new() -> Self {
        Self::over(&Store::memory(&keyspaces()))
    }

    fn over(store: &Store) -> Self {
        let node = node(store);
        let dist = Dist::open(&node, this(1), &NoMeters).unwrap();
        Self { node, dist }
    }

    fn add(&self, text: &str, receiver: Receiver) {
        wait(|done| self.dist.add_route(TENANT, &filter(text), receiver, done)).unwrap();
    }

    fn remove(&self, text: &str, receiver: Receiver) {
        wait(|done| {
            self.dist
                .remove_route(TENANT, &filter(text), receiver, done)
        })
        .unwrap();
    }

    fn matched(&self, text: &str) -> Arc<Matched> {
        wait(|done| self.dist.match_topic(TENANT, &topic(text), done)).unwrap()
    }
}

#[test]
fn a_route_change_is_seen_by_the_next_match() {
    let bed = Bed::new();
    assert!(bed.dist.matched(TENANT, "a/b", Qos::AtLeastOnce).is_none());
    assert!(bed.matched("a/b").is_empty());
    let empty = bed.dist.matched(TENANT, "a/b", Qos::AtLeastOnce).unwrap();
    bed.add("a/+", live(3));
    assert!(empty.is_stale());
    let found = bed.dist.matched(TENANT, "a/b", Qos::AtLeastOnce);
    assert!(found.is_none_or(|found| !found.is_empty()));
    let found = bed.matched("a/b");
    assert_eq!(found.live[0].shards, 8);
    bed.add("x/#", live(3));
    assert!(!found.is_stale());
    bed.add("#", inbox("c", 1));
    assert!(found.is_stale());
    let found = bed.matched("a/b");
    assert_eq!(found.inboxes[0].client.as_str(), "c");
    bed.remove("a/+", live(3));
    bed.remove("#", inbox("c", 2));
    assert_eq!(bed.matched("a/b").inboxes.len(), 1);
    bed.remove("#", inbox("c", 1));
    assert!(bed.matched("a/b").is_empty());
    bed.node.stop();
}

#[test]
fn routes_that_are_added_together_outdate_matches_and_are_removed_one_by_one() {
    let bed = Bed::new();
    bed.add("a/+", live(1));
    let topics = ["a/b", "c//d"];
    let before = topics.map(|topic| [bed.matched(topic), bed.matched(topic)]);
    let filters = vec![filter("a/+"), filter("c//#")];
    assert!(filters.iter().all(Dist::can_add_together));
    wait(|done| bed.dist.add_live_routes(TENANT, filters, 3, done)).unwrap();
    assert!(before.iter().flatten().all(|matched| matched.is_stale()));
    assert_eq!(topics.map(|it| bed.matched(it).live[0].shards), [10, 8]);
    bed.remove("a/+", live(3));
    bed.remove("c//#", live(3));
    assert_eq!(bed.matched("a/b").live[0].shards, 2);
    assert!(bed.matched("c//d").is_empty());
    for alone in ["$share/g/a", &"a".repeat(1025)] {
        assert!(!Dist::can_add_together(&filter(alone)));
    }
    bed.node.stop();
}

#[test]
fn a_late_change_does_not_undo_a_later_one() {
    let bed = Bed::new();
    let late = inbox("c", 1);
    bed.add("a", inbox("c", 1));
    let removed = wait(|done| (bed.dist).remove_route(TENANT, &filter("a"), late.clone(), done));
    assert!(matches!(removed, Err(RouteError::Late)));
    assert_eq!(bed.matched("a").inboxes.len(), 1);
    bed.remove("a", inbox("c", 1));
    let added = wait(|done| bed.dist.add_route(TENANT, &filter("a"), late, done));
    assert!(matches!(added, Err(RouteError::Late)));
    assert!(bed.matched("a").is_empty());
    bed.node.stop();
}

#[test]
fn new_topics_are_matched_in_memory_and_repeated_ones_are_cached() {
    let bed = Bed::new();
    let matched = |text: &str| bed.dist.matched(TENANT, text, Qos::AtLeastOnce);
    bed.add("a/+", live(3));
    bed.matched("a/0");
    while matched("a/1").is_none() {
        thread::yield_now(); // until the routes are loaded
    }
    let first = matched("a/2").unwrap();
    assert_eq!(first.live[0].shards, 8);
    assert!(first.is_stale(), "it must not be kept");
    let again = matched("a/2").unwrap();
    assert!(!again.is_stale());
    assert!(Arc::ptr_eq(&again, &matched("a/2").unwrap()));
    bed.add("a/2", live(1));
    assert!(again.is_stale());
    assert_eq!(matched("a/2").unwrap().live[0].shards, 10);
    bed.remove("a/+", live(3));
    assert_eq!(matched("a/2").unwrap().live[0].shards, 2);
    assert!(matched("a/3").unwrap().is_empty());
    bed.node.stop();
}

#[test]
fn a_route_is_known_from_memory_only_with_its_session_and_its_options() {
    let bed = Bed::new();
    let has = |receiver| bed.dist.has_route(TENANT, &filter("all"), &receiver);
    // The routes of this filter fill several blocks.
    let clients = || (0..300).map(|n| inbox(&format!("device-{n}"), 1));
    clients().for_each(|receiver| bed.add("all", receiver));
    let began = std::time::Instant::now();
    while !has(inbox("device-7", 1)) {
        assert!(began.elapsed().as_secs() < 60, "no routes are loaded");
        thread::yield_now();
    }
    assert!(clients().all(has));
    assert!(!has(inbox("device-7", 2)));
    let mut changed = inbox("device-7", 1);
    if let Receiver::Inbox { options, .. } = &mut changed {
        options.no_local = true;
    }
    assert!(!has(changed));
    bed.remove("all", inbox("device-7", 1));
    assert!(!has(inbox("device-7", 1)));
    bed.dist.0.holding.end();
    assert!(!has(inbox("device-8", 1)), "without a lease");
    bed.node.stop();
}

#[test]
fn removals_are_forgotten_in_time_and_remembered_over_a_restart() {
    let store = Store::memory(&keyspaces());
    let remembered = || {
        let all = Bound::Unbounded;
        let rows = (store.read()).range(Keyspace("dist_removed"), all, all, Direction::Forward);
        rows.count()
    };
    let bed = Bed::over(&store);
    bed.remove("a", inbox("c", 1));
    bed.node.stop();
    let bed = Bed::over(&store);
    bed.remove("b", inbox("c", 1));
    assert_eq!(remembered(), 2);
    let minutes_later = Hlc::from_millis(bed.node.clock().now_ms() + 120_000);
    (bed.dist.0.stamps.latest).store(minutes_later.0, Ordering::Relaxed);
    bed.remove("c", inbox("c", 1));
    bed.node.stop();
    assert_eq!(remembered(), 1);
}

#[test]
fn removals_are_forgotten_without_a_further_change_of_routes() {
    for (later_ms, expected) in [(0, 1), (120_000, 0)] {
        let store = Store::memory(&keyspaces());
        let bed = Bed::over(&store);
        bed.remove("a", inbox("c", 1));
        bed.node.stop();
        let bed = Bed::over(&store);
        let clock = bed.node.clock();
        clock.resume_after(Hlc::from_millis(clock.now_ms() + later_ms));
        bed.dist.tidy(0, 0);
        bed.node.stop();
        let all = Bound::Unbounded;
        let rows = (store.read()).range(Keyspace("dist_removed"), all, all, Direction::Forward);
        assert_eq!(rows.count(), expected);
    }
}

#[test]
fn removals_of_more_long_filters_than_are_listed_are_forgotten() {
    let bed = Bed::new();
    (0..100).for_each(|number| bed.remove(&format!("{number:0>30000}"), inbox("c", 1)));
    let remembered = || {
        let (read, all) = (bed.node.store().read(), Bound::Unbounded);
        (read.range(Keyspace("dist_removed"), all, all, Direction::Forward)).count()
    };
    assert_eq!(remembered(), 100);
    let minutes_later = Hlc::from_millis(bed.node.clock().now_ms() + 120_000);
    bed.dist.forget(minutes_later);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while remembered() > 0 {
        assert!(
            std::time::Instant::now() < deadline,
            "{} are left",
            remembered()
        );
        std::thread::yield_now();
    }
    bed.node.stop();
}

#[test]
fn what_is_no_route_is_refused() {
    let bed = Bed::new();
    let add = |filter: &TopicFilter, receiver| {
        wait(|done| bed.dist.add_route(TENANT, filter, receiver, done))
    };
    assert_eq!(
        add(&filter("a"), live(64)),
        Err(RouteError::NoSuchShard(64))
    );
    let long = filter(&"a/".repeat(32_000));
    let client = inbox(&"c".repeat(9_000), 1);
    assert_eq!(add(&long, client.clone()), Err(RouteError::TooLong));
    // Otherwise a caller whose route was refused would retry the removal forever.
    let removed = wait(|done| bed.dist.remove_route(TENANT, &long, client, done));
    assert_eq!(removed, Ok(()));
    bed.node.stop();
    let refused = add(&filter("a"), live(1));
    assert_eq!(refused, Err(RouteError::Refused(ExecuteError::Stopping)));
    let matched = wait(|done| bed.dist.match_topic(TENANT, &topic("a"), done));
    assert_eq!(matched.unwrap_err(), MatchError::Stopping);
}

/// Threads change routes while others publish: every match after an acknowledgement includes the
/// change.
#[test]
fn racing_changes_and_matches_never_leave_a_wrong_match() {
    const ROUNDS: usize = 300;
    let bed = Bed::new();
    thread::scope(|scope| {
        for n in 0..4u16 {
            let bed = &bed;
            scope.spawn(move || {
                let text = ["a/+", "#", "a/b", "+/b/#"][usize::from(n)];
                for _ in 0..ROUNDS {
                    bed.add(text, live(n));
                    let mask = bed.matched("a/b").live[0].shards;
                    assert_ne!(mask & 1 << n, 0, "{text} was added");
                    bed.remove(text, live(n));
                    let live = &bed.matched("a/b").live;
                    let mask = live.first().map_or(0, |target| target.shards);
                    assert_eq!(mask & 1 << n, 0, "{text} was removed");
                }
            });
        }
    });
    bed.node.stop();
}

/// The same with topics that were mostly never published before.
#[test]
fn racing_changes_and_new_topics_never_hide_a_route() {
    const ROUNDS: usize = 300;
    let bed = Bed::new();
    thread::scope(|scope| {
        for n in 0..4u16 {
            let bed = &bed;
            scope.spawn(move || {
                let has = |found: &Matched| found.live.iter().any(|t| t.shards & 1 << n != 0);
                for round in 0..ROUNDS {
                    let name = format!("t/{}/{round}", round % 3);
                    let text = [&name, "t/#", "+/+/+", &format!("+/{}/#", round % 3)];
                    let text = text[usize::from(n)];
                    let before = bed.dist.matched(TENANT, &name, Qos::AtLeastOnce);
                    bed.add(text, live(n));
                    assert!(before.is_none_or(|before| before.is_stale()), "{text}");
                    let known = bed.dist.matched(TENANT, &name, Qos::AtLeastOnce);
                    assert!(known.is_none_or(|known| has(&known)), "{text}");
                    assert!(has(&bed.matched(&name)), "{text}");
                    bed.remove(text, live(n));
                    assert!(!has(&bed.matched(&name)), "{text}");
                }
            });
        }
        for _ in 0..2 {
            scope.spawn(|| {
                for number in 0..10 * ROUNDS {
                    bed.matched(&format!("t/{}/new{number}", number % 3));
                }
            });
        }
    });
    bed.node.stop();
}

#[derive(Default)]
struct OneGauge(Gauge);

impl Meters for OneGauge {
    fn counter(&self, _meter: Meter) -> Counter {
        Counter::default()
    }

    fn gauge(&self, meter: Meter) -> Gauge {
        match meter.name {
            "bifrust_dist_routes" => self.0.clone(),
            _ => Gauge::default(),
        }
    }

    fn histogram(&self, _meter: Meter) -> Histogram {
        Histogram::default()
    }
}

#[test]
fn live_routes_of_an_ended_incarnation_are_swept_and_others_stay() {
    let store = Store::memory(&keyspaces());
    let before = node(&store);
    let dist = Dist::open(&before, this(1), &NoMeters).unwrap();
    let add = |dist: &Dist, text: &str, receiver| {
        wait(|done| dist.add_route(TENANT, &filter(text), receiver, done)).unwrap();
    };
    for n in 0..100 {
        add(&dist, &format!("a/{n}"), live(0));
    }
    add(&dist, "#", inbox("c", 1));
    before.stop();

    let now = node(&store);
    let gauge = OneGauge::default();
    let dist = Dist::open(&now, this(2), &gauge).unwrap();
    let node = this(2);
    add(&dist, "a/7", Receiver::Live { node, shard: 1 });
    // Stopping first completes queued commands, here those of the sweep.
    while gauge.0.value() > 2 {
        thread::yield_now();
    }
    let found = wait(|done| dist.match_topic(TENANT, &topic("a/7"), done)).unwrap();
    assert_eq!(found.live.len(), 1);
    assert_eq!(found.live[0].node, node);
    assert_eq!(found.inboxes.len(), 1);
    assert_eq!(gauge.0.value(), 2);
    now.stop();
}

#[test]
fn stamps_are_later_than_all_rows_also_if_the_clock_went_back() {
    let latest = Arc::new(AtomicU64::new(u64::MAX - 10));
    let stamps = Stamps {
        clock: Clock::new(),
        latest,
    };
    assert_eq!(stamps.next(), Hlc(u64::MAX - 9));
    assert_eq!(stamps.next(), Hlc(u64::MAX - 8));
}

/// Holds answers back until the test releases them.
#[derive(Default)]
struct Held {
    asked: Mutex<VecDeque<Then<Result<Answer, QueryError>>>>,
    /// The keys whose ranges were asked.
    keys: Mutex<Vec<Bytes>>,
    refuses: Mutex<Option<ExecuteError>>,
}

impl RouteRange for Arc<Held> {
    fn change(
        &self,
        _lane: TenantNumber,
        _key: &[u8],
        _command: Command,
        _ack: Ack,
        done: Then<Result<crate::schema::reply::Reply, ExecuteError>>,
    ) {
        let refuses = *self.refuses.lock();
        done(refuses.map_or(Ok(crate::schema::reply::Reply::of(Some(Bytes::new()))), Err));
    }

    fn ask(&self, key: &[u8], _: Query, done: Then<Result<Answer, QueryError>>) {
        self.keys.lock().push(Bytes::copy_from_slice(key));
        self.asked.lock().push_back(done);
    }

    fn run(&self, _: TenantNumber, job: Then<Result<(), QueryError>>) {
        job(Ok(()));
    }
}

impl Held {
    fn answer(&self) {
        let done = self.asked.lock().pop_front().unwrap();
        let (rows, next) = (Vec::new(), None);
        done(Ok(Answer::Page(Page { rows, next })));
    }

    fn dist(self: &Arc<Self>) -> Dist {
        let clock = Clock::new();
        let leading = Arc::new(Leading::new(clock.clone(), Config::default().give_up_after));
        let stamps = Stamps {
            clock,
            latest: Arc::default(),
        };
        let config = Config::default();
        let removals = Arc::new(crate::store::tombstones(Store::memory(&keyspaces())));
        Dist::over(
            Box::new(self.clone()),
            this(1),
            stamps,
            removals,
            leading,
            &config,
            &NoMeters,
        )
    }
}

#[test]
fn the_range_with_the_members_of_a_group_knows_whether_it_has_room() {
    let held = Arc::new(Held::default());
    let group = filter("$share/g/a");
    let done = Box::new(|_| ());
    (held.dist()).join_group(TENANT, &group, inbox("c", 1), 2, done);
    let members = route_key::prefix(TENANT, &group);
    assert_eq!(*held.keys.lock(), [members]);
}

#[test]
fn only_a_change_known_not_to_be_made_leaves_matches_alone() {
    for (error, is_stale) in [(ExecuteError::Busy, false), (ExecuteError::Unknown, true)] {
        let held = Arc::new(Held::default());
        let dist = held.dist();
        dist.match_topic(TENANT, &topic("a"), Box::new(|_| {}));
        held.answer();
        let matched = dist.matched(TENANT, "a", Qos::AtLeastOnce).unwrap();
        *held.refuses.lock() = Some(error);
        let added = wait(|done| dist.add_route(TENANT, &filter("a"), live(0), done));
        assert_eq!(added, Err(RouteError::from(error)));
        assert_eq!(matched.is_stale(), is_stale);
    }
}
