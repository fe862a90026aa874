//! Ranges: their leaders, what is committed, and the clients that change routes.

use bifrust_model::NodeRef;

use super::log::{Log, Term};
use super::replica::{Applied, Command, ROUTES};
use super::schedule::ms;
use super::world::{Act, Event, REPLICAS, Range, World, Write, place};
use crate::Question;

/// Maximum number of splits that are proposed.
const SPLITS_MAX: usize = 6;

impl World {
    /// Another node leads the range, or the same one in a new term.
    pub(super) fn elect(&mut self, range: usize) {
        let next = if self.is_calm() {
            ms(500)
        } else {
            ms(self.rng.u64(300..8_000))
        };
        self.after(next, Event::Elect(range));
        let log = &self.ranges[&range].log;
        let leads = |node: &&super::world::Node| {
            let led = node.leads.get(&range);
            node.is_up && led.is_some_and(|led| log.is_led_in(led.term))
        };
        if self.is_calm() && self.nodes.iter().any(|node| leads(&node)) {
            return;
        }
        let can_lead = |node: &usize| {
            let node = &self.nodes[*node];
            node.is_up && !node.is_cut && node.replicas.contains_key(&range)
        };
        let candidates: Vec<usize> = (0..REPLICAS).filter(can_lead).collect();
        let Some(&elected) = self.rng.choice(&candidates) else {
            return;
        };
        self.count("elections");
        let Some(state) = self.ranges.get_mut(&range) else {
            return;
        };
        let term = state.log.elect(&mut self.rng, Command::Lead);
        self.apply_committed(range);
        for node in 0..REPLICAS {
            let Some(old) = self.nodes[node].leads.get(&range).map(|led| led.term) else {
                continue;
            };
            let unaware = if self.is_calm() {
                ms(10)
            } else {
                ms(self.rng.u64(0..9_000))
            };
            let depose = Event::At(self.node_ref(node), Act::Depose(range, old));
            self.after(unaware, depose);
        }
        let delay = ms(self.rng.u64(1..200));
        let lead = Event::At(self.node_ref(elected), Act::Lead(range, term));
        self.after(delay, lead);
    }

    pub(super) fn propose(&mut self, range: usize, term: Term, command: Command) {
        let delay = self.network().delay(&mut self.rng);
        let state = self.ranges.get_mut(&range);
        if let Some(number) = state.and_then(|state| state.log.propose(term, command)) {
            self.after(delay, Event::Commit(range, number));
        }
    }

    pub(super) fn commit(&mut self, range: usize, number: u64) {
        if let Some(state) = self.ranges.get_mut(&range) {
            state.log.commit(number);
            self.apply_committed(range);
        }
    }

    fn apply_committed(&mut self, range: usize) {
        let Some(state) = self.ranges.get_mut(&range) else {
            return;
        };
        let mut children = Vec::new();
        while let Some((_, command)) = state.log.after(state.truth.applied) {
            if let Applied::Split(child, truth) = state.truth.apply(*command) {
                children.push((child, *truth));
            }
        }
        for (child, truth) in children {
            self.count("splits");
            let log = Log::new();
            self.ranges.insert(child, Range { log, truth });
            self.after(ms(20), Event::Elect(child));
        }
    }

    pub(super) fn split(&mut self) {
        if self.is_calm() || self.splits == SPLITS_MAX {
            return;
        }
        let next = ms(self.rng.u64(1_000..12_000));
        self.after(next, Event::Split);
        let at = self.rng.usize(1..ROUTES);
        if let Some((range, term)) = self.leader_of(at) {
            self.splits += 1;
            let child = self.splits;
            self.propose(range, term, Command::Split { at, child });
        }
    }

    /// The range that has this route, with the current term.
    fn leader_of(&self, route: usize) -> Option<(usize, Term)> {
        let (&range, state) = self
            .ranges
            .iter()
            .find(|(_, state)| state.truth.keys.contains(route))?;
        let terms = self.nodes.iter().filter_map(|node| node.leads.get(&range));
        let mut terms = terms.map(|led| led.term);
        let term = terms.find(|term| state.log.is_led_in(*term))?;
        Some((range, term))
    }

    /// A client changes a route.
    pub(super) fn write(&mut self) {
        if self.now >= self.plan.writes_end {
            return;
        }
        let next = ms(self.rng.u64(10..250));
        self.after(next, Event::Write);
        let route = self.rng.usize(0..ROUTES);
        let earlier = self.writes.iter().filter(|write| write.route == route);
        self.writes.push(Write {
            route,
            version: earlier.count() as u64 + 1,
            since: self.now,
            answered_after: None,
        });
        self.send_write(self.writes.len() - 1);
    }

    /// Sends the change to a node that believes to lead the range, and again if no answer comes.
    pub(super) fn send_write(&mut self, write: usize) {
        let Write {
            route,
            answered_after,
            ..
        } = self.writes[write];
        if answered_after.is_some() {
            return;
        }
        let again = ms(self.rng.u64(300..1_500));
        self.after(again, Event::Send(write));
        let owner = self
            .ranges
            .iter()
            .find(|(_, state)| state.truth.keys.contains(route));
        if let Some((&range, _)) = owner
            && let Some(leader) = self.any_leader(range)
        {
            let delay = self.network().delay(&mut self.rng);
            let propose = Act::Propose(range, write);
            self.after(delay, Event::At(leader, propose));
        }
    }

    /// A node that believes to lead the range.
    pub(super) fn any_leader(&mut self, range: usize) -> Option<NodeRef> {
        let leads = |node: &usize| {
            let node = &self.nodes[*node];
            node.is_up && node.leads.contains_key(&range)
        };
        let leaders: Vec<usize> = (0..REPLICAS).filter(leads).collect();
        let leader = *self.rng.choice(&leaders)?;
        Some(self.node_ref(leader))
    }

    /// The quorum answers only the current leader.
    pub(super) fn ask(&mut self, node: NodeRef, range: usize, term: Term, question: Question) {
        let log = &self.ranges[&range].log;
        if log.is_led_in(term) && !self.nodes[place(&node)].is_cut {
            let confirmed = Act::Confirmed(range, term, question, log.last());
            let delay = self.network().delay(&mut self.rng);
            self.after(delay, Event::At(node, confirmed));
        }
    }
}
