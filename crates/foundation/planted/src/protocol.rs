//! Violations of the MQTT standard; the conformance suite has to find each of them.

/// One violation. The environment variable `BIFRUST_TEST_FAULT` selects it by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Fault {
    /// A second CONNECT is ignored.
    SecondConnect = 1,
    /// PINGREQ is not answered.
    PingUnanswered = 2,
    /// PUBACK and PUBREC carry a wrong packet identifier.
    PubackIdentifier = 3,
    /// A repeated QoS 2 message is delivered again.
    DuplicateTaken = 4,
    /// RETAIN is forwarded to subscribers without Retain As Published.
    RetainPassedOn = 5,
    /// Messages are sent with the QoS of their publisher.
    QosNotLowered = 6,
    /// No Local is ignored.
    NoLocalIgnored = 7,
    /// DISCONNECT does not drop the will.
    WillAfterDisconnect = 8,
    /// Wills are not stored.
    WillLost = 9,
    /// Wills are never retained.
    WillNotRetained = 10,
    /// CONNACK never says that a session is present.
    SessionPresentZero = 11,
    /// Clean Start is ignored.
    CleanStartIgnored = 12,
    /// The keep alive is not enforced.
    KeepAliveIgnored = 13,
    /// An older connection of a client is not ended.
    OlderConnectionStays = 14,
    /// The reason codes of SUBACK and UNSUBACK are in reverse order.
    CodesReversed = 15,
    /// UNSUBSCRIBE is acknowledged, but the subscription remains.
    UnsubscribeIgnored = 16,
    /// The client's Receive Maximum is ignored.
    WindowIgnored = 17,
    /// The client's Maximum Packet Size is ignored.
    PacketMaximumIgnored = 18,
    /// Message properties are not forwarded.
    PropertiesLost = 19,
    /// Message Expiry Interval does not count down.
    ExpiryStands = 20,
    /// Subscription identifiers are not stored.
    SubscriptionIdentifierLost = 21,
    /// Topic aliases above the maximum are accepted.
    AliasMaximumIgnored = 22,
    /// WebSocket text frames are accepted like binary ones.
    TextFrameTaken = 23,
    /// CONNACK does not contain the assigned client identifier.
    AssignedIdentifierUntold = 24,
    /// PUBREL is not repeated on the next connection.
    PubrelNotRepeated = 25,
}
