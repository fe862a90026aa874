//! What connections and their sessions tell each other.

use std::sync::Arc;

use bifrust_dist::{RoutingKey, StoredPick};
use bifrust_model::{ClientId, ClientInfo, Hlc, SessionKey, Subscription, Tenant, TopicFilter};
use bifrust_session_dict::ConnectionRef;

use crate::{EarlierWill, EndReport, Will};

/// The parts of a CONNECT that concern the session.
#[derive(Clone, Debug)]
pub struct Open {
    /// The client's tenant.
    pub tenant: Arc<Tenant>,
    /// The client that connects.
    pub client: Arc<ClientInfo>,
    /// The connection that will own the session.
    pub owner: ConnectionRef,
    /// Whether to end an existing session of this client first.
    pub clean_start: bool,
    /// How long the session outlives the connection, in seconds, within the tenant's limits. 0
    /// makes it a transient session; `u32::MAX` means that it never expires.
    pub expiry_seconds: u32,
    /// Receive Maximum of the client: how many QoS 1 and 2 messages it accepts before it
    /// acknowledges one.
    pub window: u16,
    /// The connection's will.
    pub will: Option<Will>,
    /// Identifies the certificates that authenticated the connection, so that a revocation can find the session.
    pub certificates: Vec<u128>,
    /// Whether a new session is [untold](Opened::is_untold). Needs the client's address, and cluster version 8.
    pub begins_untold: bool,
}

/// The packet identifier of an entry whose own identifier also belongs to an earlier entry, of a dormant subscription. The
/// client may hold the identifier until the entry is finished, so no other entry may have it before then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReservedId {
    /// The entry's position.
    pub seq: u64,
    /// The identifier with which every connection sends the entry.
    pub packet_id: u16,
}

/// The session for a CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// Whether an existing session was resumed.
    pub session_present: bool,
    /// Whether the client has yet to learn that the session is new. Call [`crate::Inbox::told`] when it has got CONNACK.
    pub is_untold: bool,
    /// Whether the session is untold because it has lost messages.
    pub is_marked: bool,
    /// Whether nobody has chosen limits for this persistent session, or what it does at a limit. False before cluster version 8.
    pub has_tenant_limits: bool,
    /// The connection's number. It increases with each connection of the session.
    pub epoch: u64,
    /// The session's number. Each session of a client has a different one.
    pub incarnation: u64,
    /// Hold the connection's publishes to the topics of these wills until [`crate::Inbox::await_will`] answers.
    pub earlier_wills: Vec<EarlierWill>,
    /// False for a transient session, which has no rows here except for its will. The fields below
    /// are meaningless then, and only [`crate::Inbox::detach`] may be called for it.
    pub is_durable: bool,
    /// Subscriptions of the resumed session. Their routes exist.
    pub subscriptions: Vec<ListedSubscription>,
    /// Whether the last change of `subscriptions` is known to have reached all nodes.
    pub are_routes_confirmed: bool,
    /// Those of `subscriptions` whose retained messages may not all be in the queue. Queue these
    /// messages again.
    pub owed: Vec<Subscription>,
    /// The groups in which the session may have unfinished loans, including groups that it has left. Send nothing with a
    /// packet identifier before these loans are known.
    pub seated: Vec<TopicFilter>,
    /// QoS 2 publishes from the client whose packet identifier it has not released yet.
    pub inbound: Vec<InboundId>,
    /// Positions of messages for which PUBREC was received. Send their PUBREL again, in this order.
    pub released: Vec<u64>,
    /// The latest result of [`crate::Inbox::reserve_id`]. Its entry may be finished.
    pub reserved: Option<ReservedId>,
    /// Position of the first entry to fetch. Entries above it may already have been sent.
    pub next_seq: u64,
    /// Position after the last entry in the queue.
    pub queue_end: u64,
}

impl Opened {
    /// The Session Present flag of CONNACK. A client that trusts the flag would never subscribe in a session whose first
    /// CONNACK it has missed.
    pub fn is_present_for_client(&self) -> bool {
        self.session_present && !self.is_untold
    }
}

/// Marks a subscription as dormant, and counts how often connections have found it forbidden.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DormantMark {
    /// The time of the latest counted refusal, in milliseconds of the node's time.
    pub counted_ms: u64,
    /// The number of counted refusals after the first one.
    pub repeats: u32,
}

/// A subscription of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSubscription {
    /// The filter with its options.
    pub subscription: Subscription,
    /// Set if the client's rules forbade the subscription at their last check.
    pub dormant: Option<DormantMark>,
}

impl ListedSubscription {
    /// Combines subscriptions with the marks of the dormant ones, which are in the same order.
    pub(crate) fn join(
        all: Vec<Subscription>,
        dormant: Vec<(TopicFilter, DormantMark)>,
    ) -> impl Iterator<Item = Self> {
        let mut dormant = dormant.into_iter().peekable();
        all.into_iter().map(move |subscription| Self {
            dormant: dormant
                .next_if(|(filter, _)| *filter == subscription.filter)
                .map(|(_, mark)| mark),
            subscription,
        })
    }
}

impl From<Subscription> for ListedSubscription {
    fn from(subscription: Subscription) -> Self {
        Self {
            subscription,
            dormant: None,
        }
    }
}

impl std::ops::Deref for ListedSubscription {
    type Target = Subscription;

    fn deref(&self) -> &Subscription {
        &self.subscription
    }
}

/// A connection's access to its session. Once a newer connection owns the session, every call with
/// this fails with [`crate::InboxError::Fenced`].
#[derive(Clone, Debug)]
pub struct SessionRef {
    /// The client's tenant.
    pub tenant: Arc<Tenant>,
    /// The client identifier.
    pub client: ClientId,
    /// The connection's number, from [`Opened::epoch`].
    pub epoch: u64,
}

impl SessionRef {
    /// Identifies the session in the whole cluster.
    pub fn key(&self) -> SessionKey {
        SessionKey {
            tenant: self.tenant.number,
            client: self.client.clone(),
        }
    }
}

/// A QoS 2 publish from the client whose packet identifier it has not released yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InboundId {
    /// The packet identifier chosen by the client.
    pub packet_id: u16,
    /// Lets receivers recognise the message if it is routed again.
    pub key: RoutingKey,
    /// Whether the message was certainly routed. If so, answer a repeated PUBLISH with PUBREC, and
    /// do not route it again.
    pub is_routed: bool,
    /// When the message arrived for the first time. A repetition does not make it newer.
    pub begun: Hlc,
    /// Group members picked for the message during an earlier connection.
    pub picks: Vec<StoredPick>,
}

/// How a connection ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detach {
    /// Why.
    pub cause: Cause,
    /// A new session expiry from DISCONNECT, within the tenant's limits; 0 ends the session.
    pub expiry_seconds: Option<u32>,
    /// Position of the first message of which no byte was written to the socket.
    pub sent_before: u64,
    /// Packet identifiers of QoS 2 publishes from the client that are routed but not released.
    pub routed: Vec<u16>,
    /// What the session remembers of the connection.
    pub report: EndReport,
}

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// DISCONNECT with reason code 0x00, or another end that drops the will.
    Normal,
    /// DISCONNECT with reason code 0x04, which asks for the will to be sent.
    WithWill,
    /// The network failed, the keep-alive time ran out, or the client violated the protocol.
    Lost,
    /// Another connection took the session over.
    TakenOver,
    /// The server is shutting down. A setting of the tenant decides whether the will is sent.
    ServerStopping,
}

/// The result for one topic filter of a SUBSCRIBE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subscribed {
    /// The subscription is new.
    New,
    /// The subscription existed, and has the new options now.
    Replaced,
    /// The session, or the group of a shared filter, has reached its maximum number of
    /// subscriptions or members.
    QuotaExceeded,
    /// The route could not be stored. The client has to subscribe again.
    Failed,
}

/// How far the delivery of a queued message has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settle {
    /// PUBREC was received. Store this durably before sending PUBREL.
    Received(u64),
    /// The delivery has ended: PUBACK or PUBCOMP received, QoS 0 message written, or
    /// refused by the client.
    Done(u64),
    /// The message expired before it was sent. The service counts the drop.
    Expired(u64),
}
