//! Reaches the ranges of a service from any node, wherever their leaders are.
//!
//! ```text
//! Router::submit --> Commands, with the node's Sender ----> Server on the leader's node --> Handle
//! Router::query  --> LeaderCache, Attempts: which node? --'
//! ```
//!
//! [`attempts`] and [`leaders`] decide for queries; this file sends them and waits.

pub(crate) mod attempts;
mod commands;
mod export;
pub(crate) mod frames;
pub(crate) mod leaders;
mod scan;
pub(crate) mod wire;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bifrust_model::{NodeId, TenantNumber};
use bifrust_rpc::{Body, CallError, Node, Outgoing, Priority, Rpc, Status, Target};
use bytes::{Buf as _, Bytes};

use crate::sender::Command;
use crate::sender::divide_commands_of;
use crate::stream::Span;
use crate::{Bounds, Coprocessor, ExecuteError, Peers, QueryError, RangeId, Then, Wire};

use attempts::{Attempts, Step};
use commands::Commands;
use leaders::LeaderCache;
pub use scan::Scanned;
use wire::{AnswerHeader, Failure, Method, RequestHeader};

/// Time between two checks whether the node that a call waits for gives way.
const FITNESS_CHECK: Duration = Duration::from_millis(250);

/// How long a request waits for a node that is unreachable. Others may name it as the leader until it has handed over.
const UNREACHABLE_PATIENCE: Duration = Duration::from_millis(500);

/// How far a range has come.
pub(crate) struct Position {
    pub(crate) range: RangeId,
    /// Index of the last entry that its leader has applied.
    pub(crate) applied: u64,
    /// The first key behind the range.
    pub(crate) end: Option<Bytes>,
}

/// Sends commands and queries to the ranges of one service, on this node and on others; cheap to
/// clone.
pub struct Router<C: Coprocessor> {
    inner: Arc<Inner>,
    commands: Arc<Commands<C::Reply>>,
}

struct Inner {
    service: u16,
    rpc: Rpc,
    peers: Arc<dyn Peers>,
    leaders: Mutex<LeaderCache>,
}

impl<C: Coprocessor> Clone for Router<C> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            commands: self.commands.clone(),
        }
    }
}

impl<C: Coprocessor> Router<C>
where
    C::Reply: Wire,
    C::Query: Wire,
    C::Answer: Wire,
{
    /// A router to the [`Server`](crate::Server)s that nodes have registered under the number
    /// `service`. Has to be called in a `tokio` runtime.
    pub fn new(service: u16, rpc: Rpc, peers: Arc<dyn Peers>) -> Self {
        let divide = divide_commands_of::<C>();
        let commands = Commands::new(service, rpc.clone(), peers.clone(), divide);
        let inner = Inner {
            service,
            rpc,
            peers,
            leaders: Mutex::default(),
        };
        Self {
            inner: Arc::new(inner),
            commands,
        }
    }

    /// Sends a command to the range that has its keys. `done` is called once it is committed, or at
    /// the deadline.
    ///
    /// The commands of a tenant to one range are applied in the order of these calls, and none is
    /// applied twice. [`ExecuteError::AppliedBefore`] means that the command was applied, but its
    /// reply is lost; `Elsewhere`, that its keys are in several ranges and it cannot be
    /// divided.
    pub fn submit(
        &self,
        tenant: TenantNumber,
        keys: Span,
        command: &C::Command,
        deadline: Instant,
        done: Then<Result<C::Reply, ExecuteError>>,
    ) {
        self.submit_encoded(Command::new(tenant, keys, command.encode(), deadline), done);
    }

    /// The same for an encoded command.
    pub(crate) fn submit_encoded(
        &self,
        command: Command,
        done: Then<Result<C::Reply, ExecuteError>>,
    ) {
        self.commands.submit(command, done);
    }

    /// Like [`Router::submit`] for a command that touches one key, as a future.
    pub async fn execute(
        &self,
        tenant: TenantNumber,
        key: &[u8],
        command: C::Command,
        deadline: Instant,
    ) -> Result<C::Reply, ExecuteError> {
        let (tell, told) = tokio::sync::oneshot::channel();
        let keys = Span::of(Bytes::copy_from_slice(key));
        let done = move |outcome| drop(tell.send(outcome)); // Fails if the caller has stopped waiting.
        self.submit(tenant, keys, &command, deadline, Box::new(done));
        told.await.unwrap_or(Err(ExecuteError::Unknown))
    }

    /// Sends a query to the range of `key`. The answer shows every command that any node
    /// acknowledged before the call.
    pub async fn query(
        &self,
        lane: TenantNumber,
        key: &[u8],
        query: C::Query,
        deadline: Instant,
    ) -> Result<C::Answer, QueryError> {
        let answered = self.ask_range(lane, key, query, deadline).await;
        answered.map(|(answer, _)| answer)
    }

    /// Asks the service itself, on the node that leads the range of `key`; see
    /// [`Server::answer_calls`](crate::Server::answer_calls). The answer may take until the deadline.
    pub async fn call(
        &self,
        lane: TenantNumber,
        key: &[u8],
        question: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, QueryError> {
        let asked = self
            .inner
            .ask(Method::Call, question, lane, key, deadline)
            .await;
        asked.map(|(answer, _)| answer).map_err(query_error)
    }

    /// How far the range of `key` has come. Includes every command that any node acknowledged before the call.
    pub(crate) async fn position(
        &self,
        lane: TenantNumber,
        key: &[u8],
        deadline: Instant,
    ) -> Result<Position, QueryError> {
        let asked = self
            .inner
            .ask(Method::Position, Bytes::new(), lane, key, deadline);
        let (mut answer, bounds) = asked.await.map_err(query_error)?;
        let mut number = || answer.try_get_u64().map_err(|_| QueryError::Failed);
        Ok(Position {
            range: RangeId(number()?),
            applied: number()?,
            end: bounds.ok_or(QueryError::Failed)?.end,
        })
    }

    /// The answer, and the bounds of the range that gave it if they could be decoded.
    pub(crate) async fn ask_range(
        &self,
        lane: TenantNumber,
        key: &[u8],
        query: C::Query,
        deadline: Instant,
    ) -> Result<(C::Answer, Option<Bounds>), QueryError> {
        let asked = self
            .inner
            .ask(Method::Query, query.encode(), lane, key, deadline);
        let (answer, bounds) = asked.await.map_err(query_error)?;
        let answer = C::Answer::decode(answer).map_err(|_| QueryError::Failed)?;
        Ok((answer, bounds))
    }
}

pub(crate) fn query_error(why: Failure) -> QueryError {
    match why {
        Failure::Busy | Failure::Full => QueryError::Busy,
        Failure::TooLarge | Failure::Failed => QueryError::Failed,
        Failure::NotLeader | Failure::Elsewhere | Failure::Unavailable | Failure::Unknown => {
            QueryError::NoLeader
        }
    }
}

impl Inner {
    fn outgoing(&self, method: Method, payload: Bytes, lane: TenantNumber, key: &[u8]) -> Outgoing {
        let header = RequestHeader {
            lane,
            key: Bytes::copy_from_slice(key),
        };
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
                header: header.encode(),
                payload,
            },
        }
    }

    async fn ask(
        &self,
        method: Method,
        query: Bytes,
        lane: TenantNumber,
        key: &[u8],
        deadline: Instant,
    ) -> Result<(Bytes, Option<Bounds>), Failure> {
        let outgoing = self.outgoing(method, query, lane, key);
        let mut attempts = Attempts::new(self.leaders().leader(key), deadline);
        if method == Method::Call {
            attempts = attempts.with_patience(deadline.saturating_duration_since(Instant::now()));
        }
        let mut nodes = nodes(&self.rpc, &*self.peers);
        // A call waits until its deadline, but not for a node whose disk hangs. Only once: the node may still lead.
        let mut may_abandon = method == Method::Call;
        loop {
            match attempts.next(Instant::now(), &nodes) {
                Step::Ask(node, until) => {
                    let (answer, place) = tokio::select! {
                        biased;
                        answered = self.attempt(node, outgoing.clone(), until) => answered,
                        () = self.until_it_gives_way(node), if may_abandon => {
                            may_abandon = false;
                            nodes = self::nodes(&self.rpc, &*self.peers);
                            (Err(Failure::Unknown), None)
                        }
                        () = self.until_it_is_unreachable(node) => {
                            (Err(Failure::Unknown), None)
                        }
                    };
                    let (leader, bounds) = self.leaders().note(key, node, place);
                    match answer {
                        Ok(answer) => return Ok((answer, bounds)),
                        Err(why) => attempts.handle_refusal(node, why, leader),
                    }
                }
                Step::Pause(until) => {
                    tokio::time::sleep_until(until.into()).await;
                    nodes = self::nodes(&self.rpc, &*self.peers); // Nodes may have joined or left.
                }
                Step::GiveUp(why) => return Err(why),
            }
        }
    }

    async fn until_it_gives_way(&self, node: NodeId) {
        loop {
            tokio::time::sleep(FITNESS_CHECK).await;
            if self.peers.gives_way(node) {
                return;
            }
        }
    }

    async fn until_it_is_unreachable(&self, node: NodeId) {
        loop {
            tokio::time::sleep(UNREACHABLE_PATIENCE).await;
            if self.peers.unreachable().contains(&node) {
                return;
            }
        }
    }

    /// Sends the request to one node. Returns the answer, and what the node knows of the range.
    async fn attempt(
        &self,
        node: NodeId,
        outgoing: Outgoing,
        until: Instant,
    ) -> (Result<Bytes, Failure>, Option<AnswerHeader>) {
        let node = locate(&self.rpc, &*self.peers, node);
        let timeout = until.saturating_duration_since(Instant::now());
        let answered = match node {
            Ok(node) => node.call(outgoing, timeout).await,
            Err(error) => Err(error),
        };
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

    fn leaders(&self) -> MutexGuard<'_, LeaderCache> {
        self.leaders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All nodes that may have a replica, this one first. Those that give way come last: they may never answer.
fn nodes(rpc: &Rpc, peers: &dyn Peers) -> Vec<NodeId> {
    let own = rpc.here().id().id;
    let mut nodes = peers.all();
    nodes.sort_by_cached_key(|node| (peers.gives_way(*node), *node != own, *node));
    nodes
}

/// The way to a node.
fn locate(rpc: &Rpc, peers: &dyn Peers, node: NodeId) -> Result<Node, CallError> {
    let here = rpc.here();
    if here.id().id == node {
        return Ok(here);
    }
    let (node, address) = peers.find(node).ok_or(CallError::Unreachable)?;
    rpc.node(node, address)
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

#[cfg(test)]
mod tests;
