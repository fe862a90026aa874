//! What a session does after its range has lost writes. A second bed with fewer commands stands for the surviving replica.

use bifrust_kv::Wire as _;

use super::*;

/// A session with a connection that began at this time.
fn connected(bed: &mut Bed<Store>, ms: u64) -> Attached {
    attached(bed.apply(Command::Attach(Box::new(attach_at(ms)))))
}

/// Applies a command as a follower does, from its bytes.
fn apply(bed: &mut Bed<Store>, command: &Command) -> Reply {
    bed.apply(Command::decode(command.encode()).unwrap()).0
}

/// Begins a publish with the packet identifier 1, and returns its generation.
fn begin(bed: &mut Bed<Store>, epoch: u64, ms: u64, hash: u64, is_repeated: bool) -> u64 {
    let command = Command::BeginInbound(BeginInbound {
        session: session(),
        epoch,
        stamp: at(ms),
        packet_id: 1,
        content: Some(InboundContent { is_repeated, hash }),
    });
    match apply(bed, &command) {
        Reply::Inbound {
            generation,
            is_routed: false,
            ..
        } => generation,
        other => panic!("{other:?}"),
    }
}

fn reconcile(bed: &mut Bed<Store>, ms: u64) {
    let command = Command::Reconcile(Reconcile {
        session: session(),
        rollback: 9,
        stamp: at(ms),
    });
    assert_eq!(apply(bed, &command), Reply::Done);
    bed.reopen();
}

#[test]
fn generations_that_lost_writes_have_used_are_not_used_again() {
    let [mut lost, mut survivor] = [(); 2].map(|()| Bed::new(Store::default()));
    let epoch = connected(&mut lost, 1_000).epoch;
    connected(&mut survivor, 1_000);
    let used = begin(&mut lost, epoch, 2_000, 7, false);
    let epoch = connected(&mut survivor, 9_000).epoch;
    assert!(begin(&mut survivor, epoch, 9_000, 8, false) > used);
}

#[test]
fn an_identifier_whose_release_may_be_lost_is_only_kept_for_a_true_repetition() {
    for (content_hash, is_repeated, is_same) in
        [(7, true, true), (7, false, false), (8, true, false)]
    {
        let mut bed = Bed::new(Store::default());
        let epoch = connected(&mut bed, 1_000).epoch;
        let before = begin(&mut bed, epoch, 1_000, 7, false);
        bed.apply(Command::Detach(Box::new(Detach {
            routed: vec![1],
            ..detach_at(2_000, epoch)
        })));
        reconcile(&mut bed, 8_000);
        let epoch = connected(&mut bed, 9_000).epoch;
        let after = begin(&mut bed, epoch, 9_000, content_hash, is_repeated);
        assert_eq!(after == before, is_same, "{content_hash}, {is_repeated}");
        // From here on, MQTT-4.3.3-10 holds again, and a repeated reconciliation changes nothing.
        reconcile(&mut bed, 9_500);
        assert_eq!(begin(&mut bed, epoch, 10_000, 99, false), after);
    }
}

#[test]
fn a_session_without_a_qos_2_subscription_skips_packet_identifiers_once_per_rollback() {
    let mut bed = Bed::new(Store::default());
    let Attached {
        epoch, incarnation, ..
    } = connected(&mut bed, 1_000);
    bed.apply(Command::Detach(Box::new(detach_at(2_000, epoch))));
    let queue = |bed: &mut Bed<Store>, text| {
        bed.apply(Command::Insert(insert(incarnation, text, Qos::AtLeastOnce)));
    };
    queue(&mut bed, "old");
    reconcile(&mut bed, 8_000);
    reconcile(&mut bed, 8_500);
    queue(&mut bed, "new");
    let again = Command::Reconcile(Reconcile {
        session: session(),
        rollback: 10,
        stamp: at(9_000),
    });
    apply(&mut bed, &again);
    queue(&mut bed, "newest");
    let numbers = Vec::from_iter(fetch(&bed, incarnation, 0).iter().map(|it| it.seq));
    assert_eq!(numbers, [1, 20_002, 40_003]);
    let all = Query::Sessions {
        prefix: bytes::Bytes::new(),
        from: bytes::Bytes::new(),
        limit: 1,
    };
    let Answer::Sessions(page) = bed.query(all) else {
        panic!("the answer has no sessions");
    };
    assert_eq!(page.sessions[0].queued, 3);
}

#[test]
fn a_subscribe_that_a_reconciliation_overtakes_is_repeated_instead_of_fenced() {
    let mut bed = Bed::new(Store::default());
    let epoch = connected(&mut bed, 1_000).epoch;
    let subscribe = |ms| {
        Command::Subscribe(Subscribe {
            session: session(),
            epoch,
            stamp: at(ms),
            subscriptions: vec![subscription("t", 1)],
            max_filters: 1,
            is_connected: true,
        })
    };
    reconcile(&mut bed, 8_000);
    let late = apply(&mut bed, &subscribe(7_000));
    assert_eq!(Reply::decode(late.encode()).unwrap(), Reply::Late);
    let repeated = apply(&mut bed, &subscribe(8_100));
    assert!(matches!(repeated, Reply::Subscribed { .. }), "{repeated:?}");
}

#[test]
fn a_mark_outlasts_a_reconciliation_and_the_connect_of_an_operator() {
    let mut bed = Bed::new(Store::default());
    let first = connected(&mut bed, 10);
    let mut dropped = insert(first.incarnation, "lost", Qos::AtLeastOnce);
    dropped.bounds.room = Some(Room::AMPLE.below(0).into());
    apply(&mut bed, &Command::Insert(dropped));
    reconcile(&mut bed, 20);
    assert!(!connected(&mut bed, 30).is_untold);
    let of_client = Attach {
        address: Some(([192, 0, 2, 1], 1).into()),
        ..attach_at(40)
    };
    // The second one repeats a command whose reply is lost.
    for _ in 0..2 {
        let resumed = attached(bed.apply(Command::Attach(Box::new(of_client.clone()))));
        assert!(resumed.session_present && resumed.is_untold && resumed.is_marked);
    }
}
