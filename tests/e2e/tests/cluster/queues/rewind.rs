//! A rewind delivers each message once, and as many as it has counted.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::{Api, Broker, Client, Connect, Packet, Property, Publish, Received, wire};
use serde_json::Value;

use super::start;
use crate::registry::{run, until};

const JOBS: &str = "$share/workers/jobs/#";

on_one_node_and_three!(
    expired_messages_are_not_counted,
    a_requeued_message_comes_once_and_in_its_order,
    set_aside_messages_stay_away_also_after_their_deletion,
);

/// A group that keeps an ordered history.
struct Group {
    broker: Broker,
    api: Api,
    /// The node of the member.
    node: usize,
}

impl Group {
    fn declare(nodes: usize) -> Self {
        let (broker, api) = start(Broker::builder(), nodes);
        run(&api, "tenant create acme", "");
        let node = nodes - 1;
        let group = Self { broker, api, node };
        group.run("declare --keep 1h --order topic --set-aside-refused");
        group
    }

    fn run(&self, command: &str) -> Value {
        let line = format!("group {command} {JOBS} --tenant acme");
        self.api.cli_json(&Vec::from_iter(line.split(' ')))
    }

    fn connect(&self, node: usize, id: &str) -> Client {
        Client::connect(self.broker.tcp_of(node), &Connect::v5(id).user("acme/app"))
    }

    fn publish(&self, jobs: impl Iterator<Item = Publish>) {
        let mut publisher = self.connect(0, "publisher");
        jobs.for_each(|job| assert_eq!(publisher.publish(&job), 0));
    }

    /// Lets a member empty the queue, and returns the numbers of the jobs that it got.
    fn work(&self, refuses: impl Fn(u32) -> bool) -> Vec<u32> {
        let (mut member, mut got) = (self.connect(self.node, "member"), Vec::new());
        member.subscribe(JOBS, 1);
        until("the queue is empty", || {
            let soon = || Instant::now() + Duration::from_millis(100);
            while let Received::Packet(Packet::Publish(job)) = member.poll(soon()) {
                let number: u32 = job.text().parse().expect("a number");
                let ([high, low], code) = (job.id.to_be_bytes(), u8::from(refuses(number)) << 7);
                member.send(&wire::packet(0x40, &[high, low, code]));
                got.push(number);
            }
            let shown = self.run("show");
            shown["waiting"] == 0 && shown["lent"] == 0
        });
        member.disconnect();
        got
    }

    /// Rewinds to the start. Checks that a member gets these jobs, and that both counts say so.
    #[track_caller]
    fn assert_repeats(&self, expected: impl Iterator<Item = u32>) {
        let counts = ["--dry-run", "--yes"]
            .map(|flag| self.run(&format!("rewind --to start {flag}"))["messages"].clone());
        let got = self.work(|_| false);
        assert_eq!(got, Vec::from_iter(expected), "the repeated jobs");
        assert_eq!(counts, [got.len(); 2], "the counts");
    }
}

fn job(number: u32) -> Publish {
    Publish::new("jobs/print", number.to_string()).qos(1)
}

fn expired_messages_are_not_counted(nodes: usize) {
    let group = Group::declare(nodes);
    group.publish((0..5).map(|number| match number {
        1 | 3 => job(number).property(Property::MessageExpiry(1)),
        _ => job(number),
    }));
    group.work(|_| false);
    thread::sleep(Duration::from_secs(2));
    group.assert_repeats([0, 2, 4].into_iter());
}

fn a_requeued_message_comes_once_and_in_its_order(nodes: usize) {
    let group = Group::declare(nodes);
    group.publish((0..60).map(job));
    group.work(|number| (10..35).contains(&number));
    assert_eq!(group.run("requeue")["messages"], 25);
    assert_eq!(group.work(|_| false).len(), 25);
    group.assert_repeats(0..60);
}

fn set_aside_messages_stay_away_also_after_their_deletion(nodes: usize) {
    let group = Group::declare(nodes);
    group.publish((0..12).map(job));
    group.work(|number| number < 4);
    assert_eq!(group.run("purge --set-aside --yes")["messages"], 4);
    group.publish((12..16).map(job));
    group.work(|number| number >= 14);
    group.assert_repeats(4..14);
    assert_eq!(group.run("show")["set_aside"], 2);
}
