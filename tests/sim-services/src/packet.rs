//! What clients and brokers send each other, as the record sees it. `packet/bytes.rs` translates from and to MQTT.

mod bytes;

use std::time::Duration;

use bifrust_mqtt_codec::{Qos, ReasonCode};

pub(crate) use self::bytes::{
    FORBIDDEN_LEVEL, decode, filter_text, payload, published, take_packet,
};

/// A message, identified by its publisher and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Published {
    /// Number of the client. Wills have numbers from [`WILLS`] on.
    pub(crate) publisher: u8,
    /// Number of the message; they rise with each publish of a client. A will has the number of its connection.
    pub(crate) number: u32,
}

/// What is added to the number of a client for its will.
pub(crate) const WILLS: u8 = 100;

impl Published {
    pub(crate) fn is_will(self) -> bool {
        self.publisher >= WILLS
    }

    /// The client that has published it, or whose will it is.
    pub(crate) fn client(self) -> u8 {
        self.publisher % WILLS
    }
}

/// Number of topics for ordinary messages.
pub(crate) const TOPICS: u8 = 4;

/// The topic of wills, and of the messages by which clients say that they are online again.
pub(crate) const STATUS: u8 = TOPICS;

/// Number of retained messages per topic.
pub(crate) const PLACES: u8 = 8;

/// Number of groups: each of the first topics has one with `$share`, then one with `$oshare`.
pub(crate) const GROUPS: u8 = 6;

/// The first of the groups that transient sessions join, too.
pub(crate) const FIRST_MIXED: u8 = 4;

/// Whether the will of a client and its "online" have RETAIN.
pub(crate) fn retains_status(client: u8) -> bool {
    client.is_multiple_of(2)
}

/// Whether a client subscribes to a topic with QoS 2, and not with QoS 1.
pub(crate) fn has_qos_2(client: u8, topic: u8) -> bool {
    !(client + topic).is_multiple_of(2)
}

/// What a client subscribes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Filter {
    /// All messages of a topic.
    Topic(u8),
    /// The messages that a group gives to this member.
    Group(u8),
}

impl Filter {
    /// The topic whose messages match.
    pub(crate) fn topic(self) -> u8 {
        match self {
            Self::Topic(topic) => topic,
            Self::Group(group) => group / 2,
        }
    }

    /// Whether this is a group that keeps the order of each publisher.
    pub(crate) fn is_ordered(self) -> bool {
        matches!(self, Self::Group(group) if group % 2 == 1)
    }

    /// Whether this is a group with persistent and transient members. Its messages may move between members.
    pub(crate) fn is_mixed(self) -> bool {
        matches!(self, Self::Group(FIRST_MIXED..))
    }
}

/// A PUBLISH of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Publish {
    /// 0 with QoS 0.
    pub(crate) id: u16,
    pub(crate) message: Published,
    pub(crate) topic: u8,
    pub(crate) qos: Qos,
    /// Set for a message with RETAIN: which of the topic's retained messages it replaces.
    pub(crate) place: Option<u8>,
    /// Whether the client has no permission for it.
    pub(crate) is_forbidden: bool,
    /// The DUP flag.
    pub(crate) is_repeated: bool,
}

/// Who connects with the id of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum User {
    /// The client itself.
    Owner,
    /// Another user of the tenant, with the right password.
    Stranger,
    /// The client's user name with a wrong password.
    Impostor,
}

/// A CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connect {
    pub(crate) user: User,
    pub(crate) clean_start: bool,
    /// The delay of the will, if there is one.
    pub(crate) will: Option<Duration>,
}

/// From a client to its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToBroker {
    Connect(Connect),
    Publish(Publish),
    Pubrel(u16),
    Puback(u16),
    Pubrec(u16),
    Pubcomp(u16),
    Subscribe {
        filter: Filter,
        wants_retained: bool,
    },
    Unsubscribe(Filter),
    Disconnect,
}

/// A PUBLISH of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delivery {
    /// 0 with QoS 0.
    pub(crate) id: u16,
    pub(crate) qos: Qos,
    pub(crate) message: Published,
    /// Whether it is sent because it was retained.
    pub(crate) is_retained: bool,
    /// The group that has picked the client for this message.
    pub(crate) group: Option<u8>,
    /// The DUP flag.
    pub(crate) is_repeated: bool,
}

/// From a broker to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToClient {
    Connack {
        session_present: bool,
    },
    /// A CONNACK that refuses the client.
    NotConnected(ReasonCode),
    Puback(u16),
    /// The message was refused, and no subscriber has got it.
    Refused(u16, ReasonCode),
    Pubrec(u16),
    Pubcomp(u16),
    /// Whether the subscription was granted.
    Suback(bool),
    /// Whether the subscription has ended.
    Unsuback(bool),
    Publish(Delivery),
    Pubrel(u16),
    Disconnect(ReasonCode),
    /// The broker has closed the connection.
    Closed,
}
