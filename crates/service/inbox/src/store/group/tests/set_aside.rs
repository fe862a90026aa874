//! Which messages commands without safeguards set aside, and when they have to make room.

use super::*;

fn with_returns(max: u32) -> Partition {
    Partition {
        has_safeguards: false,
        ..Partition::declared(Declaration {
            max_returns: Some(max),
            ..DECLARATION
        })
    }
}

#[test]
fn the_end_of_a_session_counts_only_against_its_oldest_message() {
    let mut partition = with_returns(1);
    partition.publish(&["poison", "a", "b"], Qos::AtLeastOnce);
    for session in 1..=2 {
        assert_eq!(partition.member(session, 9).len(), 3);
        partition.leave(session, true);
    }
    assert_eq!(texts(&partition.member(3, 9)), ["a", "b"]);
    assert_eq!(partition.size().set_aside, 1);
}

#[test]
fn a_lapse_counts_only_against_the_oldest_message() {
    let mut partition = with_returns(0);
    partition.publish(&["poison", "a", "b"], Qos::AtLeastOnce);
    partition.member(1, 9);
    partition.member(2, 9);
    partition.leave(1, false);
    partition.pass(10_000);
    assert_eq!(texts(&partition.lent(2)), ["a", "b"]);
}

#[test]
fn a_resumed_session_counts_only_against_its_oldest_message_and_only_with_qos_1() {
    for (qos, expected) in [(Qos::AtLeastOnce, (1, 2)), (Qos::ExactlyOnce, (0, 3))] {
        let mut partition = with_returns(1);
        partition.publish(&["poison"], qos);
        partition.publish(&["a", "b"], Qos::AtLeastOnce);
        partition.member(1, 9);
        partition.join(1, 2);
        partition.join(1, 3);
        let size = partition.size();
        assert_eq!((size.set_aside, size.lent), expected);
    }
}

#[test]
fn set_aside_messages_are_displaced_only_if_the_new_message_is_stored() {
    for (messages, work_max, expected) in [
        (2, 1_000, (3, 2, 1)),
        (3, 1_000, (0, 3, 0)),
        (3, 1, (2, 3, 0)),
    ] {
        let mut partition = with_returns(0);
        partition.publish(&["x", "y", "z", "a", "b"], Qos::AtLeastOnce);
        for session in 1..=3 {
            partition.member(session, 1);
            partition.leave(session, true);
        }
        partition.apply(Action::Declare {
            declaration: Declaration {
                messages,
                ..DECLARATION
            },
            stamp: 2,
        });
        partition.work_max = work_max;
        partition.publish(&["c"], Qos::AtLeastOnce);
        let (size, dropped) = (partition.size(), partition.dropped(Cause::Full));
        assert_eq!((size.set_aside, size.waiting, dropped), expected);
    }
}
