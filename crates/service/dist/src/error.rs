//! Errors of the service, grouped by what the caller can do.

use bifrust_kv::{ExecuteError, QueryError};

/// Why a message was not delivered to all receivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The service of a receiver is busy, or its disk is full. It did not store the message.
    #[error(
        "a service of a receiver did not store the message: it is overloaded, the disk of its node is full, or a full session refuses publishers"
    )]
    Refused,
    /// The service of a receiver may or may not have stored the message.
    #[error("it is unknown whether the message was delivered")]
    Unknown,
}

/// Why a route change failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// The range is busy, or the disk is full. The route was not changed.
    #[error("subscription routes cannot be changed now: {0}")]
    Refused(ExecuteError),
    /// The route has a later change, and stays as it is.
    #[error("the change of the subscription's route was discarded, because a later one is stored")]
    Late,
    /// The number of the connection shard is too large.
    #[error("connection shard {0} is out of range: routes support shards 0 to 63")]
    NoSuchShard(u16),
    /// The topic filter and the client identifier together exceed the maximum length of a key. The
    /// route was not changed.
    #[error("topic filter and client identifier are too long for a route")]
    TooLong,
    /// The group already has its maximum number of members. The route was not changed.
    #[error("the shared subscription already has its maximum number of members")]
    GroupFull,
    /// The number of the group's members could not be read. The route was not changed.
    #[error("the members of the shared subscription could not be counted")]
    Unread,
    /// The route may or may not have been changed.
    #[error("it is unknown whether the subscription route was changed")]
    Unknown,
}

/// Why a topic could not be matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MatchError {
    /// Too many calls wait for a match.
    #[error("too many publishes wait for the search of their subscribers")]
    Busy,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopping,
    /// No node that leads the range of the routes can be reached. The same call succeeds when one is.
    #[error("no node leads the range of the subscription routes at present")]
    NoLeader,
    /// The routes could not be read. The log has the cause.
    #[error("the subscription routes could not be read")]
    Failed,
}

/// Why the service could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("routes: {0}")]
pub struct OpenError(#[from] bifrust_kv::OpenError);

impl RouteError {
    /// Whether the same call may succeed shortly afterwards. It may be repeated even if it is unknown whether the route
    /// was changed.
    pub fn is_temporary(self) -> bool {
        match self {
            Self::Refused(error) => error == ExecuteError::Busy || error.is_unreachable(),
            Self::Unknown => true,
            _ => false,
        }
    }
}

impl From<ExecuteError> for RouteError {
    fn from(error: ExecuteError) -> Self {
        if error.is_known_not_applied() {
            Self::Refused(error)
        } else {
            Self::Unknown
        }
    }
}

impl From<QueryError> for MatchError {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Busy => Self::Busy,
            QueryError::Stopping => Self::Stopping,
            QueryError::NoLeader => Self::NoLeader,
            QueryError::Failed | QueryError::Storage(_) => Self::Failed,
        }
    }
}

impl From<MatchError> for PublishError {
    /// Without a match, no receiver got the message.
    fn from(_: MatchError) -> Self {
        Self::Refused
    }
}
