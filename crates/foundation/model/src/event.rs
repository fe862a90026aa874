//! Events that the broker reports. Their names are those of BifroMQ.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::{ClientInfo, Hlc, TenantName, Topic};

macro_rules! events {
    ($($(#[doc = $doc:literal])+ $kind:ident = $name:literal,)+) => {
        /// The kind of an event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        #[non_exhaustive]
        pub enum EventKind {
            $($(#[doc = $doc])+ $kind,)+
        }

        impl EventKind {
            /// All kinds, in the order of their numbers.
            pub const ALL: &'static [EventKind] = &[$(Self::$kind,)+];

            /// The name in event sinks and metrics.
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)+ }
            }

            /// The description, in one sentence.
            pub fn help(self) -> &'static str {
                match self { $(Self::$kind => concat!($($doc),+).trim_ascii(),)+ }
            }
        }
    };
}

events! {
    /// The authentication provider failed, so the client was refused.
    AuthError = "AUTH_ERROR",
    /// The user name or password is wrong or missing.
    UnauthenticatedClient = "UNAUTHENTICATED_CLIENT",
    /// The client is not authorized to connect, for example because of a ban.
    NotAuthorizedClient = "NOT_AUTHORIZED_CLIENT",
    /// The network failed before there was a session.
    ChannelError = "CHANNEL_ERROR",
    /// A client disconnected during enhanced authentication.
    EnhancedAuthAbortByClient = "ENHANCED_AUTH_ABORT_BY_CLIENT",
    /// Reauthentication of a connected client failed.
    ReAuthFailed = "RE_AUTH_FAILED",
    /// The client sent no complete CONNECT in time.
    ConnectTimeout = "CONNECT_TIMEOUT",
    /// The client id is not allowed: for example, it is too long or empty.
    IdentifierRejected = "IDENTIFIER_REJECTED",
    /// A new connection sent something other than a valid CONNECT.
    ProtocolError = "PROTOCOL_ERROR",
    /// The client's MQTT version is unknown or turned off.
    UnacceptedProtocolVer = "UNACCEPTED_PROTOCOL_VER",
    /// A client is connected.
    ClientConnected = "CLIENT_CONNECTED",
    /// A session began.
    MqttSessionStart = "MQTT_SESSION_START",
    /// A session ended.
    MqttSessionStop = "MQTT_SESSION_STOP",
    /// A packet was not sent because it exceeds the client's Maximum Packet Size.
    OversizePacketDropped = "OVERSIZE_PACKET_DROPPED",
    /// A client's socket has accepted no bytes for a long time.
    SubStalled = "SUB_STALLED",
    /// The client sent a malformed packet.
    BadPacket = "BAD_PACKET",
    /// The client disconnected.
    ByClient = "BY_CLIENT",
    /// The broker closed the connection, as it does when it stops or a tenant is suspended.
    ByServer = "BY_SERVER",
    /// A client was sent to another server.
    ServerRedirected = "SERVER_REDIRECTED",
    /// The server is too busy.
    ServerBusy = "SERVER_BUSY",
    /// A resource of the tenant or session ran out.
    ResourceThrottled = "RESOURCE_THROTTLED",
    /// The network failed.
    ClientChannelError = "CLIENT_CHANNEL_ERROR",
    /// The client exceeded its keep alive.
    Idle = "IDLE",
    /// The store of persistent sessions refused a request or did not answer.
    InboxTransientError = "INBOX_TRANSIENT_ERROR",
    /// A topic name exceeds a limit or has a wildcard.
    InvalidTopic = "INVALID_TOPIC",
    /// A topic filter exceeds a limit or is malformed.
    InvalidTopicFilter = "INVALID_TOPIC_FILTER",
    /// Another connection took the session over, or an operator disconnected the client.
    Kicked = "KICKED",
    /// A v3 client was disconnected because it published without permission.
    NoPubPermission = "NO_PUB_PERMISSION",
    /// The client violated the protocol.
    ProtocolViolation = "PROTOCOL_VIOLATION",
    /// The client had more publishes in flight than the broker's Receive Maximum.
    ExceedReceivingLimit = "EXCEED_RECEIVING_LIMIT",
    /// The client exceeded its rate of publishes, so the broker reads from it more slowly.
    ExceedPubRate = "EXCEED_PUB_RATE",
    /// Too many filters in one SUBSCRIBE.
    TooLargeSubscription = "TOO_LARGE_SUBSCRIPTION",
    /// Too many filters in one UNSUBSCRIBE.
    TooLargeUnsubscription = "TOO_LARGE_UNSUBSCRIPTION",
    /// A publish was refused by the permission check.
    PubActionDisallow = "PUB_ACTION_DISALLOW",
    /// A subscription was refused by the permission check.
    SubActionDisallow = "SUB_ACTION_DISALLOW",
    /// The permission check failed.
    AccessControlError = "ACCESS_CONTROL_ERROR",
    /// A will was sent.
    WillDisted = "WILL_DISTED",
    /// A will could not be sent.
    WillDistError = "WILL_DIST_ERROR",
    /// A QoS 0 publish could not be routed.
    Qos0DistError = "QOS0_DIST_ERROR",
    /// A QoS 1 publish could not be routed.
    Qos1DistError = "QOS1_DIST_ERROR",
    /// A QoS 2 publish could not be routed.
    Qos2DistError = "QOS2_DIST_ERROR",
    /// A QoS 0 message was dropped before its receiver.
    Qos0Dropped = "QOS0_DROPPED",
    /// A QoS 1 message was dropped before its receiver.
    Qos1Dropped = "QOS1_DROPPED",
    /// A QoS 2 message was dropped before its receiver.
    Qos2Dropped = "QOS2_DROPPED",
    /// A subscription was answered.
    SubAcked = "SUB_ACKED",
    /// An unsubscription was answered.
    UnsubAcked = "UNSUB_ACKED",
    /// A retained message was stored.
    MsgRetained = "MSG_RETAINED",
    /// A retained message was cleared.
    RetainMsgCleared = "RETAIN_MSG_CLEARED",
    /// A retained message could not be stored.
    MsgRetainedError = "MSG_RETAINED_ERROR",
    /// Retained messages could not be read.
    MatchRetainError = "MATCH_RETAIN_ERROR",
    /// A message could not be matched.
    DistError = "DIST_ERROR",
    /// A message could not be handed to a receiver.
    DeliverError = "DELIVER_ERROR",
    /// A message matched more persistent sessions than `MaxPersistentFanout`.
    PersistentFanoutThrottled = "PERSISTENT_FANOUT_THROTTLED",
    /// The copies of a message for persistent sessions exceeded `MaxPersistentFanoutBytes`.
    PersistentFanoutBytesThrottled = "PERSISTENT_FANOUT_BYTES_THROTTLED",
    /// A message matched more shared subscriptions than `MaxGroupFanout`.
    GroupFanoutThrottled = "GROUP_FANOUT_THROTTLED",
    /// A route could not be stored.
    MatchError = "MATCH_ERROR",
    /// A route could not be removed.
    UnmatchError = "UNMATCH_ERROR",
    /// A queue is full; messages were refused or dropped.
    Overflowed = "OVERFLOWED",
    /// A quota of the tenant is used up.
    OutOfTenantResource = "OUT_OF_TENANT_RESOURCE",
    /// The clocks of the nodes differ too much.
    ClockDrift = "CLOCK_DRIFT",
    /// Sums up the messages of a tenant that a node has dropped for one reason within 10 seconds, also those without another event.
    MessagesDropped = "MESSAGES_DROPPED",
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An event. It owns its data, so that a sink may store it or send it on.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The kind of the event.
    pub kind: EventKind,
    /// When the event happened.
    pub at: Hlc,
    /// The tenant, if known.
    pub tenant: Option<TenantName>,
    /// The client, if known. If CONNECT was refused before authentication, this is what the client
    /// claimed.
    pub client: Option<Arc<ClientInfo>>,
    /// The address of the peer, if no client is known yet.
    pub peer: Option<SocketAddr>,
    /// The topic, if the event concerns one.
    pub topic: Option<Topic>,
    /// The MQTT reason code for the peer, if there is one.
    pub reason: Option<u8>,
    /// Further details as text.
    pub detail: String,
}

impl Event {
    /// An event with only a kind and a time.
    pub fn new(kind: EventKind, at: Hlc) -> Self {
        Self {
            kind,
            at,
            tenant: None,
            client: None,
            peer: None,
            topic: None,
            reason: None,
            detail: String::new(),
        }
    }

    /// Adds the client and its tenant.
    pub fn client(mut self, client: &Arc<ClientInfo>) -> Self {
        self.tenant = Some(client.tenant.clone());
        self.client = Some(client.clone());
        self
    }

    /// Adds the tenant.
    pub fn tenant(mut self, tenant: &TenantName) -> Self {
        self.tenant = Some(tenant.clone());
        self
    }

    /// Adds the topic.
    pub fn topic(mut self, topic: &Topic) -> Self {
        self.topic = Some(topic.clone());
        self
    }

    /// Adds the reason code for the peer.
    pub fn reason(mut self, code: u8) -> Self {
        self.reason = Some(code);
        self
    }

    /// Adds details.
    pub fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }
}
