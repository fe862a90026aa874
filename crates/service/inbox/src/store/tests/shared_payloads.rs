use bifrust_kv::testing::within;
use proptest::prelude::*;

use super::*;
use crate::schema::Prefix;

/// Sessions without a connection, named by their numbers.
struct Fleet {
    bed: Bed<Store>,
    opened: Vec<Attached>,
}

fn key(client: usize) -> SessionKey {
    SessionKey {
        client: ClientId::new(&format!("{client:03}")).unwrap(),
        ..session()
    }
}

impl Fleet {
    fn of(sessions: usize) -> Self {
        let mut bed = Bed::new(Store::default());
        let open = |client| {
            let (mut attach, session) = (attach_at(10), key(client));
            attach.session = session.clone();
            let opened = attached(bed.apply(Command::Attach(Box::new(attach))));
            let detach = Detach {
                session,
                ..detach_at(20, opened.epoch)
            };
            bed.apply(Command::Detach(Box::new(detach)));
            opened
        };
        let opened = (0..sessions).map(open).collect();
        Self { bed, opened }
    }

    fn insert(&self, clients: &[usize], text: &str, qos: Qos) -> Insert {
        let target = |client: &usize| Target {
            client: key(*client).client,
            incarnation: self.opened[*client].incarnation,
            header: header(qos),
        };
        Insert {
            targets: clients.iter().map(target).collect(),
            is_stored_once: AtEnd(true),
            ..insert(0, text, qos)
        }
    }

    fn queue(&self, client: usize) -> Vec<Delivery> {
        let page = Page {
            session: key(client),
            incarnation: self.opened[client].incarnation,
            from: 0,
            before: u64::MAX,
            sent_before: 0,
            limit: ALL,
            now_ms: 0,
        };
        match self.bed.query(Query::Entries(page)) {
            Answer::Entries { deliveries, .. } => deliveries,
            other => panic!("{other:?}"),
        }
    }

    fn settle(&mut self, client: usize, seq: u64) {
        self.bed.apply_twice(Command::Settle(Settle {
            session: key(client),
            epoch: self.opened[client].epoch,
            received: Vec::new(),
            done: vec![seq],
            mode: SettleMode::Stored,
        }));
    }

    fn end(&mut self, client: usize) {
        let (session, opened) = (key(client), &self.opened[client]);
        self.bed.apply(Command::End(End {
            session: session.clone(),
            epoch: opened.epoch,
            stamp: at(30),
        }));
        self.bed.apply_twice(Command::Sweep(Sweep {
            session,
            incarnation: opened.incarnation,
            filters: Vec::new(),
            limit: 1_000,
            resumes: false,
        }));
    }

    /// Prepares a split before this session. Returns the number of steps, and of payloads on each side.
    fn split(&mut self, client: usize) -> (usize, [usize; 2]) {
        let at = Prefix::new(&key(client)).into_bytes();
        let steps = 1 + (0..).take_while(|_| !self.bed.prepare_split(&at)).count();
        let sides = [(Bytes::new(), Some(at.clone())), (at, None)].map(|(start, end)| {
            let bounds = bifrust_kv::Bounds { start, end };
            check_payloads(&within(self.bed.read(), &bounds)).unwrap()
        });
        (steps, sides)
    }
}

#[test]
fn a_payload_is_stored_once_and_counts_in_full_for_each_session() {
    let (mut fleet, text) = (Fleet::of(100), "x".repeat(4_000));
    let insert = fleet.insert(&Vec::from_iter(0..100), &text, Qos::AtLeastOnce);
    let len = insert.targets[0].header.value_len(&insert.message) as u64;
    for _ in 0..3 {
        fleet.bed.apply(Command::Insert(insert.clone()));
        fleet.bed.reopen();
    }
    let rows = Store::KEYSPACES.iter().flat_map(|ks| fleet.bed.rows(*ks));
    assert!(rows.map(|(_, value)| value.len()).sum::<usize>() < 50_000);
    assert_eq!(
        payloads(&fleet.queue(99)),
        [&text; 2],
        "the third exceeds the bytes of the queue"
    );
    let size = fleet.bed.query(Query::QueueSize {
        session: key(99),
        incarnation: fleet.opened[99].incarnation,
    });
    assert!(matches!(size, Answer::QueueSize(size) if size.bytes == 2 * len));
}

#[test]
fn a_split_copies_payloads_in_steps() {
    let (mut fleet, text) = (Fleet::of(2), "x".repeat(9 << 20));
    let mut insert = fleet.insert(&[0, 1], &text, Qos::AtLeastOnce);
    insert.bounds.bytes = u64::MAX;
    for _ in 0..3 {
        fleet.bed.apply(Command::Insert(insert.clone()));
    }
    assert_eq!(fleet.split(1), (2, [3, 3]));
}

#[derive(Clone, Debug)]
enum Step {
    /// A session that is named twice gets two copies.
    Insert(Vec<usize>, u8),
    SettleOldest(usize),
    End(usize),
    Split(usize),
    Restart,
}

fn any_step() -> impl Strategy<Value = Step> {
    let client = || 0usize..6;
    prop_oneof![
        6 => (proptest::collection::vec(client(), 1..9), 0u8..2)
            .prop_map(|(clients, level)| Step::Insert(clients, level)),
        8 => client().prop_map(Step::SettleOldest),
        1 => client().prop_map(Step::End),
        2 => client().prop_map(Step::Split),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn queues_with_shared_payloads_equal_queues_with_copies(
        steps in proptest::collection::vec(any_step(), 0..40), messages in 1u32..5,
    ) {
        let mut fleets = [Fleet::of(6), Fleet::of(6)];
        for (number, step) in steps.iter().enumerate() {
            for (fleet, is_stored_once) in fleets.iter_mut().zip([true, false]) {
                match step {
                    Step::Insert(clients, level) => {
                        let qos = Qos::from_level(*level).unwrap();
                        let insert = Insert {
                            is_stored_once: AtEnd(is_stored_once),
                            bounds: Bounds { messages, drops_oldest_qos0: true, ..BOUNDS },
                            ..fleet.insert(clients, &number.to_string(), qos)
                        };
                        fleet.bed.apply(Command::Insert(insert));
                    }
                    Step::SettleOldest(client) => {
                        let oldest = fleet.queue(*client).first().map_or(0, |it| it.seq);
                        fleet.settle(*client, oldest);
                    }
                    Step::End(client) => fleet.end(*client),
                    Step::Split(client) => prop_assert_eq!(fleet.split(*client).0, 1),
                    Step::Restart => drop(fleet.bed.reopen()),
                }
            }
            prop_assert_eq!(check_payloads(fleets[0].bed.read()).map(drop), Ok(()));
            for client in 0..6 {
                prop_assert_eq!(fleets[0].queue(client), fleets[1].queue(client));
            }
        }
        (0..6).for_each(|client| fleets[0].end(client));
        prop_assert_eq!(fleets[0].bed.rows(PAYLOAD), []);
    }
}
