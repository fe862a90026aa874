//! Groups that are not declared, and have a queue because they have a persistent member. Tests with a loop over
//! [`VERSIONS`] run with members of MQTT 3.1.1 and of MQTT 5.

use bifrust_model::{EventKind, Settings};

use super::*;

pub(super) const VERSIONS: [Version; 2] = [Version::V311, Version::V5];

/// A node whose sessions hold this many messages, and whose members without Receive Maximum have this window.
pub(super) fn node_with(queue: u32, window: u16) -> Node {
    let settings = Settings::default().with(|it| {
        it.session_inbox_size = Some(queue);
        it.max_inflight = window.into();
    });
    Node::with_one_shard(settings)
}

pub(super) fn member(
    node: &Node,
    (version, id): (Version, &str),
    window: u16,
    filter: &str,
) -> Member {
    match version {
        Version::V5 => Member::join(node, persistent(id, window), filter),
        _ => Member::join(node, staying(version, id), filter),
    }
}

fn resumed(node: &Node, (version, id): (Version, &str)) -> Member {
    Member::connect(
        node,
        if version == Version::V5 {
            persistent(id, 5)
        } else {
            staying(version, id)
        },
    )
}

/// Leaves a session that has subscribed.
pub(super) fn absent(node: &Node, id: (Version, &str), filter: &str) {
    member(node, id, 5, filter).client.send(&goodbye());
}

#[test]
fn sixteen_workers_do_a_hundred_slow_jobs_in_seven_rounds() {
    for (version, early) in VERSIONS.into_iter().flat_map(|it| [(it, 16), (it, 1)]) {
        let node = node_with(1_000, 1);
        let join = |at: usize| member(&node, (version, &format!("w{at}")), 1, GROUP);
        let mut workers = Vec::from_iter((0..early).map(join));
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=100);
        workers.extend((early..16).map(join));
        let took_ms = run_slow_jobs(&node, &mut workers, 100);
        assert!(
            took_ms <= 15_000,
            "{took_ms} ms with {early} early workers of {version:?}"
        );
        assert_each_once(&workers, 100);
    }
}

#[test]
fn a_new_client_id_gets_the_backlog_at_once_and_in_order() {
    for (version, filter) in VERSIONS
        .into_iter()
        .flat_map(|it| [(it, GROUP), (it, ORDERED)])
    {
        let node = node_with(1_000, 5);
        absent(&node, (version, "old"), filter);
        publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 1..=40);
        let mut new = member(&node, (version, "new"), 5, filter);
        new.work();
        assert_eq!(new.got, Vec::from_iter(1..=40));
    }
}

#[test]
fn ordered_members_that_return_apart_get_each_message_after_its_predecessor() {
    for version in VERSIONS {
        let node = node_with(1_000, 5);
        ["a", "b"]
            .into_iter()
            .for_each(|id| absent(&node, (version, id), ORDERED));
        for publisher in 0..8 {
            let numbers = publisher * 30 + 1..=publisher * 30 + 30;
            publish(
                &mut node.client(&format!("p{publisher}")),
                "t",
                Qos::AtLeastOnce,
                numbers,
            );
        }
        let mut members = vec![resumed(&node, (version, "a"))];
        let mut finished = Vec::new();
        for tenth in 0..300 {
            members.extend((tenth == 30).then(|| resumed(&node, (version, "b"))));
            for member in &mut members {
                member.read();
                finished.extend(member.open.front().map(number));
                member.finish_one();
            }
            node.pass(100);
        }
        assert_each_once(&members, 240);
        assert!(!members[1].got.is_empty());
        for publisher in 0..8 {
            assert!(
                finished
                    .iter()
                    .filter(|it| (*it - 1) / 30 == publisher)
                    .is_sorted()
            );
        }
    }
}

#[test]
fn the_backlog_of_six_members_outlasts_five_of_their_sessions() {
    for version in VERSIONS {
        let node = node_with(50, 5);
        (0..6).for_each(|at| absent(&node, (version, &format!("w{at}")), GROUP));
        let mut publisher = node.client("p");
        publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=300);
        (1..6).for_each(|at| drop(node.connect(clean(&format!("w{at}"), 0))));
        node.pass(70_000);
        publish(&mut node.client("later"), "t", Qos::AtLeastOnce, 301..=310);
        let mut last = resumed(&node, (version, "w0"));
        work(&node, &mut [&mut last]);
        assert_each_once([&last], 310);
        assert_eq!(
            call(&node, GROUP, Inbox::group)
                .unwrap()
                .declaration
                .messages,
            50
        );
    }
}

#[test]
fn members_get_equal_shares_after_many_deploys() {
    for version in VERSIONS {
        let node = node_with(1_000, 5);
        node.set(Settings::default().with(|it| it.max_shared_group_members = 20));
        (0..180).for_each(|at| absent(&node, (version, &format!("w{at}")), GROUP));
        let mut members = Vec::from_iter(
            (0..6).map(|at| member(&node, (version, &format!("x{at}")), 200, GROUP)),
        );
        // Each round fits into the first windows, so the order in which the members work does not matter.
        let mut publisher = node.client("p");
        for first in (1..600).step_by(60) {
            publish(&mut publisher, "t", Qos::AtLeastOnce, first..=first + 59);
            members.iter_mut().for_each(Member::work);
        }
        assert!(members.iter().all(|it| it.got.len() == 100));
    }
}

#[test]
fn a_member_that_may_not_read_the_topic_leaves_the_backlog_to_others() {
    for version in VERSIONS {
        let node = node_with(1_000, 5);
        absent(&node, (version, "limited"), GROUP);
        publish(&mut node.client("p"), "secret", Qos::AtLeastOnce, 1..=500);
        node.provider.set_unreadable(&[("limited", "secret")]);
        let mut limited = resumed(&node, (version, "limited"));
        work(&node, &mut [&mut limited]);
        let mut trusted = member(&node, (version, "trusted"), 5, GROUP);
        work(&node, &mut [&mut trusted]);
        assert_each_once([&trusted], 500);
    }
}

#[test]
fn a_member_without_a_receive_maximum_gets_max_inflight_or_128_messages_without_answering() {
    for (max_inflight, expected, connect) in [
        (u16::MAX, 128, persistent as fn(&str, u16) -> Connect),
        (20, 20, persistent),
        (20, 20, clean),
        (200, 200, persistent),
    ] {
        let node = node_with(1_000, max_inflight);
        let mut first = Member::join(&node, connect("first", 0), GROUP);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=600);
        node.pass(20_000);
        first.read();
        assert_eq!(first.got.len(), expected);
        let mut second = Member::join(&node, connect("second", 0), GROUP);
        (0..3).for_each(|_| work(&node, &mut [&mut second]));
        assert_each_once([&first, &second], 600);
    }
}

#[test]
fn forty_clean_members_become_two_and_no_message_is_dropped() {
    let node = node_with(1_000, 5);
    let mut members =
        Vec::from_iter((0..40).map(|at| Member::join(&node, clean(&format!("w{at}"), 1), GROUP)));
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=800);
    members
        .drain(2..)
        .for_each(|mut it| it.client.send(&goodbye()));
    members.iter_mut().for_each(Member::work);
    assert_each_once(&members, 800);
}

#[test]
fn the_only_member_gets_its_packet_identifiers_again_after_a_long_absence() {
    let node = node_with(1_000, 5);
    let mut member = Member::join(&node, persistent("m", 3), GROUP);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=5);
    member.read();
    member.client.send(&goodbye());
    node.pass(60_000);
    let mut back = Member::connect(&node, persistent("m", 3));
    back.read();
    assert!(back.open.iter().all(|it| it.dup));
    let ids =
        |member: &Member| Vec::from_iter(member.open.iter().map(|it| (it.packet_id, number(it))));
    assert_eq!(ids(&back), ids(&member));
}

#[test]
fn the_limits_follow_the_tenants_settings() {
    let node = node_with(3, 5);
    absent(&node, (Version::V5, "m"), GROUP);
    let mut publisher = node.client("p");
    publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=5);
    assert_eq!(
        (
            size(&node, GROUP).waiting,
            node.count(EventKind::Overflowed)
        ),
        (3, 2)
    );
    node.set(Settings::default().with(|it| it.session_inbox_size = Some(6)));
    node.pass(6_000);
    publish(&mut publisher, "t", Qos::AtLeastOnce, 6..=10);
    assert_eq!(size(&node, GROUP).waiting, 6);
}
