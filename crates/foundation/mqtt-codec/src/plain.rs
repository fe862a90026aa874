//! Recognises the simplest and most frequent PUBLISH without copying any of it.

use crate::packet::{PacketId, Qos, Version};
use crate::publish::first;

/// A PUBLISH of QoS 0 or 1 without DUP, RETAIN and properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlainPublish<'a> {
    /// Quality of service.
    pub qos: Qos,
    /// The packet identifier. Present at QoS 1.
    pub packet_id: Option<PacketId>,
    /// The payload.
    pub payload: &'a [u8],
}

/// Decodes a plain PUBLISH to `topic`, which must be a valid topic name. Returns `None` for any other packet, valid or
/// not; [`decode`](crate::decode) tells which.
#[inline]
pub fn decode_plain_publish<'a>(
    version: Version,
    first_byte: u8,
    body: &'a [u8],
    topic: &str,
) -> Option<PlainPublish<'a>> {
    let is_first = |qos: &Qos| first_byte == first(false, *qos, false);
    let qos = [Qos::AtMostOnce, Qos::AtLeastOnce]
        .into_iter()
        .find(is_first)?;
    let (len, rest) = body.split_first_chunk()?;
    if usize::from(u16::from_be_bytes(*len)) != topic.len() {
        return None;
    }
    let mut rest = rest.strip_prefix(topic.as_bytes())?;
    let mut packet_id = None;
    if qos == Qos::AtLeastOnce {
        let (id, behind) = rest.split_first_chunk()?;
        (packet_id, rest) = (Some(PacketId::new(u16::from_be_bytes(*id))?), behind);
    }
    let payload = match version {
        Version::V5 => rest.strip_prefix(&[0])?,
        Version::V31 | Version::V311 => rest,
    };
    Some(PlainPublish {
        qos,
        packet_id,
        payload,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Packet, PublishProperties, decode};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn it_agrees_with_the_full_decoder(
            version in prop::sample::select(vec![Version::V31, Version::V311, Version::V5]),
            first in prop_oneof![0x30..0x34u8, 0x28..0x48u8],
            topic in "t{1,2}",
            rest in prop::collection::vec(0..3u8, 0..7),
        ) {
            let body = [&[0, topic.len() as u8], topic.as_bytes(), &rest].concat();
            let expected = match decode(version, first, &body) {
                Ok(Packet::Publish(it)) if first & 0b1101 == 0 && it.topic == "t" => Some(it),
                _ => None,
            };
            let expected = expected.filter(|it| it.properties == PublishProperties::default());
            let expected = expected.as_ref().map(|it| PlainPublish {
                qos: it.qos,
                packet_id: it.packet_id,
                payload: &it.payload,
            });
            prop_assert_eq!(decode_plain_publish(version, first, &body, "t"), expected);
        }
    }
}
