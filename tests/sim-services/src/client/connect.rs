//! How the connections of clients begin and end, and what transient sessions lose then.

use std::collections::VecDeque;
use std::time::Duration;

use bifrust_model::NodeRef;
use bifrust_mqtt_codec::{Qos, Version};
use bifrust_sim_kv::{Broken, Running, World};

use super::{BUSY_END, Link, PATIENCE, PUBLISHES_MAX};
use crate::absences::has_standstills;
use crate::brokers::{Brokers, By, is_transient, version};
use crate::packet::{Connect, Publish, Published, STATUS, TOPICS, ToBroker, User, retains_status};
use crate::program::place;
use crate::record::End;
use crate::rollback::other_faults_from;

/// How long after the last fault nodes may still drop messages for each other.
const HEALED_WITHIN: Duration = Duration::from_secs(3);

/// How long after the last fault nodes may still take each other for down, or have no leader.
const SETTLED_WITHIN: Duration = Duration::from_secs(5);

/// Longest time for which a node is cut off because a client connects to it. The client gives up before, and connects to
/// another node.
const CUT_OFF_MAX: Duration = Duration::from_secs(9);

/// The delay of the wills that have one.
const WILL_DELAY: Duration = Duration::from_secs(5);

/// Whether all nodes run and reach each other, and have done so for a while at `since`.
pub(super) fn is_settled(world: &World, since: Duration) -> bool {
    let plan = world.plan();
    let last_faults = (plan.faults.iter().map(|it| it.from)).filter(|from| *from > plan.calm);
    let until = last_faults.fold(plan.quiet - BUSY_END, Duration::min);
    since >= plan.calm + SETTLED_WITHIN && world.now() < until
}

impl Brokers {
    pub(super) fn connect(&mut self, world: &mut World, client: u8) {
        let Some(running) = self.any_process(world) else {
            return;
        };
        // Otherwise most clients would soon wait for that node, and few would subscribe.
        if has_standstills(self.seed) && world.is_paused(running.node) {
            return;
        }
        let (is_v5, rng) = (version(client) == Version::V5, world.random());
        let connect = Connect {
            user: User::Owner,
            clean_start: is_transient(client) && (!is_v5 || rng.bool()),
            will: match rng.u8(0..8) {
                0 => None,
                1..4 if is_transient(client) => None,
                1 if is_v5 => Some(WILL_DELAY),
                _ => Some(Duration::ZERO),
            },
        };
        let number = self.open(world, running, client, connect);
        (self.record).connecting((client, number), running, connect.will, world.now());
        self.clients[usize::from(client)].link = Some(Link {
            running,
            number,
            is_open: false,
            since: world.now(),
        });
        self.count(|summary| summary.connects += 1);
        let has_time = world.now() >= other_faults_from(self.seed)
            && world.now() + CUT_OFF_MAX < world.plan().calm;
        if crate::is_narrow(self.seed) && has_time && world.random().u8(0..30) == 0 {
            let soon = Duration::from_micros(world.random().u64(0..12_000));
            self.after(world, soon, By::Client, move |_, world| {
                let beyond = (CUT_OFF_MAX - PATIENCE).mul_f64(world.random().f64());
                world.report(format!("node {} is cut off", running.node));
                world.cut_off(running.node, PATIENCE + beyond);
                Ok(())
            });
        }
    }

    /// The client has got CONNACK.
    pub(super) fn connected(
        &mut self,
        world: &mut World,
        client: u8,
        link: Link,
        session_present: bool,
    ) -> Result<(), Broken> {
        let found = &mut self.clients[usize::from(client)];
        found.link = Some(Link {
            is_open: true,
            ..link
        });
        if found.has_session && !session_present {
            let what = format!("the session of client {client} is gone");
            return Err(("sessions stay", what));
        }
        if session_present && is_transient(client) {
            let what = format!("client {client} got a session that ended with its connection");
            return Err(("sessions stay", what));
        }
        if !session_present {
            // A new session uses the packet identifiers of a lost one again (MQTT-3.2.2-5).
            found.received.clear();
        }
        found.has_session = session_present;
        found.absence.accepted_since = link.since;
        if is_settled(world, link.since)
            && let Some(older) = self.connections.served_before(client, link.number)
        {
            let what = format!(
                "client {client} has the connections {older} and {}",
                link.number
            );
            return Err(("a session has one connection", what));
        }
        self.record.connected(client, link.number, world.now());
        self.resume(world, client);
        if world.now() >= world.plan().quiet - BUSY_END {
            return Ok(());
        }
        if crate::has_bursts(self.seed) {
            let topic = world.random().u8(0..TOPICS);
            while self.clients[usize::from(client)].open.len() < PUBLISHES_MAX {
                self.publish_any(world, client, topic);
            }
        }
        if world.random().bool() {
            let online = Publish {
                place: retains_status(client).then_some(client),
                ..self.draft(client, STATUS, Qos::AtLeastOnce)
            };
            self.publish(world, online);
        }
        Ok(())
    }

    /// Repeats what has no answer, in order.
    fn resume(&mut self, world: &mut World, client: u8) {
        let found = &self.clients[usize::from(client)];
        let mut packets = Vec::new();
        for open in &found.open {
            packets.push(if open.is_received {
                ToBroker::Pubrel(open.publish.id)
            } else {
                self.record.repeat(open.publish.message);
                ToBroker::Publish(Publish {
                    is_repeated: true,
                    ..open.publish
                })
            });
        }
        if let Some(request) = &found.request {
            if request.subscribes {
                (self.record).subscribing(client, request.filter, request.wants_retained);
            }
            packets.push(request.packet());
        }
        for packet in packets {
            self.send_to_broker(world, client, packet);
        }
    }

    /// The client loses its connection, and its broker notices later. Until then, the next connection is a takeover.
    pub(super) fn vanish(&mut self, world: &mut World, client: u8) -> Result<(), Broken> {
        let later = Duration::from_millis(world.random().u64(0..3_000));
        self.end_link(world, client, End::Lost, later)
    }

    /// The client ends its connection with DISCONNECT.
    pub(super) fn disconnect(&mut self, world: &mut World, client: u8) -> Result<(), Broken> {
        self.send_to_broker(world, client, ToBroker::Disconnect);
        // A broker does not read on while it is busy with earlier packets, and a takeover does not wait for that.
        let found = &self.clients[usize::from(client)];
        let is_idle = found.open.is_empty() && found.request.is_none();
        let end = if is_idle && is_settled(world, world.now()) {
            End::Normal
        } else {
            End::InDoubt
        };
        self.end_link(world, client, end, Duration::ZERO)
    }

    /// The client has no connection any more, which its broker learns after `delay`. A transient session has ended, and
    /// its client forgets everything.
    pub(crate) fn end_link(
        &mut self,
        world: &mut World,
        client: u8,
        end: End,
        delay: Duration,
    ) -> Result<(), Broken> {
        let found = &mut self.clients[usize::from(client)];
        let Some(link) = found.link.take() else {
            return Ok(());
        };
        world.report(format!("client {client} leaves {}: {end:?}", link.number));
        found.unanswered = VecDeque::new();
        found.held.iter_mut().for_each(Vec::clear);
        if is_transient(client) {
            found.open.clear();
            found.received.clear();
            if let Some(request) = found.request.take() {
                self.record.end_request(client, request.since..world.now());
            }
            found.watches = false;
            self.record.end_session(client, world.now())?;
        }
        (self.record).disconnected(client, link.number, end, world.now());
        self.close(world, link.number, delay);
        self.stay_away(world, client);
        Ok(())
    }

    /// A message for the transient sessions of a node was dropped, because the node has ended or does not answer.
    pub(crate) fn drop_live(
        &mut self,
        world: &mut World,
        node: NodeRef,
        message: Published,
    ) -> Result<(), Broken> {
        let running = Running {
            node: place(node),
            start: node.incarnation.0,
        };
        let what = format!("{message:?} was dropped on its way to {running:?}");
        let healed = world.plan().calm + HEALED_WITHIN;
        let is_late = (self.record.since(message)).is_some_and(|since| since > healed);
        if is_late && world.is_running(running) {
            return Err(("messages reach nodes that answer", what));
        }
        world.report(what);
        Ok(())
    }
}
