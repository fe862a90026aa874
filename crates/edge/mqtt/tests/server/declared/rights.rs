//! Members that may not read some or all of a group's messages.

use super::*;

#[test]
fn a_member_that_may_not_read_a_topic_leaves_its_messages_to_others_and_blocks_nothing() {
    for (filter, declaration) in [(GROUP, DECLARATION), (ORDERED, IN_ORDER)] {
        let node = declared(filter, declaration);
        node.provider.set_unreadable(&[("limited", "secret")]);
        let mut publisher = node.client("p");
        publish(&mut publisher, "secret", Qos::ExactlyOnce, 1..=50);
        publish(&mut publisher, "open", Qos::AtLeastOnce, 51..=60);
        let mut limited = Member::join(&node, persistent("limited", 4), filter);
        work(&node, &mut [&mut limited]);
        assert_eq!(limited.got, Vec::from_iter(51..=60));
        assert_eq!(size(&node, filter).withheld, 50);
        let mut trusted = Member::join(&node, clean("trusted", 4), filter);
        work(&node, &mut [&mut trusted]);
        assert_eq!(trusted.got, Vec::from_iter(1..=50));
    }
}

#[test]
fn a_lane_stays_in_order_with_the_member_that_may_read_it() {
    let node = declared(ORDERED, IN_ORDER);
    // The lane belongs to one of the two.
    for (forbidden, allowed) in [("a", "b"), ("b", "a")] {
        node.provider.set_unreadable(&[(forbidden, "t")]);
        let mut members = [forbidden, allowed].map(|id| Member::join(&node, clean(id, 4), ORDERED));
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=50);
        work(&node, &mut members.each_mut());
        assert_eq!(members[1].got, Vec::from_iter(1..=50));
        members.iter_mut().for_each(|it| it.client.send(&goodbye()));
    }
}

#[test]
fn a_member_gets_the_withheld_messages_when_its_right_returns() {
    let node = declared(GROUP, DECLARATION);
    node.provider.set_unreadable(&[("m", "t")]);
    let mut member = Member::join(&node, clean("m", 4), GROUP);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=20);
    work(&node, &mut [&mut member]);
    assert!(member.got.is_empty());
    node.provider.set_unreadable(&[]);
    node.pass(2_000);
    work(&node, &mut [&mut member]);
    assert_each_once([&member], 20);
}

#[test]
fn a_dormant_member_gets_nothing_until_it_wakes() {
    for connect in [clean, persistent] {
        let node = declared(GROUP, DECLARATION);
        let mut member = Member::join(&node, connect("m", 2), GROUP);
        let mut publisher = node.client("p");
        publish(&mut publisher, "t", Qos::ExactlyOnce, 1..=10);
        node.provider.forbid("#");
        node.pass(2_000);
        work(&node, &mut [&mut member]);
        assert_eq!(member.got, [1, 2]);
        node.pass(30_000);
        assert_eq!(size(&node, GROUP).waiting, 8);
        node.provider.allow("#");
        node.pass(2_000);
        work(&node, &mut [&mut member]);
        assert_eq!(member.got, Vec::from_iter(1..=10));
    }
}

#[test]
fn a_qos_2_message_waits_for_a_former_member_that_has_lost_its_right() {
    let node = declared(GROUP, DECLARATION);
    let mut member = Member::join(&node, persistent("m", 1), GROUP);
    publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 1..=1);
    member.client.send(&unsubscribe(GROUP));
    member.read();
    assert_eq!(member.got, [1]);
    member.client.send(&goodbye());
    node.provider.forbid("t");
    member = Member::connect(&node, persistent("m", 1));
    let mut other = Member::join(&node, clean("other", 1), GROUP);
    node.pass(30_000);
    work(&node, &mut [&mut member, &mut other]);
    assert!(member.got.is_empty() && other.got.is_empty());
    assert_eq!(size(&node, GROUP).messages(), 1);
    node.provider.allow("t");
    member.client.send(&goodbye());
    member = Member::connect(&node, persistent("m", 1));
    work(&node, &mut [&mut member, &mut other]);
    assert_eq!((&member.got[..], &other.got[..]), (&[1][..], &[][..]));
    assert_eq!(size(&node, GROUP).messages(), 0);
}
