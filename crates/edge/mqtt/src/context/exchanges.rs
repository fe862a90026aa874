//! Remembers the topics of traced messages until they are acknowledged.

use std::hash::Hash;

use ahash::RandomState;
use hashbrown::HashMap;

use crate::id::ConnectionId;

/// Maximum size of [`Exchanges`] in bytes. Above it, they are forgotten.
const EXCHANGES_BYTES_MAX: usize = 1 << 20;

/// Who sent the PUBLISH of an exchange.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    Client,
    Broker,
}

pub(crate) type Exchange = (ConnectionId, Origin, u16);

/// The topics of traced messages that are not acknowledged yet. Acknowledgements name no topic, but the trace of a
/// topic shows them.
#[derive(Default)]
pub(crate) struct Exchanges {
    topics: HashMap<Exchange, Box<str>, RandomState>,
    bytes: usize,
}

impl Exchanges {
    pub(crate) fn begin(&mut self, exchange: Exchange, topic: &str) {
        self.end(exchange);
        if self.bytes > EXCHANGES_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += size_of::<(Exchange, Box<str>)>() + topic.len();
        self.topics.insert(exchange, topic.into());
    }

    pub(crate) fn end(&mut self, exchange: Exchange) -> Option<Box<str>> {
        let topic = self.topics.remove(&exchange)?;
        self.bytes -= size_of::<(Exchange, Box<str>)>() + topic.len();
        Some(topic)
    }
}
