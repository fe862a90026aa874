//! Replies to commands, as nodes send them to each other.

use bifrust_kv::Wire;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::tenant;
use crate::store::{Refusal, Reply};

const VERSION: u8 = 1;

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(uint32, tag = "3")]
    refusal: u32,
}

// Kinds on the wire; their numbers must not change.
const NUMBER: u32 = 1;
const FULL: u32 = 2;
const DAMAGED: u32 = 3;
const DONE: u32 = 4;
const MORE: u32 = 5;
const REFUSED: u32 = 6;
const DELETED: u32 = 7;

const REFUSALS: [Refusal; 8] = [
    Refusal::Conflict,
    Refusal::NoTenant,
    Refusal::TooManyTenants,
    Refusal::TooManyDeletions,
    Refusal::TenantFull,
    Refusal::RegistryFull,
    Refusal::Quota,
    Refusal::Taken,
];

impl Wire for Reply {
    fn encode(&self) -> Bytes {
        let (kind, number, refusal) = match self {
            Self::Number(number) => (NUMBER, number.0, 0),
            Self::Full => (FULL, 0, 0),
            Self::Deleted => (DELETED, 0, 0),
            Self::Damaged => (DAMAGED, 0, 0),
            Self::Done => (DONE, 0, 0),
            Self::More => (MORE, 0, 0),
            Self::Refused { index, why } => (REFUSED, (*index).into(), *why as u32),
        };
        record::encode(
            VERSION,
            &Record {
                kind,
                number,
                refusal,
            },
        )
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        match record.kind {
            NUMBER => tenant::checked_number(record.number).map(Self::Number),
            FULL => Ok(Self::Full),
            DELETED => Ok(Self::Deleted),
            DAMAGED => Ok(Self::Damaged),
            DONE => Ok(Self::Done),
            MORE => Ok(Self::More),
            REFUSED => {
                let why = (REFUSALS.into_iter()).find(|why| *why as u32 == record.refusal);
                let refused = u32::try_from(record.number).ok().zip(why);
                let (index, why) = refused.ok_or(RecordError::Invalid("refusal"))?;
                Ok(Self::Refused { index, why })
            }
            _ => Err(RecordError::Invalid("reply kind")),
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantNumber;
    use proptest::prelude::*;

    use super::*;

    fn replies() -> impl Strategy<Value = Reply> {
        prop_oneof![
            (1..u64::MAX).prop_map(|number| Reply::Number(TenantNumber(number))),
            Just(Reply::Full),
            Just(Reply::Deleted),
            Just(Reply::Damaged),
            Just(Reply::Done),
            Just(Reply::More),
            (any::<u32>(), prop::sample::select(&REFUSALS[..]))
                .prop_map(|(index, why)| Reply::Refused { index, why }),
        ]
    }

    proptest! {
        #[test]
        fn replies_read_back(reply in replies()) {
            prop_assert_eq!(Reply::decode(reply.encode()).unwrap(), reply);
        }

        #[test]
        fn any_bytes_are_a_reply_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Reply::decode(bytes.into());
        }
    }
}
