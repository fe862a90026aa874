//! The interface between a service and the ranges that host it.

use bifrust_storage::{Keyspace, Read, StorageError};
use bytes::Bytes;

use crate::stream::Span;
use crate::{Bounds, Rows, Wire};

/// A callback. It is called exactly once, on any thread, possibly before the function that took it
/// returns, and must not block.
pub type Then<T> = Box<dyn FnOnce(T) + Send>;

/// The deterministic part of a service: how commands change rows, and how queries read them.
///
/// Commands are idempotent: applied again, even much later, a command changes nothing more.
/// [`Coprocessor::may_repeat`] and [`Coprocessor::repetition`] name the exceptions.
pub trait Coprocessor: Send + 'static {
    /// A change of rows. It is written to the range's log and applied on every replica.
    type Command: Wire;
    /// What the caller of a command receives.
    type Reply: Send + 'static;
    /// A consequence of a command outside the rows, such as a delivery. Only the leader acts on it.
    type Effect: Send + 'static;
    /// A question about the rows.
    type Query: Send + 'static;
    /// What the caller of a query receives.
    type Answer: Send + 'static;

    /// Name of the service: "dist", "inbox", "retain" or "registry". It is stored on disk and must
    /// not change.
    const NAME: &'static str;

    /// Number under which other nodes reach the service's ranges on this one. 0: only this node uses them.
    const LINK: u16 = 0;

    /// The keyspaces that hold the service's rows. No other service writes there.
    const KEYSPACES: &'static [Keyspace];

    /// How many of the last [`Coprocessor::KEYSPACES`] were added after the service's first release. Snapshots and digests
    /// do not show that an empty one exists, so replicas with and without a new keyspace agree.
    const ADDED_KEYSPACES: usize = 0;

    /// The keyspaces whose rows a new leader passes to [`Coprocessor::count`].
    const COUNTED: &'static [Keyspace] = &[];

    /// A range is split while it has more of the service's work than one of this many equal ranges on each node would.
    const BUSY_RANGES_PER_NODE: u32 = 1;

    /// Whether queries and calls to the leader count as work of the range. They must not if a split causes more of them,
    /// as it does when all nodes keep a copy of all ranges in memory.
    const READS_ARE_WORK: bool = false;

    /// Applies a command. The result may depend on the rows and the command alone: no clock, no
    /// random source. Caches are allowed if they derive from rows only.
    ///
    /// The range stops if the command writes a key that is empty, longer than `KEY_BYTES_MAX` of
    /// the storage, or in another range.
    fn apply(
        &mut self,
        rows: &mut Rows<'_>,
        command: Self::Command,
        effects: &mut Vec<Self::Effect>,
    ) -> Self::Reply;

    /// Writes the rows that commands have changed only in memory, so that a row which many commands change is encoded
    /// once. It follows each run of commands, before anything else reads the rows. Replicas differ in where their runs
    /// end, so neither the rows after it nor any reply may depend on that.
    fn write_changes(&mut self, _rows: &mut Rows<'_>) {}

    /// Answers a query from rows that all show the same moment, on a reader thread.
    fn query(read: &dyn Read, query: Self::Query) -> Result<Self::Answer, StorageError>;

    /// The largest key at or below `key` at which the range may be split. Rows on either side of it
    /// need not stay together.
    fn align_split(key: &[u8]) -> Vec<u8>;

    /// All entries of the range's log up to `position` are in the rows, and the next command is from a later one.
    /// The range has these keys. Called before the commands of each entry, and before [`Coprocessor::lead`]. A node
    /// without a cluster does not call it.
    fn handle_position(&mut self, position: u64, keys: &Bounds) {
        let _ = (position, keys);
    }

    /// The range is about to be split at `at`. Changes rows so that none refers to a row on the other side, a limited
    /// number in each call. Returns false if some are left: the leader then proposes the split again.
    fn prepare_split(&mut self, rows: &mut Rows<'_>, at: &Bytes) -> bool {
        let _ = (rows, at);
        true
    }

    /// The range is being split: from `at` on, the rows belong to a new range. Writes what both ranges need. The
    /// commands that follow are for another coprocessor.
    fn split(&mut self, rows: &mut Rows<'_>, at: &Bytes) {
        let _ = (rows, at);
    }

    /// Called when this replica becomes the leader, before it applies a command of its term, and
    /// again on a new coprocessor when the range was split. A range with one voter calls it when it
    /// opens. It rebuilds what the leader's effects depend on. All ranges of the node wait meanwhile, so
    /// reading many rows is left to [`Coprocessor::count`].
    fn lead(
        &mut self,
        read: &dyn Read,
        effects: &mut Vec<Self::Effect>,
    ) -> Result<(), StorageError> {
        let _ = (read, effects);
        Ok(())
    }

    /// Takes a page of the rows as they were at [`Coprocessor::lead`]. In a cluster, commands are applied
    /// between two pages; without one, all pages come first.
    fn count(
        &self,
        ks: Keyspace,
        rows: Vec<(Bytes, Bytes)>,
        effects: &mut Vec<Self::Effect>,
    ) -> Result<(), StorageError> {
        let _ = (ks, rows, effects);
        Ok(())
    }

    /// The last effect of a leadership in a cluster: this replica no longer leads, or the range was split.
    fn resigned() -> Option<Self::Effect> {
        None
    }

    /// The rows of a keyspace as a backup contains them, in ascending order. `scan` reads the stored rows of any keyspace
    /// between the same two keys. So readers of backups need not know each form in which rows are stored.
    fn backup_rows<'r>(
        keyspace: Keyspace,
        scan: &dyn Fn(Keyspace) -> bifrust_storage::Rows<'r>,
    ) -> bifrust_storage::Rows<'r> {
        scan(keyspace)
    }

    /// Whether the row describes a live connection. Backups leave such rows out, because a node
    /// that starts from a backup has other connections.
    fn is_of_connection(ks: Keyspace, key: &[u8]) -> bool {
        let _ = (ks, key);
        false
    }

    /// Whether the command may be applied more than once, even much later, without breaking a
    /// promise to clients. Only the simulation does that: a [router](crate::Router) has each command
    /// applied at most once.
    fn may_repeat(command: &Self::Command) -> bool {
        let _ = command;
        true
    }

    /// The reply to this command if it is the same whatever the rows are. A router then needs no other
    /// reply for a command that was applied and whose reply is lost. For other commands it sends their
    /// [repetition](Coprocessor::repetition).
    fn constant_reply(command: &Self::Command) -> Option<Self::Reply> {
        let _ = command;
        None
    }

    /// What to send for a command that was applied and whose reply is lost. Other commands may have been applied since.
    /// If the command itself would bring back rows that these have deleted, this has to be one that does not.
    fn repetition(command: Self::Command) -> Self::Command {
        command
    }

    /// Whether the outcome of a [repetition](Coprocessor::repetition) may stand for the reply that is lost; `reply` is
    /// `None` if the repetition has failed. If not, the caller gets [`AppliedBefore`](crate::ExecuteError::AppliedBefore).
    fn replaces_lost_reply(repetition: &Self::Command, reply: Option<&Self::Reply>) -> bool {
        let _ = (repetition, reply);
        true
    }

    /// The keys that a command touches, if there are several. `None`: only the one with which it is sent.
    fn span(command: &Self::Command) -> Option<Span> {
        let _ = command;
        None
    }

    /// Divides a command with several keys into one for the keys before `at`, and one for the others. Both have
    /// some.
    fn divide(command: Self::Command, at: &[u8]) -> Option<[Self::Command; 2]> {
        let _ = (command, at);
        None
    }

    /// About how many rows the command writes, for [fair shares](bifrust_fair_queue::Admission) of a range. Its own bytes
    /// count in addition.
    fn rows(command: &Self::Command) -> usize {
        let _ = command;
        1
    }

    /// The units of work in a command. The ranges on both sides of a split would share them.
    fn work(command: &Self::Command) -> usize {
        let _ = command;
        1
    }

    /// The key of one of these units. `None`: the first key of the command.
    fn key_of_work(command: &Self::Command, unit: usize) -> Option<Bytes> {
        let _ = (command, unit);
        None
    }

    /// Whether the command frees disk space. Such commands are accepted even below the free-space
    /// floor.
    fn frees_space(command: &Self::Command) -> bool {
        let _ = command;
        false
    }
}

/// When the caller of a command receives the reply.
///
/// The effects of a command are delivered before its `Durable` reply. An `Applied` reply may
/// overtake them while effects of earlier commands wait for their sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    /// After the sync that covers the command.
    Durable,
    /// As soon as all later reads and queries see the command's changes. A crash may still undo
    /// them.
    Applied,
}
