//! What a rewind repeats of messages that have expired, or were set aside.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::history::KEEPING;
use super::*;

const OPTIONS: GroupOptions = GroupOptions {
    sets_aside_refused: true,
    ..KEEPING
};

impl Partition {
    pub(super) fn requeue_all(&mut self) {
        let requeue = Action::Requeue {
            from: 0,
            before: u64::MAX,
        };
        while matches!(
            self.apply(requeue.clone()),
            GroupReply::Counted { more: true, .. }
        ) {}
    }

    /// Lets a new member answer the next message, and returns its text.
    fn answer_next(&mut self, outcomes: impl Fn(u64) -> Outcomes) -> Option<String> {
        let session = 1_000 + self.serial;
        let loan = self.member(session, 1).pop();
        let answer = loan.as_ref().map(|it| outcomes(it.number));
        self.report(session, 0, answer.unwrap_or_default());
        self.leave(session, true);
        loan.map(|it| texts(&[it]).concat())
    }

    /// The count of a dry run.
    fn count_rewind(&self, since_ms: u64) -> u64 {
        let ask = |query| match self.replicas[0].query(Query::Group(query)) {
            Answer::Group(answer) => answer,
            other => panic!("{other:?}"),
        };
        let key = key();
        let GroupAnswer::Amount(all) = ask(GroupQuery::KeptSince {
            key: key.clone(),
            since_ms,
        }) else {
            panic!("no amount");
        };
        let (mut count, mut page) = (all.messages, Some(EntryId { lane: 0, number: 0 }));
        while let Some(from) = page {
            let GroupAnswer::Unrepeatable { messages, next } = ask(GroupQuery::Unrepeatable {
                key: key.clone(),
                since_ms,
                now_ms: self.now_ms,
                from,
            }) else {
                panic!("no count");
            };
            (count, page) = (count - messages, next);
        }
        count
    }

    /// Rewinds a partition without waiting messages, and checks that members get what was counted. Returns those texts.
    fn repeat_from(&mut self, to_ms: u64) -> Vec<String> {
        let counted = self.count_rewind(to_ms);
        self.rewind(to_ms, self.log.len() as u64);
        let texts = self.drain();
        assert_eq!((texts.len() as u64, self.size().waiting), (counted, 0));
        texts
    }
}

fn acknowledged(loan: u64) -> Outcomes {
    Outcomes {
        done: vec![loan],
        ..Outcomes::default()
    }
}

fn refused(loan: u64) -> Outcomes {
    Outcomes {
        refused: vec![(loan, 0x80)],
        ..Outcomes::default()
    }
}

/// Has finished "a" and "c", and set "b" aside. Their times are 3,000 to 5,000.
fn with_one_set_aside(tracks_origins: bool) -> Partition {
    let mut partition = Partition {
        tracks_origins,
        ..Partition::with(OPTIONS)
    };
    for (text, is_refused) in [("a", false), ("b", true), ("c", false)] {
        partition.now_ms += 1_000;
        partition.publish_now(text, 0, None);
        partition.answer_next(if is_refused { refused } else { acknowledged });
    }
    partition.tracks_origins = true;
    partition
}

#[test]
fn a_requeued_message_is_repeated_once_at_the_place_of_its_publish() {
    let mut partition = with_one_set_aside(true);
    assert_eq!(partition.repeat_from(0).concat(), "ac");
    partition.requeue_all();
    assert_eq!(partition.count_rewind(0), 2);
    partition.rewind(0, partition.log.len() as u64);
    assert_eq!(partition.drain().concat(), "acb");
    assert_eq!(partition.repeat_from(0).concat(), "abc");
    assert_eq!(partition.repeat_from(5_000).concat(), "c");
}

#[test]
fn a_rewind_undoes_the_purge_of_a_requeued_message_but_not_that_of_a_set_aside_one() {
    for (which, expected) in [(Purged::Waiting, "abc"), (Purged::SetAside, "ac")] {
        let mut partition = with_one_set_aside(true);
        if which == Purged::Waiting {
            partition.requeue_all();
        }
        partition.apply(Action::Purge(which));
        partition.repeat_from(0);
        assert_eq!(partition.repeat_from(0).concat(), expected);
    }
}

#[test]
fn a_withheld_message_that_is_then_set_aside_leaves_the_history() {
    let mut partition = Partition::with(OPTIONS);
    partition.publish_now("a", 0, None);
    partition.answer_next(|loan| Outcomes {
        withheld: vec![loan],
        ..Outcomes::default()
    });
    assert_eq!(partition.answer_next(refused).unwrap(), "a");
    assert!(partition.repeat_from(0).is_empty());
    partition.requeue_all();
    assert_eq!(partition.drain(), ["a"]);
    assert_eq!(partition.repeat_from(0), ["a"]);
}

#[test]
fn a_history_from_before_origins_is_repeated_as_counted() {
    let mut partition = with_one_set_aside(false);
    partition.publish_now("d", 0, Some(1));
    partition.drain();
    partition.now_ms += 5_000;
    assert_eq!(partition.repeat_from(0).concat(), "abc");
}

#[test]
fn the_count_of_a_long_history_leaves_out_what_has_expired_and_reads_no_lasting_messages() {
    let mut partition = Partition::with(OPTIONS);
    let adopted = |number: u32| {
        let message = Message {
            stamp: bifrust_model::Hlc::from_millis(2_000),
            expiry_seconds: (number < 9_000 && number.is_multiple_of(3)).then_some(1),
            ..Message::clone(&message("a", Qos::AtLeastOnce))
        };
        (0, Arc::new(message))
    };
    partition.apply(Action::Adopt((0..12_000).map(adopted).collect()));
    partition.apply(Action::Purge(Purged::Waiting));
    partition.now_ms += 5_000;
    assert_eq!(partition.count_rewind(0), 9_000);
    // One page would not have all entries from here on.
    let query = GroupQuery::Unrepeatable {
        key: key(),
        since_ms: 0,
        now_ms: partition.now_ms,
        from: EntryId {
            lane: 0,
            number: 6_000,
        },
    };
    assert!(matches!(
        partition.replicas[0].query(Query::Group(query)),
        Answer::Group(GroupAnswer::Unrepeatable {
            messages: 1_000,
            next: None
        })
    ));
}

proptest! {
    #[test]
    fn a_rewind_repeats_each_message_once_unless_it_has_expired_or_is_set_aside_or_deleted(
        is_ordered: bool, steps in prop::collection::vec((0..12_u8, 0..30_u64), 1..60),
    ) {
        let order = if is_ordered { Order::Topic } else { Order::None };
        let mut partition = Partition::declared(Declaration { order, options: OPTIONS, ..DECLARATION });
        let (mut lasting, mut aside) = (BTreeSet::new(), BTreeSet::new());
        for (step, number) in steps {
            partition.now_ms += 1_000;
            let now_ms = partition.now_ms;
            match step {
                0..=3 => {
                    partition.publish_now(&format!("{now_ms:06}"), number as u32 % 2, (step == 0).then_some(3));
                    lasting.extend((step > 0).then(|| format!("{now_ms:06}")));
                }
                4 | 5 => drop(partition.answer_next(acknowledged)),
                6 | 7 => aside.extend(partition.answer_next(refused)),
                8 => {
                    partition.requeue_all();
                    aside.clear();
                }
                9 => {
                    partition.apply(Action::Purge(Purged::SetAside));
                    lasting.retain(|it| !aside.contains(it));
                }
                _ => drop(partition.rewind(now_ms.saturating_sub(number * 1_000), partition.log.len() as u64)),
            }
            partition.pass(0);
            partition.audit();
        }
        partition.drain();
        partition.now_ms += 5_000;
        let mut again = partition.repeat_from(0);
        if is_ordered {
            again.sort();
        }
        prop_assert_eq!(again, Vec::from_iter(lasting.difference(&aside).cloned()));
        prop_assert_eq!(partition.dropped(Cause::Damaged), 0);
    }
}
