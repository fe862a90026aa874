//! Services of a node, which other nodes call over links and this node calls directly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bifrust_cluster::NodeRef;

use crate::error::{CallError, Status};
use crate::frame::{Priority, Target};
use crate::link::Body;
use crate::shell::{LinkHandle, Waiter};

/// A clock whose stamps order what happens on several nodes: whatever a node does after it received a message gets a
/// later stamp than what the sender had done before.
pub trait NodeClock: Send + Sync {
    /// The next stamp, later than every one before it.
    fn stamp(&self) -> u64;

    /// Makes every further stamp later than this one of another node.
    fn observe(&self, from: NodeRef, stamp: u64);
}

/// A service that nodes can call. Its functions run on the thread that reads the link, or on the
/// caller's thread, so they must not block.
pub trait Service: Send + Sync + 'static {
    /// Handles a request. The answer may be given later and from any thread.
    fn request(&self, request: Request, reply: Reply);

    /// Handles a one-way message. Its body is a slice of a larger buffer, so copy what is kept for
    /// long. The peer's credit is returned when this function returns, or when the result of
    /// [`MessageCredit::hold`] is dropped.
    fn one_way(&self, message: Request, credit: &mut MessageCredit<'_>) {
        let _ = (message, credit);
    }
}

/// A message for a service.
#[derive(Debug)]
pub struct Request {
    /// The sender, whose identity the handshake has proven.
    pub peer: NodeRef,
    /// The service, its instance and the method.
    pub target: Target,
    /// The priority, which the answer shares.
    pub priority: Priority,
    /// Time after which the caller ignores an answer; `None` if it has no limit.
    pub deadline: Option<Instant>,
    /// The content.
    pub body: Body,
}

/// Answers one request. Dropping it answers with [`Status::DROPPED`].
#[must_use]
pub struct Reply(Option<ReplyTo>);

enum ReplyTo {
    Link {
        handle: Arc<LinkHandle>,
        id: u64,
        priority: Priority,
        cost: u32,
        cancelled: Option<Arc<AtomicBool>>,
    },
    Local {
        waiter: Waiter,
        cancelled: Option<Arc<AtomicBool>>,
    },
}

impl std::fmt::Debug for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}

impl Reply {
    pub(crate) fn link(
        handle: Arc<LinkHandle>,
        id: u64,
        priority: Priority,
        cost: u32,
        cancelled: Option<Arc<AtomicBool>>,
    ) -> Self {
        Self(Some(ReplyTo::Link {
            handle,
            id,
            priority,
            cost,
            cancelled,
        }))
    }

    pub(crate) fn local(waiter: Waiter, cancelled: Option<Arc<AtomicBool>>) -> Self {
        Self(Some(ReplyTo::Local { waiter, cancelled }))
    }

    /// Answers that the request succeeded.
    pub fn done(self, body: Body) {
        self.answer(Status::DONE, body);
    }

    /// Answers with an error status.
    pub fn fail(self, status: Status, body: Body) {
        self.answer(status, body);
    }

    /// Whether the caller still waits for the answer.
    pub fn is_wanted(&self) -> bool {
        let Some(ReplyTo::Link { cancelled, .. } | ReplyTo::Local { cancelled, .. }) = &self.0
        else {
            return false;
        };
        let is_cancelled = |flag: &Arc<AtomicBool>| flag.load(Ordering::Relaxed);
        !cancelled.as_ref().is_some_and(is_cancelled)
    }

    fn answer(mut self, status: Status, body: Body) {
        if let Some(to) = self.0.take() {
            to.answer(status, body);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some(to) = self.0.take() {
            to.answer(Status::DROPPED, Body::default());
        }
    }
}

impl ReplyTo {
    fn answer(self, status: Status, body: Body) {
        match self {
            Self::Link {
                handle,
                id,
                priority,
                cost,
                ..
            } => handle.update(|core| core.link.answer(id, priority, cost, status, body)),
            Self::Local { waiter, .. } => waiter(match status {
                Status::DONE => Ok(body),
                status => Err(CallError::Refused {
                    status,
                    header: body.header,
                }),
            }),
        }
    }
}

/// Flow control credit of a one-way message. It is returned to the sender when the service function
/// returns, unless the service holds it longer.
#[derive(Debug)]
pub struct MessageCredit<'a> {
    pub(crate) handle: Option<&'a Arc<LinkHandle>>,
    pub(crate) priority: Priority,
    pub(crate) cost: u32,
    pub(crate) is_held: bool,
}

impl MessageCredit<'_> {
    /// Keeps the credit until the returned value is dropped. This slows down a peer that sends
    /// faster than the service can work.
    pub fn hold(&mut self) -> HeldCredit {
        let handle = if self.is_held {
            None
        } else {
            self.handle.cloned()
        };
        self.is_held = true;
        HeldCredit {
            handle,
            priority: self.priority,
            cost: self.cost,
        }
    }
}

/// Credit that is returned to the sender when this is dropped.
#[derive(Debug)]
pub struct HeldCredit {
    handle: Option<Arc<LinkHandle>>,
    priority: Priority,
    cost: u32,
}

impl Drop for HeldCredit {
    fn drop(&mut self) {
        if let Some(handle) = &self.handle {
            let mut costs = [0; 3];
            costs[self.priority.index()] = self.cost;
            handle.update(|core| core.link.calls_done(costs));
        }
    }
}
