//! Repeated publishes are accepted only once.

use super::*;

#[test]
fn a_keyed_publish_enters_a_queue_once() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let publish = |text: &str, id, generation, floor| {
        let insert = insert(opened.incarnation, text, Qos::ExactlyOnce);
        Command::Insert(keyed(insert, id, generation, floor))
    };
    bed.apply_twice(publish("a", 1, 5, 0));
    bed.apply_twice(publish("b", 2, 7, 5));
    bed.reopen();
    bed.apply_twice(publish("c", 3, 6, 5));
    bed.apply(publish("late a", 1, 5, 0));
    bed.apply(publish("released b", 2, 7, 8));
    bed.apply_twice(publish("d", 1, 8, 8));
    assert_eq!(
        payloads(&fetch(&bed, opened.incarnation, 0)),
        ["a", "b", "c", "d"]
    );
}

#[test]
fn a_keyed_publish_comes_once_also_at_qos_0() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let publish = |id| {
        let mut insert = insert(opened.incarnation, "a", Qos::ExactlyOnce);
        insert.targets[0].header.qos = Qos::AtMostOnce;
        Command::Insert(keyed(insert, id, id.into(), 0))
    };
    let delivered = |effects: &[Effect]| {
        let delivers = |effect: &&Effect| matches!(effect, Effect::Deliver { .. });
        effects.iter().filter(delivers).count()
    };
    // The first message bypasses the queue, because the client is connected. The second one is
    // queued.
    let ((_, first), (_, again)) = bed.apply_twice(publish(1));
    assert_eq!((delivered(&first), delivered(&again)), (1, 0));
    bed.apply(Command::Detach(Box::new(detach_at(20, opened.epoch))));
    bed.apply_twice(publish(2));
    bed.apply(publish(1));
    assert_eq!(payloads(&fetch(&bed, opened.incarnation, 0)), ["a"]);
}

#[test]
fn without_a_key_only_qos_1_may_come_again() {
    let publish = |qos| insert(1, "a", qos);
    let may_repeat = |insert| Store::may_repeat(&Command::Insert(insert));
    assert!(!may_repeat(publish(Qos::AtMostOnce)));
    assert!(may_repeat(publish(Qos::AtLeastOnce)));
    assert!(!may_repeat(publish(Qos::ExactlyOnce)));
    assert!(may_repeat(keyed(publish(Qos::AtMostOnce), 1, 5, 0)));
}

#[test]
fn publishers_are_forgotten_once_they_have_released_all() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let publisher = SessionKey {
        tenant: TenantNumber(7),
        client: ClientId::new("p").unwrap(),
    };
    let attach = Attach {
        session: publisher.clone(),
        ..attach_at(20)
    };
    let sender = attached(bed.apply(Command::Attach(Box::new(attach))));
    let (epoch, stamp, packet_id) = (sender.epoch, at(30), 1);
    bed.apply(Command::BeginInbound(BeginInbound {
        session: publisher.clone(),
        epoch,
        stamp,
        packet_id,
        content: None,
    }));
    let mut insert = keyed(insert(opened.incarnation, "a", Qos::ExactlyOnce), 1, 1, 1);
    if let Some(keyed) = &mut insert.key {
        keyed.key.session = sender.incarnation;
    }
    bed.apply_twice(Command::Insert(insert));
    let remembered = |bed: &Bed<Store>| {
        let query = Query::Publishers {
            session: session(),
            incarnation: opened.incarnation,
            after: None,
            limit: 9,
        };
        bed.query(query)
    };
    let all = vec![publisher.client.clone()];
    let tidy = Command::Tidy(Tidy {
        session: session(),
        incarnation: opened.incarnation,
        publishers: all.clone(),
    });
    bed.apply_twice(tidy.clone());
    assert_eq!(remembered(&bed), Answer::Publishers(all));
    bed.apply(Command::ReleaseInbound(ReleaseInbound {
        session: publisher,
        epoch,
        stamp,
        packet_id,
    }));
    bed.apply_twice(tidy);
    assert_eq!(remembered(&bed), Answer::Publishers(Vec::new()));
}

#[test]
fn wills_are_taken_once_each_and_mix_with_nothing_else() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let publisher = SessionKey {
        tenant: TenantNumber(7),
        client: ClientId::new("p").unwrap(),
    };
    // Two connections of the publisher have ended, and both their wills wait to be sent.
    let connections = [20, 30].map(|ms| {
        let attach = Attach {
            session: publisher.clone(),
            will: Some(wills::will(0)),
            ..attach_at(ms)
        };
        attached(bed.apply(Command::Attach(Box::new(attach)))).epoch
    });
    let send = |text: &str, connection, qos| {
        Command::Insert(Insert {
            key: Some(Keyed {
                key: RoutingKey::of_will(connection),
                floor: 0,
            }),
            ..insert(opened.incarnation, text, qos)
        })
    };
    let publish = || {
        let insert = insert(opened.incarnation, "publish", Qos::ExactlyOnce);
        Command::Insert(keyed(insert, 1, 5, 0))
    };
    bed.apply(Command::Detach(Box::new(detach_at(40, opened.epoch))));
    bed.apply_twice(publish());
    bed.apply_twice(send("new", connections[1], Qos::AtLeastOnce));
    bed.apply_twice(send("old", connections[0], Qos::AtMostOnce));
    bed.apply(send("new again", connections[1], Qos::AtLeastOnce));
    bed.apply(publish());
    let queued = fetch(&bed, opened.incarnation, 0);
    assert_eq!(payloads(&queued), ["publish", "new", "old"]);
    let remembered = |bed: &Bed<Store>| {
        let query = Query::Publishers {
            session: session(),
            incarnation: opened.incarnation,
            after: None,
            limit: 9,
        };
        bed.query(query)
    };
    let all = vec![publisher.client.clone()];
    assert_eq!(remembered(&bed), Answer::Publishers(all.clone()));
    let tidy = Command::Tidy(Tidy {
        session: session(),
        incarnation: opened.incarnation,
        publishers: all.clone(),
    });
    for (connection, left) in [(connections[0], all), (connections[1], Vec::new())] {
        bed.apply(Command::WillSent(WillSent {
            session: publisher.clone(),
            epoch: connection,
        }));
        bed.apply_twice(tidy.clone());
        assert_eq!(remembered(&bed), Answer::Publishers(left));
    }
}

#[test]
fn a_publish_that_is_sent_again_is_as_old_as_it_was() {
    let mut bed = Bed::new(Store::default());
    for (attached_at, begun_at) in [(10, 20), (30, 40)] {
        let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(attached_at)))));
        let reply = bed.apply(Command::BeginInbound(BeginInbound {
            session: session(),
            epoch: opened.epoch,
            stamp: at(begun_at),
            packet_id: 1,
            content: None,
        }));
        let Reply::Inbound { begun, .. } = reply.0 else {
            panic!("{reply:?}");
        };
        assert_eq!(begun, at(20));
    }
}

#[test]
fn a_keyed_publish_gives_a_session_each_copy_of_one_command_once() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(10)))));
    let mut insert = insert(opened.incarnation, "a", Qos::ExactlyOnce);
    insert.targets.push(insert.targets[0].clone());
    bed.apply_twice(Command::Insert(keyed(insert, 1, 5, 0)));
    assert_eq!(payloads(&fetch(&bed, opened.incarnation, 0)), ["a", "a"]);
}

#[test]
fn a_repeated_publish_learns_the_members_that_were_picked_for_it() {
    let mut bed = Bed::new(Store::default());
    let epoch = attached(bed.apply(Command::Attach(Box::new(attach_at(10))))).epoch;
    let begin = |bed: &mut Bed<Store>| {
        let command = BeginInbound {
            session: session(),
            epoch,
            stamp: at(20),
            packet_id: 1,
            content: None,
        };
        match bed.apply(Command::BeginInbound(command)).0 {
            Reply::Inbound {
                generation, picks, ..
            } => (generation, picks),
            other => panic!("{other:?}"),
        }
    };
    let (generation, picks) = (begin(&mut bed).0, Bytes::from("members"));
    bed.apply(Command::StorePicks(StorePicks {
        session: session(),
        epoch,
        packet_id: 1,
        generation,
        picks: picks.clone(),
    }));
    bed.reopen();
    assert_eq!(begin(&mut bed), (generation, picks));
}

bifrust_planted::with_faults! {
    use bifrust_planted::{is_found, ranges::Fault};

    #[test]
    fn refused_second_copies_are_found() {
        let test = a_keyed_publish_gives_a_session_each_copy_of_one_command_once;
        assert!(is_found(Fault::SecondCopiesRefused, test));
    }

    #[test]
    fn forgotten_picks_are_found() {
        let test = a_repeated_publish_learns_the_members_that_were_picked_for_it;
        assert!(is_found(Fault::PicksForgotten, test));
    }
}
