//! The queues of groups.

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

/// The declaration of a group. In a request, a field that is left out keeps its value. A response has all fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields, expecting = "the table of a group")]
pub struct GroupFields {
    /// Maximum number of messages in the queue. Default: 1,000,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1_000_000_000_000_000_u64)]
    pub max_messages: Option<u64>,
    /// Maximum size of these messages, in bytes or with a unit. Default: 1 GiB.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "size")]
    #[schema(value_type = WrittenLimit, example = 1_073_741_824)]
    pub max_bytes: Option<u64>,
    /// While the queue is full, refuse publishers instead of dropping their messages for this group.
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
    /// A message of QoS 1 is set aside after this many failed deliveries. When a member's connection ends, only its oldest
    /// unacknowledged message in each partition counts as failed. 0: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 4_294_967_295_u32)]
    pub max_deliveries: Option<u32>,
}

fn size<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    let value = crate::amounts::of_size("max_bytes", Value::deserialize(input)?);
    let size = value.and_then(|value| {
        serde_json::from_value(value)
            .map_err(|_| "max_bytes takes a size such as 65536 or \"4GB\"".to_owned())
    });
    size.map_err(serde::de::Error::custom)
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
    /// Messages that have reached `max_deliveries`, and wait for an operator.
    pub set_aside: u64,
    /// The size of all these messages.
    pub bytes: u64,
    /// The age of the oldest waiting or lent message; 0 if there is none.
    pub oldest_age_seconds: u64,
    pub connected_members: u64,
    /// The connected members, and absent ones that may still have messages. Empty in a list of groups.
    pub members: Vec<GroupMember>,
    /// Only in the answer to a declaration: the limits that have fallen, or are below what the queue holds.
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
}

/// A message that has reached the `max_deliveries` of its group.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SetAsideMessage {
    #[schema(example = "0-17")]
    pub id: String,
    /// The number of failed deliveries.
    pub deliveries: u32,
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
