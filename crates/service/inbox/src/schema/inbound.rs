//! A QoS 2 publish from the session's client whose packet identifier is not released yet.

use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// The state of the publish. Its packet identifier is in the key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Inbound {
    /// Tells apart the uses of the packet identifier. Increases across all identifiers of the
    /// session.
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    /// Whether the message was certainly routed.
    #[prost(bool, tag = "2")]
    pub(crate) is_routed: bool,
    /// The connection that sent the publish first.
    #[prost(uint64, tag = "3")]
    pub(crate) epoch: u64,
    /// When the publish arrived. A release from the same connection with an earlier stamp belongs
    /// to an earlier publish.
    #[prost(uint64, tag = "4")]
    pub(crate) stamp: u64,
    /// The picked group members, encoded by `bifrust-dist`. Empty until they are picked.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) picks: Bytes,
    /// A hash of the topic and the payload. Old rows have none.
    #[prost(fixed64, optional, tag = "6")]
    pub(crate) content_hash: Option<u64>,
    /// Whether a rollback may have lost the release of the packet identifier.
    #[prost(bool, tag = "7")]
    pub(crate) is_in_doubt: bool,
}

impl Inbound {
    pub(crate) fn encode(&self) -> Bytes {
        record::encode(VERSION, self)
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        record::decode(value, VERSION)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_survives_its_row(
            generation: u64, is_routed: bool, epoch: u64, stamp: u64, picks: Vec<u8>,
            content_hash: Option<u64>, is_in_doubt: bool,
        ) {
            let picks = picks.into();
            let inbound = Inbound { generation, is_routed, epoch, stamp, picks, content_hash, is_in_doubt };
            prop_assert_eq!(Inbound::decode(inbound.encode()).unwrap(), inbound);
        }
    }
}
