//! A subscription. Its topic filter is in the key.

use std::num::NonZeroU32;

use bifrust_model::SubscriptionOptions;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use crate::DormantMark;

const VERSION: u8 = 1;

/// A subscription, or one that has ended and may still have a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SubscriptionRow {
    pub(crate) options: SubscriptionOptions,
    /// Whether the subscription has ended for the client, and only its route may still exist.
    pub(crate) is_leaving: bool,
    /// Stamp of the SUBSCRIBE if its retained messages may not all be in the queue yet; otherwise
    /// 0.
    pub(crate) owed_since: u64,
    /// `None` unless the subscription is dormant.
    pub(crate) dormant: Option<DormantMark>,
    /// Whether the session may have seats in the group's queue. The row then outlasts its route, so that the next
    /// connection finds the unfinished loans.
    pub(crate) is_seated: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    flags: u32,
    #[prost(uint32, tag = "2")]
    id: u32,
    #[prost(bool, tag = "3")]
    is_leaving: bool,
    #[prost(uint64, tag = "4")]
    owed_since: u64,
    #[prost(uint64, optional, tag = "5")]
    dormant_counted_ms: Option<u64>,
    #[prost(uint32, tag = "6")]
    dormant_repeats: u32,
    #[prost(bool, tag = "7")]
    is_seated: bool,
}

impl SubscriptionRow {
    pub(crate) fn encode(&self) -> Bytes {
        let record = Record {
            flags: self.options.flags().into(),
            id: self.options.id.map_or(0, NonZeroU32::get),
            is_leaving: self.is_leaving,
            owed_since: self.owed_since,
            is_seated: self.is_seated,
            dormant_counted_ms: self.dormant.map(|it| it.counted_ms),
            dormant_repeats: self.dormant.map_or(0, |it| it.repeats),
        };
        record::encode(VERSION, &record)
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(value, VERSION)?;
        let flags = u8::try_from(record.flags).map_err(|_| RecordError::Invalid("options"))?;
        let options = SubscriptionOptions::from_flags(flags, NonZeroU32::new(record.id))
            .ok_or(RecordError::Invalid("options"))?;
        Ok(Self {
            options,
            is_leaving: record.is_leaving,
            owed_since: record.owed_since,
            is_seated: record.is_seated,
            dormant: record.dormant_counted_ms.map(|counted_ms| DormantMark {
                counted_ms,
                repeats: record.dormant_repeats,
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_survives_its_row(flags in 0u8..0x40, id: u32, is_leaving: bool, is_seated: bool, owed_since: u64) {
            if let Some(options) = SubscriptionOptions::from_flags(flags, NonZeroU32::new(id)) {
                let dormant = owed_since.checked_mul(2).map(|counted_ms| DormantMark { counted_ms, repeats: id });
                let row = SubscriptionRow { options, is_leaving, is_seated, owed_since, dormant };
                prop_assert_eq!(SubscriptionRow::decode(row.encode()).unwrap(), row);
            }
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let _ = SubscriptionRow::decode(bytes.into()); // no panic
        }
    }
}
