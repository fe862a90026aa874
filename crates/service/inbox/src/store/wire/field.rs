//! How the fields of commands, replies, queries and answers are encoded. Logs contain commands, so
//! the encodings must not change.

use std::sync::Arc;

use bifrust_dist::RoutingKey;
use bifrust_model::record::RecordError;
use bifrust_model::{
    ClientId, Hlc, Incarnation, NodeId, NodeRef, SessionKey, Subscription, SubscriptionOptions,
    TenantNumber, Topic, TopicFilter,
};
use bifrust_session_dict::ConnectionRef;
use bytes::{BufMut, Bytes, BytesMut};

use crate::schema::{
    EntryHeader, Reader, WillRow, put_byte, put_bytes, put_ended, put_varint, take_ended,
};
use crate::store::AtEnd;

/// Most values of a list for which memory is reserved. Its length is not trustworthy, and a value can be much larger than
/// its shortest encoding.
const RESERVED_MAX: usize = 16;

/// A part of a command, reply, query or answer.
pub(super) trait Field: Sized {
    /// Appends the encoded value.
    fn put(&self, out: &mut BytesMut);

    /// Decodes the result of [`Self::put`].
    fn take(from: &mut Reader) -> Result<Self, RecordError>;

    /// Appends the values of a list, without their number.
    fn put_list(values: &[Self], out: &mut BytesMut) {
        for value in values {
            value.put(out);
        }
    }

    /// Decodes the result of [`Self::put_list`] for a list of `count` values.
    fn take_list(from: &mut Reader, count: usize) -> Result<Vec<Self>, RecordError> {
        let mut values = Vec::with_capacity(count.min(RESERVED_MAX));
        for _ in 0..count {
            values.push(Self::take(from)?);
        }
        Ok(values)
    }
}

/// Encodes a struct as its fields in the given order. Those after a semicolon are left out, and decoded as their default.
macro_rules! in_order {
    ($($name:ident { $($field:ident),+ $(; $omitted:ident)? })+) => {$(
        impl Field for $name {
            fn put(&self, out: &mut BytesMut) {
                $(self.$field.put(out);)+
            }

            fn take(from: &mut Reader) -> Result<Self, RecordError> {
                Ok(Self { $($field: Field::take(from)?,)+ $($omitted: Default::default(),)? })
            }
        }
    )+};
}

/// Encodes an enum as the number of the variant, followed by its fields in the given order. The
/// numbers must not change. An unknown number is an error with the given text. A number after a semicolon is only read,
/// by the given function.
macro_rules! by_kind {
    ($($name:ident, $what:literal {
        $($kind:literal => $variant:ident $({ $($field:ident),+ })? $(($inner:ident))?)+
        $(; $retired:literal => $read:ident)?
    })+) => {$(
        impl Field for $name {
            fn put(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$variant $({ $($field),+ })? $(($inner))? => {
                        $crate::schema::put_byte(out, $kind);
                        $($($field.put(out);)+)?
                        $($inner.put(out);)?
                    })+
                }
            }

            fn take(from: &mut Reader) -> Result<Self, RecordError> {
                Ok(match from.u8()? {
                    $($kind => Self::$variant
                        $({ $($field: Field::take(from)?),+ })?
                        $(({ let $inner = Field::take(from)?; $inner }))?,)+
                    $($retired => $read(from)?,)?
                    _ => return Err(RecordError::Invalid($what)),
                })
            }
        }
    )+};
}

pub(super) use by_kind;
pub(super) use in_order;

in_order! {
    SessionKey { tenant, client }
    NodeRef { id, incarnation }
    ConnectionRef { node, shard, slot, generation }
    Subscription { filter, options }
    RoutingKey { session, packet_id, generation }
}

macro_rules! numbers {
    ($($kind:ty)+) => {$(
        impl Field for $kind {
            fn put(&self, out: &mut BytesMut) {
                put_varint(out, u64::from(*self));
            }

            fn take(from: &mut Reader) -> Result<Self, RecordError> {
                from.number()
            }
        }
    )+};
}

numbers! { u8 u16 u32 }

impl Field for usize {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, *self as u64);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        from.number()
    }
}

/// Consecutive numbers in a list are usually close to each other, so lists are encoded as
/// differences.
impl Field for u64 {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, *self);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        from.varint()
    }

    fn put_list(values: &[Self], out: &mut BytesMut) {
        let mut last = 0u64;
        for value in values {
            put_varint(out, zigzag(value.wrapping_sub(last)));
            last = *value;
        }
    }

    fn take_list(from: &mut Reader, count: usize) -> Result<Vec<Self>, RecordError> {
        let mut values = Vec::with_capacity(count.min(RESERVED_MAX));
        let mut last = 0u64;
        for _ in 0..count {
            last = last.wrapping_add(unzigzag(from.varint()?));
            values.push(last);
        }
        Ok(values)
    }
}

/// Encodes small positive and negative differences as small numbers.
fn zigzag(step: u64) -> u64 {
    let step = step.cast_signed();
    ((step << 1) ^ (step >> 63)).cast_unsigned()
}

fn unzigzag(code: u64) -> u64 {
    (code >> 1) ^ (code & 1).wrapping_neg()
}

macro_rules! wrapped {
    ($($name:ident($inner:ty))+) => {$(
        impl Field for $name {
            fn put(&self, out: &mut BytesMut) {
                self.0.put(out);
            }

            fn take(from: &mut Reader) -> Result<Self, RecordError> {
                <$inner>::take(from).map($name)
            }
        }
    )+};
}

wrapped! { Hlc(u64) TenantNumber(u64) Incarnation(u64) NodeId(u128) }

impl Field for u128 {
    fn put(&self, out: &mut BytesMut) {
        out.put_u128(*self);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        from.u128()
    }
}

impl Field for bool {
    fn put(&self, out: &mut BytesMut) {
        put_byte(out, u8::from(*self));
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        match from.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(RecordError::Invalid("truth value")),
        }
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        bool::take(from)?.then(|| T::take(from)).transpose()
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.len() as u64);
        T::put_list(self, out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let count = from.count()?;
        T::take_list(from, count)
    }
}

impl<T: Field + Default + PartialEq> Field for AtEnd<T> {
    fn put(&self, out: &mut BytesMut) {
        if self.0 != T::default() {
            self.0.put(out);
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        if from.is_at_end() {
            return Ok(Self::default());
        }
        T::take(from).map(Self)
    }
}

impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut BytesMut) {
        T::put(self, out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        T::take(from).map(Self::new)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok((A::take(from)?, B::take(from)?))
    }
}

impl<A: Field, B: Field, C: Field> Field for (A, B, C) {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
        self.2.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok((A::take(from)?, B::take(from)?, C::take(from)?))
    }
}

impl Field for Bytes {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        from.bytes()
    }
}

impl Field for Arc<str> {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self.as_bytes());
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok((&*from.text()?).into())
    }
}

impl Field for ClientId {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self.as_str().as_bytes());
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        from.client_id("client")
    }
}

impl Field for Topic {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self.as_str().as_bytes());
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Self::new(from.text()?).map_err(|_| RecordError::Invalid("topic"))
    }
}

impl Field for TopicFilter {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self.as_str().as_bytes());
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Self::new(from.text()?).map_err(|_| RecordError::Invalid("filter"))
    }
}

impl Field for SubscriptionOptions {
    fn put(&self, out: &mut BytesMut) {
        put_byte(out, self.flags());
        self.id.map_or(0, u32::from).put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let flags = from.u8()?;
        let id = std::num::NonZeroU32::new(u32::take(from)?);
        Self::from_flags(flags, id).ok_or(RecordError::Invalid("options"))
    }
}

impl Field for crate::Will {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, &WillRow(self.clone()).encode());
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok(WillRow::decode(from.bytes()?)?.0)
    }
}

impl Field for crate::EndedConnection {
    fn put(&self, out: &mut BytesMut) {
        put_ended(out, self);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        take_ended(from)
    }
}

impl Field for EntryHeader {
    fn put(&self, out: &mut BytesMut) {
        Self::put(self, out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Self::take(from)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn steps_read_back(step: u64) {
            prop_assert_eq!(unzigzag(zigzag(step)), step);
        }
    }
}
