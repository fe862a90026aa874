//! The large payloads that a shard's connections are sending. Connections that read the same message share one copy and
//! one charge, so an image for a whole fleet goes to all devices at once.

use std::sync::{Arc, Weak};

use ahash::RandomState;
use bifrust_model::{Hlc, Message, TenantNumber};
use bytes::Bytes;
use hashbrown::HashMap;

use crate::session::charge::{LARGE_BYTES, Loan};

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
