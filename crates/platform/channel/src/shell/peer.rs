//! The channel to one node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Wake;
use std::time::{Duration, Instant};

use bifrust_model::{NodeRef, TenantNumber};
use bifrust_rpc::{Body, CallError, Outgoing, Priority, Rpc, Target};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;

use super::metrics::Metrics;
use super::{Arrivals, CHANNEL_SERVICE, Inner, Timer, now_ms};
use crate::channel::{Channel, Lane};
use crate::parcel::{Done, Outcome, Parcel};
use crate::sender::{State, Transmission, TransmissionId};
use crate::wire::Answer;

/// Called once with the end of a parcel: on a thread that sends, or on one of the links. It must not block.
pub type Waiter = Box<dyn FnOnce(Outcome) + Send>;

/// Batches of a lane reach the other node in order. No other service uses these numbers.
const ORDER: u32 = u32::MAX - 1;

/// The channel to one node.
pub struct Peer {
    rpc: Rpc,
    node: NodeRef,
    address: Mutex<SocketAddr>,
    core: Mutex<Core>,
    arrivals: Arc<dyn Arrivals>,
    metrics: Arc<Metrics>,
    timer: Arc<Timer>,
}

struct Core {
    channel: Channel<Waiter>,
    /// A thread passes transmissions to the links. Only one does, so that they stay in order.
    is_sending: bool,
    states: [State; 2],
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Peer").field(&self.node).finish()
    }
}

impl Wake for Peer {
    fn wake(self: Arc<Self>) {
        self.timer.set(self.tick());
    }
}

impl Peer {
    pub(super) fn new(inner: &Inner, node: NodeRef, address: SocketAddr, number: u64) -> Self {
        let mut channel = Channel::new(inner.terms, &inner.memory, number);
        let weights = inner.rpc.weights().clone();
        channel.lane(Lane::Publishes).set_weights(weights);
        Self {
            rpc: inner.rpc.clone(),
            node,
            address: Mutex::new(address),
            core: Mutex::new(Core {
                states: channel.states(),
                channel,
                is_sending: false,
            }),
            arrivals: inner.arrivals.clone(),
            metrics: inner.metrics.clone(),
            timer: inner.timer.clone(),
        }
    }

    /// The other node.
    pub fn node(&self) -> NodeRef {
        self.node
    }

    pub(super) fn set_address(&self, address: SocketAddr) {
        *self.address.lock() = address;
    }

    /// Sends parcels: for publishes, all of a shard's turn at once. Each waiter learns that the other node has
    /// handled the messages, or that it never will. They leave at the end of this thread's
    /// [burst](bifrust_rpc::gather_wakes), in one batch with its other parcels.
    pub fn send(self: &Arc<Self>, lane: Lane, parcels: impl IntoIterator<Item = (Parcel, Waiter)>) {
        let mut refused = Vec::new();
        let mut core = self.core.lock();
        let now_ms = now_ms();
        for (parcel, waiter) in parcels {
            (core.channel).push(now_ms, lane, parcel, waiter, &mut refused);
        }
        drop(core);
        bifrust_rpc::wake(self.clone().into());
        self.tell_waiters(refused);
    }

    /// Whether a tenant's publishers must wait, because too much of it is queued here or on the other node. If
    /// so, [`Arrivals::has_room`] is called when they should ask again.
    pub fn must_wait(&self, tenant: TenantNumber) -> bool {
        let mut core = self.core.lock();
        core.channel.lane(Lane::Publishes).must_wait(tenant.0)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.core.lock().channel.is_idle()
    }

    pub(super) fn close(self: &Arc<Self>) {
        let due_ms = self.step(|channel, _, done| channel.close(done));
        self.timer.set(due_ms);
    }

    /// The node has sent something itself, so it can be reached again.
    pub(super) fn heard(self: &Arc<Self>) {
        let due_ms = self.step(|channel, now_ms, _| channel.handle_heard(now_ms));
        self.timer.set(due_ms);
    }

    /// Does what is due. Returns the time at which something is again.
    pub(super) fn tick(self: &Arc<Self>) -> u64 {
        self.step(|_, _, _| {})
    }

    /// Changes the channel, sends what can be sent, and tells waiters. Returns the time at which something is due.
    fn step(
        self: &Arc<Self>,
        act: impl FnOnce(&mut Channel<Waiter>, u64, &mut Vec<Done<Waiter>>),
    ) -> u64 {
        let mut done = Vec::new();
        let mut core = self.core.lock();
        act(&mut core.channel, now_ms(), &mut done);
        // If another thread sends, it goes on with what this one has queued.
        while !core.is_sending
            && let Some((lane, transmission)) = core.channel.poll(now_ms(), &mut done)
        {
            core.is_sending = true;
            drop(core);
            self.transmit(lane, transmission);
            core = self.core.lock();
            core.is_sending = false;
        }
        let (due_ms, has_relief) = self.settle(core);
        self.tell_waiters(done);
        if has_relief {
            self.arrivals.has_room();
        }
        due_ms
    }

    fn tell_waiters(&self, done: Vec<Done<Waiter>>) {
        for done in done {
            self.metrics.ended(done.outcome, done.messages);
            if done.waits {
                self.metrics.dropped(done.outcome, done.messages);
            }
            (done.waiter)(done.outcome);
        }
    }

    fn settle(&self, mut core: MutexGuard<'_, Core>) -> (u64, bool) {
        let states = core.channel.states();
        let before = std::mem::replace(&mut core.states, states);
        let has_relief = core.channel.lane(Lane::Publishes).has_relief();
        let due_ms = core.channel.due_ms();
        drop(core);
        let node = self.node.id;
        for (at, lane) in Lane::ALL.into_iter().enumerate() {
            match (before[at], states[at]) {
                (before, now) if before == now => {}
                (_, State::Silent) => {
                    let lane = lane.name();
                    tracing::warn!(%node, lane, "another node does not answer; live messages wait for it");
                }
                (_, State::Down) => {
                    let lane = lane.name();
                    tracing::warn!(%node, lane, "another node does not answer; messages to it are dropped");
                }
                (State::Silent | State::Down, State::Up) => {
                    tracing::info!(%node, lane = lane.name(), "another node answers again");
                }
                _ => {}
            }
        }
        (due_ms, has_relief)
    }

    fn transmit(self: &Arc<Self>, lane: Lane, transmission: Transmission) {
        let Transmission {
            id,
            head,
            payload,
            timeout_ms,
        } = transmission;
        let outgoing = Outgoing {
            target: Target {
                service: CHANNEL_SERVICE,
                instance: 0,
                method: lane as u16,
            },
            priority: match lane {
                Lane::Control => Priority::Consensus,
                Lane::Publishes => Priority::Data,
            },
            flow: 0,
            lane: ORDER,
            body: Body {
                header: head.encode_to_vec().into(),
                payload,
            },
        };
        // Asked for each time, because links are closed when a node seems to have left the cluster.
        let address = *self.address.lock();
        let node = match self.rpc.node(self.node, address) {
            Ok(node) => node,
            Err(error) => return self.handle_result(lane, id, Err(error), false),
        };
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        let (peer, called) = (self.clone(), node.clone());
        // A request that has begun is never cancelled.
        let _ = node.request(outgoing, deadline, move |result| {
            let is_port_closed = result == Err(CallError::Unreachable) && called.is_port_closed();
            peer.handle_result(lane, id, result, is_port_closed);
        });
    }

    fn handle_result(
        self: &Arc<Self>,
        lane: Lane,
        id: TransmissionId,
        result: Result<Body, CallError>,
        is_port_closed: bool,
    ) {
        let answer = result.ok().and_then(|body| Answer::read(&body.header).ok());
        let due_ms = self.step(|channel, now_ms, done| {
            channel.handle_result(now_ms, lane, id, answer, done);
            if is_port_closed {
                channel.lane(lane).handle_port_closed(now_ms, done);
            }
        });
        self.timer.set(due_ms);
    }
}
