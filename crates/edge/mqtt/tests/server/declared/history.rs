//! Groups that keep their finished messages for a rewind.

use bifrust_inbox::{GroupHistory, HistoryCut, Purged};

use super::*;

fn keeping(keep_seconds: u32, keep_bytes: u64) -> Node {
    let options = GroupOptions {
        keep_seconds,
        keep_bytes,
        ..GroupOptions::NONE
    };
    declared(
        ORDERED,
        Declaration {
            order: Order::Topic,
            partitions: 3,
            options,
            ..DECLARATION
        },
    )
}

fn rewind(node: &Node, to_ms: u64) -> u64 {
    let stamp = node.services.clock.stamp();
    call(node, ORDERED, |inbox, tenant, filter, done| {
        inbox.rewind_group(tenant, filter, (to_ms, stamp), done)
    })
    .unwrap()
}

fn history(node: &Node) -> GroupHistory {
    call(node, ORDERED, Inbox::group).unwrap().history.unwrap()
}

/// Publishes the next ten messages of each of ten topics. A topic has the numbers of one thousand.
fn publish_round(publisher: &mut Client, round: u16) {
    publish_bursts(publisher, round, 10);
}

/// Publishes `burst` messages to each of ten topics. 100 rounds give the numbers from 1 to 1,000 times `burst`.
fn publish_bursts(publisher: &mut Client, round: u16, burst: u16) {
    for topic in 0..10 {
        let first = 1 + (topic * 100 + round) * burst;
        publish(
            publisher,
            &topic.to_string(),
            Qos::AtLeastOnce,
            first..=first + burst - 1,
        );
    }
}

#[test]
fn a_rewind_undoes_a_purge_in_order_while_devices_publish() {
    // The number of messages and the kind of member are independent, so only one kind gets many messages.
    for ((version, is_persistent), burst) in KINDS.into_iter().zip([1, 10, 1, 1]) {
        let node = keeping(3_600, 0);
        let (mut publisher, began_ms) = (node.client("p"), node.services.clock.now_ms());
        (0..60).for_each(|round| publish_bursts(&mut publisher, round, burst));
        let purged = call(&node, ORDERED, |inbox, tenant, filter, done| {
            inbox.purge_group(tenant, filter, Purged::Waiting, done)
        });
        (60..80).for_each(|round| publish_bursts(&mut publisher, round, burst));
        let all = 600 * u64::from(burst);
        assert_eq!((purged, rewind(&node, began_ms)), (Ok(all), all));
        let mut member = Member::join(&node, connect_with(version, "m", is_persistent), ORDERED);
        (80..100).for_each(|round| publish_bursts(&mut publisher, round, burst));
        work(&node, &mut [&mut member]);
        assert_each_once([&member], 1_000 * burst);
        assert!((0..10).all(|topic| {
            member
                .got
                .iter()
                .filter(|it| (**it - 1) / (100 * burst) == topic)
                .is_sorted()
        }));
    }
}

#[test]
fn a_rewound_message_is_a_new_publication() {
    let node = keeping(3_600, 0);
    let mut member = Member::join(&node, persistent("m", 4), ORDERED);
    publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 1..=2);
    work(&node, &mut [&mut member]);
    let to_ms = node.services.clock.now_ms();
    publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 3..=4);
    work(&node, &mut [&mut member]);
    assert_eq!(rewind(&node, to_ms), 2);
    member.read();
    assert_eq!(member.got, [1, 2, 3, 4, 3, 4]);
    assert!(
        member
            .open
            .iter()
            .all(|it| !it.dup && it.qos == Qos::ExactlyOnce)
    );
}

#[test]
fn the_history_stays_level_over_ten_periods_and_ends_with_the_last_one() {
    let node = keeping(32, 0);
    let (mut publisher, mut member) = (
        node.client("p"),
        Member::join(&node, clean("m", 0), ORDERED),
    );
    for round in 0..80 {
        publish_round(&mut publisher, round);
        work(&node, &mut [&mut member]);
        node.pass(2_900);
        let kept = history(&node).messages;
        assert!(
            round < 10 || (700..=1_200).contains(&kept),
            "{kept} in round {round}"
        );
    }
    node.pass(60_000);
    assert_eq!(
        (history(&node).messages, history(&node).cut_by),
        (0, Some(HistoryCut::Age))
    );
    assert_eq!(node.rows(bifrust_storage::Keyspace("inbox_group_entry")), 0);
}

#[test]
fn an_old_backlog_stays_for_the_whole_period_after_its_purge() {
    let node = keeping(32, 0);
    publish_round(&mut node.client("p"), 0);
    node.pass(100_000);
    call(&node, ORDERED, |inbox, tenant, filter, done| {
        inbox.purge_group(tenant, filter, Purged::Waiting, done)
    })
    .unwrap();
    node.pass(30_000);
    assert_eq!(history(&node).messages, 100);
    node.pass(20_000);
    assert_eq!(history(&node).messages, 0);
}

#[test]
fn a_history_at_its_size_limit_loses_its_oldest_messages() {
    let node = keeping(3_600, 30_000);
    let (mut publisher, mut member) = (
        node.client("p"),
        Member::join(&node, clean("m", 0), ORDERED),
    );
    for round in 0..40 {
        publish_round(&mut publisher, round);
        work(&node, &mut [&mut member]);
    }
    let kept = history(&node);
    assert!(
        (15_000..=30_000).contains(&kept.bytes) && kept.cut_by == Some(HistoryCut::Size),
        "{kept:?}"
    );
    member.got.clear();
    assert!(rewind(&node, kept.since_ms) > 0);
    work(&node, &mut [&mut member]);
    assert!(member.got.contains(&400) && !member.got.contains(&1));
}
