//! Rewinds, and the history that they need.

use super::*;
use crate::HistoryCut;

pub(super) const KEEPING: GroupOptions = GroupOptions {
    keep_seconds: 3_600,
    ..GroupOptions::NONE
};

impl Partition {
    /// Publishes one message a second. The first has the time 3,000.
    fn publish_slowly(&mut self, texts: &str) {
        for text in texts.chars() {
            self.now_ms += 1_000;
            self.publish_now(&text.to_string(), 0, None);
        }
    }

    /// Returns the number of messages that wait again.
    pub(super) fn rewind(&mut self, to_ms: u64, stamp: u64) -> u64 {
        loop {
            match self.apply(Action::Rewind { to_ms, stamp }) {
                GroupReply::Counted {
                    messages,
                    more: false,
                } => return messages,
                GroupReply::Counted { .. } => {}
                other => panic!("{other:?}"),
            }
        }
    }

    pub(super) fn trim(&mut self, before_ms: u64) {
        let (rewind, mut next) = (self.state().head.history.rewind.stamp, Some(0));
        while let Some(from_lane) = next {
            match self.apply(Action::Trim(Trim {
                before_ms,
                from_lane,
                cause: HistoryCut::Age,
                rewind,
                checkpoints: None,
            })) {
                GroupReply::Advanced { next_lane, .. } => next = next_lane,
                other => panic!("{other:?}"),
            }
        }
        self.pass(0);
    }

    pub(super) fn purge_before(&mut self, before_ms: u64) {
        let mut next = Some(0);
        while let Some(from_lane) = next {
            match self.apply(Action::PurgeBefore {
                before_ms,
                from_lane,
            }) {
                GroupReply::Advanced { next_lane, .. } => next = next_lane,
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn a_rewind_brings_back_finished_and_purged_messages_before_newer_ones_and_only_once() {
    let mut partition = Partition::with(KEEPING);
    partition.publish_slowly("abc");
    assert_eq!(partition.drain().concat(), "abc");
    partition.publish_slowly("de");
    partition.apply(Action::Purge(Purged::Waiting));
    partition.pass(0);
    partition.publish_slowly("f");
    assert_eq!(partition.rewind(4_000, 5), 4);
    assert_eq!(partition.drain().concat(), "bcdef");
    assert_eq!(partition.rewind(4_000, 5), 4);
    assert_eq!(
        (
            partition.drain().concat(),
            partition.state().head.history.kept.messages
        ),
        (String::new(), 6)
    );
}

#[test]
fn a_trim_deletes_only_finished_messages_and_spares_a_lent_one() {
    let mut partition = Partition::with(KEEPING);
    partition.publish_slowly("abcd");
    let loans = partition.member(1, 3);
    partition.report(1, 0, done(&loans[1..]));
    partition.trim(u64::MAX);
    assert_eq!(
        (
            partition.replicas[0].rows(GROUP_ENTRY).len(),
            partition.rewind(0, 5)
        ),
        (2, 0)
    );
    partition.leave(1, true);
    assert_eq!(partition.drain().concat(), "ad");
    assert_eq!(partition.replicas[0].rows(GROUP_ENTRY).len(), 1);
}

#[test]
fn rewound_messages_leave_the_room_for_new_ones() {
    let mut partition = Partition::declared(Declaration {
        messages: 3,
        options: KEEPING,
        ..DECLARATION
    });
    for texts in ["abc", "def"] {
        partition.publish_slowly(texts);
        partition.drain();
    }
    partition.rewind(0, 5);
    partition.publish_slowly("ghij");
    assert_eq!(
        (partition.drain().concat(), partition.dropped(Cause::Full)),
        ("abcdefghi".into(), 1)
    );
}

#[test]
fn the_end_of_keeping_and_a_deletion_leave_no_row_of_the_history() {
    let stop = Action::Declare {
        declaration: DECLARATION,
        stamp: 2,
    };
    for action in [
        stop,
        Action::Delete {
            created: 1,
            partitions: 1,
            stamp: 2,
        },
    ] {
        let mut partition = Partition::with(KEEPING);
        partition.publish_slowly("abc");
        partition.drain();
        partition.apply(action);
        partition.pass(0);
        assert_eq!(partition.replicas[0].rows(GROUP_ENTRY).len(), 0);
    }
}

#[test]
fn a_rewind_reads_a_few_rows_of_a_long_lane() {
    let mut partition = Partition::declared(Declaration {
        messages: 1_000,
        options: KEEPING,
        ..DECLARATION
    });
    let adopted = |number: u64| {
        let stamp = bifrust_model::Hlc::from_millis(3_000 + number);
        (
            0,
            Arc::new(Message {
                stamp,
                ..Message::clone(&message("a", Qos::AtLeastOnce))
            }),
        )
    };
    partition.apply(Action::Adopt((0..20_000).map(adopted).collect()));
    partition.apply(Action::Purge(Purged::Waiting));
    let command = GroupCommand {
        key: key(),
        now_ms: 30_000,
        work_max: 1_000,
        action: Action::Rewind {
            to_ms: 3_000 + 12_345,
            stamp: 5,
        },
        has_safeguards: true,
        tracks_origins: true,
    };
    partition.replicas[0].take_reads();
    let (reply, _) = partition.replicas[0].apply(Command::Group(Box::new(command)));
    assert_eq!(
        reply,
        Reply::Group(GroupReply::Counted {
            messages: 20_000 - 12_345,
            more: false
        })
    );
    let reads = partition.replicas[0].take_reads();
    assert!(reads.searches <= 30 && reads.scanned <= 30, "{reads:?}");
}

#[test]
fn a_message_that_is_lent_during_a_rewind_comes_again_although_its_copy_was_given_back() {
    let mut partition = Partition::with(KEEPING);
    partition.publish_slowly("a");
    let loans = partition.member(1, 1);
    partition.rewind(0, 5);
    assert_eq!(texts(&partition.member(2, 1)), ["a"]);
    partition.leave(2, true);
    partition.report(1, 0, done(&loans));
    assert_eq!(partition.drain(), ["a"]);
}

#[test]
fn a_late_rewind_is_refused_and_one_after_a_wrong_clock_is_not() {
    let mut partition = Partition::with(KEEPING);
    partition.publish_slowly("a");
    let stamp = |seconds: u64| bifrust_model::Hlc::from_millis(seconds * 1_000).0;
    partition.rewind(0, stamp(86_400));
    partition.drain();
    assert_eq!(
        partition.apply(Action::Rewind {
            to_ms: 0,
            stamp: stamp(86_399)
        }),
        GroupReply::Refused
    );
    assert_eq!(partition.rewind(0, stamp(10)), 1);
}

#[test]
fn an_overflow_drops_as_many_rewound_messages_as_it_adds() {
    let options = GroupOptions {
        drops_oldest: true,
        ..KEEPING
    };
    let mut partition = Partition::declared(Declaration {
        messages: 3,
        options,
        ..DECLARATION
    });
    for texts in ["abc", "def"] {
        partition.publish_slowly(texts);
        partition.drain();
    }
    partition.rewind(0, 5);
    partition.publish_slowly("ghijk");
    assert_eq!(partition.drain().concat(), "cdefghijk");
}

#[test]
fn a_late_command_and_one_without_a_time_record_where_a_deleted_history_ends() {
    for now_ms in [0, 3_500] {
        let mut partition = Partition::with(KEEPING);
        partition.publish_slowly("ab");
        partition.drain();
        partition.now_ms = now_ms;
        partition.trim(u64::MAX);
        assert_eq!(partition.state().head.history.since_ms, 4_001);
    }
}
