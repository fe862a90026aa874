//! What the server reports about each message that it sends to a subscriber, if a sink asks for that.

use std::collections::HashSet;

use bifrust_model::{ClientId, Qos, TenantName};

/// The tenants whose deliveries are reported. By default there are none.
#[derive(Clone, Debug)]
pub enum DeliveryTenants {
    /// Only these tenants.
    Listed(HashSet<TenantName>),
    /// All tenants.
    All,
}

impl Default for DeliveryTenants {
    fn default() -> Self {
        Self::Listed(HashSet::new())
    }
}

impl DeliveryTenants {
    /// Adds these tenants, or all tenants for `None`.
    pub fn add(&mut self, more: Option<&HashSet<TenantName>>) {
        match (&mut *self, more) {
            (Self::Listed(listed), Some(more)) => listed.extend(more.iter().cloned()),
            _ => *self = Self::All,
        }
    }

    pub(crate) fn contains(&self, tenant: &TenantName) -> bool {
        match self {
            Self::Listed(listed) => listed.contains(tenant),
            Self::All => true,
        }
    }
}

/// A step in the delivery of a message to a subscriber. The steps are named after BifroMQ's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryStep {
    /// A PUBLISH of QoS 0 was written to the connection.
    Qos0Pushed,
    /// A PUBLISH of QoS 1 was written to the connection.
    Qos1Pushed,
    /// The subscriber has sent PUBACK.
    Qos1Confirmed,
    /// A PUBLISH of QoS 2 was written to the connection.
    Qos2Pushed,
    /// The subscriber has sent PUBREC.
    Qos2Received,
    /// The subscriber has sent PUBCOMP, or has ended the exchange by a PUBREC with an error.
    Qos2Confirmed,
}

impl DeliveryStep {
    pub(crate) const ALL: [Self; 6] = [
        Self::Qos0Pushed,
        Self::Qos1Pushed,
        Self::Qos1Confirmed,
        Self::Qos2Pushed,
        Self::Qos2Received,
        Self::Qos2Confirmed,
    ];

    pub(crate) fn pushed(qos: Qos) -> Self {
        match qos {
            Qos::AtMostOnce => Self::Qos0Pushed,
            Qos::AtLeastOnce => Self::Qos1Pushed,
            Qos::ExactlyOnce => Self::Qos2Pushed,
        }
    }

    /// The last step for a message of QoS 1 or 2.
    pub(crate) fn confirmed(qos: Qos) -> Self {
        match qos {
            Qos::ExactlyOnce => Self::Qos2Confirmed,
            _ => Self::Qos1Confirmed,
        }
    }

    /// The QoS at which the subscriber gets the message.
    pub fn qos(self) -> Qos {
        match self {
            Self::Qos0Pushed => Qos::AtMostOnce,
            Self::Qos1Pushed | Self::Qos1Confirmed => Qos::AtLeastOnce,
            Self::Qos2Pushed | Self::Qos2Received | Self::Qos2Confirmed => Qos::ExactlyOnce,
        }
    }

    /// The type of its event.
    pub fn name(self) -> &'static str {
        match self {
            Self::Qos0Pushed => "QOS0_PUSHED",
            Self::Qos1Pushed => "QOS1_PUSHED",
            Self::Qos1Confirmed => "QOS1_CONFIRMED",
            Self::Qos2Pushed => "QOS2_PUSHED",
            Self::Qos2Received => "QOS2_RECEIVED",
            Self::Qos2Confirmed => "QOS2_CONFIRMED",
        }
    }
}

/// One step for one message and one subscriber.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// What has happened.
    pub step: DeliveryStep,
    /// The packet identifier; `None` at QoS 0.
    pub packet_id: Option<u16>,
    /// `None` for the acknowledgement of a message that was pushed on an earlier connection, or that the shard had no room
    /// to remember.
    pub message: Option<&'a Pushed>,
}

/// A message as it was pushed to a subscriber, without its payload.
#[derive(Clone, Debug)]
pub struct Pushed {
    /// The topic name. It is a copy, because a `Topic` shares its memory with the payload.
    pub topic: Box<str>,
    /// The client id of the publisher.
    pub publisher: ClientId,
    /// The size of the payload.
    pub payload_bytes: usize,
    /// The RETAIN flag of the packet.
    pub retain: bool,
    /// The DUP flag of the packet.
    pub dup: bool,
}
