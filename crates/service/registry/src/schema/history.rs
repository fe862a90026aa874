//! The rows by which nodes follow changes: the head with the latest revision, and for each recent revision the key
//! of the item that changed. Also the size of each owner's items.

use bifrust_model::TenantNumber;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::item::Id;

const VERSION: u8 = 1;

/// Exists from the first declared change or rollback on.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Head {
    /// Number of changes so far.
    #[prost(uint64, tag = "1")]
    pub(crate) revision: u64,
    /// The sum of the sizes of all owners, in bytes.
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
    /// How many numbers up to the last one belong to no tenant: those of deleted tenants, and those that a rollback skipped.
    #[prost(uint64, tag = "3")]
    pub(crate) deleted: u64,
    /// Number of deleted tenants whose data may still exist.
    #[prost(uint64, tag = "4")]
    pub(crate) unfinished: u64,
    /// Whether the [conversion](crate::Converter) of rights has ended for good.
    #[prost(bool, tag = "5")]
    pub(crate) is_converted: bool,
}

impl Head {
    pub(crate) fn key() -> Bytes {
        [&[super::SEQUENCE][..], b"revision"].concat().into()
    }

    pub(crate) fn write(&self) -> Bytes {
        record::encode(VERSION, self)
    }

    pub(crate) fn read(bytes: Bytes) -> Result<Self, RecordError> {
        record::decode(bytes, VERSION)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Changed {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

pub(crate) fn key(revision: u64) -> Bytes {
    let revision = revision.to_be_bytes();
    [&[super::HISTORY][..], &revision].concat().into()
}

pub(crate) fn encode(id: &Id) -> Bytes {
    record::encode(VERSION, &Changed { key: id.key() })
}

pub(crate) fn decode(bytes: Bytes) -> Result<Id, RecordError> {
    Id::of_key(&record::decode::<Changed>(bytes, VERSION)?.key)
}

/// The key of the size of an owner's items. The value has the format of a [sequence](super::sequence).
pub(crate) fn size_key(owner: TenantNumber) -> Bytes {
    [&[super::SIZE][..], &owner.key()].concat().into()
}

/// The key of the number of an owner's items of one kind, in the same format.
pub(crate) fn count_key(owner: TenantNumber, kind: crate::Kind) -> Bytes {
    [&[super::COUNT][..], &owner.key(), &[kind as u8]]
        .concat()
        .into()
}

/// The key of the number of the tenant that has a host name, in the same format.
pub(crate) fn host_key(name: &str) -> Bytes {
    [&[super::HOST][..], name.as_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::schema::item::tests::rows;

    proptest! {
        #[test]
        fn rows_read_back((id, _) in rows(), numbers in any::<[u64; 4]>(), is_converted in any::<bool>()) {
            prop_assert_eq!(decode(encode(&id)).unwrap(), id);
            let [revision, bytes, deleted, unfinished] = numbers;
            let head = Head { revision, bytes, deleted, unfinished, is_converted };
            prop_assert_eq!(Head::read(head.write()).unwrap(), head);
        }

        #[test]
        fn any_bytes_are_a_row_or_not(bytes in any::<Vec<u8>>()) {
            let _ = Head::read(bytes.clone().into());
            let _ = decode(bytes.into());
        }
    }
}
