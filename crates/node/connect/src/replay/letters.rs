//! Turns the packets of a session back into the messages of a route.

use std::collections::BTreeMap;

use bytes::BytesMut;

use crate::config::{Broker, Route};
use crate::dead_letter::letter::{Explanation, remove_explanation};
use crate::message::Message;

/// Maximum number of letters whose parts are collected at once. Each process of a route sends one at a time.
const OPEN_MAX: usize = 16;

pub(super) enum Restored {
    /// A message, and the packets to acknowledge when it is delivered.
    Whole {
        message: Box<Message>,
        packets: Vec<Message>,
        is_inward: bool,
    },
    /// Further parts of the letter have yet to come.
    Part,
    /// A dead letter of another route.
    Foreign,
    Unusable(&'static str, Box<Message>),
}

pub(super) struct Restorer<'a> {
    route: &'a Route,
    source: &'a Broker,
    /// Whether the session may have ordinary messages besides dead letters.
    takes_messages: bool,
    /// The parts that have arrived, by the topic and id of their message.
    open: BTreeMap<(String, Option<String>), Vec<Message>>,
    /// The parts of letters whose other parts are missing.
    abandoned: Vec<Vec<Message>>,
}

impl<'a> Restorer<'a> {
    pub(super) fn new(route: &'a Route, source: &'a Broker, takes_messages: bool) -> Self {
        Self {
            route,
            source,
            takes_messages,
            open: BTreeMap::new(),
            abandoned: Vec::new(),
        }
    }

    pub(super) fn restore(&mut self, packet: Message) -> Restored {
        let is_letter = *packet.topic == *self.route.dead_letter_topic;
        let Some(told) = Explanation::of(&packet).filter(|_| is_letter || !self.is_routed(&packet))
        else {
            return self.ordinary(packet);
        };
        let is_own = told.route.as_ref().map_or_else(
            || packet.marks().last() == Some(&self.route.mark),
            |it| *it == self.route.name,
        );
        if !is_own {
            return Restored::Foreign;
        }
        // Otherwise a client that may publish to the topic of the dead letters could write to the target under any topic.
        if packet.origin().time.is_some()
            && self.source.user.is_some()
            && packet.origin().user != self.source.user_name()
        {
            return Restored::Unusable(
                "another user than the connector's has published it",
                packet.into(),
            );
        }
        let Some(topic) = told.topic else {
            return Restored::Unusable(
                "the dead letter does not have the whole message",
                packet.into(),
            );
        };
        let mut message = packet.clone();
        let packets = match told.part {
            (_, 0 | 1) => vec![packet],
            (number, count) => {
                let Some(parts) =
                    self.collect((topic.to_string(), told.part_of), packet, number, count)
                else {
                    return Restored::Part;
                };
                let mut payload = BytesMut::new();
                parts
                    .iter()
                    .for_each(|it| payload.extend_from_slice(&it.payload));
                message.payload = payload.freeze();
                parts
            }
        };
        remove_explanation(&mut message, &self.route.mark);
        (message.topic, message.retain) = (topic, told.retain);
        // The origin of the letter names the connector.
        message.use_first_origin();
        Restored::Whole {
            message: message.into(),
            packets,
            is_inward: told.is_inward,
        }
    }

    fn is_routed(&self, packet: &Message) -> bool {
        self.route
            .outward
            .iter()
            .any(|it| it.filter.matches(&packet.topic))
    }

    fn ordinary(&self, packet: Message) -> Restored {
        if !self.takes_messages {
            return Restored::Unusable("it is no dead letter", packet.into());
        }
        let mut message = packet.clone();
        if let Some(users) = &self.source.bridge_users {
            message.keep_first_origin_from(users);
        }
        Restored::Whole {
            message: message.into(),
            packets: vec![packet],
            is_inward: false,
        }
    }

    /// Returns all parts of a letter when the last one has arrived.
    fn collect(
        &mut self,
        key: (String, Option<String>),
        part: Message,
        number: usize,
        count: usize,
    ) -> Option<Vec<Message>> {
        let mut parts = self.open.remove(&key).unwrap_or_default();
        // A connector that was interrupted sends a letter again from its first part.
        if number == 1 && !parts.is_empty() {
            self.abandon(std::mem::take(&mut parts));
        }
        parts.push(part);
        if parts.len() != number || self.open.len() >= OPEN_MAX {
            self.abandon(parts);
        } else if number < count {
            self.open.insert(key, parts);
        } else {
            return Some(parts);
        }
        None
    }

    fn abandon(&mut self, mut parts: Vec<Message>) {
        // They are only needed for their acknowledgements.
        parts.iter_mut().for_each(Message::shrink);
        self.abandoned.push(parts);
    }

    /// The parts of each letter that has stayed incomplete.
    pub(super) fn into_incomplete(self) -> impl Iterator<Item = Vec<Message>> {
        self.abandoned.into_iter().chain(self.open.into_values())
    }
}
