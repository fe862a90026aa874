//! The queues of groups.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{PayloadEncoding, QueuedMessage, WrittenLimit};

/// Which messages of a group stay in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum GroupOrder {
    None,
    Publisher,
    Topic,
}

/// The declaration of a group. In a request, a field that is left out keeps its value. A response has all fields,
/// except for `anyone`, and for `drop_oldest` and the history if they are turned off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields, expecting = "the table of a group")]
pub struct GroupFields {
    /// Maximum number of messages in the queue. The default, 10^15, stands for no limit: the queue grows while the
    /// disk has room.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1_000_000_000_000_000_u64)]
    pub max_messages: Option<u64>,
    /// Maximum size of these messages, in bytes or with a unit. The default, 10^15, stands for no limit.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "size")]
    #[schema(value_type = WrittenLimit, example = 1_073_741_824)]
    pub max_bytes: Option<u64>,
    /// While the queue is full, refuse publishers instead of dropping their messages for this group. Default: true, unless
    /// the group has `drop_oldest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refuse_publishers: Option<bool>,
    /// Cannot be changed. Default: `none` for `$share`, and `publisher` for `$oshare`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<GroupOrder>,
    /// Number of parts of the queue that different nodes can lead. It can only grow, and only without an order.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 64)]
    pub partitions: Option<u8>,
    /// Maximum number of unacknowledged messages of one member. 0: as many as its Receive Maximum allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 65_535)]
    pub max_inflight: Option<u16>,
    /// A message of QoS 1 is set aside after this many failed deliveries, of which the last was without any other message.
    /// When a member fails, only its oldest unacknowledged message counts as failed. 0: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 4_294_967_295_u32)]
    pub max_deliveries: Option<u32>,
    /// While the queue is full, drop its oldest waiting message instead of the new one. Excludes `refuse_publishers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drop_oldest: Option<bool>,
    /// Retired. A declared group always sets a refused message aside, so only true is accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(deprecated)]
    pub set_aside_refused: Option<bool>,
    /// Disconnect a member that leaves its oldest message unacknowledged for this long, in seconds or with a unit. 0: never.
    /// Default: 30 minutes.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "ack_timeout"
    )]
    #[schema(value_type = WrittenLimit, example = 300)]
    pub ack_timeout_seconds: Option<u32>,
    /// Keep finished and purged messages for this long, so that the group can be rewound. In seconds or with a unit. 0
    /// deletes the history.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "keep")]
    #[schema(value_type = WrittenLimit, example = 86_400)]
    pub keep_seconds: Option<u32>,
    /// Maximum size of the history, in bytes or with a unit. 0: as much as `max_bytes`.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "keep_size"
    )]
    #[schema(value_type = WrittenLimit, example = 1_073_741_824)]
    pub keep_bytes: Option<u64>,
    /// Whether every client that may read the topics may join on purpose. A new declaration needs this, or a join rule
    /// with users or roles, unless the node runs with `--dev`. It removes no join rule.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub anyone: bool,
}

fn size<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    size_of("max_bytes", input)
}

fn keep_size<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    size_of("keep_bytes", input)
}

fn ack_timeout<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u32>, D::Error> {
    duration_of("ack_timeout_seconds", input)
}

fn keep<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u32>, D::Error> {
    duration_of("keep_seconds", input)
}

fn size_of<'de, D: Deserializer<'de>>(name: &str, input: D) -> Result<Option<u64>, D::Error> {
    let value =
        crate::amounts::of_size(name, Value::deserialize(input)?).map_err(D::Error::custom)?;
    serde_json::from_value(value)
        .map_err(|_| D::Error::custom(format!("{name} takes a size such as 65536 or \"4GB\"")))
}

fn duration_of<'de, D: Deserializer<'de>>(name: &str, input: D) -> Result<Option<u32>, D::Error> {
    let value =
        crate::amounts::of_duration(name, Value::deserialize(input)?).map_err(D::Error::custom)?;
    serde_json::from_value(value)
        .map_err(|_| D::Error::custom(format!("{name} takes a time such as 300 or \"24h\"")))
}

/// A group with the state of its queue.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Group {
    /// The filter with `$share/GROUP/` or `$oshare/GROUP/`.
    pub filter: String,
    /// False for a group that has a queue because it has a persistent member. Its limits follow from those of its members.
    pub declared: bool,
    pub declaration: GroupFields,
    /// Messages that wait for a member with room.
    pub waiting: u64,
    /// Messages that members have got and not acknowledged.
    pub lent: u64,
    /// Messages that wait because the topic rules of a member forbid them.
    pub withheld: u64,
    /// Messages that have failed, and wait for an operator.
    pub set_aside: u64,
    /// The size of all these messages.
    pub bytes: u64,
    /// The age of the oldest waiting or lent message; 0 if there is none.
    pub oldest_age_seconds: u64,
    pub connected_members: u64,
    /// The connected members, and absent ones that may still have messages. Empty in a list of groups.
    pub members: Vec<GroupMember>,
    /// Whether the members get no messages until the group is resumed.
    pub paused: bool,
    /// The used share of the limits of the fullest partition.
    pub fill_percent: u64,
    /// Empty in a list of groups.
    pub partitions: Vec<GroupPartition>,
    /// Null without `keep_seconds`.
    pub history: Option<GroupHistory>,
    /// Null if every client may join whose topic rules allow the filter.
    pub join_rule: Option<JoinRule>,
    /// What needs the attention of an operator. The answer to a declaration has instead the limits that have fallen, or are
    /// below what the queue holds. Empty in a list of groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A session that takes messages from a group's queue.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct GroupMember {
    pub client_id: String,
    /// The node of its connection; null if it has none.
    pub node: Option<String>,
    /// Messages that it has not acknowledged.
    pub lent: u64,
    /// The QoS of its subscription; null while it takes no messages.
    pub qos: Option<u8>,
    /// For how long its oldest unacknowledged message has been the oldest, or its window has been full. `ack_timeout_seconds`
    /// limits this time.
    pub held_seconds: u64,
    /// Whether it has exceeded `ack_timeout_seconds` lately, and gets messages only while no other member takes any.
    pub demoted: bool,
}

/// One partition of a group's queue. Each has its own part of the limits.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct GroupPartition {
    pub number: u8,
    /// Waiting, lent, withheld and set-aside messages.
    pub messages: u64,
    pub bytes: u64,
    /// 10^15 stands for no limit.
    pub max_messages: u64,
    /// Its limit, or what the disk and the tenant's quota leave to it if that is less.
    pub max_bytes: u64,
    /// The used share of the higher of these limits.
    pub fill_percent: u64,
}

/// The finished and purged messages that a group keeps.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct GroupHistory {
    pub messages: u64,
    pub bytes: u64,
    pub max_bytes: u64,
    /// The earliest time to which the group can be rewound.
    #[schema(format = DateTime)]
    pub since: String,
    /// Why earlier messages are gone: `age`, `keep_bytes`, `quota`, `disk` or `operator`. Null if none are.
    pub cut_by: Option<String>,
}

/// Who may join a group. Without `users` and `roles`, every client may.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct JoinRule {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_qos: Option<u8>,
}

/// The waiting and lent messages of a group in the last hour.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct GroupBacklog {
    /// The beginning of the first step. The last step is not over yet.
    #[schema(format = DateTime)]
    pub from: String,
    pub step_seconds: u64,
    /// From old to new. Null for the time before a partition got its present leader.
    pub messages: Vec<Option<u64>>,
}

/// A message that waits in a group's queue.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct WaitingMessage {
    #[schema(example = "0-0-17")]
    pub id: String,
    /// The number of failed deliveries.
    pub deliveries: u32,
    /// Whether a member's topic rules forbid it, or it is too large for a member.
    pub withheld: bool,
    pub message: QueuedMessage,
}

/// The oldest messages in a group's queue.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct WaitingMessageList {
    pub items: Vec<WaitingMessage>,
}

/// The result of a rewind.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Rewound {
    /// The number of messages that wait again.
    pub messages: u64,
    /// The time to which the group was rewound.
    #[schema(format = DateTime)]
    pub to: String,
}

/// A message that has failed, and waits for an operator.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SetAsideMessage {
    #[schema(example = "0-17")]
    pub id: String,
    /// The number of failed deliveries.
    pub deliveries: u32,
    /// `connection_ended`, `ack_timeout`, `refused` or `session_ended`. This field and the next three are null for an
    /// old message that was stored without them.
    pub reason: Option<String>,
    /// The reason code with which the member refused the message.
    pub reason_code: Option<u8>,
    /// The client id of the member that had the message last.
    pub member: Option<String>,
    #[schema(format = DateTime)]
    pub set_aside_at: Option<String>,
    pub message: QueuedMessage,
}

/// The whole payload of a message.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct WholePayload {
    pub payload: String,
    pub payload_encoding: PayloadEncoding,
}

/// The number of messages that a request has purged or requeued.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct MovedMessages {
    pub messages: u64,
}

impl GroupFields {
    /// The value of `max_messages` and `max_bytes` that stands for no limit.
    pub const NO_LIMIT: u64 = 1_000_000_000_000_000;
}
