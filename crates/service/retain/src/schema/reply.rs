//! Replies to commands, as the leader of a range sends them to other nodes.

use bifrust_kv::Wire;
use bifrust_model::Hlc;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// The stamp of the topic's message if that is another one and not older than the one in the command, which had no effect
/// then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reply(pub(crate) Option<Hlc>);

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(fixed64, optional, tag = "1")]
    newer: Option<u64>,
}

impl Wire for Reply {
    fn encode(&self) -> Bytes {
        let newer = self.0.map(|stamp| stamp.0);
        record::encode(VERSION, &Record { newer })
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        Ok(Self(record.newer.map(Hlc)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_read_back() {
        for reply in [Reply(None), Reply(Some(Hlc(0))), Reply(Some(Hlc(u64::MAX)))] {
            assert_eq!(Reply::decode(reply.encode()).unwrap(), reply);
        }
    }
}
