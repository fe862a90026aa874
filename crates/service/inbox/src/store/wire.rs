//! Encodings of commands in the log, and of what nodes send each other: replies, queries, answers
//! and pushes. Each begins with the version of its format.

mod answer;
mod command;
mod delivery;
mod field;
mod group;
mod push;
mod query;
mod reply;

#[cfg(test)]
mod tests;

use bifrust_model::record::{self, RecordError};
use bytes::{Bytes, BytesMut};

use crate::schema::{Reader, put_byte};

use field::Field;
pub(crate) use group::{Row, decode_loans, encode_loans};
pub(crate) use push::{Pushed, decode_pushes, encode_pushes};

/// Encodes the version and then the value. `size_hint` is the estimated length in bytes.
fn encode(version: u8, value: &impl Field, size_hint: usize) -> Bytes {
    let mut out = BytesMut::with_capacity(size_hint);
    put_byte(&mut out, version);
    value.put(&mut out);
    out.freeze()
}

/// Decodes the result of [`encode`].
fn decode<T: Field>(version: u8, bytes: Bytes) -> Result<T, RecordError> {
    let (_, body) = record::open(bytes, version)?;
    T::take(&mut Reader::new(body))
}
