//! A cluster of 100 ledgers and exchanges, with simulated time and links. Requests and answers travel as JSON.
//!
//! The first [`SERVING`] nodes ask all others. The others ask only node 0, which keeps the simulation fast.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_model::NodeId;

use super::*;
use crate::table::WORK;

pub(super) const NODES: usize = 100;
const SERVING: usize = 2;

/// The step of the simulation, and the delay of a link.
pub(super) const STEP_MS: u64 = 5;

/// After this time, a request to a dead node fails.
const TIMEOUT_MS: u64 = 1_000;

pub(super) struct Member {
    pub(super) usage: Usage,
    pub(super) ledger: Ledger,
    pub(super) is_dead: bool,
    exchange: Exchange,
    is_woken: Arc<AtomicBool>,
    next_step: Option<Instant>,
}

enum Packet {
    Request { from: usize, json: Vec<u8> },
    Answer { from: usize, json: Option<Vec<u8>> },
}

/// What node 0 has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) requests: usize,
    /// Sent and received, without the digits of numbers, whose length depends on random ids.
    pub(super) bytes: usize,
    /// See [`WORK`].
    pub(super) work: usize,
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Member>,
    pub(super) now_ms: u64,
    /// Counted only while it is set.
    pub(super) cost: Option<Cost>,
    start: Instant,
    /// By time of arrival and receiver.
    packets: BTreeMap<(u64, usize), Vec<Packet>>,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let registry = registry(0);
        let member = |_| {
            let usage = Usage::new(registry.clone(), &NoMeters);
            let (ledger, is_woken) = (Ledger::new(usage.clone()), Arc::<AtomicBool>::default());
            let woken = is_woken.clone();
            Member {
                exchange: Exchange::new(&ledger, move || woken.store(true, Ordering::Relaxed)),
                usage,
                ledger,
                is_dead: false,
                is_woken,
                next_step: None,
            }
        };
        Self {
            nodes: (0..NODES).map(member).collect(),
            now_ms: 0,
            cost: None,
            start: Instant::now(),
            packets: BTreeMap::new(),
        }
    }

    pub(super) fn account(&self, node: usize, tenant: TenantNumber) -> Arc<Account> {
        self.nodes[node].usage.account(tenant)
    }

    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.now_ms += STEP_MS;
            let work = WORK.get();
            match self.cost {
                Some(_) => self.step_measured_node(),
                None => self.step(0),
            }
            (self.cost.iter_mut()).for_each(|cost| cost.work += WORK.get() - work);
            (1..NODES).for_each(|node| self.step(node));
        }
    }

    /// Returns the milliseconds until `is_done`.
    #[track_caller]
    pub(super) fn pass_until(&mut self, is_done: impl Fn() -> bool) -> u64 {
        let began_ms = self.now_ms;
        while !is_done() {
            assert!(self.now_ms - began_ms < 60_000, "it does not happen");
            self.pass(STEP_MS);
        }
        self.now_ms - began_ms
    }

    /// Callgrind counts the instructions of node 0 by the name of this function.
    #[inline(never)]
    fn step_measured_node(&mut self) {
        self.step(0);
        std::hint::black_box(());
    }

    fn step(&mut self, at: usize) {
        let now = self.start + Duration::from_millis(self.now_ms);
        let arrived = self.packets.remove(&(self.now_ms, at)).unwrap_or_default();
        let mut has_news = false;
        for packet in arrived {
            has_news |= self.receive(at, packet, now);
        }
        // Nodes have different phases. Node 0 polls just before node 2 has its round, which is the longest delay.
        let (node, own_ms) = (&mut self.nodes[at], self.now_ms + 990 * at as u64);
        if node.is_dead {
            return;
        }
        if own_ms.is_multiple_of(1_000) {
            node.ledger.collect(now, 0);
        }
        if own_ms.is_multiple_of(POLL_EVERY.as_millis() as u64) || self.now_ms == STEP_MS {
            let others = (0..if at < SERVING { NODES } else { 1 }).filter(|it| *it != at);
            let others = Vec::from_iter(others.map(|it| NodeId(it as u128)));
            node.exchange.poll(&others, now);
            has_news = true;
        }
        has_news |= node.is_woken.swap(false, Ordering::Relaxed);
        if !has_news && node.next_step.is_none_or(|at| now < at) {
            return;
        }
        let requests = node.exchange.step(now);
        node.next_step = node.exchange.next_step();
        for (to, wanted) in requests {
            (self.cost.iter_mut()).for_each(|cost| cost.requests += usize::from(at == 0));
            let (from, json) = (at, serde_json::to_vec(&wanted).unwrap());
            self.count_bytes([at, to.0 as usize], &json);
            self.send(STEP_MS, to.0 as usize, Packet::Request { from, json });
        }
    }

    /// Returns whether the node's exchange has got an answer.
    fn receive(&mut self, at: usize, packet: Packet, now: Instant) -> bool {
        let node = &mut self.nodes[at];
        match packet {
            Packet::Request { from: to, json } => {
                let json = (!node.is_dead).then(|| answer(&node.ledger, &json, now));
                let delay_ms = if node.is_dead { TIMEOUT_MS } else { STEP_MS };
                self.count_bytes([at, to], json.as_deref().unwrap_or_default());
                self.send(delay_ms, to, Packet::Answer { from: at, json });
                false
            }
            Packet::Answer { from, json } => {
                let answer = json.map(|json| serde_json::from_slice(&json).unwrap());
                (node.exchange).handle_answer(NodeId(from as u128), answer, now);
                true
            }
        }
    }

    fn count_bytes(&mut self, link: [usize; 2], json: &[u8]) {
        if let Some(cost) = self.cost.as_mut().filter(|_| link.contains(&0)) {
            cost.bytes += json.iter().filter(|it| !it.is_ascii_digit()).count();
        }
    }

    fn send(&mut self, delay_ms: u64, to: usize, packet: Packet) {
        let arrivals = self.packets.entry((self.now_ms + delay_ms, to));
        arrivals.or_default().push(packet);
    }
}

fn answer(ledger: &Ledger, json: &[u8], now: Instant) -> Vec<u8> {
    let wanted = serde_json::from_slice(json).unwrap();
    serde_json::to_vec(&ledger.levels(&wanted, now)).unwrap()
}
