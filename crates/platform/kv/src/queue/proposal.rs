//! A command while it is on its way, and its reply.

use bifrust_model::TenantNumber;
use bytes::Bytes;

use crate::stream::Mark;
use crate::{Ack, Coprocessor, ExecuteError, Then};

/// A command on its way into the log.
pub(crate) struct Proposal<C: Coprocessor> {
    pub(crate) lane: TenantNumber,
    pub(crate) command: C::Command,
    /// The encoded command, for the log of a replicated range. Empty on a node without a cluster.
    pub(crate) bytes: Bytes,
    /// Length of the encoded command, for the limits of queues.
    pub(crate) len: usize,
    pub(crate) ack: Ack,
    /// Version of the range's bounds in which the key was found; 0 in ranges with one voter, which
    /// are never split.
    pub(crate) boundary: u64,
    /// Its place in the stream of its sender, if it has one.
    pub(crate) mark: Option<Mark>,
    pub(crate) done: Done<C>,
}

impl<C: Coprocessor> Proposal<C> {
    /// Its size in queues, batches and turns.
    pub(crate) fn size(&self) -> usize {
        /// What a command costs besides its bytes, in work and memory.
        const OVERHEAD_BYTES: usize = 128;
        self.len + OVERHEAD_BYTES
    }
}

/// The callback of a command. If it is dropped, the caller hears that the outcome is unknown.
pub(crate) struct Done<C: Coprocessor>(Option<Then<Outcome<C>>>);

type Outcome<C> = Result<<C as Coprocessor>::Reply, ExecuteError>;

impl<C: Coprocessor> Done<C> {
    pub(crate) fn new(done: Then<Outcome<C>>) -> Self {
        Self(Some(done))
    }

    pub(crate) fn call(mut self, outcome: Outcome<C>) {
        if let Some(done) = self.0.take() {
            done(outcome);
        }
    }
}

impl<C: Coprocessor> Drop for Done<C> {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(ExecuteError::Unknown));
        }
    }
}

/// Replies that are delivered later.
pub(crate) struct Replies<C: Coprocessor>(Vec<(Done<C>, C::Reply)>);

impl<C: Coprocessor> Replies<C> {
    pub(crate) fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn add(&mut self, done: Done<C>, reply: C::Reply) {
        self.0.push((done, reply));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Delivers all replies in order.
    pub(crate) fn give(self) {
        for (done, reply) in self.0 {
            done.call(Ok(reply));
        }
    }

    /// Delivers the error instead of the replies.
    pub(crate) fn refuse(self, error: ExecuteError) {
        for (done, _) in self.0 {
            done.call(Err(error));
        }
    }
}
