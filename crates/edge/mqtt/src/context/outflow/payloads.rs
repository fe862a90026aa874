//! The large payloads that a shard's connections are sending. Connections that read the same message share one copy and
//! one charge, so an image for a whole fleet goes to all devices at once.

use std::sync::{Arc, Weak};

use ahash::RandomState;
use bifrust_model::{Hlc, Message, TenantNumber, Topic};
use bytes::Bytes;
use hashbrown::HashMap;

use crate::session::charge::{LARGE_BYTES, Loan};

/// Copies all of a message except a large payload. Call it for each message of a page that has a large one: the messages
/// are slices of one buffer, which a single topic would keep in memory although its payload is shared or dropped.
pub(crate) fn detach_from_page(message: &mut Message) {
    if let Ok(topic) = Topic::new(message.topic.as_str().to_owned().into()) {
        message.topic = topic;
    }
    message.properties = Bytes::copy_from_slice(&message.properties);
    if message.payload.len() < LARGE_BYTES {
        message.payload = Bytes::copy_from_slice(&message.payload);
    }
}

/// A payload, and the memory of its message.
pub(super) struct Payload {
    pub(super) bytes: Bytes,
    pub(super) loan: Loan,
}

#[derive(Default)]
pub(super) struct Payloads(HashMap<(TenantNumber, Hlc), Weak<Payload>, RandomState>);

impl Payloads {
    /// The copy of the message's payload that is already charged.
    pub(super) fn find(&self, tenant: TenantNumber, message: &Message) -> Option<Arc<Payload>> {
        let payload = &message.payload;
        // Each connection copies the topic and the properties.
        if message.weight() - payload.len() >= LARGE_BYTES {
            return None;
        }
        let known = self.0.get(&(tenant, message.stamp))?.upgrade()?;
        // Two nodes can give different messages the same stamp.
        (std::ptr::eq(&known.bytes[..], &payload[..]) || known.bytes == payload).then_some(known)
    }

    pub(super) fn add(&mut self, tenant: TenantNumber, of: &Message, loan: Loan) -> Arc<Payload> {
        let bytes = of.payload.clone();
        let payload = Arc::new(Payload { bytes, loan });
        self.0.insert((tenant, of.stamp), Arc::downgrade(&payload));
        payload
    }

    pub(super) fn tidy(&mut self) {
        self.0.retain(|_, payload| payload.strong_count() > 0);
        self.0.shrink_to(2 * self.0.len());
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Qos};

    use super::*;

    #[test]
    fn only_a_large_payload_keeps_the_buffer_of_its_page() {
        for (payload_bytes, keeps_page) in [(100, false), (LARGE_BYTES, true)] {
            let page = Bytes::from(vec![b'a'; 2 * LARGE_BYTES]);
            let mut message = Message {
                topic: Topic::new(page.slice(..5).try_into().unwrap()).unwrap(),
                payload: page.slice(..payload_bytes),
                qos: Qos::AtLeastOnce,
                retain: false,
                stamp: Hlc(1),
                expiry_seconds: None,
                properties: page.slice(..10),
                publisher: ClientId::new("sender").unwrap(),
            };
            detach_from_page(&mut message);
            assert_eq!(message.topic.as_str(), "aaaaa");
            assert_eq!(page.is_unique(), !keeps_page);
            message.payload = Bytes::new();
            assert!(page.is_unique());
        }
    }
}
