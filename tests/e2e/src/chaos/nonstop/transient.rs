//! Subscribers with transient sessions, each on one node. A session that lasts gets all messages, and none gets a QoS 2
//! message twice.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::Nodes;
use crate::carrier::Carrier;
use crate::chaos::publisher::{Expected, WINDOW};
use crate::chaos::subscriber::{Delivered, Habit, Subscriber};
use crate::client::{Client, Received};
use crate::wire::{self, Connect, Filter, Packet, Version};

/// Pause before a client connects again, and between two checks whether the run is over.
const STEP: Duration = Duration::from_millis(100);

/// How long a client waits at the end for further messages. Those that wait for a node are sent again each second.
const QUIET: Duration = Duration::from_secs(2);

/// A client that starts a new session on its node whenever the last one has ended.
pub(super) struct Transient {
    pub(super) node: usize,
    is_member: bool,
    client: Option<(Client, Subscriber)>,
    /// What each session has got; the last one is still running if there is a client.
    sessions: Vec<Vec<Delivered>>,
    /// When the sessions ended.
    pub(super) ends: Vec<Instant>,
    violations: Vec<String>,
}

impl Transient {
    /// Subscribes to all messages; if `is_member`, in a shared group.
    pub(super) fn start(nodes: &Nodes, node: usize, is_member: bool) -> Self {
        let mut this = Self {
            node,
            is_member,
            client: None,
            sessions: Vec::new(),
            ends: Vec::new(),
            violations: Vec::new(),
        };
        this.client = this.subscribe(nodes);
        assert!(this.client.is_some(), "node {node} accepts no subscriber");
        this
    }

    fn subscribe(&mut self, nodes: &Nodes) -> Option<(Client, Subscriber)> {
        let (kind, filter) = match self.is_member {
            true => ("member", "$share/transient/chaos/+/+"),
            false => ("subscriber", "chaos/+/+"),
        };
        let name = format!("transient {kind} on node {}", self.node);
        let transport = Carrier::under_test()
            .try_dial(nodes.address(self.node)?)
            .ok()?;
        let mut client = Client::over(transport, Version::V5);
        let mut subscriber = Subscriber::new(&name, Version::V5, 2, Habit::Online, 0);
        let subscribe = wire::subscribe(
            Version::V5,
            1,
            &[Filter::new(filter, 2)],
            &Default::default(),
        );
        client
            .try_send(&Connect::v5(name).keep_alive(0).encode())
            .ok()?;
        client.try_send(&subscribe).ok()?;
        let mut is_granted = false;
        while !is_granted {
            match client.poll(Instant::now() + crate::client::PATIENCE) {
                Received::Packet(Packet::Connack { code: 0, .. }) => {}
                Received::Packet(Packet::Suback { codes, .. }) if codes == [2] => is_granted = true,
                Received::Packet(packet @ (Packet::Publish(_) | Packet::Ack(_))) => {
                    subscriber.take_packet(&mut client, packet);
                }
                _ => {
                    self.sessions.push(subscriber.take());
                    return None;
                }
            }
        }
        Some((client, subscriber))
    }

    /// Receives messages until no more come after `is_published` is set.
    pub(super) fn listen(&mut self, nodes: &Nodes, is_published: &AtomicBool) {
        let mut busy = Instant::now();
        loop {
            // Before the test for silence: while nodes fail, a SUBACK may take longer than `QUIET`.
            if !is_published.load(Ordering::Relaxed) {
                busy = Instant::now();
            } else if busy.elapsed() >= QUIET {
                return;
            }
            let Some((client, subscriber)) = &mut self.client else {
                thread::sleep(STEP);
                self.client = self.subscribe(nodes);
                if self.client.is_some() {
                    busy = Instant::now();
                }
                continue;
            };
            match client.poll(Instant::now() + STEP) {
                Received::Packet(Packet::Disconnect { .. }) | Received::Closed => {
                    self.ends.push(Instant::now());
                    self.end_session();
                }
                Received::Packet(packet) => {
                    subscriber.take_packet(client, packet);
                    busy = Instant::now();
                }
                Received::TimedOut => {}
            }
        }
    }

    fn end_session(&mut self) -> bool {
        let Some((_, mut subscriber)) = self.client.take() else {
            return false;
        };
        self.sessions.push(subscriber.take());
        self.violations.append(&mut subscriber.violations);
        true
    }

    /// Checks the sessions of a subscriber that is no member of a group.
    pub(super) fn check(mut self, expected: &[Expected]) -> Vec<String> {
        let (is_running, node) = (self.end_session(), self.node);
        for session in &self.sessions {
            let mut seen = HashSet::new();
            let twice = session
                .iter()
                .find(|one| one.qos == 2 && !seen.insert((one.publisher, one.number)));
            (self.violations).extend(
                twice.map(|one| {
                    format!("duplicate: a transient session on node {node} got {one:?}")
                }),
            );
        }
        let Some(last) = self.sessions.last().filter(|_| is_running) else {
            return self.violations;
        };
        for Expected {
            publisher,
            messages,
        } in expected
        {
            let got = last.iter().filter(|one| one.publisher == *publisher);
            let got: HashSet<u64> = got.map(|one| one.number).collect();
            // A later session may begin with a repeated message, and is owed none that was under way with it.
            let first = match self.sessions.len() {
                1 => 0,
                _ => got
                    .iter()
                    .min()
                    .map_or(u64::MAX, |first| first + WINDOW as u64),
            };
            let lost = messages
                .iter()
                .filter(|(number, _)| *number >= first && !got.contains(number));
            if let Some(one) = lost.clone().next() {
                self.violations.push(format!(
                    "lost: the transient session on node {node} lacks {} messages of publisher {publisher}, first {one:?}",
                    lost.count()
                ));
            }
        }
        self.violations
    }
}

/// The numbers of messages that no member of the group has got, and of QoS 2 messages that it has got twice.
pub(super) fn count_group(members: Vec<Transient>, expected: &[Expected]) -> (usize, usize) {
    let mut counts: HashMap<(u32, u64), usize> = HashMap::new();
    for mut member in members {
        member.end_session();
        for one in member.sessions.into_iter().flatten() {
            *counts.entry((one.publisher, one.number)).or_default() += 1;
        }
    }
    let all = expected.iter().flat_map(|one| {
        let count = |number| counts.get(&(one.publisher, number)).copied().unwrap_or(0);
        one.messages
            .iter()
            .map(move |(number, qos)| (*qos, count(*number)))
    });
    let lost = all.clone().filter(|(_, count)| *count == 0).count();
    (
        lost,
        all.filter(|(qos, count)| *qos == 2 && *count > 1).count(),
    )
}
