//! The format of a dead letter: how a message becomes one, and how it is restored.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_mqtt_codec::ForwardProperty;
use bytes::{Bytes, BytesMut};
use bytestring::ByteString;

use crate::link::Outgoing;
use crate::message::{FIRST_ID, Message, VIA, add_user_property};

/// Maximum number of characters of a reason, and of a topic in a plain letter.
pub(super) const TEXT_CHARS_MAX: usize = 300;

/// Maximum number of earlier marks in a plain letter, which must stay small whatever a publisher has sent.
const MARKS_MAX: usize = 8;

/// Bytes of a PUBLISH besides its topic, payload and properties, and of the property that numbers a part.
const FRAME_BYTES: usize = 64;

const REASON: &str = "bifrust-reason";
const ROUTE: &str = "bifrust-route";
const DIRECTION: &str = "bifrust-direction";
const TOPIC: &str = "bifrust-topic";
const TOPIC_BASE64: &str = "bifrust-topic-base64";
const RETAIN: &str = "bifrust-retain";
const INCOMPLETE: &str = "bifrust-incomplete";
const PART: &str = "bifrust-part";
const PART_OF: &str = "bifrust-part-of";
const EXPLANATION: [&str; 9] = [
    REASON,
    ROUTE,
    DIRECTION,
    TOPIC,
    TOPIC_BASE64,
    RETAIN,
    INCOMPLETE,
    PART,
    PART_OF,
];

/// Writes the dead letters of one direction of a route.
pub(crate) struct Letters {
    pub(crate) topic: ByteString,
    pub(crate) route: String,
    pub(crate) mark: String,
    pub(crate) is_inward: bool,
}

impl Letters {
    /// The message with its properties, except the one that brokers check the payload against.
    pub(super) fn whole(&self, message: &Message, why: &str) -> Outgoing {
        let mut properties = self.explanation(message, why, usize::from(u16::MAX) / 16);
        // A publisher must not choose where a replay sends its message.
        let is_kept = |it: &ForwardProperty<'_>| match it {
            ForwardProperty::PayloadFormatUtf8(_) => false,
            ForwardProperty::UserProperty(name, _) => !EXPLANATION.contains(name),
            _ => true,
        };
        message.pass_on(&self.mark, is_kept, &mut properties);
        self.letter(message.payload.clone(), properties)
    }

    /// The payload without the message's properties, in packets of at most `packet_bytes`.
    pub(super) fn plain_parts(
        &self,
        message: &Message,
        why: &str,
        packet_bytes: usize,
    ) -> Vec<Outgoing> {
        let chars_max = TEXT_CHARS_MAX.min(packet_bytes / 64);
        let mut properties = self.explanation(message, &plain(why, chars_max), chars_max);
        // Without the earlier marks, two routes that read each other's letters could pass one back and forth.
        let earlier = message.marks().filter(|it| it.len() == self.mark.len());
        let earlier: Vec<_> = earlier.collect();
        for mark in &earlier[earlier.len().saturating_sub(MARKS_MAX)..] {
            add_user_property(&mut properties, VIA, mark);
        }
        add_user_property(&mut properties, VIA, &self.mark);
        if let Some(id) = message.origin().id {
            add_user_property(&mut properties, PART_OF, &plain(id, 32));
            if plain(id, 32) == id {
                add_user_property(&mut properties, FIRST_ID, id);
            }
        }
        let room = packet_bytes
            .saturating_sub(self.topic.len() + properties.len() + FRAME_BYTES)
            .max(FRAME_BYTES);
        let count = message.payload.len().div_ceil(room).max(1);
        let mut rest = message.payload.clone();
        let part = |number| {
            let mut properties = properties.clone();
            add_user_property(&mut properties, PART, &format!("{number}/{count}"));
            self.letter(rest.split_to(room.min(rest.len())), properties)
        };
        (1..=count).map(part).collect()
    }

    fn letter(&self, payload: Bytes, properties: BytesMut) -> Outgoing {
        Outgoing {
            topic: self.topic.clone(),
            payload,
            is_acknowledged: true,
            retain: false,
            expires: None,
            perishable_since: None,
            properties: properties.freeze(),
        }
    }

    /// The properties that say what the message was, and why it was refused.
    fn explanation(&self, message: &Message, why: &str, topic_chars_max: usize) -> BytesMut {
        let mut out = BytesMut::new();
        add_user_property(&mut out, REASON, &plain(why, TEXT_CHARS_MAX));
        let topic = plain(&message.topic, topic_chars_max);
        add_user_property(&mut out, TOPIC, &topic);
        let is_changed = topic != *message.topic;
        let is_cut = is_changed && message.topic.len() > 4 * topic_chars_max;
        if is_changed && !is_cut {
            add_user_property(
                &mut out,
                TOPIC_BASE64,
                &STANDARD.encode(message.topic.as_bytes()),
            );
        }
        add_user_property(&mut out, ROUTE, &self.route);
        for (name, value, applies) in [
            (DIRECTION, "in", self.is_inward),
            (RETAIN, "true", message.retain),
            (INCOMPLETE, "true", is_cut || message.flaw.is_some()),
        ] {
            if applies {
                add_user_property(&mut out, name, value);
            }
        }
        out
    }
}

/// What a dead letter says about its message.
pub(crate) struct Explanation {
    /// `None` in old letters, which name no route.
    pub(crate) route: Option<String>,
    pub(crate) is_inward: bool,
    /// `None` if the letter lacks a part of the topic, or the message was no valid packet.
    pub(crate) topic: Option<ByteString>,
    pub(crate) retain: bool,
    /// The number of this part, from 1, and the number of parts.
    pub(crate) part: (usize, usize),
    /// The id of the message, if the letter has parts.
    pub(crate) part_of: Option<String>,
}

impl Explanation {
    /// `None` if the message is no dead letter.
    pub(crate) fn of(letter: &Message) -> Option<Self> {
        let value = |name| letter.user_property(name);
        let written = value(REASON).and_then(|_| value(TOPIC))?;
        let topic = match value(TOPIC_BASE64) {
            Some(encoded) => STANDARD
                .decode(encoded)
                .ok()
                .and_then(|it| it.try_into().ok()),
            None => Some(written.into()),
        };
        let numbers = |part: &str| {
            let (number, count) = part.split_once('/')?;
            number.parse().ok().zip(count.parse().ok())
        };
        Some(Self {
            route: value(ROUTE).map(str::to_owned),
            is_inward: value(DIRECTION) == Some("in"),
            topic: topic.filter(|_| value(INCOMPLETE).is_none()),
            retain: value(RETAIN).is_some(),
            part: value(PART).and_then(numbers).unwrap_or((1, 1)),
            part_of: value(PART_OF).map(str::to_owned),
        })
    }
}

/// Removes what the route with this mark has added to a message when it made a dead letter of it.
pub(crate) fn remove_explanation(letter: &mut Message, mark: &str) {
    letter.remove_user_properties(|name, value| {
        EXPLANATION.contains(&name) || (name, value) == (VIA, mark)
    });
}

/// Restores a dead letter that a client has published again under the topic of its message. Returns whether it is one.
pub(crate) fn unwrap_republished(message: &mut Message, mark: &str) -> bool {
    let topic = Explanation::of(message).and_then(|it| it.topic);
    let is_republished = topic.as_ref() == Some(&message.topic);
    if is_republished {
        remove_explanation(message, mark);
    }
    is_republished
}

/// The beginning of a text, with escapes for the characters that a broker may refuse (MQTT 5.0, 1.5.4).
pub(super) fn plain(text: &str, chars_max: usize) -> String {
    let mut plain = String::new();
    for char in text.chars().take(chars_max) {
        let is_noncharacter =
            matches!(char, '\u{fdd0}'..='\u{fdef}') || u32::from(char) & 0xFFFE == 0xFFFE;
        if char.is_control() || is_noncharacter {
            plain.extend(char.escape_default());
        } else {
            plain.push(char);
        }
    }
    plain
}

/// Whether the packet is a dead letter with this reason.
pub(crate) fn has_reason(packet: &Message, why: &str) -> bool {
    packet.user_property(REASON) == Some(&plain(why, TEXT_CHARS_MAX))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bifrust_mqtt_codec::{Publish, PublishProperties, Qos};

    use super::*;
    use crate::message::tests::message;

    fn letter_of(refused: &Message, topic: &str) -> Message {
        let letters = Letters {
            topic: "dead".into(),
            route: "r".to_owned(),
            mark: "m".to_owned(),
            is_inward: false,
        };
        let publish = Publish {
            dup: false,
            qos: Qos::AtLeastOnce,
            retain: false,
            topic: topic.into(),
            packet_id: None,
            payload: Bytes::new(),
            properties: PublishProperties {
                forward: letters.whole(refused, "no").properties,
                ..Default::default()
            },
        };
        Message::new(publish, 1, true, Instant::now())
    }

    #[test]
    fn a_letter_names_the_exact_topic_whatever_the_publisher_has_claimed() {
        let claims = [(TOPIC_BASE64, "Yg=="), (DIRECTION, "in"), (PART, "1/9")];
        for topic in ["a", "a\nb"] {
            let told = Explanation::of(&letter_of(&message(topic, &claims), "dead")).unwrap();
            assert_eq!(
                (told.topic.as_deref(), told.is_inward, told.part),
                (Some(topic), false, (1, 1))
            );
        }
        let too_long = message(&"a".repeat(20_000), &[]);
        assert_eq!(
            Explanation::of(&letter_of(&too_long, "dead"))
                .unwrap()
                .topic,
            None
        );
    }

    #[test]
    fn a_letter_that_is_published_under_its_first_topic_is_a_message_again() {
        let refused = message("a", &[("unit", "K")]);
        assert!(!unwrap_republished(&mut letter_of(&refused, "dead"), "m"));
        let mut again = letter_of(&refused, "a");
        assert!(again.has_passed("m") && unwrap_republished(&mut again, "m"));
        assert_eq!(again.properties, refused.properties);
    }
}
