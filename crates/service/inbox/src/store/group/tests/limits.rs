//! Queues that reach their limits.

use super::*;

#[test]
fn a_full_queue_drops_expired_then_withheld_and_only_then_new_messages() {
    let mut partition = Partition::declared(Declaration {
        messages: 3,
        ..DECLARATION
    });
    partition.publish(&["forbidden"], Qos::AtLeastOnce);
    let withheld = done(&partition.member(1, 1)).done;
    partition.report(
        1,
        0,
        Outcomes {
            withheld,
            ..Outcomes::default()
        },
    );
    partition.insert(
        Arc::new(Message {
            expiry_seconds: Some(5),
            ..Message::clone(&message("brief", Qos::AtLeastOnce))
        }),
        0,
    );
    partition.publish(&["a"], Qos::AtLeastOnce);
    partition.now_ms += 10_000;
    let causes = |partition: &Partition| {
        [Cause::Expired, Cause::Displaced, Cause::Full].map(|it| partition.dropped(it))
    };
    for (text, dropped) in [("b", [1, 0, 0]), ("c", [1, 1, 0]), ("d", [1, 1, 1])] {
        partition.publish(&[text], Qos::AtLeastOnce);
        assert_eq!(causes(&partition), dropped);
    }
    assert_eq!(texts(&partition.member(2, 9)), ["a", "b", "c"]);
}

#[test]
fn a_queue_that_refuses_publishers_stores_what_was_already_under_way() {
    let mut partition = Partition::declared(Declaration {
        messages: 2,
        refuses_publishers: true,
        ..DECLARATION
    });
    let replies = ["a", "b", "c"].map(|text| partition.insert(message(text, Qos::AtLeastOnce), 0));
    assert_eq!(
        replies,
        [GroupReply::Done, GroupReply::Full, GroupReply::Full]
    );
    assert_eq!(partition.size().waiting, 3);
}

#[test]
fn the_lanes_of_a_stuck_member_leave_room_for_the_others() {
    let mut partition = Partition::declared(Declaration {
        messages: 20,
        order: Order::Topic,
        ..DECLARATION
    });
    partition.member(1, 0);
    partition.member(2, 8);
    let mut delivered = 0;
    for hash in 0..200 {
        partition.insert(message("a", Qos::AtLeastOnce), hash);
        let loans = partition.lent(2);
        delivered += loans.len() as u64;
        partition.report(2, 8, done(&loans));
    }
    assert!(delivered > 70, "{delivered}");
    assert_eq!(
        (partition.size().waiting, partition.dropped(Cause::Full)),
        (20, 180 - delivered)
    );
}
