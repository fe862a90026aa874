//! Turns a record into the message that a broker would have delivered.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_model::Topic;
use bifrust_mqtt_codec::origin::{ID, TIME};
use bifrust_mqtt_codec::{ForwardProperty, Publish, PublishProperties, Qos};
use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use krafka::ConsumerRecord;
use percent_encoding::percent_encode_byte;

use super::header;
use crate::config::KafkaInward;
use crate::message::{Message, add_user_property};

/// The start of the year 10000, which RFC 3339 cannot write.
const MILLIS_END: u64 = 253_402_300_800_000;

/// The headers whose property a message may have only once.
const SINGLES: [&str; 5] = [
    header::RETAIN,
    header::IS_UTF8,
    header::CONTENT_TYPE,
    header::RESPONSE_TOPIC,
    header::CORRELATION_DATA,
];

/// Whether a receiver may treat a text with this character as a malformed packet (MQTT 5, 1.5.4): a control character
/// or a noncharacter. libmosquitto disconnects, and gets the same message again on each connection.
fn is_disallowed(character: char) -> bool {
    let code = u32::from(character);
    character.is_control() || (0xfdd0..=0xfdef).contains(&code) || code & 0xfffe == 0xfffe
}

fn allowed_text(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = str::from_utf8(bytes).map_err(|_| "is not UTF-8")?;
    if text.contains(is_disallowed) {
        return Err("has a control character or a noncharacter, which MQTT clients may refuse");
    }
    Ok(text)
}

/// Percent-encodes the disallowed characters.
fn allowed_name(name: &str) -> Cow<'_, str> {
    if !name.contains(is_disallowed) {
        return name.into();
    }
    let mut encoded = String::new();
    for character in name.chars() {
        if is_disallowed(character) {
            encoded.extend(character.to_string().bytes().map(percent_encode_byte));
        } else {
            encoded.push(character);
        }
    }
    encoded.into()
}

pub(super) struct Converter {
    inward: KafkaInward,
    mark: String,
    /// One allocation holds the properties of many messages.
    properties: BytesMut,
    text: String,
}

impl Converter {
    pub(super) fn new(inward: &KafkaInward, mark: &str) -> Self {
        Self {
            inward: inward.clone(),
            mark: mark.to_owned(),
            properties: BytesMut::with_capacity(16 << 10),
            text: String::new(),
        }
    }

    /// A record that cannot be published becomes a message with a flaw. `millis` is the time of the record.
    pub(super) fn message(&mut self, record: ConsumerRecord, millis: i64, now: Instant) -> Message {
        let (mut flaw, mut seen) = (None, [false; SINGLES.len()]);
        self.properties.reserve(512);
        for (name, value) in &record.headers {
            let name = allowed_name(name);
            if let Err(why) = self.add_header(&name, value.as_ref(), &record, &mut seen) {
                flaw.get_or_insert_with(|| format!("the header {name:.60} {why}"));
            }
        }
        self.add_origin(&record, millis);
        let topic = self.topic(record.key.as_ref()).unwrap_or_else(|why| {
            flaw = Some(why);
            let key = record.key.as_deref().unwrap_or_default();
            String::from_utf8_lossy(key).into_owned().into()
        });
        let publish = Publish {
            dup: false,
            qos: Qos::AtLeastOnce,
            retain: seen[0],
            topic,
            packet_id: None,
            payload: record.value.unwrap_or_default(),
            properties: PublishProperties {
                forward: self.properties.split().freeze(),
                ..PublishProperties::default()
            },
        };
        let mut message = Message::new(publish, 0, true, now);
        // The route's own records need not fit its filters for this direction.
        message.flaw = flaw.filter(|_| !message.has_passed(&self.mark)).map(|why| {
            let (partition, offset) = (record.partition, record.offset);
            format!("the record at offset {offset} of partition {partition}: {why}")
        });
        message
    }

    fn topic(&self, key: Option<&Bytes>) -> Result<ByteString, String> {
        if let Some(topic) = &self.inward.fixed_topic {
            return Ok(topic.clone());
        }
        let key =
            key.ok_or("it has no key, which would be its topic; give it one, or set ignore_keys")?;
        let topic = ByteString::try_from(key.clone()).map_err(|_| "its key is not UTF-8")?;
        allowed_text(key).map_err(|why| format!("its key {why}"))?;
        if topic.len() > usize::from(u16::MAX) {
            return Err("its key is longer than a topic may be".to_owned());
        }
        Topic::new(topic.clone()).map_err(|error| format!("its key is no topic: {error}"))?;
        if !self
            .inward
            .mappings
            .iter()
            .any(|it| it.filter.matches(&topic))
        {
            return Err(
                "its key matches no filter of the route with the direction \"in\"".to_owned(),
            );
        }
        Ok(topic)
    }

    /// `seen` says which of [`SINGLES`] the message has.
    fn add_header(
        &mut self,
        name: &str,
        value: Option<&Bytes>,
        record: &ConsumerRecord,
        seen: &mut [bool; SINGLES.len()],
    ) -> Result<(), String> {
        let value = value.map_or(&[][..], |it| it);
        let single = SINGLES.iter().position(|it| *it == name);
        let is_flag = [header::RETAIN, header::IS_UTF8].contains(&name);
        let single = single.filter(|at| !seen[*at] && (!is_flag || value == b"true"));
        single.inspect(|at| seen[*at] = true);
        let text = || allowed_text(value);
        let escaped;
        let property = match single.map(|at| SINGLES[at]) {
            Some(header::RETAIN) => return Ok(()),
            Some(header::IS_UTF8) => {
                let payload = record.value.as_deref().unwrap_or_default();
                str::from_utf8(payload).map_err(|_| "is true, but the value is not UTF-8")?;
                ForwardProperty::PayloadFormatUtf8(true)
            }
            Some(header::CONTENT_TYPE) => ForwardProperty::ContentType(text()?),
            Some(header::RESPONSE_TOPIC) => {
                Topic::new(text()?.into()).map_err(|error| format!("is no topic: {error}"))?;
                ForwardProperty::ResponseTopic(text()?)
            }
            Some(_) => ForwardProperty::CorrelationData(value),
            None => match text() {
                Ok(text) => ForwardProperty::UserProperty(name, text),
                // Libraries for tracing and for schemas add binary headers to every record.
                _ => {
                    escaped = (format!("{name}-base64"), STANDARD.encode(value));
                    ForwardProperty::UserProperty(&escaped.0, &escaped.1)
                }
            },
        };
        property
            .encode(&mut self.properties)
            .map_err(|error| format!("does not fit into MQTT: {error}"))
    }

    /// Gives an id and a time to a record that has not come from a broker. The id lets a receiver recognise a repeated
    /// message; its timestamp tells the record from one of an earlier topic with that name.
    fn add_origin(&mut self, record: &ConsumerRecord, millis: i64) {
        let ConsumerRecord {
            topic,
            partition,
            offset,
            timestamp,
            ..
        } = record;
        if record.header(ID).is_none() {
            self.text.clear();
            let _ = write!(self.text, "{topic}:{partition}:{offset}:{timestamp}"); // A text takes all.
            add_user_property(&mut self.properties, ID, &self.text);
        }
        if record.header(TIME).is_none()
            && let Ok(millis @ ..MILLIS_END) = u64::try_from(millis)
        {
            let time = UNIX_EPOCH + Duration::from_millis(millis);
            let time = bifrust_text::time::format_millis(time);
            add_user_property(&mut self.properties, TIME, &time);
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TopicFilter;
    use bifrust_mqtt_codec::validate_forward;
    use proptest::prelude::*;

    use super::*;
    use crate::message::VIA;
    use crate::topics::Mapping;

    fn converted(key: Option<&[u8]>, headers: &[(&str, &[u8])], timestamp: i64) -> Message {
        let mapping = Mapping {
            filter: TopicFilter::new("c/#".into()).unwrap(),
            from: String::new(),
            to: String::new(),
            is_qos_0: false,
        };
        let inward = KafkaInward {
            mappings: vec![mapping],
            group: "g".to_owned(),
            start: crate::config::KafkaStart::LatestIfNew,
            fixed_topic: None,
        };
        let (key, value) = (key.map(Bytes::copy_from_slice), Bytes::from_static(b"\xff"));
        let mut record = ConsumerRecord::new("orders", 2, 7, key, Some(value));
        record.timestamp = timestamp;
        for (name, value) in headers {
            record
                .headers
                .push(((*name).to_owned(), Some(Bytes::copy_from_slice(value))));
        }
        Converter::new(&inward, "own").message(record, timestamp, Instant::now())
    }

    #[test]
    fn headers_become_properties_and_a_record_without_an_origin_gets_one() {
        let headers: [(_, &[u8]); 6] = [
            (header::RETAIN, b"true"),
            (header::CONTENT_TYPE, b"a"),
            (header::CONTENT_TYPE, b"b"),
            (header::CORRELATION_DATA, b"\0\xff"),
            (header::IS_UTF8, b"false"),
            ("trace", b"\0\x01"),
        ];
        let message = converted(Some(b"c/1"), &headers, 1500);
        assert_eq!(
            message.own_properties().collect::<Vec<_>>(),
            [
                ForwardProperty::ContentType("a"),
                ForwardProperty::UserProperty(header::CONTENT_TYPE, "b"),
                ForwardProperty::CorrelationData(b"\0\xff"),
                ForwardProperty::UserProperty(header::IS_UTF8, "false"),
                ForwardProperty::UserProperty("trace-base64", "AAE="),
            ]
        );
        assert!(message.retain && message.flaw.is_none());
        assert_eq!(message.origin().id, Some("orders:2:7:1500"));
        assert_eq!(message.origin().time, Some("1970-01-01T00:00:01.500Z"));
        assert_eq!(
            converted(Some(b"c/1"), &[(ID, b"1")], 0).origin().id,
            Some("1")
        );
    }

    #[test]
    fn a_record_that_cannot_be_a_message_says_why_unless_the_route_has_produced_it() {
        let long = [b"c/", &[b'a'; 70_000][..]].concat();
        let of_key = |key| converted(key, &[], 0);
        let of_header = |name, value| converted(Some(b"c/1"), &[(name, value)], 0);
        for (message, why) in [
            (of_key(None), "no key"),
            (of_key(Some(b"")), "no topic"),
            (of_key(Some(b"c/+")), "no topic"),
            (of_key(Some(b"c/\xff")), "not UTF-8"),
            (of_key(Some(b"c/\x01")), "control character"),
            (of_header(header::CONTENT_TYPE, b"a\n"), "control character"),
            (
                of_header(header::RESPONSE_TOPIC, b"a\n"),
                "control character",
            ),
            (of_key(Some(&long)), "longer"),
            (of_key(Some(b"d/1")), "no filter"),
            (of_header("a", &long), "does not fit"),
            (of_header(header::RESPONSE_TOPIC, b"a/#"), "no topic"),
            (of_header(header::IS_UTF8, b"true"), "not UTF-8"),
        ] {
            let flaw = message.flaw.unwrap_or_default();
            assert!(
                flaw.contains(why) && flaw.contains("offset 7 of partition 2"),
                "{why}: {flaw}"
            );
            assert_eq!(message.payload, &b"\xff"[..]);
        }
        assert_eq!(converted(Some(b"d/1"), &[(VIA, b"own")], 0).flaw, None);
    }

    #[test]
    fn characters_that_a_client_may_refuse_are_encoded() {
        for (name, value, expected) in [
            ("h", "\x01", ("h-base64", "AQ==")),
            ("h", "a\nb", ("h-base64", "YQpi")),
            ("h", "\u{85}", ("h-base64", "woU=")),
            ("h", "\u{ffff}", ("h-base64", "77+/")),
            ("é\t", "温度", ("é%09", "温度")),
        ] {
            let message = converted(Some(b"c/1"), &[(name, value.as_bytes())], 0);
            assert_eq!(message.user_property(expected.0), Some(expected.1));
            assert_eq!(
                (message.own_properties().count(), &message.flaw),
                (1, &None)
            );
        }
    }

    proptest! {
        #[test]
        fn any_record_gives_valid_properties(
            key in any::<Option<Vec<u8>>>(),
            headers in proptest::collection::vec(
                ("mqtt-(content-type|response-topic|correlation-data)|bifrust-id|[a\0]{0,2}", "[a#\0é]{0,2}"), 0..6,
            ),
            timestamp in any::<i64>(),
        ) {
            let headers: Vec<_> = headers.iter().map(|(name, value)| (&**name, value.as_bytes())).collect();
            let message = converted(key.as_deref(), &headers, timestamp);
            prop_assert!(validate_forward(&message.properties).is_ok());
        }
    }
}
