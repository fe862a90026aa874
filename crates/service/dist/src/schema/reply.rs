//! Replies to commands, as the leader of a range sends them to other nodes.

use bifrust_kv::Wire;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// The route's row after the command; `None` if there is none, or the command is about several.
/// `SetShards` has a reply of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply(pub(crate) Option<Bytes>);

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(bytes = "bytes", optional, tag = "1")]
    row: Option<Bytes>,
}

impl Wire for Reply {
    fn encode(&self) -> Bytes {
        let row = self.0.clone();
        record::encode(VERSION, &Record { row })
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        // The index keeps the row while it loads other routes. Copy it, because a slice would keep
        // the whole message from the other node in memory.
        Ok(Self(record.row.map(|row| Bytes::copy_from_slice(&row))))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn replies_read_back(row in any::<Option<Vec<u8>>>()) {
            let reply = Reply(row.map(Bytes::from));
            prop_assert_eq!(Reply::decode(reply.encode()).unwrap(), reply);
        }

        #[test]
        fn any_bytes_are_a_reply_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Reply::decode([&[VERSION], &bytes[..]].concat().into());
        }
    }
}
