//! Messages that a target refuses for good. They go to a topic of the source, with the reason.

use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_mqtt_codec::ForwardProperty;
use bytes::{Bytes, BytesMut};
use bytestring::ByteString;

use crate::backoff::Backoff;
use crate::link::{BATCH_MAX, Link, Outcome, Outgoing};
use crate::message::{Message, VIA, add_user_property};
use crate::status::{Health, Notice};

/// Maximum number of characters of a reason, and of a topic in a plain letter.
const TEXT_CHARS_MAX: usize = 300;

/// Maximum number of earlier marks in a plain letter, which must stay small whatever a publisher has sent.
const MARKS_MAX: usize = 8;

/// Bytes of a PUBLISH besides its topic, payload and properties, and of the property that numbers a part.
const FRAME_BYTES: usize = 64;

pub(crate) struct DeadLetters {
    pub(crate) link: Rc<Link>,
    pub(crate) topic: ByteString,
    pub(crate) mark: String,
    pub(crate) health: Health,
}

impl DeadLetters {
    /// Returns when the source has accepted all, with the number of those that had no subscriber.
    pub(crate) async fn send(&self, refused: &[(&Message, String)]) -> usize {
        let letters = refused
            .iter()
            .map(|(message, why)| self.whole(message, why));
        let outcomes = self.link.publish(letters.collect()).await;
        let mut unreceived = 0;
        for ((message, why), mut outcome) in refused.iter().zip(outcomes) {
            if outcome.refusal().is_some() {
                outcome = self.insist(message, why).await;
            }
            let is_received = outcome != Outcome::NoSubscribers;
            unreceived += usize::from(!is_received);
            self.health.notice(Notice::DeadLetter {
                topic: plain(&message.topic, TEXT_CHARS_MAX),
                why: why.clone(),
                is_received,
            });
        }
        unreceived
    }

    /// The source may dislike what the target disliked, or the letter may be too large. Then it gets a plain one. If it
    /// refuses that too, the route waits: acknowledging the message would lose it.
    async fn insist(&self, message: &Message, why: &str) -> Outcome {
        let mut backoff = Backoff::default();
        loop {
            let mut outcome = self.publish(vec![self.whole(message, why)]).await;
            if outcome.refusal().is_some() {
                outcome = self
                    .publish(self.plain_parts(message, why, usize::MAX))
                    .await;
            }
            if let Outcome::TooLarge(max) = outcome {
                outcome = self.publish(self.plain_parts(message, why, max)).await;
            }
            let Some(refusal) = outcome.refusal() else {
                self.health.recover();
                return outcome;
            };
            let topic = &self.topic;
            self.health.fail(format!(
                "a dead letter cannot be published to {topic}, so the route waits: {refusal}"
            ));
            backoff.wait().await;
        }
    }

    /// The outcome of the first part that is refused, or of the last one.
    async fn publish(&self, parts: Vec<Outgoing>) -> Outcome {
        let mut last = Outcome::Accepted;
        for parts in parts.chunks(BATCH_MAX) {
            for outcome in self.link.publish(parts.to_vec()).await {
                if outcome.refusal().is_some() {
                    return outcome;
                }
                last = outcome;
            }
        }
        last
    }

    /// The message with its properties, except the one that brokers check the payload against.
    fn whole(&self, message: &Message, why: &str) -> Outgoing {
        let mut properties = explanation(message, why, usize::from(u16::MAX) / 16);
        let is_kept =
            |it: &ForwardProperty<'_>| !matches!(it, ForwardProperty::PayloadFormatUtf8(_));
        message.pass_on(&self.mark, is_kept, &mut properties);
        self.letter(message.payload.clone(), properties)
    }

    /// The payload without the message's properties, in packets of at most `packet_bytes`.
    fn plain_parts(&self, message: &Message, why: &str, packet_bytes: usize) -> Vec<Outgoing> {
        let chars_max = TEXT_CHARS_MAX.min(packet_bytes / 64);
        let mut properties = explanation(message, &plain(why, chars_max), chars_max);
        // Without the earlier marks, two routes that read each other's letters could pass one back and forth.
        let earlier = message.marks().filter(|it| it.len() == self.mark.len());
        let earlier: Vec<_> = earlier.collect();
        for mark in &earlier[earlier.len().saturating_sub(MARKS_MAX)..] {
            add_user_property(&mut properties, VIA, mark);
        }
        add_user_property(&mut properties, VIA, &self.mark);
        if let Some(id) = message.origin().id {
            add_user_property(&mut properties, "bifrust-part-of", &plain(id, 32));
        }
        let room = packet_bytes
            .saturating_sub(self.topic.len() + properties.len() + FRAME_BYTES)
            .max(FRAME_BYTES);
        let count = message.payload.len().div_ceil(room).max(1);
        let mut rest = message.payload.clone();
        let part = |number| {
            let mut properties = properties.clone();
            add_user_property(
                &mut properties,
                "bifrust-part",
                &format!("{number}/{count}"),
            );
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
            properties: properties.freeze(),
        }
    }
}

/// The properties that say what the message was, and why it was refused.
fn explanation(message: &Message, why: &str, topic_chars_max: usize) -> BytesMut {
    let mut out = BytesMut::new();
    add_user_property(&mut out, "bifrust-reason", &plain(why, TEXT_CHARS_MAX));
    let topic = plain(&message.topic, topic_chars_max);
    add_user_property(&mut out, "bifrust-topic", &topic);
    if topic != *message.topic && message.topic.len() <= 4 * topic_chars_max {
        add_user_property(
            &mut out,
            "bifrust-topic-base64",
            &STANDARD.encode(message.topic.as_bytes()),
        );
    }
    out
}

/// The beginning of a text, with escapes for the characters that a broker may refuse (MQTT 5.0, 1.5.4).
fn plain(text: &str, chars_max: usize) -> String {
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
