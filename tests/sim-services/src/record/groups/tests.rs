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
