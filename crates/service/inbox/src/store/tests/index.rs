//! Expiring and held entries, and the packet identifiers of entries that stay.

use super::*;

struct Test {
    bed: Bed<Store>,
    opened: Attached,
    bounds: Bounds,
}

impl Test {
    /// A session with a connection whose window is 2, and a queue for this many messages.
    fn new(messages: u32) -> Self {
        let mut bed = Bed::new(Store::default());
        let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(1_000)))));
        let bounds = Bounds {
            messages,
            bytes: u64::MAX,
            drops_held: true,
            now_ms: Some(1_000),
            ..BOUNDS
        };
        Self {
            bed,
            opened,
            bounds,
        }
    }

    fn detach(&mut self) {
        self.bed.apply(Command::Detach(Box::new(detach_at(
            1_001,
            self.opened.epoch,
        ))));
    }

    /// A message whose payload is its topic.
    fn message(&self, topic: &str, expiry_seconds: Option<u32>) -> Insert {
        let mut command = insert(self.opened.incarnation, topic, Qos::ExactlyOnce);
        let message = Arc::make_mut(&mut command.message);
        message.topic = Topic::new(topic.to_owned().into()).unwrap();
        message.expiry_seconds = expiry_seconds;
        command.bounds = self.bounds.clone();
        command
    }

    fn insert(&mut self, topic: &str, expiry_seconds: Option<u32>) -> (Reply, Vec<Effect>) {
        self.bed
            .apply(Command::Insert(self.message(topic, expiry_seconds)))
    }

    fn purge(&mut self, now_ms: u64) -> (Reply, Vec<Effect>) {
        self.bed.apply(Command::Purge(Purge {
            session: session(),
            now_ms,
        }))
    }

    fn queue(&self) -> Vec<Delivery> {
        fetch(&self.bed, self.opened.incarnation, 0)
    }
}

fn expired(messages: u64) -> Effect {
    Effect::Expired {
        session: session(),
        messages,
    }
}

#[test]
fn an_expired_message_makes_room_wherever_it_is_in_the_queue() {
    let mut test = Test::new(300);
    test.detach();
    for n in 0..300 {
        test.insert("old", Some(if n == 250 { 1 } else { 100 }));
    }
    test.bed.reopen();
    test.bounds.now_ms = None;
    assert!(matches!(
        test.insert("earlier version", None).1[..],
        [Effect::Overflowed { .. }]
    ));
    test.bounds.now_ms = Some(2_000);
    assert_eq!(test.insert("new", None).1, [expired(1)]);
    assert_eq!(payloads(&test.queue())[298..], ["old", "new"]);
}

#[test]
fn a_purge_takes_limited_steps_and_leaves_no_rows() {
    let mut test = Test::new(3_000);
    test.detach();
    let mut command = test.message("t", Some(1));
    command.targets = vec![command.targets[0].clone(); 2_500];
    command.is_stored_once = AtEnd(true);
    let due = Effect::PurgeDue {
        session: session(),
        at_ms: 2_000,
    };
    assert_eq!(test.bed.apply(Command::Insert(command)).1, [due]);
    let found = test.bed.query(Query::Deadlines {
        from: None,
        limit: 9,
        until: AtEnd(None),
    });
    assert!(
        matches!(found, Answer::Deadlines { found, .. } if found[1].1 == Due::Purge { at_ms: Some(2_000) })
    );
    assert_eq!(test.purge(2_000).0, Reply::Swept { more: true });
    assert_eq!(test.purge(2_000).0, Reply::Swept { more: false });
    let rows = [BODY, PAYLOAD, HOLDERS, META, DEADLINE].map(|it| test.bed.rows(it).len());
    assert_eq!(rows, [0, 0, 0, 2, 1]);
    test.bed.reopen();
    test.insert("t", None);
    assert_eq!(test.queue()[0].seq, 2_501);
}

#[test]
fn a_purge_spares_messages_in_flight_and_each_expiry_counts_once() {
    let mut test = Test::new(9);
    for topic in ["a", "b", "c"] {
        test.insert(topic, Some(1));
    }
    assert_eq!(test.purge(2_000).1[0], expired(1));
    assert_eq!(payloads(&test.queue()), ["a", "b"]);
    let command = Command::Settle(Settle {
        session: session(),
        epoch: test.opened.epoch,
        received: Vec::new(),
        done: vec![2, 3],
        mode: SettleMode::Connected {
            expired: vec![2, 3],
        },
    });
    assert_eq!(test.bed.apply_twice(command).0.1, [expired(1)]);
}

#[test]
fn expired_messages_do_not_make_a_session_refuse_publishers() {
    let mut test = Test::new(1);
    test.detach();
    let incarnation = test.opened.incarnation;
    let limits = crate::SessionLimits {
        refuses_publishers: true,
        ..Default::default()
    };
    test.bed.apply(Command::SetLimits(SetLimits {
        session: session(),
        incarnation,
        limits,
    }));
    assert!(matches!(test.insert("t", Some(1)).0, Reply::Full(_)));
    test.bounds.now_ms = Some(2_000);
    let check = CheckRoom {
        session: session(),
        incarnation,
        bounds: test.bounds.clone(),
    };
    assert_eq!(test.bed.apply(Command::CheckRoom(check)).0, Reply::Done);
}

#[test]
fn held_entries_are_dropped_first_and_end_with_their_session() {
    let mut test = Test::new(3);
    let Attached {
        epoch, incarnation, ..
    } = test.opened;
    let subscriptions = vec![subscription("a/#", 2), subscription("+/open", 2)];
    let filters: Vec<_> = subscriptions.iter().map(|it| it.filter.clone()).collect();
    test.bed.apply(Command::Subscribe(Subscribe {
        session: session(),
        epoch,
        stamp: at(1_000),
        subscriptions,
        max_filters: 9,
        is_connected: true,
    }));
    test.bed.apply_twice(Command::SetDormant(SetDormant {
        session: session(),
        epoch,
        filters: filters[..1].to_vec(),
        mark: Some(crate::DormantMark::default()),
    }));
    test.detach();
    for topic in ["a/open", "a/1", "a/2", "a/3", "b/open"] {
        test.bed.reopen();
        test.insert(topic, None);
    }
    assert_eq!(payloads(&test.queue()), ["a/open", "a/2", "b/open"]);
    test.bed.apply(Command::End(End {
        session: session(),
        epoch,
        stamp: at(2_000),
    }));
    test.bed.apply(Command::Sweep(Sweep {
        session: session(),
        incarnation,
        filters,
        limit: 99,
        resumes: false,
    }));
    assert!(
        Store::KEYSPACES
            .iter()
            .all(|it| test.bed.rows(*it).is_empty())
    );
}

#[test]
fn a_new_entry_does_not_get_the_packet_identifier_of_an_unfinished_one() {
    let mut test = Test::new(9);
    test.insert("unacknowledged", None);
    test.insert("without PUBCOMP", None);
    test.bed.apply(Command::Settle(Settle {
        session: session(),
        epoch: test.opened.epoch,
        received: vec![2],
        done: Vec::new(),
        mode: Default::default(),
    }));
    // Each reconciliation uses up 20,000 numbers.
    for rollback in 1..=3 {
        test.bed.apply(Command::Reconcile(Reconcile {
            session: session(),
            rollback,
            stamp: at(1_000),
        }));
    }
    let mut command = test.message("t", None);
    command.targets = vec![command.targets[0].clone(); 5_534];
    command.bounds.messages = 10_000;
    let (_, effects) = test.bed.apply(Command::Insert(command));
    assert!(
        matches!(effects.last(), Some(Effect::Deliver { delivery, .. }) if delivery.seq == 65_538)
    );
}

#[test]
fn a_record_is_forgotten_only_if_it_has_not_changed() {
    let mut test = Test::new(9);
    let incarnation = test.opened.incarnation;
    let read = |bed: &Bed<Store>| match bed.query(Query::Records {
        session: session(),
        incarnation,
        after: None,
    }) {
        Answer::Records(records) => records,
        other => panic!("{other:?}"),
    };
    let [old, new] = [1, 2].map(|generation| {
        test.bed.apply(Command::Insert(keyed(
            test.message("t", None),
            1,
            generation,
            0,
        )));
        read(&test.bed)
    });
    for (records, left) in [(old, 1), (new, 0)] {
        test.bed.apply_twice(Command::Forget(Forget {
            session: session(),
            incarnation,
            records,
        }));
        assert_eq!(read(&test.bed).len(), left);
    }
}

#[test]
fn a_read_skips_only_entries_that_are_still_dormant() {
    use bifrust_kv::Wire;

    for (change, expected) in [
        ("none", "c"),
        ("hold", "c"),
        ("wake", "bc"),
        ("replace", "bc"),
        ("add", "bc"),
        ("remove", "bc"),
    ] {
        let mut test = Test::new(999);
        test.bounds.long_from = Some(4);
        let Attached {
            epoch, incarnation, ..
        } = test.opened;
        let (stamp, filters) = (at(1_000), |name| vec![subscription(name, 2).filter]);
        let subscribe = |name| {
            Command::Subscribe(Subscribe {
                session: session(),
                epoch,
                stamp,
                subscriptions: vec![subscription(name, 2)],
                max_filters: 9,
                is_connected: true,
            })
        };
        let set = |name, mark| {
            Command::SetDormant(SetDormant {
                session: session(),
                epoch,
                filters: filters(name),
                mark,
            })
        };
        for (name, is_dormant) in [("a", true), ("b", true), ("c", false)] {
            test.bed.apply(subscribe(name));
            test.bed.apply(set(name, is_dormant.then(Default::default)));
        }
        for topic in [&["a"; 70][..], &["b", "c"], &["a"; 20]].concat() {
            test.insert(topic, None);
        }
        test.bed.apply(match change {
            "hold" => Command::Hold(Hold {
                session: session(),
                epoch,
                sent_before: 0,
                marks: vec![(72, true)],
            }),
            "wake" => set("b", None),
            "replace" => subscribe("b"),
            "add" => subscribe("b/#"),
            "remove" => Command::Unsubscribe(Unsubscribe {
                session: session(),
                epoch,
                stamp,
                filters: filters("b"),
                is_connected: true,
            }),
            _ => subscribe("c"),
        });
        let query = Query::Skipping(Page {
            session: session(),
            incarnation,
            from: 2,
            before: 80,
            sent_before: 0,
            limit: ALL,
            now_ms: 1_000,
        });
        let answer = test.bed.query(Query::decode(query.encode()).unwrap());
        let Ok(Answer::Entries {
            deliveries,
            next: 80,
            skipped: AtEnd(Some(skipped)),
            ..
        }) = Answer::decode(answer.encode())
        else {
            panic!("{answer:?}");
        };
        assert_eq!(payloads(&deliveries).concat(), expected, "{change}");
        assert_eq!(skipped.count + deliveries.len(), 78);
        let used = [1, 2, 72, 79, 80].map(|seq| skipped.has_id_of(seq + 65_535));
        assert_eq!(used, [false, true, false, true, false]);
    }
}
