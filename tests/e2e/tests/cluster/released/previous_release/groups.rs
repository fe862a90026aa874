//! Groups with slow and with absent members keep their backlogs in an upgrade under load.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{START_WITHIN, bifrust, previous_release, run_cli};
use bifrust_e2e::nodes::{KEY, config, free_address, wait_for, wait_for_voters, wait_formed};
use bifrust_e2e::{
    AckKind, Api, Broker, Carrier, Client, Connect, Packet, Publish, Received, Version, wire,
};
use bifrust_versions::PREVIOUS;

use super::restart_with;
use crate::released::load::ask;
use crate::released::release::assert_replicas_equal;
use crate::version::{back_up, wait_for_current_version};

#[derive(Clone, Copy)]
struct Group {
    /// The first level of the group's topics.
    name: &'static str,
    filter: &'static str,
    qos: u8,
}

const JOBS: Group = Group::new("jobs", "$share/g/jobs/#", 1);
const ONCE: Group = Group::new("once", "$share/g/once/#", 2);
const ORDERED: Group = Group::new("ordered", "$oshare/g/ordered/#", 1);
const GROUPS: [Group; 3] = [JOBS, ONCE, ORDERED];

/// Number of messages in the queue of each group before the upgrade.
const BACKLOG: u64 = 30;

/// A slow member answers this many messages in each connection, and holds the following ones.
const ANSWERS_OF_SLOW: usize = 2;

const PAUSE: Duration = Duration::from_millis(100);

impl Group {
    const fn new(name: &'static str, filter: &'static str, qos: u8) -> Self {
        Self { name, filter, qos }
    }

    fn message(self, publisher: &str, number: u64) -> Publish {
        Publish::new(format!("{}/{publisher}/{number}", self.name), "x").qos(self.qos)
    }

    fn member(self, role: &str) -> Connect {
        let connect = Connect::persistent(Version::V5, format!("{}-{role}", self.name));
        connect.user("acme/a").receive_maximum(4)
    }

    fn create_session(self, node: &Broker, role: &str) {
        let mut client = node.connect(&self.member(role));
        client.subscribe(self.filter, self.qos);
        client.disconnect();
    }

    /// Number of messages in the group's queue; 0 without a queue.
    fn queued(self, node: &Broker) -> u64 {
        let groups = Api::of(node).list("/v1/tenants/acme/groups");
        let own = groups.iter().filter(|it| it["filter"] == self.filter);
        own.flat_map(|it| [&it["waiting"], &it["lent"]])
            .map(|count| count.as_u64().expect("a number"))
            .sum()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic")
}

/// Waits until `lacking` names nothing any more.
#[track_caller]
fn wait_until(lacking: impl Fn() -> Option<String>) {
    let deadline = Instant::now() + START_WITHIN;
    while let Some(what) = lacking() {
        assert!(Instant::now() < deadline, "{what}");
        thread::sleep(PAUSE);
    }
}

#[track_caller]
fn wait_for_queues(node: &Broker, least: [u64; 3]) {
    wait_until(|| {
        let queued = GROUPS.map(|group| group.queued(node));
        let is_short = queued.iter().zip(&least).any(|(has, least)| has < least);
        is_short.then(|| format!("the queues have {queued:?} messages instead of {least:?}"))
    });
}

/// What the test shares with the threads of its clients.
#[derive(Default)]
struct Traffic {
    /// Empty while a node is stopped, because another test may get its port.
    addresses: Mutex<[Option<SocketAddr>; 3]>,
    acknowledged: Mutex<BTreeSet<String>>,
    /// The client id and the topic of each message that a member has taken.
    arrivals: Mutex<Vec<(String, String)>>,
    /// Ends the publishers and the slow member of [`JOBS`].
    is_upgraded: AtomicBool,
    is_draining: AtomicBool,
    is_over: AtomicBool,
}

/// Ends the threads also if the test fails.
struct Ending<'a>(&'a Traffic);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_upgraded.store(true, Ordering::Relaxed);
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

impl Traffic {
    fn connect(&self, node: usize, connect: &Connect) -> Option<Client> {
        let address = lock(&self.addresses)[node]?;
        let mut client = Client::over(Carrier::under_test().try_dial(address).ok()?, Version::V5);
        let answer = ask(&mut client, &connect.encode())?;
        matches!(answer, Packet::Connack { code: 0, .. }).then_some(client)
    }

    /// Publishes to all groups in turn, and repeats no message.
    fn publish(&self, node: usize) {
        let (name, mut connection) = (format!("publisher-{node}"), None);
        let connect = Connect::v5(name.as_str()).user("acme/a");
        for (number, group) in (0..).zip(GROUPS.iter().cycle()) {
            if self.is_upgraded.load(Ordering::Relaxed) {
                return;
            }
            let client = connection.take().or_else(|| self.connect(node, &connect));
            connection = client.and_then(|it| self.send(it, group.message(&name, number).id(1)));
            thread::sleep(PAUSE);
        }
    }

    /// Returns the client if the exchange has succeeded.
    fn send(&self, mut client: Client, message: Publish) -> Option<Client> {
        let answer = ask(&mut client, &message.encode(Version::V5))?;
        if !matches!(answer, Packet::Ack(ack) if ack.code < 0x80) {
            return None;
        }
        lock(&self.acknowledged).insert(message.topic);
        if message.qos == 2 {
            ask(&mut client, &wire::ack(AckKind::Pubrel, message.id))?;
        }
        Some(client)
    }

    /// Runs a member, which connects again after each restart of its node.
    fn consume(&self, node: usize, connect: &Connect, has_left: &AtomicBool) {
        // The packet identifiers of QoS 2 messages outlast a connection, as in the session of any client.
        let mut unreleased = BTreeSet::new();
        while !has_left.load(Ordering::Relaxed) {
            let Some(mut client) = self.connect(node, connect) else {
                thread::sleep(PAUSE);
                continue;
            };
            let (mut held, mut answered) = (Vec::new(), 0);
            while !has_left.load(Ordering::Relaxed) {
                let mut answers = Vec::new();
                match client.poll(Instant::now() + PAUSE) {
                    Received::Packet(Packet::Publish(message)) => held.push(message),
                    Received::Packet(Packet::Ack(release)) => {
                        unreleased.remove(&release.id);
                        answers = wire::ack(AckKind::Pubcomp, release.id);
                    }
                    Received::TimedOut => {}
                    Received::Packet(_) | Received::Closed => break,
                }
                if answered < ANSWERS_OF_SLOW || self.is_draining.load(Ordering::Relaxed) {
                    for message in held.drain(..) {
                        answered += 1;
                        let (kind, is_new) = match message.qos {
                            2 => (AckKind::Pubrec, unreleased.insert(message.id)),
                            _ => (AckKind::Puback, true),
                        };
                        answers.extend(wire::ack(kind, message.id));
                        if is_new {
                            lock(&self.arrivals).push((connect.client_id.clone(), message.topic));
                        }
                    }
                }
                if !answers.is_empty() && client.try_send(&answers).is_err() {
                    break;
                }
            }
        }
    }

    /// Waits until each node has acknowledged further messages for all groups.
    fn wait_for_progress(&self) {
        for node in 0..3 {
            let part = format!("/publisher-{node}/");
            let count = || {
                let acknowledged = lock(&self.acknowledged);
                acknowledged.iter().filter(|it| it.contains(&part)).count()
            };
            let wanted = count() + GROUPS.len();
            wait_until(|| (count() < wanted).then(|| format!("node {node} takes no messages")));
        }
    }

    fn lost(&self) -> Option<String> {
        let mut lost = lock(&self.acknowledged).clone();
        for (_, topic) in lock(&self.arrivals).iter() {
            lost.remove(topic);
        }
        (!lost.is_empty()).then(|| format!("lost: {lost:?}"))
    }

    /// Checks that QoS 2 has arrived once, and that each member of `$oshare` has got each publisher's messages in order.
    fn check_arrivals(&self) {
        let (acknowledged, arrivals) = (lock(&self.acknowledged), lock(&self.arrivals));
        let (mut seen, mut newest) = (BTreeSet::new(), BTreeMap::new());
        for (member, topic) in arrivals.iter() {
            let is_first = seen.insert(topic);
            assert!(is_first || !topic.starts_with(ONCE.name), "twice: {topic}");
            if is_first && topic.starts_with(ORDERED.name) && acknowledged.contains(topic) {
                let (publisher, number) = topic.rsplit_once('/').expect("three levels");
                let number: u64 = number.parse().expect("a number");
                let before = newest.insert((member, publisher), number);
                assert!(before < Some(number), "{member}: {topic} after {before:?}");
            }
        }
        let is_inherited = |(member, topic): &(String, String)| {
            member.starts_with("jobs-new") && topic.starts_with("jobs/early/")
        };
        assert!(arrivals.iter().any(is_inherited));
    }
}

fn start_previous_release() -> [Broker; 3] {
    let addresses = [free_address(), free_address(), free_address()];
    let mut nodes = addresses.map(|address| {
        let builder = Broker::builder().executable(&previous_release());
        let config = config(address, &addresses, Some(3), KEY);
        builder.api(free_address()).config(config).begin()
    });
    nodes.iter_mut().for_each(Broker::wait_ready);
    wait_formed(&nodes.each_ref());
    wait_for_voters(&nodes[0]);
    wait_for(&nodes[0], START_WITHIN, "the previous version", |it| {
        it["version"] == PREVIOUS
    });
    nodes
}

/// Gives each group an absent member and a backlog, and then the session of its slow member.
fn create_backlogs(node: &Broker, traffic: &Traffic) {
    let mut publisher = node.connect(&Connect::v5("early").user("acme/a"));
    for group in GROUPS {
        group.create_session(node, "absent");
        for message in (0..BACKLOG).map(|number| group.message("early", number)) {
            assert_eq!(publisher.publish(&message), 0);
            lock(&traffic.acknowledged).insert(message.topic);
        }
        assert_eq!(group.queued(node), BACKLOG);
        group.create_session(node, "slow");
    }
    publisher.disconnect();
}

fn upgrade<'a>(scope: &'a Scope<'a, '_>, nodes: &mut [Broker; 3], traffic: &'a Traffic) {
    *lock(&traffic.addresses) = nodes.each_ref().map(|node| Some(node.tcp()));
    let publishers = [0, 1, 2].map(|node| scope.spawn(move || traffic.publish(node)));
    let ends = [&traffic.is_upgraded, &traffic.is_over, &traffic.is_over];
    for (node, (group, has_left)) in GROUPS.into_iter().zip(ends).enumerate() {
        scope.spawn(move || traffic.consume(node, &group.member("slow"), has_left));
    }
    for node in 0..nodes.len() {
        traffic.wait_for_progress();
        lock(&traffic.addresses)[node] = None;
        restart_with(bifrust(), nodes, node, &[]);
        lock(&traffic.addresses)[node] = Some(nodes[node].tcp());
        wait_for_voters(&nodes[node]);
    }
    wait_for_current_version(nodes);
    wait_for_queues(&nodes[0], [10; 3]);
    traffic.wait_for_progress();
    traffic.is_upgraded.store(true, Ordering::Relaxed);
    for publisher in publishers {
        publisher.join().expect("the publisher ends");
    }
}

/// Restores the whole backup into a folder, and the backup of the tenant into a running node.
fn check_backups(node: &Broker) {
    let queued = GROUPS.map(|group| group.queued(node));
    let [whole, tenant] = back_up(node, "acme");
    let single = || Broker::builder().executable(bifrust()).nodes(1);

    let data = node.home().join("restored").display().to_string();
    let restored = run_cli(&["restore", "--from", &whole, "--data", &data], "");
    assert_eq!(restored.code, 0, "{restored:?}");
    wait_for_queues(&single().data(data).start(), queued);

    let running = single().start();
    let command = ["restore", "--from", &tenant, "--tenant", "acme", "--all"];
    let restored = Api::of(&running).cli(&command, "");
    assert_eq!(restored.code, 0, "{restored:?}");
    wait_for_queues(&running, queued);
}

#[test]
fn the_backlogs_of_slow_and_absent_members_outlast_an_upgrade_under_load() {
    let (mut nodes, traffic) = (start_previous_release(), &Traffic::default());
    create_backlogs(&nodes[0], traffic);
    thread::scope(|scope| {
        let _ending = Ending(traffic);
        upgrade(scope, &mut nodes, traffic);
        check_backups(&nodes[1]);

        // No old member of `JOBS` returns.
        traffic.is_draining.store(true, Ordering::Relaxed);
        let new = [(JOBS, "new-1"), (JOBS, "new-2"), (ONCE, "new")];
        for (group, role) in new {
            group.create_session(&nodes[0], role);
        }
        let returning = [(ONCE, "absent"), (ORDERED, "absent")];
        for (number, (group, role)) in new.into_iter().chain(returning).enumerate() {
            scope.spawn(move || traffic.consume(number % 3, &group.member(role), &traffic.is_over));
        }
        wait_until(|| traffic.lost());
        wait_until(|| {
            let left = GROUPS.map(|group| group.queued(&nodes[0]));
            (left != [0; 3]).then(|| format!("the queues keep {left:?} messages"))
        });
    });
    traffic.check_arrivals();
    assert_replicas_equal(&nodes[0]);
}
