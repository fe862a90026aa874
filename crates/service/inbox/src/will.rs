//! Wills, which are published when a client disconnects unexpectedly.

use std::sync::Arc;

use bifrust_dist::RoutingKey;
use bifrust_kv::Then;
use bifrust_model::{ClientInfo, Message, Tenant, Topic};

use crate::WillClaim;

/// A client's will, with the data needed to publish it later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    /// The message. Its stamp is the time when the will was set, and later the time when it became
    /// due.
    pub message: Message,
    /// Will Delay Interval: how long to wait for the client's return, in seconds.
    pub delay_seconds: u32,
    /// The client, whose permission is checked when the will is published.
    pub client: Arc<ClientInfo>,
    /// Whether the permission was given at CONNECT instead, because it belonged to the connection.
    pub is_permitted: bool,
    /// The [certificates](crate::Open::certificates) of the connection, whose revocation cancels the will.
    pub certificates: Vec<u128>,
}

/// The will of an earlier connection of a client, which may not be sent yet. The new connection's publishes to its
/// topic wait for it (guarantee C10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlierWill {
    /// The number of the earlier connection.
    pub epoch: u64,
    /// The will's topic.
    pub topic: Topic,
}

/// Publishes wills when they are due.
pub trait WillSender: Send + Sync {
    /// Publishes `will` in `tenant`. Persistent sessions use `key` to recognise a repetition. The
    /// result is true if the will was published or is forbidden, and false if it has to be sent
    /// again later. Confirm `claim` right before the will is stored or handed to receivers.
    fn send(
        &self,
        tenant: Arc<Tenant>,
        will: Will,
        key: RoutingKey,
        claim: WillClaim,
        done: Then<bool>,
    );
}
