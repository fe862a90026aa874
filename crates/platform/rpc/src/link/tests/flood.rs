//! Tests that a peer which sends too much is slowed down or disconnected, and that memory stays
//! bounded.

use super::*;

#[test]
fn one_way_messages_stop_at_the_window_until_credit_returns() {
    let mut bed = Bed::new();
    let message = outgoing(bytes(1000));
    let mut sent = 0;
    let refused = loop {
        match bed.a.one_way(bed.now_ms, message.clone()) {
            Ok(()) => sent += 1,
            Err(error) => break error,
        }
        assert!(sent < 10_000);
    };
    assert_eq!(refused, CallError::Full);
    let held = requests(bed.reach_b());
    let cost: u32 = held.iter().map(|message| message.cost).sum();
    assert!(cost <= WINDOW && cost > WINDOW - 2000);
    // No message may arrive before credit was returned.
    assert!(bed.reach_b().is_empty());
    bed.b.calls_done([0, cost, 0]);
    assert!(bed.reach_a().is_empty());
    let more = requests(bed.reach_b()).len();
    assert_eq!(held.len() + more, sent);
}

#[test]
fn large_requests_always_get_their_credit_back() {
    let mut bed = Bed::new();
    let len = (small().message_max(Priority::Data) - 100) as usize;
    let payload = Bytes::from(bytes(len));
    // Each round leaves less credit to return than a `Credit` frame is sent for.
    for round in 0..200 {
        bed.ask(round, outgoing(payload.clone()));
        let received = requests(bed.reach_b());
        assert_eq!(received.len(), 1, "in round {round}");
        answer(&mut bed.b, &received[0], Body::default());
        assert_eq!(results(bed.reach_a()).len(), 1);
    }
}

#[test]
fn peer_that_exceeds_its_limits_loses_the_link() {
    let mut bed = Bed::new();
    let generous = Limits {
        windows: [WINDOW * 4; 3],
        requests: 100,
    };
    // This peer ignores the limits of `b`.
    bed.a = Link::new(bounds(generous));
    bed.a.connect(0, &generous, &mut Vec::new());
    for _ in 0..4 {
        let message = outgoing(bytes(small().windows[1] as usize / 3));
        bed.a
            .one_way(0, message)
            .expect("the sender has larger limits");
    }
    let refused = carry(0, &mut bed.a, &mut bed.b);
    assert!(matches!(refused, Err(LinkError::WindowExceeded)));
    bed.a = Link::new(bounds(generous));
    bed.a.connect(0, &generous, &mut Vec::new());
    for i in 0..9 {
        bed.ask(i, outgoing(""));
    }
    let mut bed_b = Link::new(bounds(small()));
    bed_b.connect(0, &small(), &mut Vec::new());
    let refused = carry(0, &mut bed.a, &mut bed_b);
    assert!(
        matches!(refused, Err(LinkError::TooManyRequests)),
        "{refused:?}"
    );
}

#[test]
fn credit_beyond_the_window_ends_the_link() {
    let mut bed = Bed::new();
    let mut buffer = BytesMut::new();
    let frame = Frame::Credit {
        side: Side::Responder,
        priority: Priority::Data,
        bytes: 1,
    };
    frame.write(&mut buffer);
    let result = bed.a.receive(0, &mut buffer, &mut Vec::new());
    assert_eq!(result, Err(LinkError::TooMuchCredit));
}

#[test]
fn queued_answers_are_bounded() {
    let mut bed = Bed::new();
    let len = small().message_max(Priority::Data) as usize - 100;
    for i in 0..8 {
        bed.ask(i, outgoing("x"));
    }
    for received in requests(bed.reach_b()) {
        answer(&mut bed.b, &received, Body::payload(bytes(len)));
    }
    // Two answers fit into the window, some are queued, and the others are dropped.
    assert!(bed.b.waiting_answer_bytes <= bed.b.bounds.waiting_bytes);
    let results = results(bed.reach_a());
    let dropped = results.iter().filter(|(_, result)| {
        matches!(
            result,
            Err(CallError::Refused {
                status: Status::DROPPED,
                ..
            })
        )
    });
    assert!(dropped.count() > 0 || results.len() < 8);
    while !bed.a.is_idle() {
        bed.reach_b();
        bed.reach_a();
    }
}

#[test]
fn messages_larger_than_the_limit_are_refused() {
    let mut bed = Bed::new();
    let len = small().message_max(Priority::Data) as usize;
    let refused = bed.a.one_way(0, outgoing(bytes(len)));
    assert_eq!(refused, Err(CallError::TooLarge));
    // The same for a queued message, when the new peer has lower limits.
    let roomy = bounds(Limits {
        windows: [WINDOW * 4; 3],
        ..small()
    });
    bed.a = Link::new(roomy);
    bed.ask(5, outgoing(bytes(len)));
    let mut effects = Vec::new();
    bed.a.connect(0, &small(), &mut effects);
    assert_eq!(results(effects), [(5, Err(CallError::TooLarge))]);
    assert!(bed.a.is_idle());
}

#[test]
fn too_large_answer_becomes_an_error_status() {
    let mut bed = Bed::new();
    bed.ask(1, outgoing("x"));
    let received = requests(bed.reach_b());
    answer(&mut bed.b, &received[0], Body::payload(bytes(1 << 20)));
    let status = Status::TOO_LARGE;
    let header = Bytes::new();
    let refused = CallError::Refused { status, header };
    assert_eq!(results(bed.reach_a()), [(1, Err(refused))]);
}

#[test]
fn link_memory_stays_below_64_mebibytes() {
    let limits = Limits::default();
    assert!(limits.memory_max() <= 64 << 20);
    let bounds = Bounds {
        limits,
        waiting_messages: 16,
        ..Bounds::default()
    };
    let (mut peer, mut link) = (Link::new(bounds), Link::new(bounds));
    peer.connect(0, &limits, &mut Vec::new());
    link.connect(0, &limits, &mut Vec::new());

    // The receiver handles none of these messages.
    for priority in Priority::ALL {
        for len in [1 << 20, PAYLOAD_MAX, 1_000] {
            let flood = Outgoing {
                priority,
                ..outgoing(bytes(len))
            };
            while peer.request(0, 100, flood.clone(), 0).is_ok() {}
            peer.waiting[priority.index()].extract(|_| true);
        }
    }
    let held = carry(0, &mut peer, &mut link).expect("the sender keeps to its credit");

    let bodies = held.into_iter().filter_map(|effect| match effect {
        Effect::Request(incoming) => Some(incoming.body),
        _ => None,
    });
    let memory = bodies.map(|body| {
        let payload = body.payload.try_into_mut();
        payload.expect("the payload shares no buffer").capacity() as u64
    });
    let memory: u64 = memory.sum();
    let windows: u32 = limits.windows.iter().sum();
    assert!(memory > u64::from(windows) * 8 / 10, "{memory}");
    assert!(memory <= limits.memory_max(), "{memory}");
}
