//! Applies the same commands to three stores. The first never pages its queue, and is the model for the second, which pages
//! it early. The third also loses its cache before each command, and must write the same rows as the second.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    /// This many copies, with a QoS and an expiry in minutes.
    Insert(usize, u8, Option<u32>),
    /// Finishes entries from a place on, or only receives their PUBREC.
    Settle(usize, usize, bool),
    Hold(usize, bool),
    Attach(u16),
    Detach,
    /// Leaves out many numbers, so that the entries lie below several nodes.
    Skip,
    Purge,
}

fn any_steps(most: usize) -> impl Strategy<Value = Vec<Step>> {
    let count = || prop_oneof![1usize..4, 1usize..90];
    let place = || prop_oneof![Just(0usize), 0usize..200];
    let step = prop_oneof![
        8 => (count(), 0u8..3, proptest::option::of(1u32..9)).prop_map(|(n, qos, expiry)| Step::Insert(n, qos, expiry)),
        5 => (place(), count(), prop::bool::weighted(0.2)).prop_map(|(at, n, is_half)| Step::Settle(at, n, is_half)),
        3 => (place(), prop::bool::weighted(0.7)).prop_map(|(at, is_held)| Step::Hold(at, is_held)),
        2 => (1u16..9).prop_map(Step::Attach),
        1 => Just(Step::Detach),
        2 => Just(Step::Skip),
        2 => Just(Step::Purge),
    ];
    proptest::collection::vec(step, 0..most)
}

struct Test {
    beds: [Bed<Store>; 3],
    opened: Attached,
    long_from: u32,
    is_upgraded: bool,
    now_ms: u64,
    seqs: Vec<u64>,
}

impl Test {
    fn new(long_from: u32) -> Self {
        let mut beds = [(); 3].map(|()| Bed::new(Store::default()));
        let [opened, ..] = beds
            .each_mut()
            .map(|bed| attached(bed.apply(Command::Attach(Box::new(attach_at(1))))));
        Self {
            beds,
            opened,
            long_from,
            is_upgraded: false,
            now_ms: 1,
            seqs: Vec::new(),
        }
    }

    fn command(&self, step: &Step, long_from: u32) -> Command {
        let (session, epoch, now_ms) = (session(), self.opened.epoch, self.now_ms);
        let from = |at: usize| self.seqs.iter().copied().skip(at % self.seqs.len().max(1));
        match *step {
            Step::Insert(copies, level, minutes) => {
                let mut insert = insert(
                    self.opened.incarnation,
                    "m",
                    Qos::from_level(level).unwrap(),
                );
                let message = Arc::make_mut(&mut insert.message);
                (message.stamp, message.expiry_seconds) = (at(now_ms), minutes.map(|it| it * 60));
                insert.targets = vec![insert.targets[0].clone(); copies];
                insert.is_stored_once = AtEnd(copies % 3 == 2);
                insert.bounds = Bounds {
                    messages: 140,
                    drops_oldest_qos0: true,
                    drops_held: self.is_upgraded,
                    now_ms: self.is_upgraded.then_some(now_ms),
                    long_from: self.is_upgraded.then_some(long_from),
                    ..BOUNDS
                };
                Command::Insert(insert)
            }
            Step::Settle(at, count, is_half) => {
                let (received, done) = from(at).take(count).partition(|_| is_half);
                Command::Settle(Settle {
                    session,
                    epoch,
                    received,
                    done,
                    mode: Default::default(),
                })
            }
            Step::Hold(at, is_held) => Command::Hold(Hold {
                session,
                epoch,
                sent_before: 1,
                marks: from(at).zip([is_held; 2]).collect(),
            }),
            Step::Attach(window) => Command::Attach(Box::new(Attach {
                window,
                ..attach_at(now_ms)
            })),
            Step::Detach => Command::Detach(Box::new(Detach {
                expiry_seconds: Some(NEVER),
                ..detach_at(now_ms, epoch)
            })),
            Step::Skip => Command::Reconcile(Reconcile {
                session,
                rollback: now_ms,
                stamp: at(now_ms),
            }),
            Step::Purge => Command::Purge(Purge { session, now_ms }),
        }
    }

    /// Returns the outcomes of the model and of the paged queue.
    fn apply(&mut self, command: impl Fn(&Self, u32) -> Command) -> [(Reply, Vec<Effect>); 2] {
        let [unpaged, paged] = [u32::MAX, self.long_from].map(|it| command(self, it));
        let [model, cached, uncached] = &mut self.beds;
        let outcome = cached.apply(paged.clone());
        uncached.reopen();
        assert_eq!(outcome, uncached.apply(paged));
        for keyspace in Store::KEYSPACES {
            assert_eq!(cached.rows(*keyspace), uncached.rows(*keyspace));
        }
        [model.apply(unpaged), outcome]
    }

    fn step(&mut self, step: &Step, after_ms: u64) {
        self.now_ms += after_ms;
        let mut outcomes = self.apply(|test, long_from| test.command(step, long_from));
        for (_, effects) in &mut outcomes {
            effects.retain(|it| {
                !matches!(
                    it,
                    Effect::BecameLong(_) | Effect::IndexDue(_) | Effect::PurgeDue { .. }
                )
            });
        }
        assert_eq!(outcomes[0], outcomes[1], "{step:?}");
        if let Reply::Attached(opened) = &outcomes[0].0 {
            self.opened = opened.clone();
        }
        let incarnation = self.opened.incarnation;
        let [model, paged] = [&self.beds[0], &self.beds[1]].map(|bed| {
            (
                fetch(bed, incarnation, 0),
                bed.query(Query::QueueSize {
                    session: session(),
                    incarnation,
                }),
            )
        });
        assert_eq!(model, paged, "{step:?}");
        self.seqs = model.0.iter().map(|it| it.seq).collect();
    }

    fn index(&mut self) -> bool {
        let [_, paged] = self.apply(|_, long_from| {
            Command::IndexQueue(IndexQueue {
                session: session(),
                long_from,
            })
        });
        paged.0 == Reply::Swept { more: true }
    }

    fn end(mut self) {
        let attach = Attach {
            clean_start: true,
            expiry_seconds: 0,
            ..attach_at(self.now_ms + 1)
        };
        let [model, paged] = self.apply(|_, _| Command::Attach(Box::new(attach.clone())));
        assert_eq!(model, paged);
        let sweep = Command::Sweep(Sweep {
            session: session(),
            incarnation: self.opened.incarnation,
            filters: Vec::new(),
            limit: 7,
            resumes: true,
        });
        for bed in &mut self.beds[..2] {
            while bed.apply(sweep.clone()).0 == (Reply::Swept { more: true }) {}
            for keyspace in Store::KEYSPACES {
                assert_eq!(bed.rows(*keyspace), []);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn paging_changes_no_result(
        long_from in prop_oneof![1u32..9, 9u32..100], old in any_steps(6), upgrading in any_steps(6), new in any_steps(40),
    ) {
        let mut test = Test::new(long_from);
        for step in &old {
            test.step(step, 1);
        }
        test.is_upgraded = true;
        for step in &upgrading {
            test.step(step, 1);
            test.index();
        }
        while test.index() {}
        for step in &new {
            test.step(step, 60_000);
        }
        test.end();
    }
}
