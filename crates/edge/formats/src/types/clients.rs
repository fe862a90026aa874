//! Clients and their subscriptions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::LastDisconnect;

/// A client that has a connection, a persistent session, or both.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct Client {
    pub tenant: String,
    pub client_id: String,
    /// Null for an anonymous client.
    pub user: Option<String>,
    /// A client whose node has failed counts as connected for 15 s, but has no `address`.
    pub connected: bool,
    /// Whether the session is stored.
    pub persistent: bool,
    /// The node that has the connection.
    pub node: Option<String>,
    /// The client's IP address and port.
    pub address: Option<String>,
    /// The transport and the configured address of the listener, such as `tls://0.0.0.0:8883`.
    pub listener: Option<String>,
    /// The MQTT version: `3.1`, `3.1.1` or `5.0`.
    pub protocol: Option<String>,
    /// 0 means that the client has no keep alive.
    pub keep_alive_seconds: Option<u16>,
    /// When the latest connection began.
    #[schema(format = DateTime)]
    pub connected_at: String,
    /// When the latest connection ended. Null while it lasts.
    #[schema(format = DateTime)]
    pub disconnected_at: Option<String>,
    /// How long the session outlives its connection. 4294967295 means forever.
    pub session_expiry_seconds: u32,
    /// When the session ends, unless its client returns.
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
    /// When the session has lost the first message of which its client does not know yet. The client then gets Session
    /// Present 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub marked_at: Option<String>,
    /// Messages that wait to be sent. In lists, the number for a persistent session can include messages that were
    /// acknowledged or dropped out of order.
    pub queued_messages: u64,
    /// Messages that are sent and not acknowledged yet.
    pub in_flight_messages: u32,
}

/// A connected client with what it sends.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BusyClient {
    #[serde(flatten)]
    pub client: Client,
    /// Its publishes, also refused ones.
    pub messages_per_second: f64,
    /// The bytes of all its packets.
    pub bytes_per_second: f64,
}

/// The clients that a change of their tenant would lock out.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct Lockouts {
    /// The number of connected clients that would be disconnected at once, or refused at their next CONNECT.
    pub connected_clients: u64,
    /// The number of persistent sessions without a connection whose clients would be refused.
    pub absent_clients: u64,
    /// Up to 100 of them, the connected ones first.
    pub clients: Vec<LockedOutClient>,
    /// Limits that the clients would exceed together, and what the numbers leave out.
    pub warnings: Vec<String>,
}

/// A client that a change of its tenant would lock out.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LockedOutClient {
    pub client_id: String,
    /// Null for an anonymous client.
    pub user: Option<String>,
    pub connected: bool,
    /// The name of the setting that refuses the client, or `suspended`.
    pub cause: String,
    /// Whether the change ends the client's present connection.
    pub disconnected_at_once: bool,
}

/// A client with its will, queue and subscriptions.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientDetails {
    #[serde(flatten)]
    pub client: Client,
    /// The size of the queue. That of a persistent session includes its messages in flight.
    pub queued_bytes: u64,
    /// Time since the first message in the queue of a persistent session was published. Null if there is none.
    pub oldest_message_age_seconds: Option<u64>,
    /// The will of the connection; after its end, while the will waits for its delay.
    pub will: Option<ClientWill>,
    /// The first 100 subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// Whether the client has further subscriptions.
    pub more_subscriptions: bool,
    /// Null if the session has only the limits of its tenant.
    pub limits: Option<SessionLimits>,
    /// The last connection of a persistent session that has ended, also if the client has connected again.
    pub last_disconnect: Option<LastDisconnect>,
}

/// Limits of the queue of one persistent session. They end with the session.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionLimits {
    /// Replaces the tenant's `SessionInboxSize`. A key of one tenant cannot exceed that.
    #[schema(minimum = 1, maximum = 2_000_000_000)]
    pub queued_messages: Option<u32>,
    /// Replaces the tenant's `SessionInboxBytes`. A key of one tenant cannot exceed that.
    #[schema(minimum = 65_536, maximum = 1_125_899_906_842_624_u64)]
    pub queued_bytes: Option<u64>,
    /// While the queue is full, publishers are refused (0x97). Otherwise their messages are dropped for this session.
    /// Default for a new session: true, unless it has `drop_oldest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refuse_publishers: Option<bool>,
    /// While the queue is full, drop its oldest message instead of the new one. Excludes `refuse_publishers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drop_oldest: Option<bool>,
}

/// A persistent session that waits for its client.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSession {
    /// The user that the client will connect as, without its tenant. Null for an anonymous client.
    #[schema(min_length = 1, max_length = 1024)]
    pub user: Option<String>,
    /// How long the session waits for its client. Null: as long as the tenant's `MaxSessionExpirySeconds` allows.
    #[schema(minimum = 1)]
    pub session_expiry_seconds: Option<u32>,
    #[serde(default)]
    #[schema(max_items = 100)]
    pub subscriptions: Vec<NewSubscription>,
    pub limits: Option<SessionLimits>,
}

/// A will, without its payload.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientWill {
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    pub delay_seconds: u32,
    pub payload_bytes: usize,
}

/// How to disconnect a client.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Disconnect {
    /// The server that an MQTT 5 client should use instead (reason code 0x9C).
    #[schema(min_length = 1, max_length = 65535)]
    pub server_reference: Option<String>,
    /// The client should use that server from now on (reason code 0x9D).
    #[serde(default)]
    pub permanent: bool,
}

/// A subscription of a client.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Subscription {
    pub client_id: String,
    /// The topic filter, with `$share/GROUP/` if it is shared.
    pub filter: String,
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    pub retain_handling: u8,
    pub subscription_id: Option<u32>,
    /// Whether messages come with their origin.
    pub origin: bool,
    /// Whether the client's topic rules forbid the subscription. It delivers nothing until they allow it again.
    pub dormant: bool,
}

/// A topic filter with the options of SUBSCRIBE.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSubscription {
    /// The topic filter, with `$share/GROUP/` for a shared subscription.
    #[schema(min_length = 1, example = "sensors/+/temperature")]
    pub filter: String,
    /// The maximum QoS of the messages.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// The client does not get its own messages.
    #[serde(default)]
    pub no_local: bool,
    /// Messages keep the RETAIN flag of their publisher.
    #[serde(default)]
    pub retain_as_published: bool,
    /// Retained messages are sent: 0 always, 1 if the subscription is new, 2 never.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub retain_handling: u8,
    /// The subscription identifier that an MQTT 5 client gets with the messages.
    #[schema(minimum = 1, maximum = 268_435_455)]
    pub subscription_id: Option<u32>,
    /// Messages come with their origin: id, time, client id and user. Needs the tenant's setting `MessageOrigin`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub origin: bool,
}
