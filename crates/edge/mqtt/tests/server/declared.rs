//! Declared groups, whose queue lends each message to a member that has room.

mod automatic;
mod failures;
mod history;
mod joining;
mod lifetime;
mod rights;
mod sessions;

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::sync::mpsc;

use bifrust_dist::{Order, Then};
use bifrust_inbox::{Declaration, GroupOptions, GroupSize, Inbox};
use bifrust_model::{TenantNumber, TopicFilter};
use bifrust_mqtt_codec::{Connect, Packet, Publish, Qos, ReasonCode, Version};

use crate::client::{ack, goodbye, numbered, staying, unsubscribe};
use crate::node::{Client, Node};

const GROUP: &str = "$share/g/#";
const ORDERED: &str = "$oshare/g/#";

pub(crate) const DECLARATION: Declaration = Declaration {
    messages: 100_000,
    bytes: 1 << 30,
    refuses_publishers: false,
    order: Order::None,
    partitions: 1,
    max_inflight: None,
    max_returns: None,
    is_automatic: false,
    options: GroupOptions::NONE,
};

const IN_ORDER: Declaration = Declaration {
    order: Order::Publisher,
    ..DECLARATION
};

/// Calls the inbox service about a group, and waits for the answer.
fn call<T: Send + 'static>(
    node: &Node,
    filter: &str,
    start: impl FnOnce(&Inbox, TenantNumber, TopicFilter, Then<T>),
) -> T {
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |answer| drop(tell.send(answer)));
    start(
        &node.services.inbox,
        node.tenant.number,
        TopicFilter::new(filter.into()).unwrap(),
        done,
    );
    node.pass(100);
    told.try_recv().unwrap()
}

pub(crate) fn declare(node: &Node, filter: &str, declaration: Declaration) {
    call(node, filter, |inbox, tenant, filter, done| {
        inbox.declare_group(tenant, filter, declaration, done)
    })
    .unwrap();
}

fn declared(filter: &str, declaration: Declaration) -> Node {
    let node = Node::start();
    declare(&node, filter, declaration);
    node
}

/// The CONNECT of a client without a Receive Maximum.
fn connect_with(version: Version, id: &str, is_persistent: bool) -> Connect {
    match is_persistent {
        true => staying(version, id),
        false => Connect::new(version, id.to_owned()),
    }
}

/// Each protocol version with a clean and a persistent session.
const KINDS: [(Version, bool); 4] = [
    (Version::V5, false),
    (Version::V5, true),
    (Version::V311, false),
    (Version::V311, true),
];

fn size(node: &Node, filter: &str) -> GroupSize {
    node.pass(500);
    call(node, filter, Inbox::group).unwrap().size
}

fn publish(publisher: &mut Client, topic: &str, qos: Qos, numbers: RangeInclusive<u16>) {
    for first in numbers.clone().step_by(100) {
        let some = first..=(*numbers.end()).min(first.saturating_add(99));
        if qos == Qos::AtLeastOnce {
            publisher.send_all(&numbered(topic, qos, some.clone()));
            publisher.expect_pubacks(some);
        } else {
            some.for_each(|number| {
                publisher.publish_acked(topic, qos, number, &number.to_string())
            });
        }
    }
}

fn number(publish: &Publish) -> u16 {
    str::from_utf8(&publish.payload).unwrap().parse().unwrap()
}

/// The CONNECT of an MQTT 5 client with a clean session. A window of 0 leaves out the Receive Maximum.
fn clean(id: &str, window: u16) -> Connect {
    let mut connect = Connect::new(Version::V5, id.to_owned());
    connect.properties.receive_maximum = NonZeroU16::new(window);
    connect
}

fn persistent(id: &str, window: u16) -> Connect {
    let mut connect = staying(Version::V5, id);
    connect.properties.receive_maximum = NonZeroU16::new(window);
    connect
}

struct Member {
    client: Client,
    window: usize,
    /// The messages that it has not acknowledged.
    open: VecDeque<Publish>,
    /// The numbers of all messages that it got.
    got: Vec<u16>,
}

impl Member {
    fn connect(node: &Node, connect: Connect) -> Self {
        let window = connect
            .properties
            .receive_maximum
            .map_or(u16::MAX, NonZeroU16::get)
            .into();
        Self {
            client: node.connect(connect).0,
            window,
            open: VecDeque::new(),
            got: Vec::new(),
        }
    }

    fn join(node: &Node, connect: Connect, filter: &str) -> Self {
        let mut member = Self::connect(node, connect);
        member.client.subscribe(filter, Qos::ExactlyOnce);
        member
    }

    /// Reads what has arrived, and answers each PUBREL.
    fn read(&mut self) {
        while let Ok(Some(packet)) = self.client.read_arrived() {
            match packet {
                Packet::Publish(publish) => {
                    assert!(
                        self.open
                            .iter()
                            .all(|it| it.packet_id != publish.packet_id || it.packet_id.is_none())
                    );
                    self.got.push(number(&publish));
                    self.open.push_back(publish);
                    assert!(
                        self.open.len() <= self.window,
                        "more than the Receive Maximum"
                    );
                }
                Packet::Pubrel(release) => self
                    .client
                    .send(&Packet::Pubcomp(ack(release.packet_id.get()))),
                Packet::Unsuback(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Acknowledges the oldest open message. Returns whether there was one.
    fn finish_one(&mut self) -> bool {
        let Some(publish) = self.open.pop_front() else {
            return false;
        };
        match (publish.qos, publish.packet_id.map(|id| ack(id.get()))) {
            (Qos::AtLeastOnce, Some(ack)) => self.client.send(&Packet::Puback(ack)),
            (_, Some(ack)) => self.client.send(&Packet::Pubrec(ack)),
            (_, None) => {}
        }
        true
    }

    /// Acknowledges messages until no more arrive at once.
    fn work(&mut self) {
        self.read();
        while self.finish_one() {
            self.read();
        }
    }
}

/// Lets the members work for a second.
fn work(node: &Node, members: &mut [&mut Member]) {
    for _ in 0..10 {
        node.pass(100);
        members.iter_mut().for_each(|member| member.work());
    }
}

#[track_caller]
fn assert_each_once<'a>(members: impl IntoIterator<Item = &'a Member>, messages: u16) {
    let mut all = Vec::from_iter(members.into_iter().flat_map(|it| it.got.iter().copied()));
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(1..=messages));
}

/// Lets each member finish a job 2 s after it got it. Returns the milliseconds until all jobs are done.
fn run_slow_jobs(node: &Node, members: &mut [Member], jobs: usize) -> u64 {
    let (mut due_ms, mut done) = (vec![None; members.len()], 0);
    for now_ms in (0..200_000).step_by(50) {
        for (member, due_ms) in members.iter_mut().zip(&mut due_ms) {
            if due_ms.take_if(|at| *at <= now_ms).is_some() {
                done += usize::from(member.finish_one());
            }
            member.read();
            if !member.open.is_empty() {
                due_ms.get_or_insert(now_ms + 2_000);
            }
        }
        if done == jobs {
            return now_ms;
        }
        node.pass(50);
    }
    panic!("{done} of {jobs} jobs are done");
}

#[test]
fn sixteen_workers_do_a_hundred_slow_jobs_in_seven_rounds_whenever_they_join() {
    for (connect, early, partitions) in [
        (clean as fn(&str, u16) -> Connect, 16, 1),
        (persistent, 1, 1),
        (clean, 0, 4),
    ] {
        let node = declared(
            GROUP,
            Declaration {
                partitions,
                ..DECLARATION
            },
        );
        let join = |at: usize| Member::join(&node, connect(&format!("w{at}"), 1), GROUP);
        let mut workers = Vec::from_iter((0..early).map(join));
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=100);
        workers.extend((early..16).map(join));
        let took_ms = run_slow_jobs(&node, &mut workers, 100);
        assert!(
            took_ms <= 15_000,
            "{took_ms} ms with {early} early workers and {partitions} partitions"
        );
        assert_each_once(&workers, 100);
    }
}

#[test]
fn a_receive_maximum_of_one_takes_from_all_of_64_partitions() {
    let node = declared(
        GROUP,
        Declaration {
            partitions: 64,
            ..DECLARATION
        },
    );
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=200);
    let mut workers = ["a", "b"].map(|id| Member::join(&node, clean(id, 1), GROUP));
    let took_ms = run_slow_jobs(&node, &mut workers, 20);
    assert!(took_ms <= 21_000, "{took_ms}");
    work(&node, &mut workers.each_mut());
    assert_each_once(&workers, 200);
}

#[test]
fn a_group_without_members_keeps_its_messages_for_any_client_that_comes() {
    for (filter, declaration) in [(GROUP, DECLARATION), (ORDERED, IN_ORDER)] {
        for (qos, version) in [
            (Qos::AtLeastOnce, Version::V311),
            (Qos::ExactlyOnce, Version::V5),
        ] {
            let node = declared(filter, declaration);
            Member::join(&node, persistent("old", 10), filter)
                .client
                .send(&goodbye());
            publish(&mut node.client("p"), "t", qos, 1..=300);
            let waiting = size(&node, filter);
            assert_eq!(
                (waiting.waiting, waiting.lent, waiting.oldest_ms.is_some()),
                (300, 0, true)
            );
            let mut new = Member::join(&node, Connect::new(version, "new".to_owned()), filter);
            work(&node, &mut [&mut new]);
            assert_eq!(new.got, Vec::from_iter(1..=300));
            assert_eq!(size(&node, filter), GroupSize::default());
        }
    }
}

#[test]
fn a_member_without_a_receive_maximum_leaves_work_for_later_members() {
    for (max_inflight, partitions, expected) in [(None, 1, 128), (Some(3), 1, 3), (Some(3), 8, 3)] {
        let node = declared(
            GROUP,
            Declaration {
                max_inflight,
                partitions,
                ..DECLARATION
            },
        );
        let mut first = Member::join(&node, clean("first", 0), GROUP);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=600);
        node.pass(10_000);
        first.read();
        assert_eq!(first.got.len(), expected);
        let mut second = Member::join(&node, clean("second", 0), GROUP);
        work(&node, &mut [&mut second]);
        assert_each_once([&first, &second], 600);
    }
}

#[test]
fn a_lane_goes_to_a_new_member_only_after_the_old_one_has_finished_its_messages() {
    let node = declared(
        ORDERED,
        Declaration {
            partitions: 2,
            ..IN_ORDER
        },
    );
    let mut old = Member::join(&node, clean("old", 100), ORDERED);
    let mut publishers = Vec::from_iter((0..16).map(|at| node.client(&format!("p{at}"))));
    let mut publish_round = |round: u16| {
        for (at, publisher) in (1..).zip(&mut publishers) {
            publish(
                publisher,
                "t",
                Qos::AtLeastOnce,
                16 * round + at..=16 * round + at,
            );
        }
    };
    publish_round(0);
    let mut new = Member::join(&node, clean("new", 100), ORDERED);
    publish_round(1);
    node.pass(60_000);
    new.read();
    assert!(new.got.is_empty());
    work(&node, &mut [&mut old, &mut new]);
    assert!(!new.got.is_empty() && new.got.iter().all(|number| *number > 16));
    assert_each_once([&old, &new], 32);
}

#[test]
fn connected_members_follow_a_declaration_new_partitions_and_a_deletion() {
    let node = Node::start();
    let mut members =
        [clean("a", 5), persistent("b", 5)].map(|connect| Member::join(&node, connect, GROUP));
    let mut publisher = node.client("p");
    for (first, partitions) in (1..).step_by(40).zip([1, 4, 0, 2]) {
        match partitions {
            0 => {
                call(&node, GROUP, Inbox::delete_group).unwrap();
                // The members find the new queue.
                node.pass(2_000);
            }
            _ => declare(
                &node,
                GROUP,
                Declaration {
                    partitions,
                    ..DECLARATION
                },
            ),
        }
        publish(&mut publisher, "t", Qos::ExactlyOnce, first..=first + 39);
        work(&node, &mut members.each_mut());
        assert_each_once(&members, first + 39);
    }
    assert_eq!(call(&node, GROUP, Inbox::group).unwrap().members.len(), 2);
}

#[test]
fn a_deletion_leaves_no_row_and_lets_the_client_finish_its_exchanges() {
    let node = declared(
        GROUP,
        Declaration {
            partitions: 3,
            ..DECLARATION
        },
    );
    let mut member = Member::join(&node, clean("m", 6), GROUP);
    publish(
        &mut node.connect(persistent("p", 0)).0,
        "t",
        Qos::ExactlyOnce,
        1..=30,
    );
    member.read();
    call(&node, GROUP, Inbox::delete_group).unwrap();
    work(&node, &mut [&mut member]);
    assert_eq!(member.got.len(), 6);
    let keyspaces = bifrust_inbox::keyspaces()
        .iter()
        .filter(|it| it.0.starts_with("inbox_group"));
    assert_eq!(Vec::from_iter(keyspaces.map(|it| node.rows(*it))), [0, 0]);
    publish(&mut node.client("q"), "t", Qos::AtLeastOnce, 31..=36);
    member.read();
    assert_eq!(member.open.len(), 6);
}

#[test]
fn a_full_group_refuses_publishers_until_it_has_room() {
    let node = declared(
        GROUP,
        Declaration {
            messages: 10,
            refuses_publishers: true,
            ..DECLARATION
        },
    );
    let mut publisher = node.client("p");
    publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=10);
    publisher.publish("t", Qos::AtLeastOnce, 11, "11");
    assert!(
        matches!(publisher.read(), Packet::Puback(ack) if ack.reason == ReasonCode::QUOTA_EXCEEDED)
    );
    let mut member = Member::join(&node, clean("m", 5), GROUP);
    work(&node, &mut [&mut member]);
    publish(&mut publisher, "t", Qos::AtLeastOnce, 11..=11);
    member.work();
    assert_each_once([&member], 11);
}

#[test]
fn messages_of_qos_0_bypass_the_queue() {
    let node = declared(GROUP, DECLARATION);
    let mut publisher = node.client("p");
    publish(&mut publisher, "t", Qos::AtMostOnce, 500..=500);
    publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=300);
    let mut member = Member::join(&node, clean("m", 0), GROUP);
    work(&node, &mut [&mut member]);
    node.stall_disk(true);
    publish(&mut publisher, "t", Qos::AtMostOnce, 301..=301);
    member.work();
    assert_eq!(member.got, Vec::from_iter(1..=301));
}

#[test]
fn a_member_that_unsubscribes_finishes_what_it_was_sent_and_gets_no_more() {
    let node = declared(GROUP, DECLARATION);
    let mut leaving = Member::join(&node, persistent("leaving", 2), GROUP);
    publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 1..=10);
    leaving.client.send(&unsubscribe(GROUP));
    work(&node, &mut [&mut leaving]);
    assert_eq!(leaving.got, [1, 2]);
    let state = call(&node, GROUP, Inbox::group).unwrap();
    assert_eq!(
        (state.size.waiting, state.size.lent, state.members),
        (8, 0, Vec::new())
    );
    leaving.client.subscribe(GROUP, Qos::ExactlyOnce);
    work(&node, &mut [&mut leaving]);
    assert_each_once([&leaving], 10);
}
