//! Errors of decoding and encoding.

use crate::frame::PacketType;
use crate::packet::Version;
use crate::primitive::Reader;
use crate::reason::ReasonCode;

/// Maximum number of bytes of a string that an error quotes.
const QUOTE_MAX: usize = 100;

/// Why bytes are not a valid packet. `field` and `packet` tell where the error is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The packet type does not exist in the protocol version of the connection.
    #[error("packet type {0} is reserved")]
    ReservedPacketType(u8),
    /// The packet type requires other flags in the fixed header.
    #[error("flags {flags:#06b} are not allowed in {packet}")]
    InvalidFlags {
        /// The packet type of the fixed header.
        packet: PacketType,
        /// The low nibble of the first byte.
        flags: u8,
    },
    /// A variable byte integer has more than four bytes, or more than its value needs.
    #[error("{field} is not a valid variable byte integer")]
    InvalidVarint {
        /// What was being read.
        field: &'static str,
    },
    /// The packet ends before the field is complete.
    #[error("packet ends within {field}")]
    Truncated {
        /// What was being read.
        field: &'static str,
    },
    /// There are bytes after the last field.
    #[error("{packet} has bytes after its last field")]
    TrailingBytes {
        /// The packet type.
        packet: PacketType,
    },
    /// A string is not well-formed UTF-8.
    #[error("{field} is not well-formed UTF-8")]
    InvalidUtf8 {
        /// Which string.
        field: &'static str,
        /// Where its length is in the packet's body.
        at: u32,
    },
    /// A string contains U+0000.
    #[error("{field} contains U+0000")]
    NulCharacter {
        /// Which string.
        field: &'static str,
        /// Where its length is in the packet's body.
        at: u32,
    },
    /// DUP is set on a QoS 0 PUBLISH.
    #[error("DUP is set on a QoS 0 PUBLISH")]
    DupWithQos0,
    /// Both QoS bits are set.
    #[error("{field} is 3, but the highest QoS is 2")]
    QosThree {
        /// The field with the QoS.
        field: &'static str,
    },
    /// A bit that must be 0 is 1.
    #[error("a reserved bit of the {field} is set")]
    ReservedBits {
        /// Which byte of flags.
        field: &'static str,
    },
    /// The packet identifier is zero.
    #[error("packet identifier is zero")]
    ZeroPacketId,
    /// A PUBLISH has neither a topic name nor a topic alias.
    #[error("topic name is empty and there is no topic alias")]
    EmptyTopic,
    /// A packet that needs at least one entry in its payload has none.
    #[error("{packet} has no payload")]
    EmptyPayload {
        /// The packet type.
        packet: PacketType,
    },
    /// A value that the standard forbids.
    #[error("{field} must not be {value}")]
    InvalidValue {
        /// Which field.
        field: &'static str,
        /// Its value.
        value: u32,
    },
    /// The topic alias is zero.
    #[error("topic alias is zero")]
    ZeroTopicAlias,
    /// A property that is unknown or not allowed in this packet.
    #[error("property {id:#04x} is not allowed in {packet}")]
    PropertyNotAllowed {
        /// The property identifier.
        id: u32,
        /// The packet type.
        packet: PacketType,
    },
    /// A property occurs more than once, although only one is allowed.
    #[error("{property} appears more than once")]
    DuplicateProperty {
        /// The property's name.
        property: &'static str,
    },
    /// A reason code that is not allowed in this packet.
    #[error("reason code {code:#04x} is not allowed in {packet}")]
    InvalidReasonCode {
        /// The packet type.
        packet: PacketType,
        /// The code.
        code: u8,
    },
    /// Will QoS or Will Retain is set, but the will flag is not.
    #[error("will QoS or will retain is set without the will flag")]
    WillFlagsWithoutWill,
    /// A 3.x CONNECT has a password but no user name.
    #[error("password without a user name")]
    PasswordWithoutUserName,
    /// There is authentication data without an authentication method, or an AUTH without a method.
    #[error("authentication method is missing")]
    MissingAuthenticationMethod,
    /// A CONNACK refuses the connection, but reports a session.
    #[error("a CONNACK with an error code has the session present flag")]
    SessionPresentOnError,
    /// The protocol name in CONNECT is not one of MQTT.
    #[error("unknown protocol name")]
    UnknownProtocol,
    /// The protocol level in CONNECT is not supported.
    #[error("unsupported protocol level {level}")]
    UnsupportedVersion {
        /// The protocol level that the client sent.
        level: u8,
    },
}

impl DecodeError {
    /// The error in words, with the beginning of a string that is wrong. `body` is what was decoded.
    pub fn describe(&self, body: &[u8]) -> String {
        if let Self::InvalidUtf8 { field, at } | Self::NulCharacter { field, at } = *self
            && let mut reader = Reader::borrowed(body.get(at as usize..).unwrap_or_default())
            && let Ok(range) = reader.block(field)
        {
            let text = reader.bytes(range);
            // A string whose length is wrong runs into the next field, which may be the password. The length of that
            // field begins with a control character.
            let control = text.iter().position(u8::is_ascii_control);
            let len = control.map_or(text.len(), |at| at + 1).min(QUOTE_MAX);
            let quoted = text[..len].escape_ascii();
            return format!("{self}: {quoted}");
        }
        self.to_string()
    }

    /// The v5 reason code for this error.
    pub fn reason(&self) -> ReasonCode {
        match self {
            Self::ZeroTopicAlias => ReasonCode::TOPIC_ALIAS_INVALID,
            Self::UnknownProtocol | Self::UnsupportedVersion { .. } => {
                ReasonCode::UNSUPPORTED_PROTOCOL_VERSION
            }
            // The packets can be parsed, but their data is "not allowed by the protocol" (1.2).
            Self::ZeroPacketId
            | Self::EmptyTopic
            | Self::EmptyPayload { .. }
            | Self::InvalidValue { .. }
            | Self::DuplicateProperty { .. }
            | Self::InvalidReasonCode { .. }
            | Self::MissingAuthenticationMethod
            | Self::SessionPresentOnError => ReasonCode::PROTOCOL_ERROR,
            Self::ReservedPacketType(_)
            | Self::InvalidFlags { .. }
            | Self::InvalidVarint { .. }
            | Self::Truncated { .. }
            | Self::TrailingBytes { .. }
            | Self::InvalidUtf8 { .. }
            | Self::NulCharacter { .. }
            | Self::DupWithQos0
            | Self::QosThree { .. }
            | Self::ReservedBits { .. }
            | Self::PropertyNotAllowed { .. }
            | Self::WillFlagsWithoutWill
            | Self::PasswordWithoutUserName => ReasonCode::MALFORMED_PACKET,
        }
    }
}

/// Why a CONNECT is invalid, and in which version to answer it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{source}")]
pub struct ConnectError {
    /// The version in the packet; `None` if it could not be read or is not supported.
    pub version: Option<Version>,
    /// The error.
    pub source: DecodeError,
}

/// Why a packet cannot be encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The packet is longer than the peer accepts, or than MQTT allows.
    #[error("packet of {len} bytes exceeds the limit of {max}")]
    TooLarge {
        /// Length of the whole packet.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// A string or binary field is longer than 65,535 bytes.
    #[error("{field} is longer than 65,535 bytes")]
    FieldTooLong {
        /// Which field.
        field: &'static str,
    },
    /// A string contains U+0000.
    #[error("{field} contains U+0000")]
    NulCharacter {
        /// Which string.
        field: &'static str,
    },
    /// The protocol version cannot express this packet.
    #[error("{packet} does not exist in this version of MQTT")]
    NotInVersion {
        /// The packet type.
        packet: PacketType,
    },
    /// A reason code that is not allowed in this packet.
    #[error("reason code {code:#04x} is not allowed in {packet}")]
    InvalidReasonCode {
        /// The packet type.
        packet: PacketType,
        /// The code.
        code: u8,
    },
    /// A packet identifier is present at QoS 0, or missing at QoS 1 or 2.
    #[error("packet identifier is set at QoS 0 or missing at QoS 1 or 2")]
    PacketIdMismatch,
    /// A value that the standard forbids.
    #[error("{field} has a forbidden value")]
    InvalidValue {
        /// Which field.
        field: &'static str,
    },
}
