//! The meta row of a topic: what commands need to know about its message. In a cluster, a small message is in this
//! row too, because a second row would cost as much as the first.

use bifrust_model::Hlc;
use bifrust_model::record::{self, RecordError};
use bytes::{Buf as _, Bytes};

const VERSION: u8 = 1;

/// The version of a row that contains its message: the stamp, the expiry, and the body.
const INLINE: u8 = 2;
const INLINE_HEAD_BYTES: usize = 1 + 2 * size_of::<u64>();

/// The largest encoded message that is stored inside its meta row, in bytes. A new leader reads all meta rows.
pub(crate) const INLINE_BYTES_MAX: usize = 512;

/// The latest change of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) stamp: Hlc,
    /// The topic has no message. The row remains for a while to reject older messages.
    pub(crate) is_cleared: bool,
    /// When the message expires, in milliseconds since 1970; 0 if it does not expire.
    pub(crate) expires_ms: u64,
    /// The size of the encoded message. 0 if there is none, or if an older program wrote the row.
    pub(crate) bytes: u32,
    /// Whether the message is in this row, so that the topic has no body row.
    pub(crate) is_inline: bool,
}

impl Meta {
    /// The row of a stored message.
    pub(crate) fn kept(stamp: Hlc, expires_ms: u64, bytes: usize) -> Self {
        Self {
            stamp,
            is_cleared: false,
            expires_ms,
            bytes: u32::try_from(bytes).unwrap_or(0),
            is_inline: false,
        }
    }

    /// The row of a cleared topic.
    pub(crate) fn cleared(stamp: Hlc) -> Self {
        Self {
            stamp,
            is_cleared: true,
            expires_ms: 0,
            bytes: 0,
            is_inline: false,
        }
    }

    /// Whether the message has expired at `now_ms`.
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.may_expire() && self.expires_ms <= now_ms
    }

    /// Whether the topic has a body row.
    pub(crate) fn has_body_row(&self) -> bool {
        !self.is_cleared && !self.is_inline
    }

    /// Whether the message has an expiry.
    pub(crate) fn may_expire(&self) -> bool {
        self.expires_ms != 0
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Record {
    #[prost(fixed64, tag = "1")]
    stamp: u64,
    #[prost(bool, tag = "2")]
    is_cleared: bool,
    #[prost(uint64, tag = "3")]
    expires_ms: u64,
    #[prost(uint32, tag = "4")]
    bytes: u32,
}

impl Meta {
    /// Encodes a row that contains its message.
    pub(crate) fn encode_inline(&self, body: &[u8]) -> Bytes {
        let (stamp, expiry) = (self.stamp.0.to_be_bytes(), self.expires_ms.to_be_bytes());
        [&[INLINE][..], &stamp, &expiry, body].concat().into()
    }

    /// The encoded message, if this row contains it.
    pub(crate) fn inline_body(mut row: Bytes) -> Option<Bytes> {
        if row.len() < INLINE_HEAD_BYTES || row[0] != INLINE {
            return None;
        }
        row.advance(INLINE_HEAD_BYTES);
        Some(row)
    }

    /// Encodes a row without a message.
    pub(crate) fn encode(&self) -> Bytes {
        let record = Record {
            stamp: self.stamp.0,
            is_cleared: self.is_cleared,
            expires_ms: self.expires_ms,
            bytes: self.bytes,
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let (version, mut rest) = record::open(bytes, INLINE)?;
        if version == INLINE {
            let (Ok(stamp), Ok(expires_ms)) = (rest.try_get_u64(), rest.try_get_u64()) else {
                return Err(RecordError::Invalid("stamp and expiry"));
            };
            return Ok(Self {
                is_inline: true,
                ..Self::kept(Hlc(stamp), expires_ms, rest.len())
            });
        }
        let record: Record = prost::Message::decode(rest)?;
        Ok(Self {
            stamp: Hlc(record.stamp),
            is_cleared: record.is_cleared,
            expires_ms: record.expires_ms,
            bytes: record.bytes,
            is_inline: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_read_back(
            stamp in any::<u64>(),
            is_cleared in any::<bool>(),
            expires_ms in any::<u64>(),
            bytes in any::<u32>(),
        ) {
            let meta = Meta { stamp: Hlc(stamp), is_cleared, expires_ms, bytes, is_inline: false };
            prop_assert_eq!(Meta::decode(meta.encode()).unwrap(), meta);
            prop_assert_eq!(Meta::inline_body(meta.encode()), None);
        }

        #[test]
        fn rows_with_a_message_read_back(stamp: u64, expires_ms: u64, body: Vec<u8>) {
            let meta = Meta { is_inline: true, ..Meta::kept(Hlc(stamp), expires_ms, body.len()) };
            let row = meta.encode_inline(&body);
            prop_assert_eq!(Meta::decode(row.clone()).unwrap(), meta);
            // Earlier releases must refuse a row whose message they would not find.
            prop_assert!(record::open(row.clone(), VERSION).is_err());
            prop_assert_eq!(Meta::inline_body(row), Some(body.into()));
        }

        #[test]
        fn any_bytes_are_a_row_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Meta::decode(bytes.into());
        }
    }
}
