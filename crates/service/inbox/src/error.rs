//! Errors of the service, grouped by what the caller can do.

use bifrust_kv::{ExecuteError, QueryError};

/// Why a call failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InboxError {
    /// The session belongs to another user (guarantee C4). Nothing was changed; refuse the client.
    #[error("the session belongs to another user")]
    OtherUser,
    /// A newer connection owns the session, or the session has ended. This connection can no longer
    /// change it.
    #[error("a newer connection owns the session")]
    Fenced,
    /// Busy, disk full, or a bound is reached. Nothing was changed, and trying again later may
    /// work.
    #[error("the session cannot be changed now; nothing was changed")]
    Refused,
    /// The change may or may not have been made, or the node that makes such changes cannot be reached. Do not answer:
    /// the client repeats its request.
    #[error("it is unknown whether the session was changed")]
    Unknown,
}

/// Storing the picked members of groups has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PicksError {
    /// Why it has failed.
    pub error: InboxError,
    /// Whether the picks may be stored all the same, so that the publisher's next connection finds them.
    pub may_be_stored: bool,
}

impl From<ExecuteError> for InboxError {
    fn from(error: ExecuteError) -> Self {
        if error.is_known_not_applied() && !error.is_unreachable() {
            Self::Refused
        } else {
            Self::Unknown
        }
    }
}

impl From<QueryError> for InboxError {
    fn from(_: QueryError) -> Self {
        // Reads change nothing, so they can always be repeated.
        Self::Refused
    }
}
