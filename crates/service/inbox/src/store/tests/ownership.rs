//! Which connection owns a session, and when the session ends.

use super::*;

#[test]
fn heads_are_given_up_within_their_bound_and_read_again() {
    let heads = Heads::within(HeadMemory::new(100_000));
    let mut bed = Bed::new(Store {
        heads,
        queues: crate::store::group::Queues::within(HeadMemory::new(100_000)),
        is_replicated: false,
        counted: None,
        keys: None,
    });
    let name = |n: u64| SessionKey {
        tenant: TenantNumber(7),
        client: ClientId::new(&format!("c{n}")).unwrap(),
    };
    let mut most = 0;
    for n in 1..9_000 {
        let attach = Attach {
            session: name(n),
            ..attach_at(n)
        };
        let opened = attached(bed.apply(Command::Attach(Box::new(attach))));
        if n % 100 == 0 {
            let end = Detach {
                session: name(n),
                expiry_seconds: Some(0),
                ..detach_at(n, opened.epoch)
            };
            bed.apply(Command::Detach(Box::new(end)));
        }
        most = bed.coprocessor().heads.len().max(most);
    }
    assert!(bed.coprocessor().heads.len() < most);
    let (counted, added_up) = bed.coprocessor().heads.bytes();
    assert_eq!(counted, added_up);
    let again = Attach {
        session: name(1),
        ..attach_at(9_000)
    };
    assert!(attached(bed.apply(Command::Attach(Box::new(again)))).session_present);
}

#[test]
fn another_user_takes_nothing_over() {
    let mut bed = Bed::new(Store::default());
    bed.apply(Command::Attach(Box::new(attach_at(10))));
    for clean_start in [false, true] {
        let stranger = Attach {
            user: Some("v".into()),
            clean_start,
            ..attach_at(20)
        };
        let ((reply, effects), _) = bed.apply_twice(Command::Attach(Box::new(stranger)));
        assert_eq!((reply, effects), (Reply::OtherUser, Vec::new()));
    }
}

#[test]
fn a_user_may_take_a_client_id_whose_session_has_expired() {
    let mut bed = Bed::new(Store::default());
    let first = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    bed.apply(Command::Detach(Box::new(detach_at(20, first.epoch))));
    let stranger = Attach {
        user: None,
        ..attach_at(20 + 100_000)
    };
    let opened = attached(bed.apply(Command::Attach(Box::new(stranger))));
    assert!(!opened.session_present);
    assert_ne!(opened.incarnation, first.incarnation);
}

#[test]
fn an_older_attach_is_fenced_and_so_is_its_owner() {
    let mut bed = Bed::new(Store::default());
    let first = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    bed.apply(Command::Attach(Box::new(attach_at(20))));
    assert_eq!(
        bed.apply(Command::Attach(Box::new(attach_at(10)))).0,
        Reply::Fenced
    );
    let settle = Settle {
        session: session(),
        epoch: first.epoch,
        received: Vec::new(),
        done: vec![1],
        mode: Default::default(),
    };
    assert_eq!(bed.apply(Command::Settle(settle)).0, Reply::Fenced);
    let detach = Command::Detach(Box::new(detach_at(30, first.epoch)));
    assert_eq!(bed.apply(detach).0, Reply::Fenced);
}

#[test]
fn a_late_attach_of_another_node_is_fenced_unless_its_clock_is_wrong() {
    let of_other_node = |ms| {
        let mut attach = attach_at(ms);
        attach.owner.node.id = NodeId(2);
        Command::Attach(Box::new(attach))
    };
    let mut bed = Bed::new(Store::default());
    bed.apply(of_other_node(10_000));
    attached(bed.apply(Command::Attach(Box::new(attach_at(40_000)))));
    assert_eq!(bed.apply(of_other_node(10_001)).0, Reply::Fenced);
    attached(bed.apply(of_other_node(10_000)));
}

#[test]
fn a_wall_clock_that_went_back_locks_no_client_out() {
    let mut bed = Bed::new(Store::default());
    let first = attached(bed.apply(Command::Attach(Box::new(attach_at(10_000)))));
    let restarted = Attach {
        owner: connection(2, 0),
        ..attach_at(50)
    };
    let second = attached(bed.apply(Command::Attach(Box::new(restarted))));
    assert!(second.session_present && second.epoch > first.epoch);
    let subscribe = Subscribe {
        session: session(),
        epoch: second.epoch,
        stamp: at(60),
        subscriptions: vec![subscription("a", 1)],
        max_filters: 9,
        is_connected: true,
    };
    assert!(matches!(
        bed.apply(Command::Subscribe(subscribe)).0,
        Reply::Subscribed { .. }
    ));
}

#[test]
fn an_ended_session_is_swept_in_steps() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    bed.apply(Command::Subscribe(Subscribe {
        session: session(),
        epoch: opened.epoch,
        stamp: at(11),
        subscriptions: vec![subscription("a", 1)],
        max_filters: 3,
        is_connected: true,
    }));
    for _ in 0..5 {
        bed.apply(Command::Insert(insert(
            opened.incarnation,
            "a",
            Qos::AtLeastOnce,
        )));
    }
    bed.apply(Command::Insert(keyed(
        insert(opened.incarnation, "a", Qos::ExactlyOnce),
        1,
        1,
        1,
    )));
    let clean = Attach {
        clean_start: true,
        ..attach_at(20)
    };
    let (reply, effects) = bed.apply(Command::Attach(Box::new(clean)));
    let next = attached((reply, Vec::new()));
    assert!(!next.session_present);
    let incarnation = opened.incarnation;
    let due = Effect::SweepDue {
        session: session(),
        incarnation,
    };
    assert!(effects.contains(&due));
    assert_eq!(fetch(&bed, next.incarnation, 0), []);
    let sweep = |filters: &[&str], limit| {
        Command::Sweep(Sweep {
            session: session(),
            incarnation,
            filters: filters
                .iter()
                .map(|filter| subscription(filter, 0).filter)
                .collect(),
            limit,
            resumes: false,
        })
    };
    assert_eq!(
        bed.apply(sweep(&[], 99)).0,
        Reply::Swept { more: true },
        "still routed"
    );
    assert_eq!(bed.apply(sweep(&["a"], 0)).0, Reply::Swept { more: true });
    assert_eq!(
        bed.apply_twice(sweep(&[], 99)).0.0,
        Reply::Swept { more: false }
    );
    assert_eq!((bed.rows(BODY), bed.rows(SUB)), (vec![], vec![]));
    assert_eq!(bed.rows(META).len(), 1, "the new session's");
    assert_eq!(bed.rows(DEADLINE).len(), 1, "the new session's");
}

#[test]
fn a_session_ends_when_its_time_is_over_and_not_before() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let expire = |ms| {
        Command::Expire(Expire {
            session: session(),
            epoch: opened.epoch,
            stamp: at(ms),
        })
    };
    assert_eq!(bed.apply(expire(900_000)).0, Reply::Fenced, "attached");
    bed.apply(Command::Detach(Box::new(detach_at(20, opened.epoch))));
    assert_eq!(bed.apply(expire(100_019)).0, Reply::Fenced);
    assert_eq!(bed.apply_twice(expire(100_020)).0.0, Reply::Done);
    assert_eq!(bed.query(Query::Exists(session())), Answer::Exists(false));
}

#[test]
fn sessions_that_never_end_have_no_deadline() {
    let mut bed = Bed::new(Store::default());
    let attach = Attach {
        expiry_seconds: NEVER,
        ..attach_at(10)
    };
    let opened = attached(bed.apply(Command::Attach(Box::new(attach))));
    let (_, effects) = bed.apply(Command::Detach(Box::new(detach_at(20, opened.epoch))));
    assert_eq!(effects, []);
}

#[test]
fn a_session_remembers_how_its_last_connection_ended() {
    use crate::{EndReason, EndReport};

    let mut bed = Bed::new(Store::default());
    let address = |port: u16| Some(([192, 0, 2, 1], port).into());
    let connect = |ms: u16, clean_start| {
        Command::Attach(Box::new(Attach {
            address: address(ms),
            clean_start,
            ..attach_at(ms.into())
        }))
    };
    let last_end = |bed: &Bed<Store>| {
        let (prefix, from, limit) = (Default::default(), Default::default(), 1);
        let Answer::Sessions(page) = bed.query(Query::Sessions {
            prefix,
            from,
            limit,
        }) else {
            panic!("the answer is no page");
        };
        (page.sessions[0].last_end).map(|it| (it.connected_ms, it.ended_ms, it.reason, it.address))
    };
    // Old log entries have no address, and must write the same rows as ever.
    bed.apply(Command::Attach(Box::new(attach_at(5))));
    bed.apply(Command::Attach(Box::new(attach_at(6))));
    assert_eq!(last_end(&bed), None);

    let epoch = attached(bed.apply(connect(10, false))).epoch;
    bed.apply_twice(Command::Detach(Box::new(Detach {
        report: AtEnd(Some(EndReport::from(EndReason::KeepAliveTimeout))),
        ..detach_at(20, epoch)
    })));
    let timed_out = Some((10, 20, EndReason::KeepAliveTimeout, address(10)));
    assert_eq!(last_end(&bed), timed_out);
    bed.apply_twice(connect(30, true));
    assert_eq!(last_end(&bed), timed_out, "a clean start keeps it");
    let epoch = attached(bed.apply(connect(40, false))).epoch;
    bed.apply_twice(connect(40, false));
    assert_eq!(
        last_end(&bed),
        Some((30, 40, EndReason::NodeFailed, address(30)))
    );
    let (reason, reason_code, ended_ms) = (EndReason::Closed, None, 45);
    bed.apply_twice(Command::Detach(Box::new(Detach {
        report: AtEnd(Some(EndReport::Earlier {
            reason,
            reason_code,
            ended_ms,
        })),
        ..detach_at(90, epoch)
    })));
    assert_eq!(last_end(&bed), Some((40, 45, reason, address(40))));
}

#[test]
fn a_session_stays_untold_until_its_present_connection_reports_otherwise() {
    let mut bed = Bed::new(Store::default());
    let connect = |ms, clean_start| {
        Command::Attach(Box::new(Attach {
            address: Some(([192, 0, 2, 1], 1).into()),
            begins_untold: true,
            clean_start,
            ..attach_at(ms)
        }))
    };
    let told = |epoch| {
        let session = session();
        Command::Told(Told { session, epoch })
    };
    let first = attached(bed.apply(connect(10, false)));
    assert!(first.is_untold && !first.session_present);
    let second = attached(bed.apply(connect(20, false)));
    assert!(second.is_untold && second.session_present);
    assert_eq!(bed.apply(told(first.epoch)).0, Reply::Fenced);
    let third = attached(bed.apply(connect(30, false)));
    assert!(third.is_untold);
    for _ in 0..2 {
        assert_eq!(bed.apply(told(third.epoch)).0, Reply::Done);
    }
    assert!(!attached(bed.apply(connect(40, false))).is_untold);
    assert!(attached(bed.apply(connect(50, true))).is_untold);
}
