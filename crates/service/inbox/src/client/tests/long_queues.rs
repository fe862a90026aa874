//! What the leader does with a long queue.

use bifrust_usage::{Level, RangeRows};

use super::*;
use crate::schema::EntryHeader;
use crate::store::{Insert, Target};

/// Queues messages as old log entries do, without an index.
fn insert_copies(
    bed: &Bed,
    session: &SessionRef,
    opened: &Opened,
    message: Message,
    copies: usize,
) {
    let target = Target {
        header: EntryHeader::of(&message, &session.client, &[options(1)]).unwrap(),
        client: session.client.clone(),
        incarnation: opened.incarnation,
    };
    let insert = Command::Insert(Insert {
        tenant: bed.tenant.number,
        message: Arc::new(message),
        key: None,
        bounds: Bounds {
            drops_held: false,
            long_from: None,
            ..bed.inbox.hub().bounds_with(&Settings::default(), None)
        },
        targets: vec![target; copies],
        is_stored_once: Default::default(),
    });
    wait(|done| bed.inbox.execute(&session.key(), insert, done)).unwrap();
}

/// The gauges are `bifrust_inbox_long_queues`, `bifrust_inbox_long_queue_age_seconds` and
/// `bifrust_inbox_long_queue_fill_percent`.
#[test]
fn a_long_queue_of_an_earlier_version_is_indexed_measured_and_counted() {
    let (bed, clocks) = Bed::with_set_clocks();
    for (client, copies) in [("a", 1), ("b", 5_000), ("c", 2)] {
        let (session, opened) = bed.attach(bed.open(client));
        bed.detach(&session, Cause::Normal, Some(u32::MAX));
        let message = Message {
            stamp: bed.node.clock().stamp(),
            ..message("m", 1)
        };
        insert_copies(&bed, &session, &opened, message, copies);
    }
    clocks.pass(100_000);
    let bed = bed.restart();
    let limited = Settings::default().with(|it| it.session_inbox_size = Some(10_000));
    bed.tenant.settings.store(Arc::new(limited));
    let (hub, metrics) = (bed.inbox.hub(), &bed.inbox.hub().reporting.metrics);
    let wait_for = |expected: [i64; 3]| {
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        let gauges = [
            &metrics.long_queues,
            &metrics.long_queue_age,
            &metrics.long_queue_fill,
        ];
        while gauges.map(|it| it.value()) != expected {
            assert!(std::time::Instant::now() < deadline, "{gauges:?}");
            hub.timer.add_now(Task::MeasureQueues);
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let census = || {
        let rows = RangeRows::new(&bed.store, bed.store.read(), crate::keyspaces());
        // A count stops when it has the only reference to the rows.
        let _leading = rows.clone();
        crate::store::count(&rows).unwrap()[&bed.tenant.number][Level::QueuedMessages]
    };
    wait_for([1, 100, 50]);
    assert_eq!(census(), 5_003);
    bed.attach(Open {
        clean_start: true,
        ..bed.open("b")
    });
    assert_eq!(census(), 3);
    wait_for([0; 3]);
}

#[test]
fn a_peek_passes_expired_messages_that_are_not_purged_yet() {
    let bed = Bed::new();
    let (session, opened) = bed.attach(bed.open("c"));
    bed.detach(&session, Cause::Normal, None);
    for (text, expiry_seconds, copies) in [("old", Some(1), 2_100), ("new", None, 1)] {
        let message = Message {
            expiry_seconds,
            ..message(text, 1)
        };
        insert_copies(&bed, &session, &opened, message, copies);
    }
    let stored = wait(|done| bed.inbox.stored_session(&session.key(), done))
        .unwrap()
        .unwrap();
    let found = wait(|done| bed.inbox.peek(&stored, ALL, done)).unwrap();
    assert_eq!(texts(&found), ["new"]);
}

/// The gauge is `bifrust_inbox_long_queue_expiry_percent`.
#[test]
fn the_expiry_of_a_long_queue_is_measured_and_can_be_raised() {
    let (bed, clocks) = Bed::with_set_clocks();
    let (session, opened) = bed.attach(bed.open("c"));
    bed.detach(&session, Cause::Normal, Some(1_000));
    insert_copies(&bed, &session, &opened, message("m", 1), 5_000);
    let (bed, key) = (bed.restart(), session.key());
    let wait_for = |percent: i64| {
        let (hub, deadline) = (
            bed.inbox.hub(),
            std::time::Instant::now() + Duration::from_secs(60),
        );
        while hub.reporting.metrics.long_queue_expiry.value() != percent {
            assert!(std::time::Instant::now() < deadline, "not {percent} %");
            hub.timer.add_now(Task::MeasureQueues);
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    clocks.pass(805_000);
    wait_for(80);
    for seconds in [2_000, 1_500] {
        wait(|done| bed.inbox.extend(&key, opened.incarnation, seconds, done)).unwrap();
    }
    wait_for(40);
    clocks.pass(1_000_000);
    wait_for(90);
    assert!(bed.attach(bed.open("c")).1.session_present);
}
