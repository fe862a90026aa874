//! Compares a queue with expiring and held entries with a model of it. A second store loses its cache before each
//! command, and must write the same rows.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Insert(Option<u32>),
    /// Holds or releases the entry at this place.
    Hold(usize, bool),
    Settle(usize),
    /// Leaves out many numbers, so that the entries lie in several blocks and rounds of packet identifiers.
    Skip,
    Purge,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => proptest::option::of(1u32..9).prop_map(Step::Insert),
        3 => (0usize..6, prop::bool::weighted(0.7)).prop_map(|(at, is_held)| Step::Hold(at, is_held)),
        1 => (0usize..6).prop_map(Step::Settle),
        1 => Just(Step::Skip),
        1 => Just(Step::Purge),
    ]
}

/// The expiry of each entry, and whether the entry is held.
type Entries = BTreeMap<u64, (Option<u64>, bool)>;

fn command(step: &Step, opened: &Attached, entries: &Entries, now_ms: u64) -> Command {
    let (session, epoch, stamp) = (session(), opened.epoch, at(now_ms));
    let seq = |at| entries.keys().nth(at).copied().unwrap_or(0);
    match *step {
        Step::Insert(expiry_seconds) => {
            let mut insert = insert(opened.incarnation, "m", Qos::AtLeastOnce);
            let message = Arc::make_mut(&mut insert.message);
            (message.stamp, message.expiry_seconds) = (stamp, expiry_seconds);
            (insert.bounds.now_ms, insert.bounds.drops_held) = (Some(now_ms), true);
            Command::Insert(insert)
        }
        Step::Hold(at, is_held) => Command::Hold(Hold {
            session,
            epoch,
            sent_before: 1,
            marks: vec![(seq(at), is_held)],
        }),
        Step::Settle(at) => Command::Settle(Settle {
            session,
            epoch,
            received: Vec::new(),
            done: vec![seq(at)],
            mode: Default::default(),
        }),
        Step::Skip => Command::Reconcile(Reconcile {
            session,
            rollback: now_ms,
            stamp,
        }),
        Step::Purge => Command::Purge(Purge { session, now_ms }),
    }
}

fn check(step: &Step, mut model: Entries, after: &Entries, effects: &[Effect], now_ms: u64) {
    let unheld = model.iter().filter(|(_, (_, is_held))| !is_held);
    let in_flight: Vec<u64> = unheld.take(2).map(|(seq, _)| *seq).collect();
    let mut expired = model.clone();
    expired
        .retain(|seq, (at_ms, _)| at_ms.is_some_and(|it| it <= now_ms) && !in_flight.contains(seq));
    let purged = Vec::from_iter(expired.keys().filter(|seq| !after.contains_key(seq)));
    match *step {
        Step::Hold(at, is_held) => {
            if let Some(entry) = model.values_mut().nth(at) {
                entry.1 = is_held;
            }
        }
        Step::Settle(at) => {
            if let Some(seq) = model.keys().nth(at).copied() {
                model.remove(&seq);
            }
        }
        Step::Skip => {}
        Step::Purge | Step::Insert(_) => {
            model.retain(|seq, _| !purged.contains(&seq));
            let counted = effects.iter().map(|it| match it {
                Effect::Expired { messages, .. } => *messages as usize,
                _ => 0,
            });
            assert_eq!(counted.sum::<usize>(), purged.len());
        }
    }
    if matches!(step, Step::Purge) {
        assert_eq!(purged.len(), expired.len());
    }
    if let Step::Insert(seconds) = step {
        let is_full = |model: &Entries| model.len() == BOUNDS.messages as usize;
        assert_eq!(
            is_full(&model),
            effects
                .iter()
                .any(|it| matches!(it, Effect::Overflowed { .. }))
        );
        if is_full(&model) {
            assert_eq!(expired, Entries::new());
            let held = model.iter().find(|(_, it)| it.1).map(|(seq, _)| *seq);
            model.retain(|seq, _| Some(*seq) != held);
        }
        if !is_full(&model) {
            let at_ms = seconds.map(|it| now_ms + u64::from(it) * 1_000);
            assert_eq!(
                model.insert(*after.keys().next_back().unwrap(), (at_ms, false)),
                None
            );
        }
    }
    assert_eq!(model, *after, "{step:?}");
}

fn run(steps: Vec<Step>) {
    let mut beds = [(); 2].map(|()| Bed::new(Store::default()));
    let [opened, _] = beds
        .each_mut()
        .map(|bed| attached(bed.apply(Command::Attach(Box::new(attach_at(1))))));
    let mut entries = Entries::new();
    for (mut step, minute) in steps.into_iter().zip(1..) {
        if let Step::Insert(Some(expiry)) = &mut step {
            *expiry *= 60;
        }
        let now_ms = minute * 60_000;
        let command = command(&step, &opened, &entries, now_ms);
        beds[1].reopen();
        let [outcome, uncached] = beds.each_mut().map(|bed| bed.apply(command.clone()));
        assert_eq!(outcome, uncached);
        for keyspace in Store::KEYSPACES {
            assert_eq!(beds[0].rows(*keyspace), beds[1].rows(*keyspace));
        }
        let queue = fetch(&beds[0], opened.incarnation, 0).into_iter();
        let after = queue
            .map(|it| (it.seq, (it.message.expires_ms(), it.is_held)))
            .collect();
        check(&step, entries, &after, &outcome.1, now_ms);
        entries = after;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn expired_and_then_held_entries_make_room(steps in proptest::collection::vec(any_step(), 1..60)) {
        run(steps);
    }
}
