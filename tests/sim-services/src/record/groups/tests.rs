use super::*;
use crate::brokers::CLIENTS;
use crate::packet::Publish;

/// A group loses a message that was acknowledged after 10 s. Its transient member waits for a SUBACK during `stall`, and
/// a process ends at `crash`. Returns whether the check accepts the loss. Times are in seconds.
fn is_loss_accepted(stall: Range<u64>, crash: u64) -> bool {
    let (at, group) = (Duration::from_secs, Filter::Group(FIRST_MIXED));
    let member = CLIENTS - 1;
    let message = Published {
        publisher: 0,
        number: 1,
    };
    let publish = Publish {
        id: 1,
        message,
        topic: group.topic(),
        qos: Qos::AtLeastOnce,
        place: None,
        is_forbidden: false,
        is_repeated: false,
    };
    let mut record = Record::default();
    record.subscribed(member, group, true, at(1));
    record.begin(publish, 1, at(10));
    record.acknowledge(message, at(10));
    record.end_request(member, at(stall.start)..at(stall.end));
    record.end_process(at(crash));
    record.check_groups(Duration::ZERO).is_ok()
}

#[test]
fn a_message_may_end_with_the_node_of_a_member_only_while_that_member_is_stalled() {
    assert!(is_loss_accepted(9..15, 16));
    assert!(!is_loss_accepted(9..15, 20), "the message had time to move");
    assert!(!is_loss_accepted(2..8, 16), "the stall was over");
}

/// Members 1 and 2 of an ordered group connect before the faults end, and get these messages of publishers in turn.
/// Returns whether the check accepts that.
fn is_order_accepted(members_and_publishers: [(u8, u8); 3]) -> bool {
    let (at, group) = (Duration::from_secs, Filter::Group(1));
    let mut record = Record::default();
    for member in [1, 2] {
        record.subscribed(member, group, true, at(1));
        record.await_seats(member, at(2));
    }
    for (number, (member, publisher)) in (10..).zip(members_and_publishers) {
        let (message, qos) = (Published { publisher, number }, Qos::AtLeastOnce);
        let publish = Publish {
            id: 1,
            message,
            topic: group.topic(),
            qos,
            place: None,
            is_forbidden: false,
            is_repeated: false,
        };
        record.begin(publish, 1, at(number.into()));
        record.acknowledge(message, at(number.into()));
        let delivered = record.deliver_share(member, 1, message, qos, false);
        assert_eq!(delivered, Ok(()));
    }
    record.check_ordered(at(3), at(20)).is_ok()
}

#[test]
fn a_publisher_may_move_only_to_a_member_that_may_have_joined_since_its_last_message() {
    assert!(is_order_accepted([(1, 7), (2, 8), (2, 7)]));
    assert!(!is_order_accepted([(2, 8), (1, 7), (2, 7)]));
}
