//! Replies to commands, as the leader of a range sends them to other nodes.

use bifrust_kv::Wire;
use bifrust_model::Hlc;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// What a command has made of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reply {
    /// The route's row after the command; `None` if there is none, or the command is about several. `SetShards` has the
    /// masks of its routes here.
    pub(crate) row: Option<Bytes>,
    /// The stamp of the change because of which the command was discarded as late.
    pub(crate) newer: Option<Hlc>,
}

impl Reply {
    pub(crate) fn of(row: Option<Bytes>) -> Self {
        Self { row, newer: None }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(bytes = "bytes", optional, tag = "1")]
    row: Option<Bytes>,
    #[prost(fixed64, optional, tag = "2")]
    newer: Option<u64>,
}

impl Wire for Reply {
    fn encode(&self) -> Bytes {
        let (row, newer) = (self.row.clone(), self.newer.map(|stamp| stamp.0));
        record::encode(VERSION, &Record { row, newer })
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        // The index keeps the row while it loads other routes. Copy it, because a slice would keep
        // the whole message from the other node in memory.
        Ok(Self {
            row: record.row.map(|row| Bytes::copy_from_slice(&row)),
            newer: record.newer.map(Hlc),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn replies_read_back(row in any::<Option<Vec<u8>>>(), newer in any::<Option<u64>>()) {
            let reply = Reply { row: row.map(Bytes::from), newer: newer.map(Hlc) };
            prop_assert_eq!(Reply::decode(reply.encode()).unwrap(), reply);
        }

        #[test]
        fn any_bytes_are_a_reply_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Reply::decode([&[VERSION], &bytes[..]].concat().into());
        }
    }
}
