//! Links between nodes: requests with an answer, and messages that arrive in order.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::time::Duration;

use bifrust_channel::debts::Telling;
use bifrust_model::{Hlc, NodeRef};
use bifrust_sim_kv::{Broken, Running, World};
use bytes::Bytes;

use crate::brokers::{Brokers, By, Outbox};
use crate::life::has_lost_requests;
use crate::program::{node_ref, place};

/// How long messages wait for a link that is down, before they count as dropped.
const DOWN_AFTER: Duration = Duration::from_secs(3);

/// Time between two attempts to send over a link that is down.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// One in this many requests is lost because its connection breaks.
const BREAKS: u32 = 200;

/// A message from a service to the same service on another node.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// Leases on routes, and notices of their changes.
    Routes(Bytes),
    /// Members of groups.
    Members(Bytes),
    /// Asks for all members of groups that the other node serves.
    MembersWanted,
    /// Messages for persistent sessions.
    Pushes(Bytes),
    /// The node leads these sessions from now on.
    Leads(Bytes),
    /// The answer: sessions that connections of the node own.
    Owned(Bytes),
    /// A connection has to release its session.
    Kick(Bytes),
    /// Asks whether a connection still wants its session.
    Check(Bytes),
    /// The other node may have missed messages for its persistent sessions.
    Missed,
    /// Live messages that a node may have missed.
    Debts(Telling, Bytes),
}

/// Everything under way between nodes.
#[derive(Default)]
pub(crate) struct Links {
    asked: BTreeMap<u64, Asked>,
    count: u64,
    /// When the last request of a lane arrives. The next one does not overtake it.
    arrivals: BTreeMap<(Running, usize, u64), Duration>,
    /// Messages by sender, receiver, and whether they are for connections.
    channels: BTreeMap<(Running, NodeRef, bool), Channel>,
}

type Answered = Box<
    dyn FnOnce(&mut Brokers, &mut World, Outcome<Box<dyn Any + Send>>) -> Result<(), Broken> + Send,
>;

struct Asked {
    from: Running,
    answered: Answered,
}

/// What became of a request.
pub(crate) enum Outcome<T> {
    Answer(T),
    /// It did not reach a process.
    Refused,
    /// It may have been carried out.
    Lost,
}

/// Takes the answer to a request.
pub(crate) struct Reply<T> {
    outbox: Outbox,
    at: Running,
    number: u64,
    answer: PhantomData<fn(T)>,
}

impl<T: Send + 'static> Reply<T> {
    /// Sends the answer, which is complete only after the current event.
    pub(crate) fn give(self, complete: impl FnOnce(&mut World, usize) -> T + Send + 'static) {
        let Self {
            outbox, at, number, ..
        } = self;
        outbox.push(move |brokers, world| {
            let answer = complete(world, at.node);
            brokers.answer(world, at, number, Box::new(answer));
            Ok(())
        });
    }
}

#[derive(Default)]
struct Channel {
    waiting: VecDeque<(Duration, Message)>,
    is_sending: bool,
}

impl Brokers {
    /// The next stamp of a process, which travels with everything that it sends.
    fn stamp(&mut self, running: Running) -> Hlc {
        let program = self.program(running);
        program.map_or_else(Hlc::default, |program| program.clock.stamp_for_others())
    }

    /// Sends a request to a node. Requests of a lane keep their order. `answered` is called once.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn ask<T: Send + 'static>(
        &mut self,
        world: &mut World,
        from: Running,
        to: usize,
        lane: Option<u64>,
        patience: Duration,
        handle: impl FnOnce(&mut Self, &mut World, Running, Reply<T>) -> Result<(), Broken>
        + Send
        + 'static,
        answered: impl FnOnce(&mut Self, &mut World, Outcome<T>) -> Result<(), Broken> + Send + 'static,
    ) {
        self.links.count += 1;
        let number = self.links.count;
        let answered: Answered = Box::new(move |brokers, world, outcome| {
            let outcome = match outcome {
                Outcome::Answer(answer) => match answer.downcast() {
                    Ok(answer) => Outcome::Answer(*answer),
                    Err(_) => Outcome::Lost,
                },
                Outcome::Refused => Outcome::Refused,
                Outcome::Lost => Outcome::Lost,
            };
            answered(brokers, world, outcome)
        });
        self.links.asked.insert(number, Asked { from, answered });
        let end = move |outcome: Outcome<Box<dyn Any + Send>>| {
            move |brokers: &mut Self, world: &mut World| brokers.end_request(world, number, outcome)
        };
        self.after(world, patience, By::Process(from), end(Outcome::Lost));
        let stamp = self.stamp(from);
        let arrive = move |brokers: &mut Self, world: &mut World| {
            let Some(program) = brokers.program_on(to) else {
                let soon = Duration::from_millis(1);
                brokers.after(world, soon, By::Process(from), end(Outcome::Refused));
                return Ok(());
            };
            program.observe(stamp);
            let reply = Reply {
                outbox: program.outbox.clone(),
                at: program.running,
                number,
                answer: PhantomData,
            };
            let at = program.running;
            handle(brokers, world, at, reply)
        };
        let breaks = from.node != to && self.breaks(world);
        let delay = world.transmit(from.node, to).filter(|_| !breaks);
        let Some(mut delay) = delay else {
            if world.random().bool() {
                // The link breaks, which its sender notices at once.
                let soon = Duration::from_millis(world.random().u64(1..50));
                self.after(world, soon, By::Process(from), end(Outcome::Lost));
            }
            if world.random().bool() {
                let late = Duration::from_millis(world.random().u64(1..8_000));
                self.after(world, late, By::Node(to), arrive);
            }
            return;
        };
        if let Some(lane) = lane {
            let last = self.links.arrivals.entry((from, to, lane)).or_default();
            *last = (world.now() + delay).max(*last + Duration::from_nanos(1));
            delay = *last - world.now();
        }
        self.after(world, delay, By::Node(to), arrive);
    }

    fn breaks(&self, world: &mut World) -> bool {
        has_lost_requests(self.seed)
            && world.now() < world.plan().calm
            && world.random().u32(0..BREAKS) == 0
    }

    fn answer(&mut self, world: &mut World, at: Running, number: u64, answer: Box<dyn Any + Send>) {
        let Some(from) = self.links.asked.get(&number).map(|asked| asked.from) else {
            return;
        };
        let stamp = self.stamp(at);
        let breaks = at.node != from.node && self.breaks(world);
        let delay = world.transmit(at.node, from.node).filter(|_| !breaks);
        let Some(delay) = delay else {
            return; // The other node stops waiting at some time.
        };
        self.after(world, delay, By::Process(from), move |brokers, world| {
            if let Some(program) = brokers.program(from) {
                program.observe(stamp);
            }
            brokers.end_request(world, number, Outcome::Answer(answer))
        });
    }

    fn end_request(
        &mut self,
        world: &mut World,
        number: u64,
        outcome: Outcome<Box<dyn Any + Send>>,
    ) -> Result<(), Broken> {
        match self.links.asked.remove(&number) {
            Some(asked) => (asked.answered)(self, world, outcome),
            None => Ok(()),
        }
    }

    /// Sends a message, which arrives once and in order, or is dropped.
    pub(crate) fn tell(&mut self, world: &mut World, from: Running, to: NodeRef, message: Message) {
        let lane = (from, to, matches!(message, Message::Pushes(_)));
        let channel = self.links.channels.entry(lane).or_default();
        channel.waiting.push_back((world.now(), message));
        self.pump_channel(world, lane);
    }

    fn pump_channel(&mut self, world: &mut World, lane: (Running, NodeRef, bool)) {
        let (from, to, _) = lane;
        let channel = self.links.channels.entry(lane).or_default();
        let Some((since, _)) = channel.waiting.front().filter(|_| !channel.is_sending) else {
            return;
        };
        let is_old = world.now() >= *since + DOWN_AFTER;
        channel.is_sending = true;
        let batch: Vec<_> = channel.waiting.iter().map(|one| one.1.clone()).collect();
        let place = place(to);
        let Some(delay) = world.transmit(from.node, place) else {
            if is_old {
                return self.end_batch(world, lane, batch.len(), false);
            }
            self.after(
                world,
                AGAIN_AFTER,
                By::Process(from),
                move |brokers, world| {
                    let channel = brokers.links.channels.entry(lane).or_default();
                    channel.is_sending = false;
                    brokers.pump_channel(world, lane);
                    Ok(())
                },
            );
            return;
        };
        let stamp = self.stamp(from);
        self.after(world, delay, By::Node(place), move |brokers, world| {
            let count = batch.len();
            let program = brokers.program_on(place);
            let program = program.filter(|program| program.node == to);
            let is_handled = program.is_some();
            if let Some(program) = program {
                program.observe(stamp);
                for message in batch {
                    program.handle(node_ref(from), message);
                }
                let now_ms = program.clock.boot_ms();
                program.channels.hear(node_ref(from), now_ms);
            }
            let back = Duration::from_micros(world.random().u64(50..2_000));
            brokers.after(world, back, By::Process(from), move |brokers, world| {
                brokers.end_batch(world, lane, count, is_handled);
                Ok(())
            });
            Ok(())
        });
    }

    /// The first messages of a channel were handled or dropped.
    fn end_batch(
        &mut self,
        world: &mut World,
        lane: (Running, NodeRef, bool),
        count: usize,
        is_handled: bool,
    ) {
        let (from, to, is_for_connections) = lane;
        let channel = self.links.channels.entry(lane).or_default();
        channel.is_sending = false;
        let ended: Vec<_> = channel.waiting.drain(..count).collect();
        for (_, message) in ended {
            if let (Message::Debts(telling, _), Some(program)) = (message, self.program(from)) {
                program.debts.handle_told(telling, is_handled);
            }
        }
        if !is_handled && is_for_connections {
            self.catch_up(world, from, to);
        }
        self.pump_channel(world, lane);
    }

    /// A node may have missed messages for its persistent sessions: makes it read their queues, once it can be
    /// reached.
    fn catch_up(&mut self, world: &mut World, from: Running, to: NodeRef) {
        let Some(program) = self.program(from) else {
            return;
        };
        let is_up = program.neighbours.lock().is_up(to);
        if program.inbox().has_led() && is_up {
            self.tell(world, from, to, Message::Missed);
        }
    }

    /// Tells the other nodes that this one runs, and handles what it knows of them.
    pub(crate) fn greet(&mut self, world: &mut World, running: Running) {
        let node = node_ref(running);
        let Some(gossip) = self.program(running).map(|it| it.neighbours().gossip()) else {
            return;
        };
        for other in (0..world.node_ids().len()).filter(|other| *other != running.node) {
            if let Some(delay) = world.transmit_datagram(running.node, other) {
                let gossip = gossip.clone();
                self.after(world, delay, By::Node(other), move |brokers, world| {
                    if let Some(program) = brokers.program_on(other) {
                        program.neighbours.lock().hear(node, gossip);
                    }
                    brokers.record.reach(running, other, world.now());
                    Ok(())
                });
            }
        }
        let Some(program) = self.program(running) else {
            return;
        };
        let changed = program.neighbours.lock().look();
        if changed.has_changed {
            program.handle_topology();
        } else if changed.has_grace_ended {
            program.inbox().look_for_lost();
        }
        let led = program.inbox().led_sessions();
        for back in changed.back {
            if !led.is_empty() {
                // Asks for the owners of sessions, which this node has released.
                self.tell(world, running, back, Message::Leads(led.encode()));
            }
            self.tell(world, running, back, Message::MembersWanted);
            self.catch_up(world, running, back);
        }
    }
}
