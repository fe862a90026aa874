//! Compares distinguished names as RFC 5280 (7.1) does: string types, letter case and extra spaces do not matter.

use stringprep::x520prep;
use x509_parser::asn1_rs::Tag;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// Longer values are compared byte by byte, because normalization can multiply their size.
const VALUE_BYTES_MAX: usize = 1024;

/// Bytes that are equal for matching names. Their hashes are stored, so this form must not change.
pub(crate) fn normalized(name: &X509Name<'_>) -> Vec<u8> {
    joined(name.iter().map(|part| {
        let mut attributes: Vec<_> = part.iter().map(attribute).collect();
        attributes.sort_unstable();
        joined(attributes)
    }))
}

fn joined(parts: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let with_length = |part: Vec<u8>| (part.len() as u64).to_be_bytes().into_iter().chain(part);
    parts.into_iter().flat_map(with_length).collect()
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Vec<u8> {
    let bytes = attribute.as_slice();
    let text = decoded(attribute.attr_value().tag(), bytes);
    let text = text.map(|text| prepared(&text).unwrap_or(text));
    let value = text.map_or_else(|| bytes.to_vec(), String::into_bytes);
    joined([attribute.attr_type().as_bytes().to_vec(), value])
}

fn decoded(tag: Tag, bytes: &[u8]) -> Option<String> {
    let width = match tag {
        _ if bytes.len() > VALUE_BYTES_MAX => return None,
        Tag::Utf8String => return String::from_utf8(bytes.to_vec()).ok(),
        // Tools write Latin-1 into a TeletexString.
        Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => 1,
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        _ => return None,
    };
    let code = |unit: &[u8]| {
        unit.iter()
            .fold(0, |code, byte| (code << 8) | u32::from(*byte))
    };
    bytes.chunks(width).map(code).map(char::from_u32).collect()
}

/// The string preparation of RFC 4518. One call of the library either folds the case or normalizes.
fn prepared(text: &str) -> Option<String> {
    let folded = x520prep(text, true).ok()?;
    let normal = x520prep(&folded, false).ok()?;
    Some(Vec::from_iter(normal.split_whitespace()).join(" "))
}

#[cfg(test)]
mod tests {
    use x509_parser::asn1_rs::FromDer as _;

    use super::*;

    /// The last number of an attribute's type, its string type and its value.
    type Attribute<'a> = (u8, u8, &'a [u8]);

    fn name(parts: &[&[Attribute<'_>]]) -> Vec<u8> {
        let der = |tag: u8, bytes: &[u8]| [&[tag, bytes.len().try_into().unwrap()], bytes].concat();
        let pair =
            |it: &Attribute<'_>| der(0x30, &[der(6, &[0x55, 4, it.0]), der(it.1, it.2)].concat());
        let sets = parts
            .iter()
            .flat_map(|it| der(0x31, &Vec::from_iter(it.iter().flat_map(pair))));
        normalized(
            &X509Name::from_der(&der(0x30, &Vec::from_iter(sets)))
                .unwrap()
                .1,
        )
    }

    #[test]
    fn names_match_in_any_encoding_but_not_in_any_order() {
        let (own, unit): (Attribute<'_>, Attribute<'_>) =
            ((3, 12, "Ä b".as_bytes()), (11, 19, b"x"));
        for (other, matches) in [
            ((3, 12, "  a\u{308}\u{a0} B ".as_bytes()), true),
            ((3, 20, b"\xe4 b"), true),
            ((3, 30, b"\0\xc4\0 \0b"), true),
            ((3, 12, "Äb".as_bytes()), false),
            ((10, 12, own.2), false),
        ] {
            assert_eq!(name(&[&[own]]) == name(&[&[other]]), matches, "{other:?}");
        }
        assert_eq!(name(&[&[own, unit]]), name(&[&[unit, own]]));
        assert_ne!(name(&[&[own], &[unit]]), name(&[&[unit], &[own]]));
        assert_ne!(name(&[&[own], &[unit]]), name(&[&[own, unit]]));
    }
}
