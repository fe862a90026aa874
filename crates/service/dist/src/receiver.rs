//! The receivers of routes.

use bifrust_model::{ClientId, Hlc, NodeRef, SubscriptionOptions};

use crate::{LiveMember, QueueRoute};

/// The receiver of a route.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Receiver {
    /// Live sessions of a connection shard. The shard knows which of its sessions have the filter.
    Live {
        /// The node that serves them, and its incarnation.
        node: NodeRef,
        /// Number of the connection shard, 0 to 63.
        shard: u16,
    },
    /// A persistent session.
    Inbox {
        /// The client identifier.
        client: ClientId,
        /// The session's incarnation, which tells consecutive sessions of a client apart.
        incarnation: u64,
        /// The options of the subscription. Ignored when a route is removed.
        options: SubscriptionOptions,
        /// When the subscriptions changed to what this route says. The change of the route with the
        /// latest time wins, in whatever order they arrive.
        as_of: Hlc,
    },
    /// The queue of a group. The route's filter is a shared one.
    Queue {
        /// Ignored when the route is removed.
        route: QueueRoute,
        /// As for a persistent session.
        as_of: Hlc,
    },
    /// A live session as a member of a group. The route's filter is a shared one.
    Member {
        /// Identifies the session.
        session: LiveMember,
        /// The options of the subscription. Ignored when a route is removed.
        options: SubscriptionOptions,
    },
}
