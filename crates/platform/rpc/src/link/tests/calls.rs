//! Tests of requests and their results.

use super::*;

#[test]
fn request_is_answered() {
    let mut bed = Bed::new();
    bed.ask(7, outgoing("question"));
    let received = requests(bed.reach_b());
    assert_eq!(received[0].body, Body::payload("question"));
    assert_eq!(received[0].target.method, 3);
    assert_eq!(received[0].deadline_ms, Some(bed.now_ms + 101));
    answer(&mut bed.b, &received[0], Body::payload("answer"));
    assert_eq!(results(bed.reach_a()), [(7, Ok(Body::payload("answer")))]);
    assert!(bed.a.is_idle() && bed.b.is_idle());
}

#[test]
fn long_payloads_arrive_whole_in_both_directions() {
    let mut bed = Bed::new();
    let long = bytes(3 * PAYLOAD_MAX + 5);
    bed.ask(1, outgoing(long.clone()));
    let received = requests(bed.reach_b());
    assert_eq!(received[0].body, Body::payload(long.clone()));
    answer(&mut bed.b, &received[0], Body::payload(long.clone()));
    assert_eq!(results(bed.reach_a()), [(1, Ok(Body::payload(long)))]);
}

#[test]
fn service_answers_with_an_error_status() {
    let mut bed = Bed::new();
    bed.ask(1, outgoing("x"));
    let received = requests(bed.reach_b());
    let status = Status(300);
    let body = Body::header("why");
    bed.b.answer(
        received[0].id,
        Priority::Data,
        received[0].cost,
        status,
        body,
    );
    let header = Bytes::from("why");
    let refused = CallError::Refused { status, header };
    assert_eq!(results(bed.reach_a()), [(1, Err(refused))]);
}

#[test]
fn expired_deadline_fails_the_call_and_cancels_the_request() {
    let mut bed = Bed::new();
    bed.ask(1, outgoing("x"));
    let received = requests(bed.reach_b());
    assert_eq!(bed.a.next_due_ms(), 1_100);
    assert!(bed.tick_a(99).is_empty());
    assert_eq!(results(bed.tick_a(1)), [(1, Err(CallError::Unknown))]);
    assert!(bed.reach_b().is_empty());
    let cancelled = received[0]
        .cancelled
        .as_ref()
        .expect("requests have the flag");
    assert!(cancelled.load(Ordering::Relaxed));
    // A late answer is ignored and frees the entry of the request.
    assert!(!bed.a.is_idle());
    answer(&mut bed.b, &received[0], Body::payload("late"));
    assert!(bed.reach_a().is_empty());
    assert!(bed.a.is_idle());
}

#[test]
fn deadline_also_applies_without_a_connection() {
    let mut bed = Bed::new();
    bed.a.disconnect(&mut Vec::new());
    bed.ask(1, outgoing("x"));
    assert_eq!(results(bed.tick_a(100)), [(1, Err(CallError::NotSent))]);
    assert!(bed.a.is_idle());
}

#[test]
fn disconnect_fails_sent_calls_and_keeps_queued_ones() {
    let mut bed = Bed::new();
    for waiter in 0..10 {
        bed.ask(waiter, outgoing("x")); // the limit is 8 open requests
    }
    bed.reach_b();
    let mut effects = Vec::new();
    bed.a.disconnect(&mut effects);
    let lost = results(effects);
    assert_eq!(lost.len(), 8);
    assert!(
        lost.iter()
            .all(|(_, result)| *result == Err(CallError::Lost))
    );
    bed.b.disconnect(&mut Vec::new());
    bed.connect();
    assert_eq!(requests(bed.reach_b()).len(), 2);
}

#[test]
fn queued_calls_fail_when_the_peer_is_unreachable() {
    let mut bed = Bed::new();
    bed.a.disconnect(&mut Vec::new());
    bed.ask(1, outgoing("x"));
    bed.a
        .one_way(bed.now_ms, outgoing("y"))
        .expect("there is room");
    let mut effects = Vec::new();
    bed.a.refuse_waiting(&CallError::Unreachable, &mut effects);
    assert!(bed.a.is_idle());
    assert!(matches!(
        &effects[..],
        [Effect::Answered {
            waiter: 1,
            result: Err(CallError::Unreachable)
        }]
    ));
}

#[test]
fn cancelled_requests_count_as_open_until_answered() {
    let mut bed = Bed::new();
    let calls: Vec<_> = (0..12).map(|i| bed.ask(i, outgoing("x"))).collect();
    let received = requests(bed.reach_b());
    assert_eq!(received.len(), 8);
    for call in calls {
        bed.a.cancel(call);
    }
    bed.ask(20, outgoing("next"));
    // The service still works on all eight requests.
    assert!(bed.reach_b().is_empty());
    answer(&mut bed.b, &received[3], Body::default());
    assert!(bed.reach_a().is_empty());
    assert_eq!(requests(bed.reach_b())[0].body, Body::payload("next"));
}

#[test]
fn peer_that_ignores_a_ping_is_given_up() {
    let mut bed = Bed::new();
    bed.a
        .request(bed.now_ms, bed.now_ms + 60_000, outgoing("x"), 1)
        .expect("there is room");
    bed.reach_b();
    assert_eq!(bed.a.next_due_ms(), 2_000);
    assert!(bed.tick_a(1_000).is_empty());
    // A peer that answers the ping is kept.
    bed.reach_b();
    bed.reach_a();
    assert!(bed.tick_a(1_000).is_empty());
    bed.now_ms += 3_000;
    let silent = bed.a.tick(bed.now_ms, &mut Vec::new());
    assert_eq!(silent, Err(LinkError::Silent));
}

#[test]
fn leaving_node_answers_open_requests_and_refuses_new_ones() {
    let mut bed = Bed::new();
    bed.ask(1, outgoing("open"));
    let received = requests(bed.reach_b());
    bed.b.leave();
    bed.ask(2, outgoing("on its way"));
    assert!(bed.reach_b().is_empty());
    answer(&mut bed.b, &received[0], Body::default());
    let mut effects = bed.reach_a();
    assert!(matches!(effects.remove(0), Effect::Leaving));
    let results = results(effects);
    let header = Bytes::new();
    let status = Status::LEAVING;
    assert_eq!(results[0], (2, Err(CallError::Refused { status, header })));
    assert_eq!(results[1], (1, Ok(Body::default())));
    bed.ask(3, outgoing("waits for another connection"));
    assert!(!bed.a.has_output() && bed.a.has_waiting());
}

#[test]
fn unexpected_answers_and_parts_end_the_link() {
    for frame in [
        Frame::Answer(Answer {
            id: 77,
            priority: Priority::Data,
            status: 0,
            total: 0,
            header: Bytes::new(),
            payload: Bytes::new(),
        }),
        Frame::Part {
            id: 77,
            side: Side::Requester,
            payload: Bytes::from_static(b"x"),
        },
    ] {
        let mut bed = Bed::new();
        let mut buffer = BytesMut::new();
        frame.write(&mut buffer);
        let refused = bed.a.receive(0, &mut buffer, &mut Vec::new());
        assert_eq!(refused, Err(LinkError::UnexpectedFrame));
    }
}

#[test]
fn a_ping_is_returned_in_full_by_a_peer_that_holds_all_requests() {
    let mut bed = Bed::new();
    for waiter in 0..=small().requests {
        bed.ask(waiter, outgoing("held"));
    }
    bed.reach_b();
    assert!(bed.a.has_waiting());
    bed.a.ping(bed.now_ms, 9_000, 77).unwrap();
    assert!(bed.reach_b().is_empty());
    let mut out = VecDeque::new();
    bed.b.take(usize::MAX, &mut out);
    let mut returned: BytesMut = out.iter().flatten().collect();
    assert!(returned.len() >= 9_000);
    let (mut start, mut effects) = (returned.split_to(8_000), Vec::new());
    bed.a.receive(bed.now_ms, &mut start, &mut effects).unwrap();
    assert!(effects.is_empty());
    (bed.a.receive(bed.now_ms, &mut returned, &mut effects)).unwrap();
    assert_eq!(results(effects), [(77, Ok(Body::default()))]);
}

#[test]
fn a_ping_waits_for_a_connection_and_fails_with_it() {
    let mut bed = Bed::new();
    let mut effects = Vec::new();
    bed.a.ping(bed.now_ms, 0, 1).unwrap();
    let silence = bed.a.tick(bed.now_ms + 3_000, &mut effects);
    assert_eq!(silence, Err(LinkError::Silent));
    bed.a.disconnect(&mut effects);
    bed.a.ping(bed.now_ms, 0, 2).unwrap();
    bed.a.refuse_waiting(&CallError::Unreachable, &mut effects);
    let failures = [(1, Err(CallError::Lost)), (2, Err(CallError::Unreachable))];
    assert_eq!(results(effects), failures);
    bed.a.ping(bed.now_ms, 0, 3).unwrap();
    assert!(bed.a.has_waiting());
    bed.connect();
    bed.reach_b();
    assert_eq!(results(bed.reach_a()), [(3, Ok(Body::default()))]);
}
