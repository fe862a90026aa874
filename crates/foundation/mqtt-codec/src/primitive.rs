//! Reads the data types of section 1.5 from the body of a packet.

use std::ops::Range;

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::DecodeError;
use crate::packet::PacketId;
use crate::varint::{self, Varint};

/// A position in a body. It always counts from the start of the body, even within a section.
#[derive(Clone, Debug)]
pub(crate) struct Reader<'a> {
    data: &'a [u8],
    at: usize,
    /// The allocation that contains `data`. If there is none, kept fields are copied one by one.
    source: Option<&'a Bytes>,
}

impl<'a> Reader<'a> {
    /// Reads borrowed bytes. Kept fields are copied.
    pub(crate) fn borrowed(data: &'a [u8]) -> Self {
        Self {
            data,
            at: 0,
            source: None,
        }
    }

    /// Reads a shared body. Kept fields are slices of it.
    pub(crate) fn shared(source: &'a Bytes) -> Self {
        Self {
            data: source,
            at: 0,
            source: Some(source),
        }
    }

    pub(crate) fn at(&self) -> usize {
        self.at
    }

    pub(crate) fn remaining(&self) -> usize {
        self.data.len() - self.at
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.remaining() == 0
    }

    #[inline]
    fn advance(&mut self, len: usize, field: &'static str) -> Result<Range<usize>, DecodeError> {
        if len > self.remaining() {
            return Err(DecodeError::Truncated { field });
        }
        let start = self.at;
        self.at += len;
        Ok(start..self.at)
    }

    #[inline]
    fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], DecodeError> {
        let bytes = self.data[self.at..]
            .first_chunk()
            .ok_or(DecodeError::Truncated { field })?;
        self.at += N;
        Ok(*bytes)
    }

    #[inline]
    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        self.array(field).map(|[byte]| byte)
    }

    #[inline]
    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        self.array(field).map(u16::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        self.array(field).map(u32::from_be_bytes)
    }

    #[inline]
    pub(crate) fn varint(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        match varint::read(&self.data[self.at..]) {
            // MQTT-1.5.5-1: in the fewest bytes.
            Varint::Value(value, used) if used == 1 || used == varint::len(value as usize) => {
                self.at += used;
                Ok(value)
            }
            Varint::Incomplete => Err(DecodeError::Truncated { field }),
            Varint::Value(..) | Varint::Invalid => Err(DecodeError::InvalidVarint { field }),
        }
    }

    /// Reads a packet identifier, which must not be zero (MQTT-2.2.1-3).
    #[inline]
    pub(crate) fn packet_id(&mut self) -> Result<PacketId, DecodeError> {
        PacketId::new(self.u16("packet identifier")?).ok_or(DecodeError::ZeroPacketId)
    }

    /// Returns a reader that ends after the next `len` bytes, and skips these bytes in this one.
    pub(crate) fn section(&mut self, len: usize, field: &'static str) -> Result<Self, DecodeError> {
        let range = self.advance(len, field)?;
        Ok(Self {
            data: &self.data[..range.end],
            at: range.start,
            source: self.source,
        })
    }

    /// Reads a field with a two-byte length prefix, and returns its range.
    #[inline]
    pub(crate) fn block(&mut self, field: &'static str) -> Result<Range<usize>, DecodeError> {
        let len = self.u16(field)?;
        self.advance(usize::from(len), field)
    }

    /// The bytes in a range that this reader has returned.
    pub(crate) fn bytes(&self, range: Range<usize>) -> &'a [u8] {
        &self.data[range]
    }

    /// Returns a range as [`Bytes`]: a slice of the body's allocation if there is one, or else a
    /// copy.
    #[inline]
    pub(crate) fn keep(&self, range: Range<usize>) -> Bytes {
        match self.source {
            Some(source) => source.slice(range),
            None => Bytes::copy_from_slice(&self.data[range]),
        }
    }

    /// Reads a UTF-8 string (MQTT-1.5.4-1, MQTT-1.5.4-2) to keep.
    #[inline]
    pub(crate) fn string(&mut self, field: &'static str) -> Result<ByteString, DecodeError> {
        let (at, range) = (self.at as u32, self.block(field)?);
        if self.data[range.clone()].contains(&0) {
            return Err(DecodeError::NulCharacter { field, at });
        }
        ByteString::try_from(self.keep(range)).map_err(|_| DecodeError::InvalidUtf8 { field, at })
    }

    /// Skips the next string if it is `text`, and returns whether it was.
    #[inline]
    pub(crate) fn skip_string(&mut self, text: &str) -> bool {
        let is_next = self.data[self.at..]
            .split_first_chunk()
            .is_some_and(|(len, rest)| {
                usize::from(u16::from_be_bytes(*len)) == text.len()
                    && rest.starts_with(text.as_bytes())
            });
        if is_next {
            self.at += 2 + text.len();
        }
        is_next
    }

    /// Reads a UTF-8 string without keeping it.
    #[inline]
    pub(crate) fn str(&mut self, field: &'static str) -> Result<&'a str, DecodeError> {
        let (at, range) = (self.at as u32, self.block(field)?);
        let bytes = &self.data[range];
        if bytes.contains(&0) {
            return Err(DecodeError::NulCharacter { field, at });
        }
        std::str::from_utf8(bytes).map_err(|_| DecodeError::InvalidUtf8 { field, at })
    }

    /// Reads binary data (1.5.6) to keep.
    pub(crate) fn binary(&mut self, field: &'static str) -> Result<Bytes, DecodeError> {
        let range = self.block(field)?;
        Ok(self.keep(range))
    }

    /// Reads a byte that must be 0 or 1.
    pub(crate) fn flag(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(DecodeError::InvalidValue {
                field,
                value: value.into(),
            }),
        }
    }
}
