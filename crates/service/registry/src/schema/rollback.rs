//! The record of a rollback. It exists until the data of all services has been reconciled.

use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// The key of the row.
pub(crate) const KEY: [u8; 1] = [super::ROLLBACK];

/// Some ranges have lost acknowledged writes, in a recovery or a restore, so other ranges may refer to what they lack.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Rollback {
    /// Tells rollbacks apart. A later one has a higher number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Whether the reconciliation has failed for so long that nodes no longer wait for it.
    #[prost(bool, tag = "2")]
    pub is_overdue: bool,
}

pub(crate) fn encode(rollback: Rollback) -> Bytes {
    record::encode(VERSION, &rollback)
}

pub(crate) fn decode(bytes: Bytes) -> Result<Rollback, RecordError> {
    record::decode(bytes, VERSION)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_read_back(number: u64, is_overdue: bool) {
            let rollback = Rollback { number, is_overdue };
            prop_assert_eq!(decode(encode(rollback)).unwrap(), rollback);
        }
    }
}
