//! The rows of a payload that several entries share. Their key is the key of the lowest of these entries, the holders. No
//! other entry ever has this key, and it is in the range of all holders.

use bifrust_model::record::{self, RecordError};
use bytes::{BufMut, Bytes, BytesMut};

use super::{Reader, put_bytes, put_varint};

const VERSION: u8 = 1;

/// The part of a shared payload that changes, and that a split has to search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holders {
    /// Number of entries that refer to the payload.
    pub(crate) count: u32,
    /// None of them has a higher key.
    pub(crate) last: Bytes,
}

impl Holders {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(8 + self.last.len());
        out.put_u8(VERSION);
        put_varint(&mut out, self.count.into());
        out.put_slice(&self.last);
        out.freeze()
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        let mut reader = Reader::new(record::open(value, VERSION)?.1);
        Ok(Self {
            count: reader.number()?,
            last: reader.rest(),
        })
    }
}

/// Encodes the row of a payload.
pub(crate) fn encode_payload(payload: &[u8]) -> Bytes {
    [&[VERSION], payload].concat().into()
}

pub(crate) fn decode_payload(value: Bytes) -> Result<Bytes, RecordError> {
    Ok(record::open(value, VERSION)?.1)
}

/// The key of the row that lists the holders of the payload with this key.
pub(crate) fn holder_keys_row(payload: &[u8]) -> Bytes {
    [payload, &[0]].concat().into()
}

/// Encodes the keys of the entries that were written with a payload. Only a split reads them.
pub(crate) fn encode_holder_keys(keys: &[Bytes]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    for key in keys {
        put_bytes(&mut out, key);
    }
    out.freeze()
}

pub(crate) fn decode_holder_keys(value: Bytes) -> Result<Vec<Bytes>, RecordError> {
    let mut reader = Reader::new(record::open(value, VERSION)?.1);
    let mut keys = Vec::new();
    while !reader.is_at_end() {
        keys.push(reader.copied_bytes()?);
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_rows_of_a_payload_read_back(count: u32, bytes: Vec<u8>, keys: Vec<Vec<u8>>) {
            prop_assert_eq!(&decode_payload(encode_payload(&bytes)).unwrap(), &bytes);
            let holders = Holders { count, last: bytes.into() };
            prop_assert_eq!(Holders::decode(holders.encode()).unwrap(), holders);
            let keys: Vec<Bytes> = keys.into_iter().map(Bytes::from).collect();
            prop_assert_eq!(decode_holder_keys(encode_holder_keys(&keys)).unwrap(), keys);
        }
    }
}
