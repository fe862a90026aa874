//! The origin of messages, for subscribers that ask for it (docs/integrating/origin.md).
//!
//! The options of a subscription are a released type without room for the request. It is therefore the highest bit of the
//! subscription identifier, of which MQTT uses 28. Identifiers reach every place that writes a message, and turn all fast
//! paths off.

use std::num::NonZeroU32;
use std::time::{Duration, UNIX_EPOCH};

use bifrust_model::{Message, SubscriptionOptions};
use bifrust_mqtt_codec::origin::{CLIENT_ID, ID, NAMES, Record, TIME, USER, split};
use bifrust_mqtt_codec::{ForwardProperties, ForwardProperty};
use bytes::BytesMut;

const ASKS: u32 = SubscriptionOptions::ASKS_FOR_ORIGINS;

/// The value of [`SubscriptionOptions::id`] for a subscription identifier and a request for origins.
pub fn option(subscription_id: Option<u32>, is_asked: bool) -> Option<NonZeroU32> {
    NonZeroU32::new(subscription_id.unwrap_or(0) | if is_asked { ASKS } else { 0 })
}

/// Whether the subscription asks for origins.
pub fn is_asked(options: &SubscriptionOptions) -> bool {
    options.id.is_some_and(|id| asks(id.get()))
}

/// The subscription identifier that the client knows.
pub fn subscription_id(options: &SubscriptionOptions) -> Option<u32> {
    identifier(options.id?.get())
}

#[inline]
pub(crate) fn asks(option: u32) -> bool {
    option & ASKS != 0
}

pub(crate) fn identifier(option: u32) -> Option<u32> {
    Some(option & !ASKS).filter(|id| *id != 0)
}

/// Adds the record of its origin to a new message. The stamp makes ids rise, which suits the index of a database. `random`
/// tells equal stamps of two nodes apart, and keeps publishers from guessing the ids of others.
pub(crate) fn record(message: &mut Message, user: Option<&str>, time_ms: u64, random: u64) {
    let id = id_of(message, random);
    message.properties = Record { id, time_ms, user }.before(&message.properties);
}

fn id_of(message: &Message, low: u64) -> u128 {
    u128::from(message.stamp.0) << 64 | u128::from(low)
}

/// The properties for a subscriber that has asked: the origin if the tenant `is_allowed` to see it, then the publisher's
/// properties except those with the same names.
pub(crate) fn properties(message: &Message, is_allowed: bool) -> BytesMut {
    let (record, forward) = split(&message.properties);
    // A message from before the setting was turned on has no record.
    let record = record.unwrap_or_else(|| Record {
        id: id_of(message, bifrust_dist::hash_publisher(&message.publisher)),
        time_ms: message.stamp.millis(),
        user: None,
    });
    let id = format!("{:032x}", record.id);
    let time = UNIX_EPOCH + Duration::from_millis(record.time_ms);
    let time = bifrust_text::time::format_millis(time);
    let own = [
        (ID, &*id),
        (TIME, &time),
        (CLIENT_ID, message.publisher.as_str()),
    ];
    let own = own.into_iter().chain(record.user.map(|user| (USER, user)));
    let own = own
        .filter(|_| is_allowed)
        .map(|(name, value)| ForwardProperty::UserProperty(name, value));
    let is_forged = |it: &ForwardProperty<'_>| matches!(it, ForwardProperty::UserProperty(name, _) if NAMES.contains(name));
    let mut out = BytesMut::with_capacity(256 + forward.len());
    for property in own.chain(ForwardProperties::new(forward).filter(|it| !is_forged(it))) {
        let _ = property.encode(&mut out); // Only a user from a plugin can be invalid; it is left out.
    }
    out
}
