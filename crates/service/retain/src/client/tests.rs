use std::sync::mpsc;
use std::time::Duration;

use bifrust_kv::Clock;
use bifrust_kv::testing::wait;
use bifrust_model::{ClientId, Qos, TenantName, Topic};
use bifrust_plugin_api::{Counter, DefaultSettings, Gauge, Histogram};
use bifrust_storage::{Keyspace, Store, WriteBatch};

use super::*;

/// Returns the same meters on each call.
#[derive(Default)]
struct OneOfEach(Gauge);

impl Meters for OneOfEach {
    fn counter(&self, _meter: Meter) -> Counter {
        Counter::default()
    }

    fn gauge(&self, _meter: Meter) -> Gauge {
        self.0.clone()
    }

    fn histogram(&self, _meter: Meter) -> Histogram {
        Histogram::default()
    }
}

struct Bed {
    node: Node,
    retain: Retain,
    topics: Gauge,
    tenant: Arc<Tenant>,
}

impl Bed {
    fn new() -> Self {
        Self::over(Store::memory(&keyspaces()))
    }

    fn over(store: Store) -> Self {
        let config = bifrust_kv::Config::default();
        let node = Node::open(store, config, Clock::new()).unwrap();
        let meters = OneOfEach::default();
        let registry = Registry::open(&node, Arc::new(DefaultSettings::default())).unwrap();
        // The test starts each sweep itself.
        let retain = Retain::open_unswept(&node, registry, None, &meters).unwrap();
        let tenant = Arc::new(Tenant {
            number: TenantNumber(1),
            name: TenantName::new("acme").unwrap(),
            settings: Default::default(),
        });
        Self {
            node,
            retain,
            topics: meters.0,
            tenant,
        }
    }

    fn store(&self, topic: &str, payload: &str, stamp: Hlc) {
        let message = message(topic, payload, stamp);
        wait(|done| self.retain.store(&self.tenant, &message, done)).unwrap();
    }

    fn page(&self, filter: &str, from: Option<Cursor>, messages: usize, now_ms: u64) -> Page {
        let filter = TopicFilter::new(filter.to_owned().into()).unwrap();
        let limit = PageLimit {
            messages,
            bytes: usize::MAX,
        };
        let tenant = self.tenant.number;
        wait(|done| self.retain.scan(tenant, &filter, from, limit, now_ms, done)).unwrap()
    }
}

fn keyspaces() -> Vec<Keyspace> {
    [
        bifrust_kv::keyspaces(),
        bifrust_registry::keyspaces(),
        crate::keyspaces(),
    ]
    .concat()
}

fn message(topic: &str, payload: &str, stamp: Hlc) -> Message {
    Message {
        topic: Topic::new(topic.to_owned().into()).unwrap(),
        payload: payload.to_owned().into(),
        qos: Qos::AtLeastOnce,
        retain: true,
        stamp,
        expiry_seconds: Some(10),
        properties: bytes::Bytes::new(),
        publisher: ClientId::new("p").unwrap(),
    }
}

#[test]
fn what_was_stored_is_seen_by_the_next_scan() {
    let bed = Bed::new();
    for (n, topic) in ["a/b", "a/c", "a", "b"].into_iter().enumerate() {
        bed.store(topic, "x", Hlc(n as u64 + 1));
    }
    assert_eq!(bed.topics.value(), 4);
    let first = bed.page("a/#", None, 2, 0);
    assert_eq!(first.messages.len(), 2);
    let second = bed.page("a/#", first.next, 2, 0);
    let topics: Vec<_> = first.messages.iter().chain(&second.messages).collect();
    let topics: Vec<_> = topics.iter().map(|m| m.topic.as_str()).collect();
    assert_eq!(topics, ["a", "a/b", "a/c"]);
    assert_eq!(second.next, None);
    bed.store("a", "", Hlc(9));
    assert_eq!(bed.page("a", None, 2, 0).messages, []);
    assert_eq!(bed.topics.value(), 3);
    bed.node.stop();
}

#[test]
fn a_node_without_a_cluster_stores_each_message_in_a_body_row() {
    let bed = Bed::new();
    bed.store("a", "x", Hlc(1));
    let (read, key) = (bed.node.store().read(), schema::key(bed.tenant.number, "a"));
    assert!(read.get(crate::store::BODY, &key).unwrap().is_some());
    bed.node.stop();
}

#[test]
fn unacknowledged_messages_are_visible_before_their_sync_unless_they_flood() {
    let bed = Bed::new();
    // No sync starts while the writer thread is in this callback.
    let (open, gate) = mpsc::channel::<()>();
    let (reach, reached) = mpsc::channel();
    let hold = move || {
        reach.send(()).unwrap();
        let _ = gate.recv();
    };
    let store = bed.node.store();
    store.write(WriteBatch::new(), Box::new(hold)).unwrap();
    reached.recv().unwrap();
    let begin = |topic: &str, payload: &str, ms: u64| {
        let (tell, told) = mpsc::channel();
        let done = move |result: Result<Option<Hlc>, RetainError>| {
            let _ = tell.send(result.is_ok());
        };
        let message = message(topic, payload, Hlc::from_millis(ms));
        (bed.retain).store_unacknowledged(&bed.tenant, &message, Box::new(done));
        told
    };
    let (short, long) = (Duration::from_millis(50), Duration::from_secs(60));
    assert_eq!(begin("a", "x", 1_000).recv_timeout(long), Ok(true));
    assert_eq!(bed.page("a", None, 2, 0).messages.len(), 1);
    let flood = begin("b", &"x".repeat(unsynced::BYTES_PER_SECOND), 1_001);
    assert!(flood.recv_timeout(short).is_err());
    // The next second has room again.
    assert_eq!(begin("c", "x", 2_000).recv_timeout(long), Ok(true));
    drop(open);
    assert_eq!(flood.recv_timeout(long), Ok(true));
    bed.node.stop();
}

#[test]
fn an_unacknowledged_message_is_synced_without_a_further_write() {
    let bed = Bed::new();
    // A durable message, so that no earlier sync is still running.
    bed.store("a", "x", Hlc(1));
    let (tell, syncs) = mpsc::channel();
    bed.node.store().time_syncs(move |_| {
        let _ = tell.send(());
    });
    let message = message("a", "y", Hlc(2));
    wait(|done| bed.retain.store_unacknowledged(&bed.tenant, &message, done)).unwrap();
    syncs.recv_timeout(Duration::from_secs(60)).unwrap();
    bed.node.stop();
}

#[test]
fn a_scan_removes_what_has_expired() {
    let bed = Bed::new();
    bed.store("a", "x", Hlc::from_millis(1_000));
    bed.store("b", "x", Hlc::from_millis(9_000));
    let page = bed.page("#", None, 9, 11_000);
    assert_eq!(page.messages.len(), 1);
    assert_eq!(page.messages[0].topic.as_str(), "b");
    // The command that removes expired messages was queued before the page was returned.
    bed.store("c", "x", Hlc::from_millis(12_000));
    assert_eq!(bed.topics.value(), 2);
    bed.node.stop();
}

#[test]
fn the_node_learns_of_a_sweep_that_fails() {
    let supervisor = bifrust_threads::Supervisor::for_node();
    let bed = supervisor.run(Bed::new);
    let expiring = Message {
        expiry_seconds: Some(3600),
        ..message("a", "x", Hlc(1))
    };
    wait(|done| bed.retain.store(&bed.tenant, &expiring, done)).unwrap();
    bed.node.stop();
    wait(|done| bed.retain.sweep(1_000, done));
    let jobs = supervisor.failing_jobs(std::time::Instant::now() + Duration::from_secs(20));
    assert_eq!(jobs[0].name, "deleting expired retained messages");
}

#[test]
fn a_sweep_deletes_old_records_of_cleared_topics() {
    let bed = Bed::new();
    bed.store("a", "", Hlc::from_millis(1_000));
    let (read, key) = (bed.node.store().read(), schema::key(bed.tenant.number, "a"));
    for (now_ms, is_left) in [(60_000, true), (70_000, false)] {
        wait(|done| bed.retain.sweep(now_ms, done));
        // This command waits behind those of the sweep.
        let (range, nothing) = (&bed.retain.0.range, Command::Forget(Vec::new()));
        wait(|done| range.execute(OWN_LANE, &key, nothing, Ack::Durable, done)).unwrap();
        assert_eq!(
            read.get(crate::store::META, &key).unwrap().is_some(),
            is_left
        );
    }
    bed.node.stop();
}

#[test]
fn a_sweep_deletes_the_records_of_more_long_topics_than_are_listed() {
    let bed = Bed::new();
    let topic = |number: u32| format!("{number:0>30000}");
    (0..100).for_each(|number| bed.store(&topic(number), "", Hlc::from_millis(1_000)));
    bed.store(&topic(50), "x", Hlc::from_millis(60_500));
    let rows = || {
        let (all, forward) = (
            std::ops::Bound::Unbounded,
            bifrust_storage::Direction::Forward,
        );
        (bed.node.store().read())
            .range(crate::store::META, all, all, forward)
            .count()
    };
    wait(|done| bed.retain.sweep(70_000, done));
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while rows() > 1 {
        assert!(std::time::Instant::now() < deadline, "{} are left", rows());
        std::thread::yield_now();
    }
    assert_eq!(bed.page("#", None, 9, 70_000).messages.len(), 1);
    bed.node.stop();
}

#[test]
fn a_sweep_removes_what_has_expired_and_no_scan_meets() {
    let bed = Bed::new();
    bed.store("a", "x", Hlc::from_millis(1_000));
    bed.store("b", "x", Hlc::from_millis(9_000));
    for (now_ms, left) in [(10_999, 2), (11_000, 1), (18_999, 1), (19_000, 0)] {
        wait(|done| bed.retain.sweep(now_ms, done));
        // The command that removes expired messages was queued before this one.
        bed.store("c", "", Hlc::from_millis(now_ms));
        assert_eq!(bed.topics.value(), left, "at {now_ms}");
    }
    assert_eq!(bed.retain.0.sweeper.begin(), None);
    bed.node.stop();
}

#[test]
fn clears_are_forgotten_in_time_and_remembered_over_a_restart() {
    let store = Store::memory(&keyspaces());
    let bed = Bed::over(store.clone());
    bed.store("a", "x", Hlc::from_millis(1_000));
    bed.store("a", "", Hlc::from_millis(2_000));
    bed.node.stop();

    let bed = Bed::over(store.clone());
    assert_eq!(bed.topics.value(), 0);
    assert_eq!(bed.retain.latest_stamp(), Hlc::from_millis(2_000));
    bed.store("a", "late", Hlc::from_millis(1_500));
    assert_eq!(bed.page("a", None, 1, 0).messages, []);
    bed.store("b", "x", Hlc::from_millis(70_000));
    bed.node.stop();

    let rows = store.read().range(
        Keyspace("retain_meta"),
        std::ops::Bound::Unbounded,
        std::ops::Bound::Unbounded,
        bifrust_storage::Direction::Forward,
    );
    assert_eq!(rows.count(), 1);
}

#[test]
fn a_stored_topic_is_not_taken_for_a_new_one_before_or_after_a_restart() {
    let store = Store::memory(&keyspaces());
    for stamp in [10, 20] {
        let bed = Bed::over(store.clone());
        bed.store("a", "newer", Hlc(stamp));
        bed.store("a", "older", Hlc(stamp - 1));
        assert_eq!(bed.page("a", None, 1, 0).messages[0].payload, "newer");
        assert_eq!(bed.topics.value(), 1);
        bed.node.stop();
    }
}

#[test]
fn a_topic_too_long_for_a_key_is_refused() {
    let bed = Bed::new();
    let long = message(&"a/".repeat(33_000), "x", Hlc(1));
    let stored = wait(|done| bed.retain.store(&bed.tenant, &long, done));
    assert_eq!(stored, Err(RetainError::TooLong));
    bed.node.stop();
    let fine = message("a", "x", Hlc(1));
    let stored = wait(|done| bed.retain.store(&bed.tenant, &fine, done));
    assert!(matches!(stored, Err(RetainError::Refused(_))));
}

#[test]
fn removal_takes_the_old_messages_of_one_tenant_across_pages() {
    let bed = Bed::new();
    let other = Arc::new(Tenant {
        number: TenantNumber(2),
        name: TenantName::new("other").unwrap(),
        settings: Default::default(),
    });
    let foreign = message("a/1", "x", Hlc::from_millis(1_000));
    wait(|done| bed.retain.store(&other, &foreign, done)).unwrap();
    for n in 0..1_100 {
        bed.store(&format!("a/{n}"), "x", Hlc::from_millis(1_000));
        bed.store(&format!("b/{n}"), "x", Hlc::from_millis(1_000));
    }
    bed.store("$old", "x", Hlc::from_millis(1_000));
    bed.store("a/new", "x", Hlc::from_millis(4_000));
    bed.store("$ahead", "x", Hlc::from_millis(6_000));
    let remove = |filter: Option<&str>, seconds| {
        let filter = filter.map(|filter| TopicFilter::new(filter.to_owned().into()).unwrap());
        let (tenant, age) = (bed.tenant.number, std::time::Duration::from_secs(seconds));
        wait(|done| bed.retain.remove(tenant, filter, age, 5_000, done)).unwrap()
    };
    assert_eq!(remove(Some("a/#"), 2), 1_100);
    assert_eq!(remove(None, 2), 1_101);
    assert_eq!(bed.page("#", None, 10, 5_000).messages.len(), 1);
    assert_eq!(remove(None, 0), 2);
    assert_eq!(bed.topics.value(), 1, "the other tenant keeps its message");
}

#[test]
fn a_scan_continues_only_at_a_position_within_its_filter() {
    let bed = Bed::new();
    bed.store("a/1", "x", Hlc(1));
    bed.store("a/2", "x", Hlc(2));
    let next = bed.page("a/#", None, 1, 0).next.unwrap();
    let at = |filter: &'static str| {
        let filter = TopicFilter::new(filter.into()).unwrap();
        Cursor::at(bed.tenant.number, &filter, next.position())
    };
    assert_eq!(at("a/#"), Some(next.clone()));
    assert_eq!(at("b/#"), None);
}
