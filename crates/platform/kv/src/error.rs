//! Errors, grouped by what the caller can do about them.

use bifrust_model::record::RecordError;
use bifrust_storage::StorageError;

/// Why a command has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExecuteError {
    /// The range's queue, or the tenant's share of it, is full. The command was not applied.
    #[error("the command queue of the range is full")]
    Busy,
    /// The disk is below its free-space floor. The command was not applied.
    #[error("the disk is nearly full")]
    Full,
    /// The command exceeds [`COMMAND_BYTES_MAX`](crate::COMMAND_BYTES_MAX) and was not applied.
    #[error("the command is too large for a log entry")]
    TooLarge,
    /// Another replica leads the range, or none does at the moment. The command was not applied.
    #[error("this replica does not lead the range")]
    NotLeader,
    /// The range does not hold the key, or its bounds have changed since the command arrived. The
    /// command was not applied: find the range again and retry.
    #[error("the key belongs to another range, or the range was split while the command waited")]
    Elsewhere,
    /// The node is stopping, or the range has stopped. The command was not applied.
    #[error("the range has stopped taking commands")]
    Stopping,
    /// An earlier command of the same stream is missing. The command was not applied: send both
    /// again.
    #[error("an earlier command of the same sender is missing")]
    OutOfOrder,
    /// The command was applied when it was received before. Its reply is lost.
    #[error("the command was applied, but its reply is lost")]
    AppliedBefore,
    /// The command may or may not have been applied.
    #[error("it is unknown whether the command was applied")]
    Unknown,
}

impl ExecuteError {
    /// Whether the command certainly has no effect, now or later.
    pub fn is_known_not_applied(self) -> bool {
        !matches!(self, Self::Unknown | Self::AppliedBefore)
    }

    /// Whether the command was not applied because its range has no leader that can be reached, or is being split or
    /// moved. Unlike a full queue or disk, this is no reason to refuse what a client wants: the same command succeeds
    /// when the other nodes answer again.
    pub fn is_unreachable(self) -> bool {
        matches!(self, Self::NotLeader | Self::Elsewhere | Self::OutOfOrder)
    }
}

/// Why a query has no answer.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The query queue, or the tenant's share of it, is full.
    #[error("too many queries of stored rows are waiting")]
    Busy,
    /// The node is stopping.
    #[error("the node is stopping and takes no more queries")]
    Stopping,
    /// No replica leads the range at the moment.
    #[error("no replica leads the range")]
    NoLeader,
    /// The service could not answer this query; the log says why.
    #[error("the rows of the range could not be queried")]
    Failed,
    /// The rows could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Why the ranges of a service could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The rows could not be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A stored record cannot be decoded.
    #[error("{what}: {source}")]
    Record {
        /// The record.
        what: String,
        /// What is wrong with it.
        source: RecordError,
    },
    /// Stored records contradict each other.
    #[error("data folder is damaged: {0}; restore it from a backup")]
    Damaged(String),
    /// The service already runs on this node.
    #[error("service {0:?} already runs on this node")]
    AlreadyHosted(&'static str),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The ranges may have replicas on other nodes, but this node has no cluster.
    #[error(
        "the data folder belongs to a node that shares its data with others; start it with the same [cluster] section as before"
    )]
    Replicated,
    /// This node has only a part of the cluster's data.
    #[error("this node stores only a part of the cluster's data")]
    NotHere,
    /// The replicas on this node do not have everything that was acknowledged.
    #[error(
        "this node does not have all of the latest data, and the other nodes do not answer: {0}"
    )]
    Behind(QueryError),
    /// The operating system refused to start a thread.
    #[error("a thread could not be started: {0}")]
    Thread(#[from] std::io::Error),
}
