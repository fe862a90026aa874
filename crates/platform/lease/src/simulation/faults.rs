//! Nodes that stop, crash, lose each other and are taken for down.

use super::replica::Replica;
use super::schedule::ms;
use super::world::{Act, Event, NODES, World};
use crate::Holder;

impl World {
    /// The process of a node is stopped for a while. Its clock goes on.
    pub(super) fn pause(&mut self) {
        if self.is_calm() {
            return;
        }
        let next = ms(self.rng.u64(300..3_000));
        self.after(next, Event::Pause);
        let node = self.rng.usize(0..NODES);
        self.stop(node);
    }

    /// Between two steps of handling a publish, the process of the node may be stopped.
    pub(super) fn may_stop(&mut self, node: usize) {
        if !self.is_calm() && self.rng.u16(0..500) == 0 {
            self.stop(node);
        }
    }

    fn stop(&mut self, node: usize) {
        let until = self.now + ms(self.rng.u64(100..10_000));
        self.nodes[node].stopped_until = until.min(self.plan.faults_end);
        self.count("pauses");
    }

    /// The process of a node ends, and starts again later.
    pub(super) fn crash(&mut self) {
        if self.is_calm() {
            return;
        }
        let next = ms(self.rng.u64(1_000..8_000));
        self.after(next, Event::Crash);
        let node = self.rng.usize(0..NODES);
        if self.nodes[node].is_up {
            self.end(node);
        }
    }

    pub(super) fn end(&mut self, node: usize) {
        self.count("crashes");
        self.nodes[node].is_up = false;
        let pause = ms(self.rng.u64(1..6_000));
        self.after(pause, Event::Start(node));
    }

    /// A new incarnation: only rows are left of the one before.
    pub(super) fn start(&mut self, at: usize) {
        let holder = Holder::new(self.terms);
        let node = &mut self.nodes[at];
        node.incarnation += 1;
        node.is_up = true;
        node.stopped_until = self.now;
        node.leads.clear();
        node.holder = holder;
        node.indexes = Default::default();
        node.loading = Default::default();
        node.replicas.values_mut().for_each(Replica::restart);
        let me = self.node_ref(at);
        self.after(ms(1), Event::At(me, Act::Tick));
        self.after(ms(2), Event::At(me, Act::Turn));
    }

    /// Parts the network in two, or heals it.
    pub(super) fn cut(&mut self) {
        self.after(ms(3_000), Event::Cut);
        let is_calm = self.is_calm();
        for node in &mut self.nodes {
            node.is_cut = !is_calm && self.rng.u8(0..4) == 0;
        }
    }

    /// The cluster's members may take a node for down that is not, for a long time.
    pub(super) fn suspect(&mut self) {
        self.after(ms(7_000), Event::Suspect);
        let is_calm = self.is_calm();
        for node in &mut self.nodes {
            node.is_suspected = !is_calm && self.rng.u8(0..4) == 0;
        }
    }

    pub(super) fn bend(&mut self) {
        self.after(ms(700), Event::Bend);
        for node in &mut self.nodes {
            let drift_percent = self.terms.drift_percent;
            node.clock.bend(self.now, &mut self.rng, drift_percent);
        }
    }
}
