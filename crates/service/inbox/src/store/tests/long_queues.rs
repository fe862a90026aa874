//! The work and the memory that a long queue takes.

use super::*;
use crate::schema::{Cursor, Prefix};

/// A store that first deletes some rows, as the salvage of damaged data does.
#[derive(Default)]
struct Salvaged {
    store: Store,
    lost: Vec<(Keyspace, Bytes)>,
}

impl Coprocessor for Salvaged {
    type Command = Command;
    type Reply = Reply;
    type Effect = Effect;
    type Query = Query;
    type Answer = Answer;

    const NAME: &'static str = Store::NAME;
    const LINK: u16 = Store::LINK;
    const KEYSPACES: &'static [Keyspace] = Store::KEYSPACES;

    fn apply(&mut self, rows: &mut Rows<'_>, command: Command, effects: &mut Vec<Effect>) -> Reply {
        for (keyspace, key) in self.lost.drain(..) {
            rows.delete(keyspace, key);
        }
        self.store.apply(rows, command, effects)
    }

    fn query(read: &dyn Read, query: Query) -> Result<Answer, StorageError> {
        Store::query(read, query)
    }

    fn align_split(key: &[u8]) -> Vec<u8> {
        Store::align_split(key)
    }
}

struct Test {
    bed: Bed<Salvaged>,
    opened: Attached,
    bounds: Bounds,
}

impl Test {
    /// A connected session. Without `long_from`, its inserts are those of old log entries.
    fn new(long_from: Option<u32>) -> Self {
        let mut bed = Bed::new(Salvaged::default());
        let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(1_000)))));
        let bounds = Bounds {
            messages: u32::MAX,
            bytes: u64::MAX,
            drops_oldest_qos0: true,
            now_ms: long_from.map(|_| 1_000),
            long_from,
            ..BOUNDS
        };
        Self {
            bed,
            opened,
            bounds,
        }
    }

    fn detached(mut self) -> Self {
        self.bed.apply(Command::Detach(Box::new(detach_at(
            1_001,
            self.opened.epoch,
        ))));
        self
    }

    /// Queues copies of a message that expires at 2,000 ms.
    fn insert(&mut self, copies: usize, text: &str, qos: Qos) -> Vec<Effect> {
        let mut command = insert(self.opened.incarnation, text, qos);
        Arc::make_mut(&mut command.message).expiry_seconds = Some(1);
        command.targets = vec![command.targets[0].clone(); copies];
        command.bounds = self.bounds.clone();
        self.bed.apply(Command::Insert(command)).1
    }

    fn settle(&mut self, done: impl Iterator<Item = u64>) {
        self.bed.apply(Command::Settle(Settle {
            session: session(),
            epoch: self.opened.epoch,
            received: Vec::new(),
            done: done.collect(),
            mode: Default::default(),
        }));
    }

    /// Connects again after a salvage that has lost these rows.
    fn connect_without(&mut self, lost: impl IntoIterator<Item = (Keyspace, Bytes)>) {
        self.bed.reopen_with(Salvaged {
            lost: Vec::from_iter(lost),
            ..Salvaged::default()
        });
        self.opened = attached(self.bed.apply(Command::Attach(Box::new(attach_at(1_002)))));
    }

    fn messages(&self) -> u64 {
        match self.bed.query(Query::QueueSize {
            session: session(),
            incarnation: self.opened.incarnation,
        }) {
            Answer::QueueSize(size) => size.messages,
            other => panic!("{other:?}"),
        }
    }

    fn memory(&self) -> usize {
        self.bed.coprocessor().store.heads.bytes().1
    }
}

#[test]
fn a_long_queue_takes_no_memory_for_each_message_and_is_not_loaded() {
    let mut test = Test::new(Some(128)).detached();
    for copies in [5_000, 1] {
        test.insert(copies, "m", Qos::AtLeastOnce);
        assert!(test.memory() < 3_000, "{}", test.memory());
        test.bed.reopen();
    }
    assert_eq!(test.messages(), 5_001);
}

#[test]
fn few_large_messages_make_a_queue_long() {
    let effects = Test::new(Some(128)).insert(2, &"m".repeat(32 << 10), Qos::AtLeastOnce);
    assert_eq!(effects.last(), Some(&Effect::BecameLong(session())));
}

#[test]
fn an_old_queue_is_indexed_in_steps_without_being_loaded_and_then_expires() {
    let mut test = Test::new(None).detached();
    test.insert(250, "m", Qos::AtLeastOnce);
    test.bed.reopen();
    for more in [true, true, false] {
        let command = Command::IndexQueue(IndexQueue {
            session: session(),
            long_from: 100,
        });
        assert_eq!(test.bed.apply(command).0, Reply::Swept { more });
        assert_eq!((test.memory(), test.messages()), (0, 250));
    }
    test.bed.apply(Command::Purge(Purge {
        session: session(),
        now_ms: 2_000,
    }));
    assert_eq!(
        [BODY, META, DEADLINE].map(|it| test.bed.rows(it).len()),
        [0, 2, 1]
    );
}

#[test]
fn a_late_insert_of_an_earlier_version_has_the_queue_indexed_again() {
    let mut test = Test::new(None);
    let effects = [Some(4), None, Some(4)].map(|long_from| {
        test.bounds.long_from = long_from;
        test.insert(4, "m", Qos::AtLeastOnce)
    });
    assert_eq!(
        effects.map(|it| it.contains(&Effect::IndexDue(session()))),
        [false, false, true]
    );
}

#[test]
fn a_queue_shrinks_to_a_lowered_limit_in_steps() {
    let mut test = Test::new(Some(128)).detached();
    test.insert(2_500, "m", Qos::AtMostOnce);
    test.bounds.messages = 10;
    for left in [2_500 - 2_048 + 1, 10] {
        test.insert(1, "m", Qos::AtMostOnce);
        assert_eq!(test.messages(), left);
    }
}

#[test]
fn a_read_passes_a_limited_number_of_expired_messages() {
    let mut test = Test::new(Some(128));
    test.insert(1_100, "m", Qos::AtLeastOnce);
    let page = test.bed.query(Query::Entries(Page {
        session: session(),
        incarnation: test.opened.incarnation,
        from: 0,
        before: u64::MAX,
        sent_before: 0,
        limit: ALL,
        now_ms: 9_000,
    }));
    assert!(matches!(page, Answer::Entries { next: 1_025, .. }));
}

#[test]
fn a_sweep_continues_behind_the_rows_that_it_has_deleted() {
    let mut test = Test::new(Some(8)).detached();
    test.insert(30, "m", Qos::AtLeastOnce);
    let Attached {
        epoch, incarnation, ..
    } = test.opened;
    test.bed.apply(Command::End(End {
        session: session(),
        epoch,
        stamp: at(1_002),
    }));
    test.bed.apply(Command::Sweep(Sweep {
        session: session(),
        incarnation,
        filters: Vec::new(),
        limit: 20,
        resumes: true,
    }));
    assert_eq!(
        listing::first_seq(test.bed.read(), &Prefix::new(&session()), incarnation).unwrap(),
        20
    );
}

#[test]
fn a_paged_entry_keeps_its_packet_identifier_to_itself() {
    let mut test = Test::new(Some(64));
    test.insert(3, "m", Qos::AtLeastOnce);
    for rollback in 1..=3 {
        test.bed.apply(Command::Reconcile(Reconcile {
            session: session(),
            rollback,
            stamp: at(1_000),
        }));
    }
    test.settle(2..3);
    test.insert(
        65_535 - 3 - 3 * Cursor::SKIPPED as usize,
        "m",
        Qos::AtLeastOnce,
    );
    for id in [2, 4] {
        let effects = test.insert(1, "m", Qos::AtLeastOnce);
        assert!(
            matches!(&effects[0], Effect::Deliver { delivery, .. } if crate::packet_id(delivery.seq) == id)
        );
    }
}

#[test]
fn a_queue_that_has_lost_rows_is_empty_once_the_rest_is_delivered() {
    let mut test = Test::new(Some(8));
    test.insert(300, "m", Qos::AtLeastOnce);
    let (prefix, incarnation) = (Prefix::new(&session()), test.opened.incarnation);
    let messages = (10..20).map(|seq| (BODY, prefix.entry(incarnation, seq)));
    let lost = messages
        .chain([(META, prefix.block(incarnation, 2))])
        .collect();
    test.bed.reopen_with(Salvaged {
        lost,
        ..Salvaged::default()
    });
    test.settle((1..10).chain(20..=300));
    assert_eq!((test.messages(), test.bed.rows(BODY)), (0, Vec::new()));
}

#[test]
fn a_full_queue_that_has_lost_all_messages_has_room_after_a_connect() {
    let mut test = Test::new(Some(1)).detached();
    test.bounds.messages = 5;
    test.insert(5, "lost", Qos::AtLeastOnce);
    let (prefix, incarnation) = (Prefix::new(&session()), test.opened.incarnation);
    test.connect_without((1..=5).map(|seq| (BODY, prefix.entry(incarnation, seq))));
    test.bed.reopen();
    let effects = test.insert(1, "m", Qos::AtLeastOnce);
    assert!(
        effects
            .iter()
            .any(|it| matches!(it, Effect::Deliver { delivery, .. } if delivery.seq == 6))
    );
    assert_eq!(test.messages(), 1);
}

#[test]
fn a_new_session_does_not_inherit_the_totals_of_a_lost_one() {
    let mut test = Test::new(Some(8));
    test.insert(30, "lost", Qos::AtLeastOnce);
    test.settle(1..10);
    test.connect_without([(META, Prefix::new(&session()).meta())]);
    let mut command = insert(test.opened.incarnation, "m", Qos::AtLeastOnce);
    command.bounds = test.bounds.clone();
    test.bed.apply(Command::Insert(command));
    test.bed.reopen();
    let opened = attached(test.bed.apply(Command::Attach(Box::new(attach_at(1_003)))));
    assert_eq!(opened.first_seq..opened.next_seq, 1..2);
}

#[test]
fn the_ranges_of_a_node_share_the_memory_for_sessions() {
    let fill = |bed: &mut Bed<Store>| {
        for n in 0..1_100 {
            let mut attach = attach_at(1);
            attach.session.client = ClientId::new(&n.to_string()).unwrap();
            bed.apply(Command::Attach(Box::new(attach)));
        }
        bed.coprocessor().heads.len()
    };
    let memory = HeadMemory::new(1_500 * size_of::<head::Head>());
    let range = || Bed::new(Store::within(memory.clone()));
    let mut first = range();
    assert_eq!(fill(&mut first), 1_100);
    assert!(fill(&mut range()) < 1_100);
    drop(first);
    assert_eq!(fill(&mut range()), 1_100);
}

#[test]
fn entries_are_found_below_different_children_of_the_top_node() {
    let mut test = Test::new(Some(1));
    // The last reconciliation leaves out the first number of the second child.
    let last = (1 << 26) / Cursor::SKIPPED + 1;
    for rollback in 1..=last {
        test.bed.apply(Command::Reconcile(Reconcile {
            session: session(),
            rollback,
            stamp: at(1_000),
        }));
        if rollback >= last - 1 {
            test.insert(2, "m", Qos::AtLeastOnce);
        }
    }
    test.settle(((last - 1) * Cursor::SKIPPED + 1..).take(2));
    assert_eq!(test.messages(), 2);
    test.settle((last * Cursor::SKIPPED + 3..).take(2));
    assert_eq!(test.bed.rows(BODY), []);
    test.bed.apply(Command::Purge(Purge {
        session: session(),
        now_ms: 2_000,
    }));
    assert_eq!([META, DEADLINE].map(|it| test.bed.rows(it).len()), [2, 1]);
}

#[test]
fn held_entries_are_skipped_without_their_bodies_but_those_of_a_lost_page_are_read() {
    let mut test = Test::new(Some(8));
    let Attached {
        epoch, incarnation, ..
    } = test.opened;
    test.bed.apply(Command::Subscribe(Subscribe {
        session: session(),
        epoch,
        stamp: at(1_000),
        subscriptions: vec![subscription("t", 1)],
        max_filters: 9,
        is_connected: true,
    }));
    test.bed.apply(Command::SetDormant(SetDormant {
        session: session(),
        epoch,
        filters: vec![subscription("t", 1).filter],
        mark: Some(Default::default()),
    }));
    test.insert(300, "m", Qos::AtLeastOnce);
    let prefix = Prefix::new(&session());
    test.connect_without([
        (BODY, prefix.entry(incarnation, 9)),
        (META, prefix.block(incarnation, 2)),
    ]);
    let answer = test.bed.query(Query::Skipping(Page {
        session: session(),
        incarnation,
        from: 1,
        before: u64::MAX,
        sent_before: 0,
        limit: ALL,
        now_ms: 1_000,
    }));
    let Answer::Entries {
        deliveries,
        next,
        skipped,
        ..
    } = answer
    else {
        panic!("{answer:?}");
    };
    assert_eq!(
        (skipped.0.unwrap().count, deliveries.len(), next),
        (127, 64, 192)
    );
}
