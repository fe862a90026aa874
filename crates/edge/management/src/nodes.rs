//! Requests between nodes for management. They let each node answer for the whole cluster.
//!
//! ```text
//! Nodes::ask, Nodes::ask_all --this node--> handler                   a call in the caller's task
//!                            '--another---> link (name, JSON) --> handler, on that node's thread `management`
//! ```
//!
//! To add a request:
//!
//! 1. Define a serde type and implement [`NodeRequest`] for it.
//! 2. Register its handler with [`Nodes::serve`] while the node starts. Do that on every node, also on one without an
//!    HTTP port or without listeners: such a node answers like any other, for example with an empty list.
//! 3. Call [`Nodes::ask`] or [`Nodes::ask_all`] inside a tokio runtime. Show [`Answers::missing`] to the user.
//!
//! Nodes with different programs work together during an upgrade. So a request keeps its name and meaning, and fields
//! that are added later need `#[serde(default)]`. A handler must not block, and is dropped when its time is over. A
//! request is never repeated.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bifrust_cluster::{Cluster, MemberState, MemberStatus};
use bifrust_model::NodeId;
use bifrust_rpc::{
    Body, CallError, Outgoing, Priority, Reply, Request, Rpc, Service, Status, Target,
};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::erased::Erased;
use crate::outage;

/// The number of this service on the links between nodes.
const SERVICE: u16 = 4;

/// Maximum size of a request or an answer as JSON, in bytes.
pub const NODE_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Maximum number of requests of other nodes that are handled at once. Further ones get [`NoAnswer::Busy`].
const HANDLED_MAX: usize = 256;

/// A kind of request to nodes.
pub trait NodeRequest: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name under which all nodes know the request, such as `clients.list`.
    const NAME: &'static str;
    /// Maximum time to wait for a node's answer.
    const TIMEOUT: Duration = Duration::from_secs(5);
    /// What a node answers. Use a `Result` if the handler can fail.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
}

/// Why a node gave no answer. Its text follows the node's name in a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// No running node of the cluster has this id.
    #[error("is not a running node of this cluster")]
    NotMember,
    /// The request was not sent.
    #[error("is down or cannot be reached")]
    Down,
    /// The node has no handler for the request.
    #[error("is starting or stopping, or runs an older program that lacks this function")]
    Unsupported,
    /// The node or the link to it had no room for the request.
    #[error("is too busy")]
    Busy,
    /// The node may have carried out the request.
    #[error("did not answer in time")]
    TimedOut,
    /// The request or the answer exceeds [`NODE_MESSAGE_BYTES_MAX`].
    #[error("cannot exchange more than 4 MiB in one request; ask for less")]
    TooLarge,
    /// The request or the answer could not be decoded.
    #[error("runs a program with another format for this request")]
    Malformed,
}

/// The result of a request to all nodes.
#[derive(Debug)]
pub struct Answers<T> {
    /// The answers, ordered by node.
    pub answered: Vec<(NodeId, T)>,
    /// The nodes that gave no answer, ordered by node. If there are any, the result is incomplete.
    pub missing: Vec<(NodeId, NoAnswer)>,
}

/// The way to the other nodes of the cluster.
pub struct NodeLinks {
    /// The membership.
    pub cluster: Cluster,
    /// The links.
    pub rpc: Rpc,
    /// Runs the handlers for requests of other nodes.
    pub runtime: Handle,
}

/// This node and the other nodes of its cluster. Clones share the handlers.
#[derive(Clone)]
pub struct Nodes(Erased<Inner>);

/// Another node, as the membership showed it at one moment.
#[derive(Clone)]
pub struct OtherNode(Nodes, Arc<MemberStatus>);

type Handler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Result<Bytes, Status>> + Send + Sync>;

/// The name and the time limit of a kind of request. The code that carries requests takes these instead of the type, so
/// the compiler generates that code once and not for each of the dozens of kinds.
#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    timeout: Duration,
}

impl Kind {
    const fn of<R: NodeRequest>() -> Self {
        Self {
            name: R::NAME,
            timeout: R::TIMEOUT,
        }
    }
}

/// A request or an answer as JSON, or why there is no answer.
type Encoded = Result<Bytes, NoAnswer>;

struct Inner {
    own: NodeId,
    links: Option<NodeLinks>,
    handlers: RwLock<HashMap<&'static str, Handler>>,
    handled: Arc<Semaphore>,
}

impl std::fmt::Debug for Nodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Nodes").field(&self.0.own).finish()
    }
}

impl Nodes {
    /// Starts to accept requests. Without links, "all nodes" means this one.
    pub fn new(own: NodeId, links: Option<NodeLinks>) -> Self {
        let inner = Arc::new(Inner {
            own,
            links,
            handlers: RwLock::default(),
            handled: Arc::new(Semaphore::new(HANDLED_MAX)),
        });
        if let Some(links) = &inner.links {
            links.rpc.register(SERVICE, 0, inner.clone());
        }
        Self(inner.into())
    }

    /// The id of this node.
    pub fn own(&self) -> NodeId {
        self.0.own
    }

    /// Registers the handler for a kind of request, until [`Self::close`].
    pub fn serve<R, F>(&self, handler: impl Fn(R) -> F + Send + Sync + 'static)
    where
        R: NodeRequest,
        F: Future<Output = R::Answer> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |request| {
            let answer = serde_json::from_slice(&request).map(&handler);
            Box::pin(async move { encode(&answer.map_err(|_| Status::MALFORMED)?.await) })
        });
        self.register(Kind::of::<R>(), handler);
    }

    fn register(&self, kind: Kind, handler: Handler) {
        let limited: Handler = Arc::new(move |request| {
            let answer = handler(request);
            Box::pin(async move {
                let answer = timeout(kind.timeout, answer).await;
                answer.map_err(|_| Status::CANCELLED)?
            })
        });
        let mut handlers = self.0.handlers.write();
        let earlier = handlers.insert(kind.name, limited);
        debug_assert!(earlier.is_none(), "{} has two handlers", kind.name);
    }

    /// Drops all handlers, and with them the services that they hold. Call this when the node stops.
    pub fn close(&self) {
        if let Some(links) = &self.0.links {
            links.rpc.unregister(SERVICE, 0);
        }
        let mut handlers = self.0.handlers.write();
        handlers.clear();
    }

    /// Sends a request to one node, which may be this one.
    pub async fn ask<R: NodeRequest>(
        &self,
        node: NodeId,
        request: &R,
    ) -> Result<R::Answer, NoAnswer> {
        let request = encode(request).map_err(refusal)?;
        decode(self.exchange(Kind::of::<R>(), node, request).await)
    }

    /// Sends a request to all nodes at once, this one included. Nodes that were stopped or evicted do not count; those
    /// that are down are missing at once.
    pub async fn ask_all<R: NodeRequest>(&self, request: &R) -> Answers<R::Answer> {
        let request = encode(request).map_err(refusal);
        let (mut answered, mut missing) = (Vec::new(), Vec::new());
        for (node, result) in self.exchange_with_all(Kind::of::<R>(), &request).await {
            match decode(result) {
                Ok(answer) => answered.push((node, answer)),
                Err(why) => missing.push((node, why)),
            }
        }
        Answers { answered, missing }
    }

    /// The other nodes that [`Self::ask_all`] asks, for a caller that handles each answer as soon as it arrives.
    pub async fn other_nodes(&self) -> Vec<OtherNode> {
        let others = self.others().await.into_iter();
        (others.map(|member| OtherNode(self.clone(), Arc::new(member)))).collect()
    }

    /// The nodes that [`Self::ask_all`] asks.
    pub async fn ids(&self) -> Vec<NodeId> {
        let others = self.others().await.into_iter().map(|it| it.host.node.id);
        others.chain([self.0.own]).collect()
    }

    async fn others(&self) -> Vec<MemberStatus> {
        let Some(links) = &self.0.links else {
            return Vec::new();
        };
        let Ok((mut status, _)) = links.cluster.status().await else {
            return Vec::new(); // This node has left its cluster and stops.
        };
        crate::successors::forget_succeeded(&mut status);
        let mut members = status.members;
        members.retain(|member| {
            member.host.node.id != self.0.own && !matches!(member.state, MemberState::Departed(_))
        });
        members
    }

    // This future and the next are boxed, so that no caller's future contains a copy of their state.
    fn exchange(&self, kind: Kind, node: NodeId, request: Bytes) -> BoxFuture<'_, Encoded> {
        Box::pin(async move {
            if node == self.0.own {
                return self.ask_own(kind, request).await;
            }
            let others = self.others().await;
            let member = others.iter().find(|member| member.host.node.id == node);
            let member = member.ok_or(NoAnswer::NotMember)?;
            self.ask_other(kind, member, request).await
        })
    }

    /// The result of each node, ordered by node.
    fn exchange_with_all<'a>(
        &'a self,
        kind: Kind,
        request: &'a Encoded,
    ) -> BoxFuture<'a, Vec<(NodeId, Encoded)>> {
        Box::pin(async move {
            let own = async { self.ask_own(kind, request.clone()?).await };
            let others = self.others().await;
            let asked = others.iter().map(|member| async {
                let node = member.host.node.id;
                let answer = async { self.ask_other(kind, member, request.clone()?).await };
                (node, answer.await)
            });
            let (own, mut results) = join(own, join_all(asked)).await;
            results.push((self.0.own, own));
            results.sort_unstable_by_key(|(node, _)| *node);
            results
        })
    }

    async fn ask_own(&self, kind: Kind, request: Bytes) -> Encoded {
        let handler = self.0.handler(kind.name).ok_or(NoAnswer::Unsupported)?;
        handler(request).await.map_err(refusal)
    }

    async fn ask_other(&self, kind: Kind, member: &MemberStatus, request: Bytes) -> Encoded {
        let links = self.0.links.as_ref().ok_or(NoAnswer::NotMember)?;
        if member.state == MemberState::Down {
            return Err(NoAnswer::Down);
        }
        let outgoing = Outgoing {
            target: Target {
                service: SERVICE,
                ..Target::default()
            },
            priority: Priority::Data,
            body: Body {
                header: Bytes::from_static(kind.name.as_bytes()),
                payload: request,
            },
            ..Outgoing::default()
        };
        let node = (links.rpc.node(member.host.node, member.host.rpc)).map_err(failure)?;
        let call = node.call(outgoing, kind.timeout);
        // A node without a majority suspects the dead nodes for a long time before it declares them down.
        let answer = if member.state == MemberState::Suspect {
            outage::wait(outage::DELIVERY, kind.timeout, call)
                .await
                .ok_or(NoAnswer::TimedOut)?
        } else {
            call.await
        };
        Ok(answer.map_err(failure)?.payload)
    }
}

impl OtherNode {
    /// The id of the node.
    pub fn id(&self) -> NodeId {
        self.1.host.node.id
    }

    /// Like [`Nodes::ask`], but does not read the membership again.
    pub async fn ask<R: NodeRequest>(&self, request: &R) -> Result<R::Answer, NoAnswer> {
        let request = encode(request).map_err(refusal)?;
        decode(self.0.ask_other(Kind::of::<R>(), &self.1, request).await)
    }
}

impl Inner {
    fn handler(&self, name: &str) -> Option<Handler> {
        let handlers = self.handlers.read();
        handlers.get(name).cloned()
    }
}

impl Service for Inner {
    fn request(&self, request: Request, reply: Reply) {
        let name = std::str::from_utf8(&request.body.header).unwrap_or_default();
        let (Some(handler), Some(links)) = (self.handler(name), &self.links) else {
            return reply.fail(Status::NO_METHOD, Body::default());
        };
        let Ok(permit) = self.handled.clone().try_acquire_owned() else {
            return reply.fail(Status::OVERLOADED, Body::default());
        };
        links.runtime.spawn(async move {
            match handler(request.body.payload).await {
                Ok(answer) => reply.done(Body::payload(answer)),
                Err(status) => reply.fail(status, Body::default()),
            }
            drop(permit);
        });
    }
}

fn encode(message: &impl Serialize) -> Result<Bytes, Status> {
    let json = serde_json::to_vec(message).map_err(|_| Status::MALFORMED)?;
    if json.len() > NODE_MESSAGE_BYTES_MAX {
        return Err(Status::TOO_LARGE);
    }
    Ok(json.into())
}

fn decode<T: DeserializeOwned>(answer: Encoded) -> Result<T, NoAnswer> {
    serde_json::from_slice(&answer?).map_err(|_| NoAnswer::Malformed)
}

fn refusal(status: Status) -> NoAnswer {
    match status {
        Status::NO_SERVICE | Status::NO_METHOD | Status::LEAVING => NoAnswer::Unsupported,
        Status::OVERLOADED => NoAnswer::Busy,
        Status::TOO_LARGE => NoAnswer::TooLarge,
        Status::MALFORMED => NoAnswer::Malformed,
        _ => NoAnswer::TimedOut,
    }
}

fn failure(error: CallError) -> NoAnswer {
    match error {
        CallError::Full => NoAnswer::Busy,
        CallError::TooLarge => NoAnswer::TooLarge,
        CallError::Unreachable | CallError::NotSent => NoAnswer::Down,
        CallError::Unknown | CallError::Lost => NoAnswer::TimedOut,
        CallError::Refused { status, .. } => refusal(status),
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    /// Asks for a text of this length. A node never answers for length 0.
    #[derive(Serialize, Deserialize)]
    struct Text(usize);

    impl NodeRequest for Text {
        const NAME: &'static str = "text";
        const TIMEOUT: Duration = Duration::from_millis(20);
        type Answer = String;
    }

    #[tokio::test]
    async fn a_node_without_a_cluster_answers_itself_within_the_limits() {
        let own = NodeId(1);
        let nodes = Nodes::new(own, None);
        assert_eq!(nodes.ask(own, &Text(1)).await, Err(NoAnswer::Unsupported));
        nodes.serve(|Text(length)| async move {
            if length == 0 {
                std::future::pending::<()>().await;
            }
            "x".repeat(length)
        });
        let all = nodes.ask_all(&Text(2)).await;
        assert_eq!(all.answered, [(own, "xx".to_owned())]);
        assert_eq!(all.missing, []);
        let unknown = nodes.ask(NodeId(2), &Text(1)).await;
        assert_eq!(unknown, Err(NoAnswer::NotMember));
        let late = nodes.ask_all(&Text(0)).await;
        assert_eq!(late.missing, [(own, NoAnswer::TimedOut)]);
        let large = nodes.ask(own, &Text(NODE_MESSAGE_BYTES_MAX)).await;
        assert_eq!(large, Err(NoAnswer::TooLarge));
        nodes.close();
        assert_eq!(nodes.ask(own, &Text(1)).await, Err(NoAnswer::Unsupported));
    }
}
