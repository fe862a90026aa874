//! The meta row of a topic: what commands need to know about its message, without the message
//! itself.

use bifrust_model::Hlc;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// The latest change of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) stamp: Hlc,
    /// The topic has no message. The row remains for a while to reject older messages.
    pub(crate) is_cleared: bool,
    /// When the message expires, in milliseconds since 1970; 0 if it does not expire.
    pub(crate) expires_ms: u64,
    /// The size of the body row's value. 0 if there is none, or if an older program wrote the row.
    pub(crate) bytes: u32,
}

impl Meta {
    /// The row of a stored message.
    pub(crate) fn kept(stamp: Hlc, expires_ms: u64, bytes: usize) -> Self {
        Self {
            stamp,
            is_cleared: false,
            expires_ms,
            bytes: u32::try_from(bytes).unwrap_or(0),
        }
    }

    /// The row of a cleared topic.
    pub(crate) fn cleared(stamp: Hlc) -> Self {
        Self {
            stamp,
            is_cleared: true,
            expires_ms: 0,
            bytes: 0,
        }
    }

    /// Whether the message has expired at `now_ms`.
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.may_expire() && self.expires_ms <= now_ms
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
        let record: Record = record::decode(bytes, VERSION)?;
        Ok(Self {
            stamp: Hlc(record.stamp),
            is_cleared: record.is_cleared,
            expires_ms: record.expires_ms,
            bytes: record.bytes,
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
            let meta = Meta { stamp: Hlc(stamp), is_cleared, expires_ms, bytes };
            prop_assert_eq!(Meta::decode(meta.encode()).unwrap(), meta);
        }

        #[test]
        fn any_bytes_are_a_row_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Meta::decode(bytes.into());
        }
    }
}
