use std::sync::Arc;

use bifrust_inbox::Source;
use bifrust_model::{ClientId, Hlc, Message, Qos, Tenant, TenantName, TenantNumber, Topic};

use super::Pace::{KeepsUp, Lags};
use super::*;
use crate::session::charge::Room;
use crate::session::flight_limit::FlightLimit;

pub(super) fn delivery(seq: u64) -> Delivery {
    let message = Message {
        topic: Topic::new("t".into()).unwrap(),
        payload: Default::default(),
        qos: Qos::AtLeastOnce,
        retain: false,
        stamp: Hlc::default(),
        expiry_seconds: None,
        properties: Default::default(),
        publisher: ClientId::new("p").unwrap(),
    };
    Delivery {
        seq,
        qos: Qos::AtLeastOnce,
        retain: false,
        source: Source::Published,
        subscription_ids: Default::default(),
        message: Arc::new(message),
        possibly_sent: false,
        has_own_limits: false,
        is_held: false,
    }
}

fn persistent(next: u64) -> Persistent {
    lent(next, &Room::of(1 << 20))
}

pub(super) fn lent(next: u64, room: &Room) -> Persistent {
    let tenant = Tenant {
        number: TenantNumber(1),
        name: TenantName::new("t").unwrap(),
        settings: Arc::new(bifrust_model::Settings::default()).into(),
    };
    let session = SessionRef {
        tenant: Arc::new(tenant),
        client: ClientId::new("c").unwrap(),
        epoch: 1,
    };
    Persistent::new(session, 1, next..next, Hlc::from_millis(100), room.lend())
}

#[test]
fn acknowledgements_wait_only_while_their_messages_take_little_of_the_window_and_the_queue() {
    let held = |receive_max, (size, bytes), change_third: fn(&mut Delivery)| {
        let (mut persistent, mut window) =
            (persistent(1), Window::new(FlightLimit::fixed(receive_max)));
        let settings = bifrust_model::Settings::default().with(|it| {
            it.session_inbox_size = Some(size);
            it.session_inbox_bytes = Some(bytes);
        });
        persistent.session.tenant.settings.store(settings.into());
        persistent.is_behind = false;
        let is_held = |seq: &u64| {
            let mut delivery = delivery(*seq);
            if *seq == 3 {
                change_third(&mut delivery);
            }
            persistent.take_push([delivery].into_iter(), Pace::KeepsUp, |_| true);
            let qos = persistent.pop().unwrap().qos;
            window.sent(*seq, qos);
            persistent.settle(match qos {
                Qos::ExactlyOnce => Settle::Received(*seq),
                _ => Settle::Done(*seq),
            });
            persistent.may_hold_acknowledgements(&window)
        };
        (1..100).take_while(is_held).count()
    };
    let large = (10_000, 64 << 20);
    assert_eq!(
        [1, 2, 20, 1000].map(|max| held(max, large, |_| ())),
        [0, 1, 5, 32]
    );
    assert_eq!(
        [15, 16, 64].map(|size| held(1000, (size, large.1), |_| ())),
        [0, 1, 4]
    );
    assert_eq!(held(1000, (large.0, 64 << 10), |_| ()), 1);
    assert_eq!(held(1000, large, |it| it.has_own_limits = true), 2);
    assert_eq!(held(1000, large, |it| it.qos = Qos::ExactlyOnce), 2);
    let enlarge = |it: &mut Delivery| {
        Arc::make_mut(&mut it.message).payload = vec![0; SLIGHT_BYTES + 1].into();
    };
    assert_eq!(held(1000, large, enlarge), 2);
}

#[test]
fn an_unqueued_message_is_dropped_only_if_it_is_overtaken_and_older_than_the_connection() {
    let mut persistent = persistent(1);
    let mut admits = |ms, source| {
        let mut delivery = Delivery {
            source,
            ..delivery(0)
        };
        Arc::make_mut(&mut delivery.message).stamp = Hlc::from_millis(ms);
        persistent.admits_unqueued(&delivery)
    };
    assert!(admits(50, Source::Published));
    assert!(admits(50, Source::Group), "a second copy of one message");
    assert!(!admits(49, Source::Published));
    assert!(admits(10, Source::Retained));
    assert!(admits(300, Source::Published));
    assert!(!admits(99, Source::Group));
    assert!(
        admits(100, Source::Published),
        "another publisher may be behind"
    );
}

pub(super) fn seqs(persistent: &mut Persistent) -> Vec<u64> {
    std::iter::from_fn(|| persistent.pop())
        .map(|d| d.seq)
        .collect()
}

#[test]
fn what_was_pushed_during_a_fetch_follows_its_page() {
    let mut persistent = persistent(5);
    assert_eq!(persistent.start_fetch(KeepsUp).unwrap().from, 5);
    persistent.take_push([delivery(7)].into_iter(), KeepsUp, |_| true);
    assert_eq!(persistent.start_fetch(KeepsUp), None, "one at a time");
    persistent.take_fetched(vec![delivery(5), delivery(6)], 7, false, KeepsUp);
    assert_eq!(persistent.start_fetch(KeepsUp).unwrap().from, 8);
    persistent.take_fetched(vec![], 8, false, KeepsUp);
    assert_eq!(persistent.start_fetch(KeepsUp), None);
    persistent.take_push([delivery(7), delivery(8)].into_iter(), KeepsUp, |_| true);
    assert_eq!(seqs(&mut persistent), [5, 6, 7, 8]);
    assert_eq!(persistent.sent_before(), 9);
}

#[test]
fn a_gap_in_pushes_is_filled_by_a_fetch() {
    let mut persistent = persistent(1);
    persistent.start_fetch(KeepsUp);
    persistent.take_fetched(vec![], 1, false, KeepsUp);
    persistent.take_push([delivery(2), delivery(3)].into_iter(), KeepsUp, |_| true);
    assert_eq!(persistent.front().map(|d| d.seq), None);
    assert_eq!(persistent.start_fetch(KeepsUp).unwrap().from, 1);
}

#[test]
fn where_room_is_short_only_a_client_that_keeps_up_has_messages_ready() {
    let room = Room::of(4 * 1024);
    let (mut slow, mut quick) = (lent(1, &room), lent(1, &room));
    for persistent in [&mut slow, &mut quick] {
        persistent.start_fetch(Lags);
        persistent.take_fetched(vec![], 1, false, KeepsUp);
    }
    slow.take_push((1..=100).map(delivery), Lags, |_| true);
    let held = slow.ready.len();
    assert_eq!(slow.unsent(), 100);
    assert!((1..10).contains(&held), "{held} of 100");
    assert_eq!(slow.start_fetch(Lags), None);
    quick.take_push([delivery(1)].into_iter(), KeepsUp, |_| true);
    assert_eq!(seqs(&mut quick), [1]);
    assert_eq!(seqs(&mut slow).len(), held);
    assert_eq!(slow.start_fetch(Lags).unwrap().from, held as u64 + 1);
    drop((slow, quick));
    assert_eq!(room.used(), 0);
}

#[test]
fn settles_gather_while_one_call_is_out() {
    let (mut persistent, window) = (persistent(1), Window::new(FlightLimit::fixed(100)));
    persistent.settle(Settle::Done(1));
    let first = persistent.start_settle(&window).unwrap();
    (2..=100).for_each(|seq| persistent.settle(Settle::Done(seq)));
    assert!(persistent.start_settle(&window).is_none());
    persistent.settle_failed(first);
    let all = persistent.start_settle(&window).unwrap();
    assert_eq!(all, Vec::from_iter((1..=100).map(Settle::Done)));
    persistent.settled(&all);
    assert!(persistent.start_settle(&window).is_none());
}

#[test]
fn a_stream_overlaps_large_calls_without_pubrec() {
    let calls = |results: u64, settle: fn(u64) -> Settle| {
        let (mut persistent, window) = (persistent(1), Window::new(FlightLimit::fixed(800)));
        persistent.stored_results = STREAM_RESULTS;
        for seq in 1..=results {
            persistent.settle(settle(seq));
            persistent.start_settle(&window);
        }
        persistent.settle_calls
    };
    assert_eq!(
        [100, 101, 2_000].map(|it| calls(it, Settle::Done)),
        [1, 2, 8]
    );
    assert_eq!(calls(800, Settle::Received), 1);
}

#[test]
fn skipped_entries_keep_their_packet_identifiers_until_a_rewind() {
    let (mut session, mut skipped) = (persistent(1), bifrust_inbox::Skipped::default());
    session.end = 100_000;
    (3..100).for_each(|seq| skipped.add(seq, Qos::ExactlyOnce));
    session.start_fetch(KeepsUp);
    assert!(!session.start_skipping());
    session.take_fetched(vec![delivery(1), delivery(2)], 3, true, KeepsUp);
    session.pass();
    assert_eq!(session.start_fetch(KeepsUp), None);
    session.pop();
    for is_rewound in [false, true] {
        assert!(session.start_fetch(KeepsUp).is_some() && session.start_skipping());
        assert!(!is_rewound || session.rewind());
        session.take_skipped(&skipped);
        session.take_fetched(Vec::new(), 100, true, KeepsUp);
        assert_eq!(
            session.has_passed_id_of(65_538, Qos::ExactlyOnce),
            !is_rewound
        );
    }
    assert_eq!(session.start_fetch(KeepsUp).unwrap().from, 1);
    assert!(!session.start_skipping());
}
