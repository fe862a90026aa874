//! Live publishes on their way to the transient sessions of other nodes. Channels decide what is sent and accepted, as in
//! the product. Simulated requests take the place of their links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bifrust_channel::debts::Ticket;
use bifrust_channel::publishes::Packed;
use bifrust_channel::{
    Answer, Done, Head, Memory, Parcel, Receiver, Sender, Terms, Transmission, Verdict, publishes,
};
use bifrust_dist::{PublishError, share_done};
use bifrust_kv::Then;
use bifrust_model::{NodeId, NodeRef, TenantNumber};
use bifrust_mqtt::Handed;
use bifrust_sim_kv::{Broken, Running, World};
use bytes::{Buf as _, Bytes};

use crate::brokers::Brokers;
use crate::debts::Publishers;
use crate::links::Outcome;
use crate::packet::{Published, published};
use crate::program::{node_ref, place};

/// Requests of this lane keep their order. No range has this number.
const LANE: u64 = u64::MAX;

/// Memory for messages that wait for another node, in bytes.
const MEMORY_BYTES: usize = 64 << 20;

/// The channels of a process.
#[derive(Default)]
pub(crate) struct Channels {
    to: BTreeMap<NodeRef, Channel>,
    from: BTreeMap<NodeId, Receiver>,
    opened: u64,
}

struct Channel {
    number: u64,
    sender: Sender<Waiter>,
}

/// A parcel whose sender waits for its outcome.
struct Waiter {
    messages: Vec<Published>,
    kind: Kind,
}

enum Kind {
    /// For plain subscriptions; the flag is that of its [`Publishers`].
    Plain(Ticket, Arc<AtomicBool>),
    /// For a member of a group.
    Member(Then<Handed>),
}

/// The messages in a parcel. One that does not wait is for a member of a group, and begins with two bytes and a list of
/// members.
fn messages_in(parcel: &Parcel) -> Vec<Published> {
    let mut body = parcel.body.clone();
    if !parcel.waits {
        body.advance(2);
        let members = body.get_u32_le();
        body.advance(members as usize);
    }
    let identify = |publish: publishes::Publish| published(&publish.message.payload);
    let messages = publishes::read(&body).map(|publish| identify(publish.ok()?));
    let messages: Option<_> = messages.collect();
    messages.expect("clients have published them")
}

impl Channels {
    fn to(&mut self, node: NodeRef) -> &mut Channel {
        let opened = &mut self.opened;
        self.to.entry(node).or_insert_with(|| {
            *opened += 1;
            Channel {
                number: *opened,
                sender: Sender::new(Terms::PUBLISHES, Memory::new(MEMORY_BYTES), *opened),
            }
        })
    }

    /// Another node has sent something itself.
    pub(crate) fn hear(&mut self, node: NodeRef, now_ms: u64) {
        if let Some(channel) = self.to.get_mut(&node) {
            channel.sender.handle_heard(now_ms);
        }
    }
}

impl Brokers {
    /// Sends publishes to the transient sessions of a node. `done` gets whether they may be acknowledged.
    pub(crate) fn publish_live(
        &mut self,
        world: &mut World,
        running: Running,
        to: NodeRef,
        parcels: Vec<Packed>,
        done: Then<bool>,
    ) -> Result<(), Broken> {
        let dones = share_done(Box::new(move |result| done(result.is_ok())), parcels.len());
        for (packed, done) in parcels.into_iter().zip(dones) {
            let Some(program) = self.program(running) else {
                return Ok(());
            };
            let has_arrived = Arc::new(AtomicBool::new(false));
            let publishers = Publishers {
                messages: messages_in(&packed.parcel),
                has_arrived: has_arrived.clone(),
                done: Box::new(move |is_safe| {
                    done(is_safe.then_some(()).ok_or(PublishError::Unknown))
                }),
            };
            let ticket = (program.debts).send(to, &packed, publishers);
            let kind = Kind::Plain(ticket, has_arrived);
            self.send_parcel(world, running, to, packed.parcel, kind)?;
        }
        Ok(())
    }

    /// Sends a message to a member of a group on another node.
    pub(crate) fn send_to_member(
        &mut self,
        world: &mut World,
        running: Running,
        to: NodeRef,
        parcel: Parcel,
        done: Then<Handed>,
    ) -> Result<(), Broken> {
        self.send_parcel(world, running, to, parcel, Kind::Member(done))
    }

    fn send_parcel(
        &mut self,
        world: &mut World,
        running: Running,
        to: NodeRef,
        parcel: Parcel,
        kind: Kind,
    ) -> Result<(), Broken> {
        let messages = messages_in(&parcel);
        let Some(program) = self.program(running) else {
            return Ok(());
        };
        let (waiter, mut ended) = (Waiter { messages, kind }, Vec::new());
        if program.is_live(to) {
            let now_ms = program.clock.boot_ms();
            (program.channels.to(to).sender).push(now_ms, parcel, waiter, &mut ended);
        } else {
            ended.push(Done {
                waiter,
                messages: parcel.messages,
                waits: parcel.waits,
                outcome: bifrust_channel::Outcome::Down,
            });
        }
        self.end_live(world, running, to, ended)?;
        self.run_channel(world, running, to)
    }

    /// Sends what a channel has to send now.
    fn run_channel(
        &mut self,
        world: &mut World,
        running: Running,
        to: NodeRef,
    ) -> Result<(), Broken> {
        let Some(program) = self.program(running) else {
            return Ok(());
        };
        let now_ms = program.clock.boot_ms();
        let Some(channel) = program.channels.to.get_mut(&to) else {
            return Ok(());
        };
        let (number, mut ended) = (channel.number, Vec::new());
        let batches: Vec<_> =
            std::iter::from_fn(|| channel.sender.poll(now_ms, &mut ended)).collect();
        for batch in batches {
            self.send_batch(world, running, (to, number), batch);
        }
        self.end_live(world, running, to, ended)
    }

    /// Runs the channels whose time has come, and closes those to nodes that have ended.
    pub(crate) fn run_channels(
        &mut self,
        world: &mut World,
        running: Running,
    ) -> Result<(), Broken> {
        let Some(program) = self.program(running) else {
            return Ok(());
        };
        let now_ms = program.clock.boot_ms();
        let channels = program.channels.to.iter();
        let due = channels.filter(|(_, channel)| channel.sender.due_ms() <= now_ms);
        let due: Vec<_> = due.map(|(to, _)| *to).collect();
        for to in due {
            self.run_channel(world, running, to)?;
            if let Some(program) = self.program(running)
                && !program.is_live(to)
                && program.channels.to(to).sender.is_idle()
            {
                program.channels.to.remove(&to);
            }
        }
        Ok(())
    }

    fn send_batch(
        &mut self,
        world: &mut World,
        running: Running,
        (to, number): (NodeRef, u64),
        batch: Transmission,
    ) {
        let Transmission {
            id,
            head,
            payload,
            timeout_ms,
        } = batch;
        self.ask::<Option<Answer>>(
            world,
            running,
            place(to),
            Some(LANE),
            Duration::from_millis(timeout_ms),
            move |brokers, _, at, reply| {
                let from = node_ref(running);
                let answer = brokers.receive_batch(at, (from, to), &head, &payload)?;
                reply.give(move |_, _| answer);
                Ok(())
            },
            move |brokers, world, outcome| {
                let Some(program) = brokers.program(running) else {
                    return Ok(());
                };
                let now_ms = program.clock.boot_ms();
                let channel = program.channels.to.get_mut(&to);
                let Some(channel) = channel.filter(|channel| channel.number == number) else {
                    return Ok(());
                };
                let mut ended = Vec::new();
                match outcome {
                    Outcome::Answer(Some(answer)) => {
                        (channel.sender).handle_answer(now_ms, id, answer, &mut ended);
                    }
                    _ => channel.sender.handle_failure(now_ms, id, &mut ended),
                }
                brokers.end_live(world, running, to, ended)?;
                brokers.run_channel(world, running, to)
            },
        );
    }

    /// Handles a batch of another node. There is no answer if it is for an earlier process of this node.
    fn receive_batch(
        &mut self,
        at: Running,
        (from, to): (NodeRef, NodeRef),
        head: &Head,
        payload: &Bytes,
    ) -> Result<Option<Answer>, Broken> {
        let program = self.program(at).filter(|program| program.node == to);
        let Some(program) = program else {
            return Ok(None);
        };
        let now_ms = program.clock.boot_ms();
        let receivers = &mut program.channels.from;
        let receiver =
            (receivers.entry(from.id)).or_insert_with(|| Receiver::new(Terms::PUBLISHES));
        let verdict = receiver.judge(now_ms, from.incarnation.0, head);
        let answer = receiver.answer(now_ms, verdict, head, |_| false);
        if verdict == Verdict::Outdated {
            return Ok(None);
        }
        if verdict == Verdict::Handle {
            let malformed = |error: &dyn std::fmt::Display| ("the simulator", error.to_string());
            for (tenant, body) in head.parcels(payload).map_err(|error| malformed(&error))? {
                if let Some(tenant) = program.registry.by_number(TenantNumber(tenant)) {
                    bifrust_mqtt::take_parcel(program.mailboxes(), to, &tenant, body);
                }
            }
        }
        Ok(Some(answer))
    }

    /// Messages for another node were handled there or dropped.
    fn end_live(
        &mut self,
        world: &mut World,
        running: Running,
        to: NodeRef,
        ended: Vec<Done<Waiter>>,
    ) -> Result<(), Broken> {
        for Done {
            waiter, outcome, ..
        } in ended
        {
            let Some(program) = self.program(running) else {
                return Ok(());
            };
            let mut messages = waiter.messages.into_iter();
            match (waiter.kind, outcome == bifrust_channel::Outcome::Handled) {
                (Kind::Plain(ticket, has_arrived), true) => {
                    has_arrived.store(true, Ordering::Relaxed);
                    program.debts.handle_arrived(&ticket);
                }
                (Kind::Plain(ticket, _), false) => {
                    program.debts.handle_dropped(&ticket, program.clock.stamp());
                    messages.try_for_each(|message| self.drop_live(world, to, message))?;
                }
                (Kind::Member(done), true) => done(Handed::Arrived),
                (Kind::Member(done), false) => {
                    let publishers = Publishers {
                        messages: Vec::new(),
                        has_arrived: Arc::default(),
                        done: Box::new(move |is_safe| done(Handed::unconfirmed(is_safe))),
                    };
                    (program.debts).handle_returned(to, publishers, program.clock.stamp());
                    messages.for_each(|message| self.record.doubt_member(message));
                }
            }
        }
        self.pay_debts(world, running);
        Ok(())
    }
}
