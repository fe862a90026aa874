//! Frames, the messages of the protocol on a link. A frame has a common head, the fixed fields of
//! its kind, a header and a payload.
//!
//! ```text
//! length u32 | kind u8 | flags u8 | fixed u8 | 0 u8 | id u64 | fixed fields | header | payload
//! ```
//!
//! All integers are little-endian. `length` counts the bytes after it, and `fixed` those of the
//! fixed fields. A newer version may add fixed fields at the end, and kinds of frames with the
//! [`MAY_SKIP`] bit; older readers skip both. `docs/internals/protocol-rpc.md` has the tables.

#[cfg(test)]
mod page;
mod read;
#[cfg(test)]
mod tests;
mod write;

use bytes::Bytes;

pub use read::read;

/// The newest protocol version of this program.
pub const VERSION: u16 = 1;

/// Bytes of the head, including the length.
pub const HEAD: usize = 16;

/// Bytes of the fixed fields of the kind that has most.
const FIELDS_MAX: usize = Kind::Request.fixed();

/// Largest payload of one frame, in bytes. A longer payload continues in `Part` frames, between
/// which other messages can be sent.
pub const PAYLOAD_MAX: usize = 64 << 10;

/// Largest header of a message, in bytes.
pub const HEADER_MAX: usize = u16::MAX as usize;

/// Bytes of the longest frame, including the length.
pub const FRAME_MAX: usize = HEAD + u8::MAX as usize + HEADER_MAX + PAYLOAD_MAX;

/// Frames of an unknown kind with this bit are skipped. Any other unknown kind ends the link.
pub const MAY_SKIP: u8 = 0x80;

pub(crate) const PRIORITY_BITS: u8 = 0b11;
pub(crate) const FROM_RESPONDER: u8 = 0b100;

/// Kinds of frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A message that expects an answer.
    Request = 1,
    /// A message that expects no answer.
    OneWay = 2,
    /// The result of a request.
    Answer = 4,
    /// The next part of a payload that is longer than one frame allows.
    Part = 5,
    /// The sender no longer needs the answer to a request.
    Cancel = 8,
    /// The receiver may send more bytes: flow control.
    Credit = 9,
    /// Asks the peer for a `Pong`, to check the connection.
    Ping = 10,
    /// The answer to `Ping`.
    Pong = 11,
    /// The sender accepts no new requests and closes the connection when the open ones are
    /// answered.
    Leave = 12,
    /// The sender's time.
    Clock = 0x81,
}

impl Kind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 10] = [
        Self::Request,
        Self::OneWay,
        Self::Answer,
        Self::Part,
        Self::Cancel,
        Self::Credit,
        Self::Ping,
        Self::Pong,
        Self::Leave,
        Self::Clock,
    ];

    fn of(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Request,
            2 => Self::OneWay,
            4 => Self::Answer,
            5 => Self::Part,
            8 => Self::Cancel,
            9 => Self::Credit,
            10 => Self::Ping,
            11 => Self::Pong,
            12 => Self::Leave,
            0x81 => Self::Clock,
            _ => return None,
        })
    }

    /// Bytes of the fixed fields in this version.
    pub const fn fixed(self) -> usize {
        match self {
            Self::Request | Self::OneWay => 22,
            Self::Answer => 8,
            Self::Cancel => 2,
            Self::Credit => 4,
            Self::Part | Self::Ping | Self::Pong | Self::Leave | Self::Clock => 0,
        }
    }
}

/// Priority of a message. Each has its own flow control window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Priority {
    /// Messages that the cluster depends on: consensus, leases, membership.
    Consensus = 0,
    /// Requests of clients.
    #[default]
    Data = 1,
    /// Background transfers, such as snapshots of ranges.
    Bulk = 2,
}

impl Priority {
    /// All priorities, the highest first.
    pub const ALL: [Self; 3] = [Self::Consensus, Self::Data, Self::Bulk];

    /// Its position in [`ALL`](Self::ALL).
    pub const fn index(self) -> usize {
        self as usize
    }
}

/// Destination of a message on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Target {
    /// Number of the service, the same on all nodes.
    pub service: u16,
    /// Instance of the service on that node.
    pub instance: u32,
    /// Method of the service.
    pub method: u16,
}

/// Whether a call expects an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The call expects an answer.
    Request,
    /// The call expects no answer.
    OneWay,
}

impl CallKind {
    fn frame_kind(self) -> Kind {
        match self {
            Self::Request => Kind::Request,
            Self::OneWay => Kind::OneWay,
        }
    }
}

/// The first frame of a message to a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Whether the call expects an answer.
    pub kind: CallKind,
    /// Id chosen by the sender. It may be 0 only for a one-way message in a single frame.
    pub id: u64,
    /// Priority of the message.
    pub priority: Priority,
    /// The service, its instance and the method.
    pub target: Target,
    /// Milliseconds until the caller ignores an answer; 0 means no limit.
    pub timeout_ms: u32,
    /// Messages with the same lane reach the service in the order they were sent; 0 means no order.
    pub lane: u32,
    /// Bytes of the whole payload. If it is larger than one frame allows, `Part` frames follow; all
    /// frames of a message but the last are full.
    pub total: u32,
    /// Header for the service.
    pub header: Bytes,
    /// The first bytes of the payload.
    pub payload: Bytes,
}

/// The first frame of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Id of the request.
    pub id: u64,
    /// Priority of the request.
    pub priority: Priority,
    /// 0 if the request succeeded, otherwise an error; see [`Status`](crate::Status).
    pub status: u16,
    /// Bytes of the whole payload, as in [`Call`].
    pub total: u32,
    /// Header from the service.
    pub header: Bytes,
    /// The first bytes of the payload.
    pub payload: Bytes,
}

/// Which side of a request sends a frame. Each side chooses the ids of its own requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Side {
    /// The sender of the frame sent the request.
    Requester,
    /// The sender of the frame answers the request.
    Responder,
}

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A message to a service.
    Call(Call),
    /// The result of a request.
    Answer(Answer),
    /// The next part of a payload.
    Part {
        /// Id of the message.
        id: u64,
        /// `Requester` if the message is a [`Call`].
        side: Side,
        /// The next bytes.
        payload: Bytes,
    },
    /// The sender no longer needs the answer to a request.
    Cancel {
        /// Id of the request.
        id: u64,
        /// The reason, as a [`Status`](crate::Status).
        status: u16,
    },
    /// The peer may send more bytes.
    Credit {
        /// `Requester` for credit for answers, `Responder` for credit for calls.
        side: Side,
        /// Priority of the messages.
        priority: Priority,
        /// Credit in bytes, counted over whole messages.
        bytes: u32,
    },
    /// Asks for a `Pong` with the same id.
    Ping {
        /// Any number.
        id: u64,
    },
    /// The answer to a `Ping`.
    Pong {
        /// Id of the `Ping`.
        id: u64,
    },
    /// The sender accepts no new requests.
    Leave,
    /// The messages behind this one were sent at this time.
    Clock {
        /// A stamp of the sender's [`NodeClock`](crate::NodeClock).
        stamp: u64,
    },
}

impl Frame {
    /// The kind of the frame.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Call(call) => call.kind.frame_kind(),
            Self::Answer(_) => Kind::Answer,
            Self::Part { .. } => Kind::Part,
            Self::Cancel { .. } => Kind::Cancel,
            Self::Credit { .. } => Kind::Credit,
            Self::Ping { .. } => Kind::Ping,
            Self::Pong { .. } => Kind::Pong,
            Self::Leave => Kind::Leave,
            Self::Clock { .. } => Kind::Clock,
        }
    }

    /// The payload, if the kind has one.
    pub fn payload(&self) -> Option<&Bytes> {
        match self {
            Self::Call(call) => Some(&call.payload),
            Self::Answer(answer) => Some(&answer.payload),
            Self::Part { payload, .. } => Some(payload),
            _ => None,
        }
    }
}

/// Why received bytes are not a valid frame. The link ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length is below that of a head or above that of the longest frame.
    #[error("the length of a frame from another node is invalid: {0} bytes")]
    InvalidLength(u32),
    /// The kind is unknown and does not have the `MAY_SKIP` bit.
    #[error("a frame from another node has the unknown kind {0}")]
    UnknownKind(u8),
    /// A flag or reserved byte is set that this kind does not use.
    #[error("a frame of kind {0} from another node has a reserved flag set")]
    ReservedFlag(u8),
    /// The priority is unknown.
    #[error("a frame from another node has an unknown priority")]
    UnknownPriority,
    /// The frame is shorter than its fixed fields and header.
    #[error("a frame of kind {0} from another node is shorter than its fields")]
    Truncated(u8),
    /// The frame continues after its last field.
    #[error("a frame of kind {0} from another node has extra bytes at its end")]
    TrailingBytes(u8),
    /// The payload is longer than one frame allows.
    #[error("a frame from another node has a payload of {0} bytes, which is too long")]
    PayloadTooLong(usize),
    /// Parts are to follow although the frame is not full.
    #[error(
        "a frame of kind {0} from another node continues in another frame although it is not full"
    )]
    NotFull(u8),
    /// The payload is longer than the total in the same frame.
    #[error(
        "a frame from another node has {0} bytes of payload, but its message has only {1} bytes"
    )]
    TotalTooSmall(usize, u32),
    /// The id is 0 where one is required, or set where none is allowed.
    #[error("a frame of kind {0} from another node has an invalid id")]
    InvalidId(u8),
    /// A `Part` frame without payload or a `Credit` frame without credit.
    #[error("a frame of kind {0} from another node is empty")]
    Empty(u8),
}
