//! Errors of the service, grouped by what the caller can do.

use bifrust_kv::{ExecuteError, QueryError};

/// Why a message was not stored, or messages could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RetainError {
    /// The range is busy, or the disk is full. The message was not stored.
    #[error("the message cannot be retained now: {0}")]
    Refused(ExecuteError),
    /// The message would exceed a quota of its tenant. It was not stored.
    #[error(transparent)]
    Quota(bifrust_usage::Exceeded),
    /// The topic exceeds the maximum length of a key. The message was not stored.
    #[error("the topic is too long to be retained")]
    TooLong,
    /// The message may or may not have been stored, or the node that stores it cannot be reached. Do not answer: the
    /// client sends the message again.
    #[error("it is unknown whether the message was retained")]
    Unknown,
    /// Too many scans wait.
    #[error("too many scans of retained messages are waiting")]
    Busy,
    /// The node is shutting down, or the range has no leader.
    #[error("the node is shutting down, or no node leads the range of the retained messages")]
    Stopping,
    /// The messages could not be read. The log has the cause.
    #[error("retained messages could not be read")]
    Failed,
}

/// Why the service could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("retained messages: {0}")]
pub struct OpenError(#[from] bifrust_kv::OpenError);

impl From<ExecuteError> for RetainError {
    fn from(error: ExecuteError) -> Self {
        if error.is_known_not_applied() && !error.is_unreachable() {
            Self::Refused(error)
        } else {
            Self::Unknown
        }
    }
}

impl From<QueryError> for RetainError {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Busy => Self::Busy,
            QueryError::Stopping | QueryError::NoLeader => Self::Stopping,
            QueryError::Failed | QueryError::Storage(_) => Self::Failed,
        }
    }
}
