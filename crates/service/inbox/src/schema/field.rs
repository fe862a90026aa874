//! Fields of records without protobuf: variable-length integers and length-prefixed bytes.

use bifrust_model::ClientId;
use bifrust_model::record::RecordError;
use bytes::{Buf as _, Bytes, BytesMut};

/// Maximum number of bytes of a variable-length integer.
const VARINT_MAX: usize = 10;

/// Appends one byte. `BufMut::put_u8` takes three times the instructions, because it calls `memcpy`.
#[inline]
pub(crate) fn put_byte(out: &mut BytesMut, byte: u8) {
    out.extend_from_slice(&[byte]);
}

/// Appends an integer with seven bits per byte, the lowest bits first.
#[inline]
pub(crate) fn put_varint(out: &mut BytesMut, value: u64) {
    if value < 0x80 {
        put_byte(out, value as u8);
    } else {
        put_long_varint(out, value);
    }
}

fn put_long_varint(out: &mut BytesMut, mut value: u64) {
    if value < 0x4000 {
        return out.extend_from_slice(&[value as u8 | 0x80, (value >> 7) as u8]);
    }
    let mut bytes = [0; VARINT_MAX];
    let mut len = 0;
    for byte in &mut bytes {
        len += 1;
        if value < 0x80 {
            *byte = value as u8;
            break;
        }
        *byte = value as u8 | 0x80;
        value >>= 7;
    }
    out.extend_from_slice(&bytes[..len]);
}

/// Number of bytes that [`put_varint`] appends for this integer.
pub(crate) fn varint_len(value: u64) -> usize {
    if value < 0x80 {
        return 1;
    }
    let bits = u64::BITS - (value | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

/// Appends the length and then the bytes.
pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    if !bytes.is_empty() {
        out.extend_from_slice(bytes);
    }
}

/// Reads fields from the start of a record. Returned bytes share the record's memory.
pub(crate) struct Reader(Bytes);

impl Reader {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self(bytes)
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn u8(&mut self) -> Result<u8, RecordError> {
        Ok(u8::from_be_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, RecordError> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    pub(crate) fn u128(&mut self) -> Result<u128, RecordError> {
        Ok(u128::from_be_bytes(self.array()?))
    }

    pub(crate) fn varint(&mut self) -> Result<u64, RecordError> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7F);
            if bits << shift >> shift != bits {
                return Err(RecordError::Invalid("number"));
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(RecordError::Invalid("number"))
    }

    /// A variable-length integer that has to fit into the type `T`.
    pub(crate) fn number<T: TryFrom<u64>>(&mut self) -> Result<T, RecordError> {
        T::try_from(self.varint()?).map_err(|_| RecordError::Invalid("number"))
    }

    /// Length-prefixed bytes.
    pub(crate) fn bytes(&mut self) -> Result<Bytes, RecordError> {
        let len: usize = self.number()?;
        self.take(len)
    }

    /// Length-prefixed text.
    pub(crate) fn text(&mut self) -> Result<bytestring::ByteString, RecordError> {
        bytestring::ByteString::try_from(self.bytes()?).map_err(|_| RecordError::Invalid("text"))
    }

    /// A copy of length-prefixed bytes, which does not keep the record in memory.
    pub(crate) fn copied_bytes(&mut self) -> Result<Bytes, RecordError> {
        self.with_bytes(Bytes::copy_from_slice)
    }

    /// A length-prefixed client identifier. The error names the `field`.
    pub(crate) fn client_id(&mut self, field: &'static str) -> Result<ClientId, RecordError> {
        let id = self.with_bytes(|bytes| ClientId::new(str::from_utf8(bytes).ok()?).ok())?;
        id.ok_or(RecordError::Invalid(field))
    }

    /// Lends length-prefixed bytes to `read`, which costs less than a reference to the record's memory.
    fn with_bytes<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T, RecordError> {
        let len: usize = self.number()?;
        let value = read(self.0.get(..len).ok_or(RecordError::Invalid("length"))?);
        self.0.advance(len);
        Ok(value)
    }

    /// The number of items that follow. Each takes at least one byte, so a number above the
    /// remaining length is an error.
    pub(crate) fn count(&mut self) -> Result<usize, RecordError> {
        let count: usize = self.number()?;
        if count > self.0.len() {
            return Err(RecordError::Invalid("count"));
        }
        Ok(count)
    }

    /// All remaining bytes.
    pub(crate) fn rest(self) -> Bytes {
        self.0
    }

    fn take(&mut self, len: usize) -> Result<Bytes, RecordError> {
        if len > self.0.len() {
            return Err(RecordError::Invalid("length"));
        }
        Ok(self.0.split_to(len))
    }

    /// Copies the next bytes, which costs less than a reference to the record's memory.
    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let found = self.0.first_chunk().copied();
        let array = found.ok_or(RecordError::Invalid("length"))?;
        self.0.advance(N);
        Ok(array)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fields_read_back(number: u64, shift in 0u32..64, bytes: Vec<u8>) {
            let number = number >> shift;
            let mut out = BytesMut::new();
            put_varint(&mut out, number);
            prop_assert_eq!(out.len(), varint_len(number));
            put_bytes(&mut out, &bytes);
            let mut reader = Reader::new(out.freeze());
            prop_assert_eq!(reader.varint().unwrap(), number);
            prop_assert_eq!(&reader.bytes().unwrap()[..], &bytes[..]);
            prop_assert!(reader.rest().is_empty());
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let _ = Reader::new(bytes.clone().into()).varint(); // no panic
            let _ = Reader::new(bytes.into()).text(); // no panic
        }
    }
}
