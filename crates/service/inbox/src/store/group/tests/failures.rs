//! Members that crash on a message, refuse it, or exceed the time limit.

use super::*;
use crate::{AsideReason, Blame, Failure};

impl Partition {
    /// Ends a session whose oldest unanswered message is the first of `loans`.
    fn fail(&mut self, session: u64, loans: &[Loan], has_timed_out: bool) {
        let blame = loans.first().map(|it| Blame {
            loan: it.number,
            is_alone: loans.len() == 1,
        });
        let leave = Leave {
            recall_from: loans.last().map(|it| it.number + 1),
            ends_session: true,
            failure: Some(Failure {
                has_timed_out,
                blame,
            }),
            ..Leave::default()
        };
        let seat = self.seat(session, 1);
        self.apply(Action::Leave { seat, leave });
    }

    fn reasons(&self) -> Vec<AsideReason> {
        self.audit()
            .into_iter()
            .map(|it| it.note.unwrap().reason)
            .collect()
    }
}

#[test]
fn only_a_failure_while_alone_sets_a_message_aside_until_it_is_requeued() {
    let mut partition = Partition::declared(Declaration {
        max_returns: Some(0),
        ..DECLARATION
    });
    partition.publish(&["poison", "a"], Qos::AtLeastOnce);
    partition.member(1, 9);
    partition.leave(1, true);
    let loans = partition.member(2, 9);
    assert!(loans.iter().all(|it| !it.is_suspect));
    partition.fail(2, &loans, false);
    let loans = partition.member(3, 1);
    assert_eq!(
        (texts(&loans), loans[0].is_suspect, partition.reasons()),
        (vec!["poison"], true, vec![])
    );
    partition.fail(3, &loans, false);
    assert_eq!(partition.reasons(), [AsideReason::ConnectionEnded]);
    assert_eq!(partition.drain(), ["a"]);
    assert_eq!(
        (partition.size().set_aside, partition.size().oldest_ms),
        (1, None)
    );
    partition.apply(Action::Requeue {
        from: 0,
        before: u64::MAX,
    });
    assert_eq!(partition.drain(), ["poison"]);
}

#[test]
fn a_refused_message_is_counted_or_set_aside_and_never_lent_again() {
    for (sets_aside_refused, expected) in [
        (false, (1, vec![])),
        (true, (0, vec![AsideReason::Refused(0x99)])),
    ] {
        let mut partition = Partition::with(GroupOptions {
            sets_aside_refused,
            ..GroupOptions::NONE
        });
        partition.publish(&["bad"], Qos::ExactlyOnce);
        let refused = vec![(partition.member(1, 1)[0].number, 0x99)];
        assert_eq!(
            partition.report(
                1,
                1,
                Outcomes {
                    refused,
                    ..Outcomes::default()
                }
            ),
            []
        );
        assert_eq!(
            (partition.dropped(Cause::Refused), partition.reasons()),
            expected
        );
    }
}

#[test]
fn a_member_that_has_timed_out_gets_messages_only_while_it_is_alone_or_after_ten_limits() {
    let mut partition = Partition::with(GroupOptions {
        ack_timeout_seconds: 5,
        ..GroupOptions::NONE
    });
    partition.publish(&["once"], Qos::ExactlyOnce);
    let loans = partition.member(1, 9);
    partition.fail(1, &loans, true);
    assert_eq!(partition.reasons(), [AsideReason::SessionEnded]);
    partition.publish(&["a"], Qos::AtLeastOnce);
    assert_eq!(texts(&partition.member(1, 9)), ["a"]);
    partition.member(2, 1);
    partition.publish(&["b", "c"], Qos::AtLeastOnce);
    partition.pass(49_999);
    assert_eq!(
        [1, 2].map(|it| texts(&partition.lent(it)).concat()),
        ["", "b"]
    );
    partition.pass(1);
    assert_eq!(texts(&partition.lent(1)), ["c"]);
}
