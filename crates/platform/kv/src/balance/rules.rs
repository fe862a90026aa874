//! The operators' rules for all ranges, and their stored form.

use std::num::NonZeroU16;
use std::time::Duration;

use bifrust_model::record;
use bytes::Bytes;

const VERSION: u8 = 1;

/// The operators' rules for all ranges; a [`RuleBook`](crate::RuleBook) stores them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rules {
    /// Voters of each range. More voters survive more failures, but each write waits for a majority
    /// of them. Sane: 3 or 5.
    pub voters: NonZeroU16,
    /// Learners of each range, in addition to the voters.
    pub learners: u16,
    /// How long a node may be unreachable before its replicas are replaced. A short time copies
    /// data after a mere restart, a long one leaves ranges with fewer replicas.
    pub replace_after: Duration,
    /// Bytes above which a range is split. Small ranges spread load better, but each one costs
    /// memory and messages.
    pub split_bytes: u64,
    /// Commands per second above which a range is split, so that several nodes share the work.
    pub split_commands: u32,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            voters: NonZeroU16::new(3).unwrap_or(NonZeroU16::MIN),
            learners: 0,
            replace_after: Duration::from_secs(10 * 60),
            split_bytes: 1 << 30,
            split_commands: 5_000,
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct RulesRecord {
    #[prost(uint32, tag = "1")]
    voters: u32,
    #[prost(uint32, tag = "2")]
    learners: u32,
    #[prost(uint64, tag = "3")]
    replace_after_ms: u64,
    #[prost(uint64, tag = "4")]
    split_bytes: u64,
    /// 0: the rules are from a program that knew no such limit.
    #[prost(uint32, tag = "5")]
    split_commands: u32,
}

impl Rules {
    /// Encodes the rules for storage.
    pub fn encode(&self) -> Bytes {
        let record = RulesRecord {
            voters: self.voters.get().into(),
            learners: self.learners.into(),
            replace_after_ms: u64::try_from(self.replace_after.as_millis()).unwrap_or(u64::MAX),
            split_bytes: self.split_bytes,
            split_commands: self.split_commands,
        };
        record::encode(VERSION, &record)
    }

    /// Decodes stored rules.
    pub fn decode(bytes: Bytes) -> Result<Self, record::RecordError> {
        let found: RulesRecord = record::decode(bytes, VERSION)?;
        let voters = u16::try_from(found.voters).ok().and_then(NonZeroU16::new);
        Ok(Self {
            voters: voters.ok_or(record::RecordError::Invalid("number of voters"))?,
            learners: u16::try_from(found.learners)
                .map_err(|_| record::RecordError::Invalid("number of learners"))?,
            replace_after: Duration::from_millis(found.replace_after_ms),
            split_bytes: found.split_bytes,
            split_commands: match found.split_commands {
                0 => Self::default().split_commands,
                limit => limit,
            },
        })
    }
}
