//! What nodes do: apply the log, lead ranges, and keep leases.

use bifrust_model::NodeRef;

use super::index::TENANTS;
use super::log::Term;
use super::replica::{Applied, Command, Keys};
use super::schedule::{True, ms};
use super::world::{Act, Event, Led, TICK, World};
use crate::{HolderEffect, Leader, LeaderEffect, Question};

impl World {
    pub(super) fn act(&mut self, at: usize, act: Act) {
        match act {
            Act::Tick => self.tick(at),
            Act::Lead(range, term) => self.lead(at, range, term),
            Act::Depose(range, term) => {
                let leads = &mut self.nodes[at].leads;
                leads.retain(|led_range, led| *led_range != range || led.term != term);
            }
            Act::Propose(range, write) => self.receive_write(at, range, write),
            Act::Renewal(range, from, renewal) => {
                self.with_leader(at, range, |led, now, effects| {
                    led.leader.handle_renewal(now, from, renewal, effects);
                })
            }
            Act::Acknowledged(range, from, position) => {
                self.with_leader(at, range, |led, now, effects| {
                    led.leader.handle_acknowledged(now, from, position, effects);
                });
            }
            Act::Confirmed(range, term, question, index) => {
                self.confirmed(at, range, term, question, index);
            }
            Act::Grant(range, from, grant) => {
                let (now, mut effects) = (self.clock(at), Vec::new());
                let holder = &mut self.nodes[at].holder;
                holder.handle_grant(now, range, grant, &mut effects);
                self.hold(at, Some(from), effects);
            }
            Act::Notice(range, from, notice) => {
                let (now, mut effects) = (self.clock(at), Vec::new());
                let holder = &mut self.nodes[at].holder;
                holder.handle_notice(now, range, notice, &mut effects);
                self.hold(at, Some(from), effects);
            }
            Act::Removed => {
                self.count("removed nodes that return");
                self.end(at);
            }
            Act::Turn => self.turn(at),
            Act::Socket(tenant, clock_before) => self.socket(at, tenant, clock_before),
            Act::Match(published) => self.match_routes(at, &published),
            Act::Loaded(tenant, load, versions) => self.loaded(at, tenant, load, versions),
        }
    }

    fn receive_write(&mut self, at: usize, range: usize, write: usize) {
        let Some(led) = self.nodes[at].leads.get(&range) else {
            return;
        };
        let command = Command::Write {
            write,
            route: self.writes[write].route,
            version: self.writes[write].version,
        };
        self.propose(range, led.term, command);
    }

    fn tick(&mut self, at: usize) {
        let me = self.node_ref(at);
        self.after(TICK, Event::At(me, Act::Tick));
        let ranges: Vec<usize> = self.nodes[at].replicas.keys().copied().collect();
        for range in ranges {
            if !self.lags(at, range) {
                self.apply_to(at, range, u64::MAX);
            }
        }
        let nodes = self.nodes.iter().enumerate();
        let up: Vec<NodeRef> = nodes
            .filter(|(_, node)| node.is_up && !node.is_suspected)
            .map(|(node, _)| self.node_ref(node))
            .collect();
        let led: Vec<usize> = self.nodes[at].leads.keys().copied().collect();
        for range in led {
            self.with_leader(at, range, |led, now, effects| {
                led.leader
                    .handle_tick(now, |node| up.contains(node), effects);
            });
        }
        let (now, mut effects) = (self.clock(at), Vec::new());
        if !self.is_calm() && self.rng.u16(0..1_000) == 0 {
            let unwanted = self.rng.usize(0..=self.splits);
            self.nodes[at].holder.handle_unwanted(&unwanted);
        }
        self.nodes[at].holder.handle_tick(now, &mut effects);
        self.hold(at, None, effects);
    }

    /// Now and then a replica applies nothing for a while.
    fn lags(&mut self, at: usize, range: usize) -> bool {
        if self.is_calm() {
            return false;
        }
        if self.rng.u8(0..100) == 0 {
            let until = self.now + ms(self.rng.u64(100..6_000));
            self.nodes[at].lags_until.insert(range, until);
        }
        let until = self.nodes[at].lags_until.get(&range);
        self.now < until.copied().unwrap_or(True::ZERO)
    }

    /// Applies committed entries up to a position.
    fn apply_to(&mut self, at: usize, range: usize, position: u64) {
        loop {
            let Some(replica) = self.nodes[at].replicas.get_mut(&range) else {
                return;
            };
            let next = self.ranges[&range].log.after(replica.applied);
            let Some(&(term, command)) = next.filter(|_| replica.applied < position) else {
                return;
            };
            let applied = replica.apply(command);
            let (position, keys) = (replica.applied, replica.keys);
            let leads = &mut self.nodes[at].leads;
            if leads.get(&range).is_some_and(|led| led.term < term) {
                leads.remove(&range); // It learns that another node leads.
            }
            self.tell_leader(at, range, position, keys, command, &applied);
            if let Applied::Split(child, behind) = applied {
                self.nodes[at].replicas.insert(child, *behind);
            }
        }
    }

    fn tell_leader(
        &mut self,
        at: usize,
        range: usize,
        position: u64,
        keys: Keys,
        command: Command,
        applied: &Applied,
    ) {
        self.with_leader(at, range, |led, now, effects| match (command, applied) {
            (Command::Write { write, .. }, Applied::Written(changed)) => {
                led.waiting.push((position, write));
                led.leader
                    .handle_applied(now, position, changed.clone(), effects);
            }
            (Command::Roster(command), _) => led.leader.handle_roster(now, command, effects),
            (Command::Split { .. }, Applied::Split(..)) => led.leader.handle_split(keys),
            _ => {}
        });
    }

    /// The node learns that it was elected, and applies everything that was committed.
    fn lead(&mut self, at: usize, range: usize, term: Term) {
        if !self.ranges[&range].log.is_led_in(term) {
            return;
        }
        self.apply_to(at, range, u64::MAX);
        let (now, terms) = (self.clock(at), self.terms);
        let node = &mut self.nodes[at];
        let Some(replica) = node.replicas.get(&range) else {
            return;
        };
        let (roster, recent) = (replica.roster.clone(), replica.recent.clone());
        let leader = Leader::new(now, terms, replica.keys, roster, recent);
        let waiting = Vec::new();
        let led = Led {
            term,
            leader,
            waiting,
        };
        node.leads.insert(range, led);
    }

    fn confirmed(&mut self, at: usize, range: usize, term: Term, question: Question, index: u64) {
        let applied = self.nodes[at].replicas.get(&range);
        if applied.is_none_or(|replica| replica.applied < index) {
            let later = Act::Confirmed(range, term, question, index);
            let me = self.node_ref(at);
            return self.after(TICK, Event::At(me, later));
        }
        self.with_leader(at, range, |led, now, effects| {
            if led.term == term {
                led.leader.handle_confirmed(now, question, effects);
            }
        });
    }

    /// Passes an input to the node's leadership of the range, if it has one, and carries out what
    /// follows.
    fn with_leader(
        &mut self,
        at: usize,
        range: usize,
        input: impl FnOnce(&mut Led, crate::BootTime, &mut Vec<LeaderEffect<Keys>>),
    ) {
        let now = self.clock(at);
        let Some(led) = self.nodes[at].leads.get_mut(&range) else {
            return;
        };
        let mut effects = Vec::new();
        input(led, now, &mut effects);
        let (term, me) = (led.term, self.node_ref(at));
        for effect in effects {
            match effect {
                LeaderEffect::Ask(question) => {
                    let delay = self.network().delay(&mut self.rng);
                    self.after(delay, Event::Ask(me, range, term, question));
                }
                LeaderEffect::Grant(to, grant) => {
                    self.count("grants");
                    self.send(at, to, || Act::Grant(range, me, grant.clone()));
                }
                LeaderEffect::Notify(to, notice) => {
                    self.count("notices");
                    self.send(at, to, || Act::Notice(range, me, notice.clone()));
                }
                LeaderEffect::WakeAfter(_) => {} // The next tick sends the notices.
                LeaderEffect::Answer(position) => self.answer(at, range, position),
                LeaderEffect::Propose(command) => {
                    self.propose(range, term, Command::Roster(command));
                }
                LeaderEffect::Refuse(node) => self.send(at, node, || Act::Removed),
            }
        }
    }

    fn answer(&mut self, at: usize, range: usize, position: u64) {
        let Some(led) = self.nodes[at].leads.get_mut(&range) else {
            return;
        };
        let answered = led.waiting.extract_if(.., |(at, _)| *at <= position);
        for (_, write) in answered {
            let write = &mut self.writes[write];
            let after = self.now - write.since;
            write.answered_after.get_or_insert(after);
            let version = &mut self.answered[write.route];
            *version = write.version.max(*version);
            *self.counts.entry("answers").or_default() += 1;
        }
    }

    /// Carries out what the node's leases demand. Notices are acknowledged to their sender.
    fn hold(&mut self, at: usize, sender: Option<NodeRef>, effects: Vec<HolderEffect<usize>>) {
        let me = self.node_ref(at);
        for effect in effects {
            match effect {
                HolderEffect::Renew(range, renewal) => {
                    if let Some(leader) = self.any_leader(range) {
                        self.send(at, leader, || Act::Renewal(range, me, renewal));
                    }
                }
                HolderEffect::Apply(range, changes) => {
                    self.count("changes applied to indexes");
                    for tenant in 0..TENANTS {
                        self.apply_changes(at, tenant, range, &changes);
                    }
                }
                // Indexes are checked before each use.
                HolderEffect::Drop(_) => self.count("drops"),
                HolderEffect::Acknowledge(range, position) => {
                    if let Some(leader) = sender {
                        self.send(at, leader, || Act::Acknowledged(range, me, position));
                    }
                }
            }
        }
    }
}
