//! Drives the [sender](crate::sender) of a node: the callers' threads and the links put mail into a
//! box. At the end of its [burst](crate::gather_wakes), whichever thread finds the sender free handles all of it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Weak};
use std::task::Wake;
use std::time::{Duration, Instant};

use bifrust_model::{NodeId, TenantNumber};
use bifrust_rpc::{Body, CallError, Node, Outgoing, Priority, Rpc, Target};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slab::Slab;

use super::frames;
use super::wire::{AnswerHeader, Method, RequestHeader};
use crate::sender::{Answer, Command, Divide, Effect, Found, Frame, PATIENCE_MAX, Sender};
use crate::{ExecuteError, Peers, Then, Wire, gather_wakes, wake};

/// Commands that may wait or be under way; a single tenant may have half of them.
const COMMANDS_MAX: usize = 65_536;

/// How long a node may take to say which range has a key.
const FIND_PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct Commands<R> {
    own: Weak<Self>,
    node: NodeId,
    service: u16,
    rpc: Rpc,
    peers: Arc<dyn Peers>,
    runtime: tokio::runtime::Handle,
    mail: Mutex<Vec<Mail<R>>>,
    state: Mutex<State<R>>,
}

struct State<R> {
    sender: Sender<R>,
    /// By the tokens of their commands.
    callers: Slab<Then<Result<R, ExecuteError>>>,
    nodes: Vec<NodeId>,
    unreachable: BTreeSet<NodeId>,
    /// The nodes that [lead slowly](Peers::leads_slowly).
    slow: BTreeSet<NodeId>,
    nodes_since: Option<Instant>,
    /// When the next timer wakes the sender.
    wakes: Option<Instant>,
    /// Frames that this node has sent to itself. No link ends them at their deadline, and replicas that hang in a
    /// write never answer.
    local: BTreeMap<LocalKey, Frame>,
    /// Number of such frames so far.
    local_sent: u64,
}

/// The deadline and the number of a frame to this node.
type LocalKey = (Instant, u64);

enum Mail<R> {
    Submit(Command, Then<Result<R, ExecuteError>>),
    Found(NodeId, Bytes, Option<Found>),
    Answer(NodeId, Frame, Answer<R>),
    LocalAnswer(LocalKey, Answer<R>),
    Wake(Instant),
}

impl<R: Wire> Wake for Commands<R> {
    fn wake(self: Arc<Self>) {
        self.handle_mail();
    }
}

impl<R: Wire> Commands<R> {
    /// Has to be called in a `tokio` runtime, whose timers it uses.
    pub(super) fn new(
        service: u16,
        rpc: Rpc,
        peers: Arc<dyn Peers>,
        divide: Divide,
        bytes_max: usize,
    ) -> Arc<Self> {
        let weights = rpc.weights().clone();
        Arc::new_cyclic(|own| Self {
            own: own.clone(),
            node: rpc.here().id().id,
            service,
            rpc,
            peers,
            runtime: tokio::runtime::Handle::current(),
            mail: Mutex::default(),
            state: Mutex::new(State {
                sender: Sender::new(
                    RandomState::new().hash_one(service),
                    COMMANDS_MAX,
                    bytes_max,
                )
                .dividing(divide)
                .merging(R::merge)
                .weighted(weights),
                callers: Slab::new(),
                nodes: Vec::new(),
                unreachable: BTreeSet::new(),
                slow: BTreeSet::new(),
                nodes_since: None,
                wakes: None,
                local: BTreeMap::new(),
                local_sent: 0,
            }),
        })
    }

    pub(super) fn submit(self: &Arc<Self>, command: Command, done: Then<Result<R, ExecuteError>>) {
        if command.bytes.len() > crate::COMMAND_BYTES_MAX {
            return done(Err(ExecuteError::TooLarge));
        }
        self.put(Mail::Submit(command, done));
    }

    fn mail(&self) -> MutexGuard<'_, Vec<Mail<R>>> {
        self.mail.lock()
    }

    fn put(self: &Arc<Self>, mail: Mail<R>) {
        self.mail().push(mail);
        wake(self.clone().into());
    }

    fn handle_mail(&self) {
        // A thread that holds the sender looks for mail again after it has released it.
        while !self.mail().is_empty() {
            let Some(mut state) = self.state.try_lock() else {
                return;
            };
            gather_wakes(|| {
                let answers = self.turn(&mut state);
                drop(state);
                for (done, outcome) in answers {
                    done(outcome);
                }
            });
        }
    }

    fn read_mail(&self, state: &mut State<R>) {
        let mail = std::mem::take(&mut *self.mail());
        for mail in mail {
            match mail {
                Mail::Submit(mut command, done) => {
                    command.token = state.callers.insert(done) as u64;
                    state.sender.submit(command);
                }
                Mail::Found(node, key, found) => state.sender.handle_found(node, &key, found),
                Mail::Answer(node, frame, answer) => {
                    state.sender.handle_answer(node, &frame, answer);
                }
                Mail::LocalAnswer(key, answer) => {
                    if let Some(frame) = state.local.remove(&key) {
                        state.sender.handle_answer(self.node, &frame, answer);
                    }
                }
                // Otherwise an earlier timer has replaced this one.
                Mail::Wake(at) if state.wakes == Some(at) => state.wakes = None,
                Mail::Wake(_) => {}
            }
        }
    }

    /// Handles all mail. Returns the callers that have an answer now.
    #[allow(clippy::type_complexity)]
    fn turn(
        &self,
        state: &mut State<R>,
    ) -> Vec<(Then<Result<R, ExecuteError>>, Result<R, ExecuteError>)> {
        let now = Instant::now();
        self.read_mail(state);
        while let Some(overdue) = state.local.first_entry().filter(|one| one.key().0 <= now) {
            state
                .sender
                .handle_answer(self.node, &overdue.remove(), Answer::lost());
        }
        if state
            .nodes_since
            .is_none_or(|since| now >= since + super::NODES_AGE)
        {
            state.nodes = super::nodes(&self.rpc, &*self.peers);
            state.unreachable = self.peers.unreachable();
            let nodes = state.nodes.iter().copied();
            state.slow = nodes
                .filter(|node| self.peers.leads_slowly(*node))
                .collect();
            state.nodes_since = Some(now);
        }
        let mut answers = Vec::new();
        for effect in state.sender.turn(now, &state.nodes) {
            match effect {
                Effect::Find(node, key) => self.find(node, key),
                Effect::Send(node, frame, _) if state.unreachable.contains(&node) => {
                    self.send(state, node, frame, now + super::UNREACHABLE_PATIENCE)
                }
                // No other node would answer sooner, and a command that is sent again loses its reply.
                Effect::Send(node, frame, _) if state.slow.contains(&node) => {
                    self.send(state, node, frame, now + PATIENCE_MAX)
                }
                Effect::Send(node, frame, patience) => {
                    self.send(state, node, frame, now + patience)
                }
                Effect::Answer(token, outcome) => {
                    let caller = state.callers.try_remove(token as usize);
                    answers.extend(caller.map(|done| (done, outcome)));
                }
            }
        }
        let deadline = state.local.first_key_value().map(|((until, _), _)| *until);
        if let Some(at) = deadline.into_iter().chain(state.sender.wakes_at()).min()
            && state.wakes.is_none_or(|wakes| at < wakes)
        {
            state.wakes = Some(at);
            let own = self.own.clone();
            self.runtime.spawn(async move {
                tokio::time::sleep_until(at.into()).await;
                if let Some(own) = own.upgrade() {
                    own.put(Mail::Wake(at));
                }
            });
        }
        answers
    }

    fn find(&self, node: NodeId, key: Bytes) {
        let header = RequestHeader {
            lane: TenantNumber(0),
            key: key.clone(),
        };
        let body = Body {
            header: header.encode(),
            payload: Bytes::new(),
        };
        let own = self.own.clone();
        let until = Instant::now() + FIND_PATIENCE;
        let (tell, told) = tokio::sync::oneshot::channel();
        self.request(node, Method::Find, 0, body, until, move |answer| {
            drop(tell.send(answer.ok()))
        });
        self.runtime.spawn(async move {
            // No link ends a request to this node at its deadline.
            let answer = tokio::time::timeout_at(until.into(), told).await;
            let found = answer.ok().and_then(Result::ok).flatten().and_then(|body| {
                let AnswerHeader { bounds, leader } = AnswerHeader::decode(body.header).ok()?;
                let range = <[u8; 8]>::try_from(&body.payload[..]).ok()?;
                Some(Found {
                    range: crate::RangeId(u64::from_be_bytes(range)),
                    bounds,
                    leader,
                })
            });
            if let Some(own) = own.upgrade() {
                own.put(Mail::Found(node, key, found));
            }
        });
    }

    fn send(&self, state: &mut State<R>, node: NodeId, frame: Frame, until: Instant) {
        let own = self.own.clone();
        let body = Body::payload(frames::encode(&frame));
        // Frames to a range keep their order.
        let lane = (frame.range.0 as u32).max(1);
        if node == self.node {
            state.local_sent += 1;
            let (key, commands) = ((until, state.local_sent), frame.commands.len());
            state.local.insert(key, frame);
            return self.request(node, Method::Execute, lane, body, until, move |answer| {
                if let Some(own) = own.upgrade() {
                    own.put(Mail::LocalAnswer(key, read(answer, commands)));
                }
            });
        }
        self.request(node, Method::Execute, lane, body, until, move |answer| {
            let answer = read(answer, frame.commands.len());
            if let Some(own) = own.upgrade() {
                own.put(Mail::Answer(node, frame, answer));
            }
        });
    }

    fn request(
        &self,
        node: NodeId,
        method: Method,
        lane: u32,
        body: Body,
        until: Instant,
        done: impl FnOnce(Result<Body, CallError>) + Send + 'static,
    ) {
        let outgoing = Outgoing {
            target: Target {
                service: self.service,
                instance: 0,
                method: method.number(),
            },
            priority: Priority::Data,
            flow: 0,
            lane,
            body,
        };
        match super::locate(&self.rpc, &*self.peers, node) {
            Ok(node) => drop(Node::request(&node, outgoing, until, done)),
            Err(error) => done(Err(error)),
        }
    }
}

/// Reads the answer to a frame with this number of commands.
fn read<R: Wire>(answered: Result<Body, CallError>, commands: usize) -> Answer<R> {
    let refused = |why| Answer {
        outcomes: (0..commands).map(|_| Err(why)).collect(),
        ..Answer::lost()
    };
    match answered {
        Ok(body) => {
            let header = AnswerHeader::decode(body.header).unwrap_or_default();
            Answer {
                outcomes: frames::decode_outcomes(body.payload).unwrap_or_default(),
                bounds: Some(header.bounds),
                leader: header.leader,
            }
        }
        Err(CallError::Full) => refused(ExecuteError::Busy),
        Err(CallError::TooLarge) => refused(ExecuteError::TooLarge),
        Err(error) if error.is_without_effect() => refused(ExecuteError::Stopping),
        Err(_) => Answer::lost(),
    }
}
