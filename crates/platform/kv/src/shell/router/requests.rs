//! Sends queries and questions to the leaders of ranges. [`Attempts`] and [`LeaderCache`] decide which node is asked.
//!
//! The caller's thread sends a request, and the thread that reads the answer passes it on. A timer is needed only for
//! pauses, and one for all requests that wait for long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bifrust_model::{NodeId, TenantNumber};
use bifrust_rpc::{Body, CallError, Outgoing, Pending, Priority, Rpc, Status, Target};
use bifrust_threads::supervised;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::attempts::{Attempts, Step};
use super::leaders::LeaderCache;
use super::wire::{AnswerHeader, Failure, Method, RequestHeader};
use super::{NODES_AGE, UNREACHABLE_PATIENCE, locate};
use crate::{Bounds, Peers, Then};

/// Time between two looks at the requests that wait.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long a call waits before it is taken from a node that gives way.
const GIVE_WAY_PATIENCE: Duration = Duration::from_millis(250);

/// The answer to a request, and the bounds of the range that gave it if they could be decoded.
pub(super) type Answered = Result<(Bytes, Option<Bounds>), Failure>;

/// The answer of one node, and what it knows of the range.
type Attempted = (Result<Bytes, Failure>, Option<AnswerHeader>);

pub(super) struct Requests {
    service: u16,
    rpc: Rpc,
    peers: Arc<dyn Peers>,
    runtime: tokio::runtime::Handle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    leaders: LeaderCache,
    /// The nodes that may have a replica, and until when this list is used.
    nodes: Option<(Vec<NodeId>, Instant)>,
    /// By the number of the attempt.
    waiting: BTreeMap<u64, Waiting>,
    attempts: u64,
    /// Whether a task looks at the requests that wait.
    is_watched: bool,
}

struct Request {
    key: Bytes,
    outgoing: Outgoing,
    attempts: Attempts,
    /// A call waits until its deadline, but not for a node whose disk hangs. Only once: the node may still lead.
    may_abandon: bool,
    done: Then<Answered>,
}

/// A request that a node has not answered yet.
struct Waiting {
    request: Box<Request>,
    node: NodeId,
    since: Instant,
    /// Set for a request to this node, which no link ends.
    until: Option<Instant>,
    pending: Option<Pending>,
}

impl Requests {
    /// Has to be called in a `tokio` runtime, whose timers it uses.
    pub(super) fn new(service: u16, rpc: Rpc, peers: Arc<dyn Peers>) -> Arc<Self> {
        Arc::new(Self {
            service,
            rpc,
            peers,
            runtime: tokio::runtime::Handle::current(),
            state: Mutex::default(),
        })
    }

    /// Sends a request to the leader of the key's range. `done` is called on any thread, possibly before this returns.
    pub(super) fn send(
        self: &Arc<Self>,
        method: Method,
        payload: Bytes,
        lane: TenantNumber,
        key: Bytes,
        deadline: Instant,
        done: Then<Answered>,
    ) {
        let mut attempts = Attempts::new(self.lock().leaders.leader(&key), deadline);
        if method == Method::Call {
            attempts = attempts.with_patience(deadline.saturating_duration_since(Instant::now()));
        }
        self.go_on(Box::new(Request {
            outgoing: self.outgoing(method, payload, lane, key.clone()),
            key,
            attempts,
            may_abandon: method == Method::Call,
            done,
        }));
    }

    /// The same as a future.
    pub(super) async fn ask(
        self: &Arc<Self>,
        method: Method,
        payload: Bytes,
        lane: TenantNumber,
        key: &[u8],
        deadline: Instant,
    ) -> Answered {
        let (tell, told) = tokio::sync::oneshot::channel();
        let done = Box::new(move |answered| drop(tell.send(answered))); // Fails if the caller has stopped waiting.
        let key = Bytes::copy_from_slice(key);
        self.send(method, payload, lane, key, deadline, done);
        told.await.unwrap_or(Err(Failure::Unknown))
    }

    /// Sends a request without a key to one node, once.
    pub(super) async fn ask_node(
        &self,
        node: NodeId,
        method: Method,
        payload: Bytes,
        until: Instant,
    ) -> Result<Bytes, Failure> {
        let outgoing = self.outgoing(method, payload, TenantNumber(0), Bytes::new());
        let timeout = until.saturating_duration_since(Instant::now());
        let answered = match locate(&self.rpc, &*self.peers, node) {
            Ok(node) => node.call(outgoing, timeout).await,
            Err(error) => Err(error),
        };
        read(answered).0
    }

    fn outgoing(&self, method: Method, payload: Bytes, lane: TenantNumber, key: Bytes) -> Outgoing {
        Outgoing {
            target: Target {
                service: self.service,
                instance: 0,
                method: method.number(),
            },
            priority: Priority::Data,
            flow: lane.0,
            lane: 0,
            body: Body {
                header: RequestHeader { lane, key }.encode(),
                payload,
            },
        }
    }

    /// Takes the next step of a request.
    fn go_on(self: &Arc<Self>, mut request: Box<Request>) {
        let (now, mut state) = (Instant::now(), self.lock());
        state.nodes.take_if(|(_, until)| *until <= now);
        let list = || (super::nodes(&self.rpc, &*self.peers), now + NODES_AGE);
        let step = request
            .attempts
            .next(now, &state.nodes.get_or_insert_with(list).0);
        drop(state);
        match step {
            Step::Ask(node, until) => self.attempt(request, node, now, until),
            Step::Pause(until) => {
                let requests = self.clone();
                self.runtime.spawn(async move {
                    tokio::time::sleep_until(until.into()).await;
                    requests.go_on(request);
                });
            }
            Step::GiveUp(why) => (request.done)(Err(why)),
        }
    }

    fn attempt(
        self: &Arc<Self>,
        request: Box<Request>,
        node: NodeId,
        now: Instant,
        until: Instant,
    ) {
        let way = match locate(&self.rpc, &*self.peers, node) {
            Ok(way) => way,
            Err(error) => return self.handle_answer(request, node, read(Err(error))),
        };
        let outgoing = request.outgoing.clone();
        let number = self.note_waiting(Waiting {
            request,
            node,
            since: now,
            until: (node == self.rpc.here().id().id).then_some(until),
            pending: None,
        });
        let requests = self.clone();
        let pending = way.request(outgoing, until, move |answered| {
            let waiting = requests.lock().waiting.remove(&number);
            if let Some(waiting) = waiting {
                requests.handle_answer(waiting.request, node, read(answered));
            }
        });
        if let Some(waiting) = self.lock().waiting.get_mut(&number) {
            waiting.pending = Some(pending);
        }
    }

    fn note_waiting(self: &Arc<Self>, waiting: Waiting) -> u64 {
        let mut state = self.lock();
        state.attempts += 1;
        let number = state.attempts;
        state.waiting.insert(number, waiting);
        if !std::mem::replace(&mut state.is_watched, true) {
            self.runtime
                .spawn(supervised("router", watch(Arc::downgrade(self))));
        }
        number
    }

    fn handle_answer(
        self: &Arc<Self>,
        mut request: Box<Request>,
        node: NodeId,
        (answer, place): Attempted,
    ) {
        let (leader, bounds) = self.lock().leaders.note(&request.key, node, place);
        match answer {
            Ok(answer) => (request.done)(Ok((answer, bounds))),
            Err(why) => {
                request.attempts.handle_refusal(node, why, leader);
                self.go_on(request);
            }
        }
    }

    /// Takes requests from nodes that will not answer them. Returns false if none waited.
    fn abandon_overdue(self: &Arc<Self>) -> bool {
        let (now, mut state) = (Instant::now(), self.lock());
        state.is_watched = !state.waiting.is_empty();
        let Some((_, oldest)) = state.waiting.first_key_value() else {
            return false;
        };
        let (mut unreachable, mut giving_way) = (BTreeSet::new(), Vec::new());
        if now >= oldest.since + GIVE_WAY_PATIENCE {
            unreachable = self.peers.unreachable();
            let nodes = self.peers.all().into_iter();
            giving_way.extend(nodes.filter(|node| self.peers.gives_way(*node)));
        }
        let is_overdue = |_: &u64, one: &mut Waiting| {
            let waited = now.saturating_duration_since(one.since);
            let gives_way = waited >= GIVE_WAY_PATIENCE && giving_way.contains(&one.node);
            gives_way && std::mem::take(&mut one.request.may_abandon)
                || waited >= UNREACHABLE_PATIENCE && unreachable.contains(&one.node)
                || one.until.is_some_and(|until| now >= until)
        };
        let overdue: Vec<_> = state.waiting.extract_if(.., is_overdue).collect();
        if !overdue.is_empty() {
            state.nodes = None; // Their order has changed.
        }
        drop(state);
        for (_, one) in overdue {
            one.pending.iter().for_each(Pending::cancel);
            self.handle_answer(one.request, one.node, (Err(Failure::Unknown), None));
        }
        true
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Looks at the requests that wait, until none does.
async fn watch(requests: Weak<Requests>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if !requests.upgrade().is_some_and(|it| it.abandon_overdue()) {
            return;
        }
    }
}

fn read(answered: Result<Body, CallError>) -> Attempted {
    match answered {
        Ok(body) => (Ok(body.payload), AnswerHeader::decode(body.header).ok()),
        Err(CallError::Refused { status, header }) => {
            (Err(why(status)), AnswerHeader::decode(header).ok())
        }
        Err(CallError::Full) => (Err(Failure::Busy), None),
        Err(CallError::TooLarge) => (Err(Failure::TooLarge), None),
        Err(error) if error.is_without_effect() => (Err(Failure::Unavailable), None),
        Err(_) => (Err(Failure::Unknown), None),
    }
}

/// What the status of a refused request means.
fn why(status: Status) -> Failure {
    match status {
        Status::OVERLOADED => Failure::Busy,
        Status::NO_SERVICE | Status::NO_METHOD | Status::LEAVING => Failure::Unavailable,
        // The node runs another version; some other node may understand the request.
        Status::MALFORMED => Failure::Unavailable,
        status => Failure::of(status).unwrap_or(Failure::Unknown),
    }
}
