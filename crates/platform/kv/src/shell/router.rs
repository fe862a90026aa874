//! Reaches the ranges of a service from any node, wherever their leaders are.
//!
//! ```text
//! Router::submit --> Commands, with the node's Sender ----> Server on the leader's node --> Handle
//! Router::query  --> Requests, with LeaderCache, Attempts --'
//! ```

pub(crate) mod attempts;
mod commands;
mod export;
pub(crate) mod frames;
pub(crate) mod leaders;
mod requests;
mod scan;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_model::{NodeId, TenantNumber};
use bifrust_rpc::{CallError, Node, Rpc};
use bytes::{Buf as _, Bytes};

use crate::sender::Command;
use crate::sender::divide_commands_of;
use crate::stream::Span;
use crate::{Bounds, Coprocessor, ExecuteError, Peers, QueryError, RangeId, Then, Wire, lane_of};

use commands::Commands;
use requests::{Answered, Requests};
pub use scan::Scanned;
use wire::{Failure, Method};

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
    requests: Arc<Requests>,
    commands: Arc<Commands<C::Reply>>,
}

impl<C: Coprocessor> Clone for Router<C> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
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
    /// `service`. The commands that wait or are under way have at most `bytes_max` bytes, for all ranges
    /// together. Has to be called in a `tokio` runtime.
    pub fn new(service: u16, rpc: Rpc, peers: Arc<dyn Peers>, bytes_max: usize) -> Self {
        let divide = divide_commands_of::<C>();
        let commands = Commands::new(service, rpc.clone(), peers.clone(), divide, bytes_max);
        Self {
            requests: Requests::new(service, rpc, peers),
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
    /// [`Server::answer_calls`](crate::Server::answer_calls). The answer may take until the deadline. `done` also gets
    /// the bounds of the range, if they could be decoded.
    pub fn call(
        &self,
        key: Bytes,
        question: Bytes,
        deadline: Instant,
        done: Then<Result<(Bytes, Option<Bounds>), QueryError>>,
    ) {
        let done = Box::new(move |answered: Answered| done(answered.map_err(query_error)));
        (self.requests).send(Method::Call, question, lane_of(&key), key, deadline, done);
    }

    /// The same for a query.
    #[allow(clippy::type_complexity)]
    pub(crate) fn send_query(
        &self,
        key: Bytes,
        query: &C::Query,
        deadline: Instant,
        done: Then<Result<(C::Answer, Option<Bounds>), QueryError>>,
    ) {
        let done = Box::new(move |answered| done(Self::read_answer(answered)));
        let (lane, query) = (lane_of(&key), query.encode());
        (self.requests).send(Method::Query, query, lane, key, deadline, done);
    }

    /// How far the range of `key` has come. Includes every command that any node acknowledged before the call.
    pub(crate) async fn position(
        &self,
        lane: TenantNumber,
        key: &[u8],
        deadline: Instant,
    ) -> Result<Position, QueryError> {
        let asked = self
            .requests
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
            .requests
            .ask(Method::Query, query.encode(), lane, key, deadline);
        Self::read_answer(asked.await)
    }

    fn read_answer(answered: Answered) -> Result<(C::Answer, Option<Bounds>), QueryError> {
        let (answer, bounds) = answered.map_err(query_error)?;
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

/// Maximum age of a list of [`nodes`].
const NODES_AGE: Duration = Duration::from_millis(250);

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

#[cfg(test)]
mod tests;
