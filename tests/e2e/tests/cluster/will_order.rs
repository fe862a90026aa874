//! Guarantee C10: a device that is connected is "online", both retained and as the last live message, whatever has
//! happened to its earlier connections.
//!
//! `BIFRUST_WILL_TAKEOVERS` and `BIFRUST_WILL_FAILURES` set the numbers of takeovers and of killed or paused nodes in the
//! cluster, and `BIFRUST_CHAOS_SEED` changes the choices.

use std::time::Instant;

use bifrust_e2e::devices::{Device, Watcher, check_retained, reconnect};
use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::{Broker, Connect, VERSIONS, Will};

const DEVICES: usize = 200;

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

struct Bed {
    broker: Broker,
    /// The nodes that serve clients.
    nodes: Vec<usize>,
    devices: Vec<Device>,
    watchers: Vec<Watcher>,
    /// The device that is taken over next.
    next: usize,
    takeovers: usize,
}

impl Bed {
    fn start(nodes: usize) -> Self {
        let broker = Broker::builder().nodes(nodes).start();
        if nodes > 1 {
            wait_for_voters(&broker);
        }
        let mut bed = Self {
            broker,
            nodes: Vec::new(),
            devices: Device::several(DEVICES, number("BIFRUST_CHAOS_SEED", 1) as u64),
            watchers: Vec::new(),
            next: 0,
            takeovers: 0,
        };
        (0..nodes).for_each(|node| bed.add_node(node));
        bed.reconnect(|_| true);
        bed
    }

    /// Each node has a transient watcher, and the first also a persistent one.
    fn add_node(&mut self, node: usize) {
        self.nodes.push(node);
        for is_persistent in [false, true] {
            if node == 0 || !is_persistent {
                let watcher = Watcher::new(&self.broker, node, is_persistent, &self.devices);
                self.watchers.push(watcher);
            }
        }
    }

    fn remove_node(&mut self, node: usize) {
        self.nodes.retain(|other| *other != node);
        self.watchers.retain(|watcher| watcher.node != node);
    }

    /// Returns the number of takeovers.
    fn reconnect(&mut self, mut is_chosen: impl FnMut(&mut Device) -> bool) -> usize {
        let devices = self.devices.iter_mut();
        let chosen = devices.filter_map(|device| is_chosen(device).then_some(device));
        reconnect(&self.broker, &self.nodes, chosen.collect())
    }

    /// Connects the devices again in turn, until there have been this many takeovers in all.
    fn take_over_until(&mut self, takeovers: usize) {
        while self.takeovers < takeovers {
            let end = DEVICES.min(self.next + takeovers - self.takeovers);
            let chosen = self.devices[self.next..end].iter_mut().collect();
            self.takeovers += reconnect(&self.broker, &self.nodes, chosen);
            self.next = end % DEVICES;
        }
        self.check();
    }

    fn check(&mut self) {
        // A node may close connections while it waits for another one.
        self.reconnect(|device| !device.is_connected());
        for watcher in &mut self.watchers {
            watcher.check(&self.devices);
        }
        check_retained(&self.broker, self.nodes[0], &self.devices);
    }

    /// Kills or pauses a node. Its devices go to the others at once, and then it returns.
    fn fail(&mut self, node: usize, is_killed: bool) {
        self.remove_node(node);
        if is_killed {
            self.broker.kill_nodes(&[node]);
        } else {
            self.broker.pause_nodes(&[node]);
        }
        self.reconnect(|device| device.node == node);
        self.check();
        if is_killed {
            self.broker.restart_nodes(&[node]).expect("the node starts");
        } else {
            self.broker.continue_nodes(&[node]);
        }
        wait_for_voters(&self.broker);
        self.add_node(node);
        self.check();
    }
}

#[test]
fn devices_are_online_after_takeovers_and_restarts_of_one_node() {
    let mut bed = Bed::start(1);
    bed.take_over_until(2 * DEVICES);
    for is_killed in [true, false] {
        if is_killed {
            bed.broker.kill();
        } else {
            assert!(bed.broker.terminate().success());
        }
        bed.broker.restart();
        // The wills race with the devices, so no subscriber could be there in time for all of them.
        bed.reconnect(|_| true);
        bed.remove_node(0);
        bed.add_node(0);
        bed.take_over_until(bed.takeovers + DEVICES / 4);
    }
}

#[test]
fn devices_are_online_after_takeovers_and_failures_in_a_cluster() {
    let takeovers = number("BIFRUST_WILL_TAKEOVERS", 300);
    let failures = number("BIFRUST_WILL_FAILURES", 2);
    let started = Instant::now();
    let mut bed = Bed::start(3);
    for round in 0..failures {
        bed.take_over_until(takeovers * (round + 1) / (failures + 1));
        bed.fail(round % 3, round % 2 == 0);
        println!("{} failures after {:.0?}", round + 1, started.elapsed());
    }
    bed.take_over_until(takeovers);
    println!(
        "{DEVICES} devices stayed online through {} takeovers and {failures} failures of nodes",
        bed.takeovers
    );
}

#[test]
fn a_connect_without_an_earlier_will_needs_one_command_at_most() {
    let broker = Broker::builder().nodes(1).start();
    broker
        .connect(&Connect::v5("creates the tenant"))
        .disconnect();
    let commands = || broker.metric("bifrust_kv_commands_total");
    let mut clients = Vec::new();
    for version in VERSIONS {
        let id = |kind: &str| format!("{kind} {version:?}");
        let will = || Will::new("status", "offline").retain();
        for (connect, needed) in [
            (Connect::new(version, id("plain")), 0.0),
            (Connect::new(version, id("will")).will(will()), 1.0),
            (Connect::persistent(version, id("persistent")), 1.0),
            (Connect::persistent(version, id("both")).will(will()), 1.0),
        ] {
            // The node's own work adds a command now and then, so the best of several attempts counts.
            let counts = (0..5).map(|attempt| {
                let mut connect = connect.clone();
                connect.client_id += &format!(" {attempt}");
                let before = commands();
                clients.push(broker.connect(&connect));
                commands() - before
            });
            let least = counts.fold(f64::MAX, f64::min);
            assert!(least <= needed, "{}: {least}", connect.client_id);
        }
    }
}
