//! An operator rewinds, purges and trims at random while a member works, and each command may do only little work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;

use super::history::KEEPING;
use super::*;

/// Times are in seconds before now.
#[derive(Clone, Copy, Debug)]
enum Step {
    Publish { lane: u32, expires: bool },
    Take(u16),
    Acknowledge,
    Withhold,
    Refuse,
    Requeue,
    Leave,
    Rewind(u64),
    Purge,
    PurgeBefore(u64),
    Trim(u64),
    Keep(bool),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        16 => (0..3_u32, prop::bool::weighted(0.2)).prop_map(|(lane, expires)| Step::Publish { lane, expires }),
        6 => (0..5_u16).prop_map(Step::Take),
        12 => Just(Step::Acknowledge),
        1 => Just(Step::Withhold),
        2 => Just(Step::Refuse),
        1 => Just(Step::Requeue),
        3 => Just(Step::Leave),
        4 => (0..40_u64).prop_map(Step::Rewind),
        1 => Just(Step::Purge),
        1 => (0..40_u64).prop_map(Step::PurgeBefore),
        2 => (0..40_u64).prop_map(Step::Trim),
        1 => prop::bool::weighted(0.7).prop_map(Step::Keep),
    ]
}

struct World {
    partition: Partition,
    declaration: Declaration,
    session: u64,
    loans: VecDeque<Loan>,
    /// The lane of each message by the time of its publish, which is also its text. Messages that expire or were refused are missing.
    lanes: BTreeMap<u64, u32>,
    expiring: BTreeSet<u64>,
    /// The messages that the member must still get.
    owed: BTreeSet<u64>,
    /// How often the member may still finish each message.
    allowed: BTreeMap<u64, u32>,
}

fn time(loan: &Loan) -> u64 {
    loan.message.stamp.millis()
}

impl World {
    fn report(&mut self, credit: u16, outcomes: Outcomes) {
        let loans = self.partition.report(self.session, credit, outcomes);
        self.loans.extend(loans);
    }

    fn finish(&mut self, at_ms: u64) {
        self.owed.remove(&at_ms);
        let allowed = self.allowed.get_mut(&at_ms).unwrap();
        *allowed = allowed
            .checked_sub(1)
            .expect("the message came again without a rewind");
    }

    fn step(&mut self, step: Step) {
        self.partition.now_ms += 1_000;
        let now_ms = self.partition.now_ms;
        let ago = |seconds: u64| now_ms.saturating_sub(seconds * 1_000);
        let history = Some(self.partition.state().head)
            .filter(|it| it.keeps_history())
            .map(|it| it.history);
        match step {
            Step::Publish { lane, expires } => {
                let dropped = self.partition.dropped(Cause::Full);
                self.partition
                    .publish_now(&now_ms.to_string(), lane, expires.then_some(3));
                self.allowed.insert(now_ms, 1);
                self.expiring.extend(expires.then_some(now_ms));
                if !expires && self.partition.dropped(Cause::Full) == dropped {
                    self.lanes.insert(now_ms, lane);
                    self.owed.insert(now_ms);
                }
            }
            Step::Take(credit) => self.report(credit, Outcomes::default()),
            Step::Acknowledge | Step::Withhold | Step::Refuse => {
                if let Some(loan) = self.loans.pop_front() {
                    let outcomes = match step {
                        Step::Withhold => Outcomes {
                            withheld: vec![loan.number],
                            ..Outcomes::default()
                        },
                        Step::Refuse => Outcomes {
                            refused: vec![(loan.number, 0x80)],
                            ..Outcomes::default()
                        },
                        _ => done(std::slice::from_ref(&loan)),
                    };
                    if matches!(step, Step::Refuse) {
                        self.lanes.remove(&time(&loan));
                    }
                    // A full queue drops withheld messages.
                    match step {
                        Step::Withhold => drop(self.owed.remove(&time(&loan))),
                        _ => self.finish(time(&loan)),
                    }
                    self.report(2, outcomes);
                }
            }
            Step::Requeue => {
                // The model does not know where in the history a requeued message ends.
                for aside in self.partition.audit() {
                    self.allowed
                        .insert(aside.message.stamp.millis(), u32::MAX / 2);
                    self.owed.insert(aside.message.stamp.millis());
                }
                self.owed.retain(|it| !self.expiring.contains(it));
                self.partition.requeue_all();
            }
            Step::Leave => {
                self.partition.leave(self.session, true);
                self.loans.clear();
                self.session += 1;
                self.partition.join(self.session, 1);
            }
            Step::Rewind(seconds) => {
                if let Some(history) = history {
                    self.partition.rewind(ago(seconds), now_ms);
                    self.owed.extend(
                        self.lanes
                            .range(ago(seconds).max(history.since_ms)..)
                            .map(|(at_ms, _)| *at_ms),
                    );
                    self.allowed
                        .range_mut(ago(seconds)..)
                        .for_each(|(_, count)| *count += 1);
                }
            }
            Step::Purge => {
                self.partition.apply(Action::Purge(Purged::Waiting));
                self.owed.clear();
            }
            Step::PurgeBefore(seconds) => {
                self.partition.purge_before(ago(seconds));
                self.owed.retain(|at_ms| *at_ms >= ago(seconds));
            }
            Step::Trim(seconds) if history.is_some() => self.partition.trim(ago(seconds)),
            Step::Trim(_) => {}
            Step::Keep(keeps) => {
                self.declaration.options.keep_seconds = if keeps { 3_600 } else { 0 };
                let stamp = bifrust_model::Hlc::from_millis(now_ms).0;
                self.partition.apply(Action::Declare {
                    declaration: self.declaration,
                    stamp,
                });
            }
        }
        self.partition.pass(0);
        self.loans.extend(self.partition.lent(self.session));
        self.partition.audit();
    }
}

proptest! {
    #[test]
    fn rewinds_repeat_what_they_promise_and_totals_follow_the_rows(
        is_ordered: bool, messages in prop_oneof![Just(8_u64), Just(200)], work_max in 1..40_u32, batch in 2..40_usize,
        steps in prop::collection::vec(any_step(), 1..100),
    ) {
        let order = if is_ordered { Order::Topic } else { Order::None };
        let options = GroupOptions { sets_aside_refused: true, ..KEEPING };
        let declaration = Declaration { order, messages, options, ..DECLARATION };
        let mut world = World {
            partition: Partition { work_max, ..Partition::declared(declaration) },
            declaration,
            session: 1,
            loans: VecDeque::new(),
            lanes: BTreeMap::new(),
            expiring: BTreeSet::new(),
            owed: BTreeSet::new(),
            allowed: BTreeMap::new(),
        };
        world.partition.join(1, 1);
        steps.into_iter().for_each(|step| world.step(step));
        world.partition.assert_same_in_batches_of(batch);
        world.step(Step::Leave);
        world.partition.work_max = 1_000;
        world.partition.drain().iter().for_each(|text| world.finish(text.parse().unwrap()));
        prop_assert_eq!((&world.owed, world.partition.dropped(Cause::Damaged)), (&BTreeSet::new(), 0));

        // Without loans, a rewind repeats exactly the history, in the order of each lane.
        let head = world.partition.state().head;
        if head.keeps_history() {
            world.partition.rewind(head.history.since_ms, u64::MAX);
            let again = Vec::from_iter(world.partition.drain().iter().map(|text| text.parse::<u64>().unwrap()));
            for lane in 0..3 {
                let expected = world.lanes.range(head.history.since_ms..).filter(|(_, it)| **it == lane).map(|(at_ms, _)| at_ms);
                let got = again.iter().filter(|it| world.lanes.get(it) == Some(&lane));
                prop_assert_eq!(Vec::from_iter(got), Vec::from_iter(expected));
            }
            world.partition.trim(u64::MAX);
        }
        world.partition.apply(Action::Purge(Purged::SetAside));
        world.partition.pass(0);
        prop_assert_eq!(world.partition.state().head.stored(), (0, 0));
        prop_assert_eq!(world.partition.replicas[0].rows(GROUP_ENTRY).len(), 0);
    }
}
