//! Counts the fields of a record before it is decoded. An empty row takes 2 bytes in a record, and 72 in memory.

use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};

use super::part::PAGE_BYTES;

/// A page ends when its keys and values have [`PAGE_BYTES`], and no key is empty. One more field names the range.
const FIELDS_MAX: usize = PAGE_BYTES + 1;

/// Whether a record has more fields than any that a backup can have. The fields within those of the tag `nested` count too.
pub fn are_too_many(record: &[u8], nested: Option<u32>) -> bool {
    let within = |(tag, mut value): (u32, &[u8])| {
        let is_nested = Some(tag) == nested && decode_varint(&mut value).is_ok();
        1 + if is_nested {
            fields(value).take(FIELDS_MAX).count()
        } else {
            0
        }
    };
    let mut count = 0;
    record.len() > 2 * FIELDS_MAX
        && fields(record).any(|field| {
            count += within(field);
            count > FIELDS_MAX
        })
}

/// The tag and the encoded value of each field. Ends at a damaged one, at which decoding fails too.
fn fields(mut record: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, wire_type) = decode_key(&mut record).ok()?;
        let value = record;
        skip_field(wire_type, tag, &mut record, DecodeContext::default()).ok()?;
        Some((tag, &value[..value.len() - record.len()]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_number_of_fields_counts_and_not_their_size() {
        let rows = |count| [0x12, 1, 0].repeat(count);
        assert!(!are_too_many(&rows(FIELDS_MAX), None));
        assert!(are_too_many(&rows(FIELDS_MAX + 1), None));
        let mut one = vec![0x32];
        prost::encoding::encode_varint(3 * FIELDS_MAX as u64, &mut one);
        one.extend(rows(FIELDS_MAX));
        assert!(!are_too_many(&one, None) && are_too_many(&one, Some(6)));
    }
}
