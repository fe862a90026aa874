//! How commands and reads reach a replica, from any thread.

use std::sync::Arc;

use bifrust_fair_queue::Usage;
use bifrust_model::TenantNumber;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::traffic::Traffic;
use crate::descriptor::Descriptor;
use crate::queue::proposal::{Done, Proposal};
use crate::queue::submissions::{Offered, Submissions};
use crate::stream::{Mark, Span};
use crate::{Ack, Bounds, Config, Coprocessor, ExecuteError, Then, Wire};

/// Commands of streams share this lane, which is no tenant's, because they have to stay in order.
/// Their senders let tenants take turns, and each has only a few commands under way.
const STREAMS: TenantNumber = TenantNumber(u64::MAX);

/// Stands for the version of the bounds if they do not contain a command's keys.
const NOT_HERE: u64 = u64::MAX;

/// Takes commands and reads for a replica, from any thread; cheap to clone. If it has a notifier,
/// it calls that when there is work for the replica.
pub struct Handle<C: Coprocessor> {
    pub(super) submissions: Arc<Submissions<C>>,
    reads: Arc<Mutex<PendingReads>>,
    reads_max: usize,
    /// Bounds of the range and their version. A command carries only the version from here on.
    keys: Arc<RwLock<(Bounds, u64)>>,
    pub(super) traffic: Arc<Traffic>,
    notifier: Option<Arc<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct PendingReads {
    waiting: Vec<PendingRead>,
    is_closed: bool,
}

impl<C: Coprocessor> Clone for Handle<C> {
    fn clone(&self) -> Self {
        Self {
            submissions: self.submissions.clone(),
            reads: self.reads.clone(),
            reads_max: self.reads_max,
            keys: self.keys.clone(),
            traffic: self.traffic.clone(),
            notifier: self.notifier.clone(),
        }
    }
}

impl<C: Coprocessor> Handle<C> {
    pub(super) fn new(config: &Config, range: &Descriptor) -> Self {
        let limit = Usage {
            items: config.queue_commands_max,
            bytes: config.queue_bytes_max,
        };
        let gather = Usage {
            items: config.gather_commands,
            bytes: config.batch_bytes_max / 4,
        };
        Self {
            submissions: Arc::new(Submissions::new(limit, gather)),
            reads: Arc::default(),
            reads_max: config.queries_max,
            keys: Arc::new(RwLock::new((range.bounds.clone(), range.boundary))),
            traffic: Arc::default(),
            notifier: None,
        }
    }

    /// Replaces the bounds.
    pub(super) fn move_bounds(&self, range: &Descriptor) {
        let keys = (range.bounds.clone(), range.boundary);
        *self.keys.write() = keys;
        self.traffic.restart();
    }

    /// Counts a read of this key as work of the range, if the service wants that.
    pub(crate) fn count_read(&self, key: &[u8]) {
        if C::READS_ARE_WORK {
            self.traffic.count_read(key);
        }
    }

    /// The version of the bounds, if they contain the key.
    fn boundary_of(&self, key: &[u8]) -> Option<u64> {
        let keys = self.keys.read();
        keys.0.contains(key).then_some(keys.1)
    }

    /// Whether the range has the key, as far as this replica knows.
    pub fn has(&self, key: &[u8]) -> bool {
        self.boundary_of(key).is_some()
    }

    /// The bounds of the range, as far as this replica knows.
    pub fn bounds(&self) -> Bounds {
        let keys = self.keys.read();
        keys.0.clone()
    }

    /// Adds a notifier, which is called when there is work for the replica.
    pub fn with_notifier(self, notifier: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            notifier: Some(Arc::new(notifier)),
            ..self
        }
    }

    fn notify(&self) {
        if let Some(notifier) = &self.notifier {
            notifier();
        }
    }

    /// Proposes a command for a key of the range. `done` is called once the command is committed
    /// and visible to all later reads, or with the reason why not.
    pub fn execute(
        &self,
        lane: TenantNumber,
        key: &[u8],
        command: C::Command,
        done: Then<Result<C::Reply, ExecuteError>>,
    ) {
        let Some(boundary) = self.boundary_of(key) else {
            return done(Err(ExecuteError::Elsewhere));
        };
        let bytes = command.encode();
        self.offer(Proposal {
            lane,
            len: bytes.len(),
            bytes,
            command,
            ack: Ack::Durable,
            boundary,
            mark: None,
            done: Done::new(done),
        });
    }

    /// The next command of a [stream](crate::stream), to be proposed. `done` is called as by
    /// [`Handle::execute`]. After [`ExecuteError::Elsewhere`], the bounds of the range are at that
    /// moment those for which the command was refused.
    pub(super) fn next(
        &self,
        mark: Mark,
        keys: &Span,
        command: C::Command,
        bytes: Bytes,
        done: Then<Result<C::Reply, ExecuteError>>,
    ) -> Proposal<C> {
        let bounds = self.keys.read();
        // Only the replica knows whether it applied the command before the keys left the range.
        let is_here = keys.is_within(&bounds.0);
        let boundary = if is_here { bounds.1 } else { NOT_HERE };
        drop(bounds);
        Proposal {
            lane: STREAMS,
            len: bytes.len(),
            bytes,
            command,
            ack: Ack::Durable,
            boundary,
            mark: Some(mark),
            done: Done::new(done),
        }
    }

    fn offer(&self, proposal: Proposal<C>) {
        self.offer_all(vec![proposal]);
    }

    /// Proposes commands in order.
    pub(super) fn offer_all(&self, mut proposals: Vec<Proposal<C>>) {
        // No link could carry the log entry of a longer command, and followers would not get the
        // entries after it either.
        let is_too_large =
            |proposal: &mut Proposal<C>| proposal.bytes.len() > crate::COMMAND_BYTES_MAX;
        for proposal in proposals.extract_if(.., is_too_large) {
            proposal.done.call(Err(ExecuteError::TooLarge));
        }
        let (offered, refused) = self.submissions.offer_all(proposals);
        if offered == Offered::Wake {
            self.notify();
        }
        for (proposal, error) in refused {
            proposal.done.call(Err(error));
        }
    }

    /// Asks for permission to read the rows of a key. `done` is called when they show every command
    /// that any replica acknowledged before this call. The permission ends when `done` returns: the
    /// key may belong to another range afterwards.
    pub fn read(&self, key: &[u8], done: Then<Result<(), ExecuteError>>) {
        let Some(boundary) = self.boundary_of(key) else {
            return done(Err(ExecuteError::Elsewhere));
        };
        let waiting = PendingRead {
            boundary,
            done: Some(done),
        };
        let mut pending = self.pending();
        let error = if pending.is_closed {
            ExecuteError::Stopping
        } else if pending.waiting.len() >= self.reads_max {
            ExecuteError::Busy
        } else {
            pending.waiting.push(waiting);
            drop(pending);
            return self.notify();
        };
        drop(pending);
        waiting.call(Err(error));
    }

    pub(super) fn has_reads(&self) -> bool {
        !self.pending().waiting.is_empty()
    }

    pub(super) fn take_reads(&self) -> Vec<PendingRead> {
        std::mem::take(&mut self.pending().waiting)
    }

    /// Whether the replica takes no more requests.
    pub(crate) fn is_closed(&self) -> bool {
        self.pending().is_closed
    }

    pub(super) fn close(&self) {
        self.submissions.close();
        let mut pending = self.pending();
        pending.is_closed = true;
        let waiting = std::mem::take(&mut pending.waiting);
        drop(pending);
        drop(waiting);
    }

    fn pending(&self) -> MutexGuard<'_, PendingReads> {
        self.reads.lock()
    }
}

/// A read that waits for permission. If it is dropped, its caller receives `NotLeader`.
pub(super) struct PendingRead {
    /// Version of the bounds in which the key was found.
    pub(super) boundary: u64,
    done: Option<Then<Result<(), ExecuteError>>>,
}

impl PendingRead {
    pub(super) fn call(mut self, outcome: Result<(), ExecuteError>) {
        if let Some(done) = self.done.take() {
            done(outcome);
        }
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(ExecuteError::NotLeader));
        }
    }
}
