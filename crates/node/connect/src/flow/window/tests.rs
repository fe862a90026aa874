use proptest::prelude::*;

use super::*;

/// A target, and what has become of the messages of a window. Each message is its number, and whether it is bad.
#[derive(Default)]
struct Test {
    window: Window<(usize, bool)>,
    sent: usize,
    /// Whether the target refuses a whole batch for one message.
    is_atomic: bool,
    has_mistake: bool,
    /// Whether the target fails where it would otherwise refuse.
    fails: bool,
    attempts: usize,
    delivered: Vec<usize>,
    dead: Vec<usize>,
    acknowledged: Vec<usize>,
}

impl Test {
    fn send(&mut self, is_bad: impl IntoIterator<Item = bool>) {
        for is_bad in is_bad {
            self.window.push((self.sent, is_bad), 1);
            self.sent += 1;
        }
        self.work();
    }

    fn work(&mut self) {
        loop {
            let part = self.window.next(100, 1000);
            if part.is_empty() {
                break;
            }
            self.attempts += 1;
            let items: Vec<_> = part.iter().map(|at| *self.window.item(*at)).collect();
            let is_refused = |item: &(usize, bool)| item.1 || self.has_mistake;
            let fails_together = self.is_atomic && items.len() > 1 && items.iter().any(is_refused);
            let verdict = |item| match is_refused(item) {
                _ if self.fails && items.iter().any(is_refused) => Verdict::Failed("502".into()),
                _ if fails_together => Verdict::RefusedWithOthers,
                true => Verdict::Refused("no".into()),
                false => Verdict::Accepted,
            };
            let verdicts: Vec<_> = items.iter().map(verdict).collect();
            let accepted = items
                .iter()
                .zip(&verdicts)
                .filter(|it| *it.1 == Verdict::Accepted);
            self.delivered.extend(accepted.map(|(item, _)| item.0));
            self.window.record(&part, &verdicts);
        }
        for (at, _) in self.window.condemned() {
            self.dead.push(self.window.item(at).0);
            self.window.finish(at);
        }
        self.acknowledged.extend(self.window.done().map(|it| it.0));
        self.window.remove_done();
    }

    fn retry(&mut self) {
        self.window.retry();
        self.work();
    }
}

#[test]
fn a_mistake_that_hits_every_message_delays_them_and_keeps_their_order() {
    for is_atomic in [false, true] {
        let mut test = Test {
            is_atomic,
            ..Test::default()
        };
        test.send([false; 10]);
        test.has_mistake = true;
        test.send([false; 300]);
        let scanned = test.attempts;
        (0..50).for_each(|_| test.retry());
        assert_eq!(
            (test.window.held(), test.acknowledged.len()),
            (Some((300, "no")), 10)
        );
        assert!(
            scanned < 320 && test.attempts <= scanned + 100,
            "{}",
            test.attempts
        );
        test.has_mistake = false;
        test.retry();
        assert_eq!((test.delivered, test.dead), ((0..310).collect(), vec![]));
    }
}

#[test]
fn a_run_of_bad_messages_is_condemned_when_the_target_accepts_something_else() {
    let mut test = Test::default();
    test.send([true; 30]);
    test.window.condemn_lone();
    test.retry();
    assert!(test.dead.is_empty());
    test.window.note_acceptance();
    test.work();
    assert_eq!(test.dead.len(), 30);
}

#[test]
fn only_the_first_lone_message_of_a_mistake_is_condemned() {
    let mut test = Test {
        has_mistake: true,
        ..Test::default()
    };
    for _ in 0..3 {
        test.send([false]);
        test.window.condemn_lone();
        test.work();
    }
    assert_eq!((test.window.len(), test.dead), (2, vec![0]));
}

#[test]
fn a_batch_is_limited_by_bytes_and_one_bad_message_costs_few_attempts() {
    let mut window = Window::default();
    for weight in [7, 3, 1] {
        window.push((), weight);
    }
    assert_eq!(
        [5, 10].map(|bytes| window.next(9, bytes)),
        [vec![0], vec![0, 1]]
    );

    let mut test = Test {
        is_atomic: true,
        ..Test::default()
    };
    test.send((0..100).map(|number| number == 70));
    assert!(test.dead == [70] && test.attempts < 30, "{}", test.attempts);
}

#[test]
fn a_failing_message_is_condemned_only_after_three_others_got_through() {
    let mut test = Test {
        fails: true,
        ..Test::default()
    };
    test.send([true]);
    for good in 1..=3 {
        (0..REHEARSAL_FROM).for_each(|_| test.retry());
        test.window.condemn_lone();
        assert!(test.dead.is_empty() && test.window.needs_rehearsal());
        test.send([false]);
        test.retry();
        assert_eq!(test.delivered.len(), good);
    }
    assert_eq!((test.dead, test.window.len()), (vec![0], 0));
}

proptest! {
    #[test]
    fn outages_keep_the_order_and_condemn_nothing(
        rounds in proptest::collection::vec((any::<bool>(), 0..20_usize, 0..20_usize), 1..12),
    ) {
        let mut test = Test { fails: true, ..Test::default() };
        for (is_down, messages, retries) in rounds.into_iter().chain([(false, 0, 1)]) {
            test.has_mistake = is_down;
            test.send(vec![false; messages]);
            let before = test.attempts;
            (0..retries).for_each(|_| test.retry());
            test.window.condemn_held();
            prop_assert!(!is_down || test.attempts - before <= retries * (1 + PROBES));
        }
        prop_assert_eq!(test.delivered, Vec::from_iter(0..test.sent));
    }

    #[test]
    fn exactly_the_failing_messages_become_dead_letters(mut is_bad in proptest::collection::vec(any::<bool>(), 1..60)) {
        let mut test = Test { fails: true, ..Test::default() };
        is_bad.extend([false; 3]);
        test.send(is_bad.iter().copied());
        (0..300).for_each(|_| test.retry());
        let (bad, good): (Vec<_>, Vec<_>) = (0..is_bad.len()).partition(|at| is_bad[*at]);
        prop_assert_eq!((test.dead, test.delivered), (bad, good));
    }

    /// In each round the mistake may come or go, and then messages arrive.
    #[test]
    fn exactly_the_bad_messages_become_dead_letters(
        rounds in proptest::collection::vec((any::<bool>(), proptest::collection::vec(proptest::bool::weighted(0.3), 0..40)), 1..8),
        is_atomic: bool,
    ) {
        let mut test = Test { is_atomic, ..Test::default() };
        let mut is_bad = Vec::new();
        for (has_mistake, messages) in rounds.into_iter().chain([(false, vec![false])]) {
            test.has_mistake = has_mistake;
            test.retry();
            is_bad.extend(&messages);
            test.send(messages);
        }
        test.delivered.sort_unstable();
        test.dead.sort_unstable();
        let (bad, good): (Vec<_>, Vec<_>) = (0..is_bad.len()).partition(|at| is_bad[*at]);
        prop_assert_eq!((test.dead, test.delivered), (bad, good));
        prop_assert_eq!(test.acknowledged, Vec::from_iter(0..is_bad.len()));
    }
}
